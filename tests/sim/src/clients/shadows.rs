//! Two apps that compete for the desired state of one device.

use std::sync::Arc;

use rumqttc::v5::mqttbytes::QoS;
use tokio::time::timeout;
use umbel_chaos::history::{Action, Burst, Operation, Outcome};

use super::{
    Clients,
    connection::{Connection, RESPONSE_TIMEOUT},
    pause,
};
use crate::trace;

struct App {
    clients: Arc<Clients>,
    device: &'static str,
    name: String,
    connection: Option<Connection>,
    version: u64,
}

pub(super) async fn run(clients: Arc<Clients>, device: &'static str, is_overload: bool) {
    let [mut first, mut second] = [1, 2].map(|number| App {
        clients: Arc::clone(&clients),
        device,
        name: format!("app-{number}-{device}"),
        connection: None,
        version: 0,
    });
    let burst_max = if is_overload { 16 } else { 4 };
    tokio::join!(first.run(burst_max), second.run(burst_max));

    // The run ends with a read. Another update would replace a delta that a fault has lost.
    while !matches!(
        first.perform(vec![Action::Read]).await,
        Some(Outcome::Ok { .. } | Outcome::Missing)
    ) {}
}

fn update(expected: Option<u64>) -> Action {
    Action::Update {
        marker: rand::random::<u32>().into(),
        expected,
    }
}

impl App {
    async fn run(&mut self, burst_max: usize) {
        loop {
            let actions = match rand::random_range(0..12) {
                0..4 => vec![Action::Read],
                4..7 => {
                    let expected = self.version + u64::from(rand::random_bool(0.2)) * 3;
                    vec![update((self.version > 0).then_some(expected))]
                },
                7 => (0..rand::random_range(2..=burst_max))
                    .map(|_| update(None))
                    .collect(),
                _ => vec![update(None)],
            };
            pause(1..1_200).await;
            if self.clients.is_stopping() {
                return;
            }
            self.perform(actions).await;
        }
    }

    /// Sends all requests at once. Returns the last outcome, or `None` if the app cannot connect.
    async fn perform(&mut self, actions: Vec<Action>) -> Option<Outcome> {
        let prefix = format!("$aws/things/{}/shadow", self.device);
        if self.connection.is_none() {
            let mut connection = Connection::open(&self.clients, &self.name, false, None).await?;
            let filters = ["accepted", "rejected"].map(|result| format!("{prefix}/+/{result}"));
            connection.subscribe(&filters, QoS::AtLeastOnce).await?;
            self.connection = Some(connection);
        }

        let mut connection = self.connection.take()?;
        let started_at = trace::now();
        let unanswered = |action| Operation {
            action,
            started_at,
            ended_at: started_at + RESPONSE_TIMEOUT,
            outcome: Outcome::Unknown,
            node: usize::try_from(connection.gateway.id.0).unwrap_or_default(),
        };
        let mut operations: Vec<_> = actions.into_iter().map(unanswered).collect();
        let responses = timeout(
            RESPONSE_TIMEOUT,
            exchange(&mut connection, &prefix, &mut operations),
        );
        if let Ok(Some(accepted)) = responses.await {
            self.connection = Some(connection);
            let burst = Burst {
                time: started_at..trace::now(),
                accepted,
            };
            self.clients
                .history
                .edit(|events| events.bursts.push(burst));
        }

        for operation in &operations {
            if let Outcome::Ok { version, .. } = operation.outcome {
                self.version = version;
            }
            let is_rejected = matches!(operation.outcome, Outcome::Refused { .. });
            trace::count("checked: rejected requests", is_rejected.into());
            tracing::debug!("{}: {operation:?}", self.device);
            self.clients
                .history
                .record_operation(self.device, operation.clone());
        }
        operations.pop().map(|operation| operation.outcome)
    }
}

/// Fills in the outcomes. Returns [`Burst::accepted`].
async fn exchange(
    connection: &mut Connection,
    prefix: &str,
    operations: &mut [Operation],
) -> Option<Vec<(usize, u64)>> {
    let mut waiting = Vec::new();
    for (position, operation) in operations.iter_mut().enumerate() {
        let token = rand::random::<u64>().to_string();
        let (verb, body) = operation.action.request("desired", &token);
        connection
            .publish(&format!("{prefix}/{verb}"), body.to_string())
            .await?;
        waiting.push((position, token, operation));
    }

    let mut accepted = Vec::new();
    while !waiting.is_empty() {
        let message = connection.message().await?;
        waiting.retain_mut(|(position, token, operation)| {
            let Some(outcome) = Outcome::from_response(&message.payload, "desired", token) else {
                return true;
            };
            if let Outcome::Ok { version, .. } = outcome {
                accepted.push((*position, version));
            }
            operation.outcome = outcome;
            operation.ended_at = trace::now();
            false
        });
    }
    Some(accepted)
}
