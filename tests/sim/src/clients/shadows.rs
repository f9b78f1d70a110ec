//! Two apps that compete for the desired state of one device.

use std::{sync::Arc, time::Duration};

use tokio::time::{sleep, timeout};
use umbel_chaos::history::{Action, Operation, Outcome};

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

pub(super) async fn run(clients: Arc<Clients>, device: &'static str) {
    let [mut first, mut second] = [1, 2].map(|number| App {
        clients: Arc::clone(&clients),
        device,
        name: format!("app-{number}-{device}"),
        connection: None,
        version: 0,
    });
    tokio::join!(first.run(), second.run());
    // A fault can lose a delta, so G5 is checked with an update after the recovery.
    sleep(Duration::from_secs(2)).await;
    while !matches!(
        first.perform(Action::Read).await,
        Some(Outcome::Ok { .. } | Outcome::Missing)
    ) {}
    while !matches!(first.perform(update(None)).await, Some(Outcome::Ok { .. })) {}
}

fn update(expected: Option<u64>) -> Action {
    Action::Update {
        marker: rand::random::<u32>().into(),
        expected,
    }
}

impl App {
    async fn run(&mut self) {
        while !self.clients.is_stopping() {
            let action = match rand::random_range(0..10) {
                0..3 => Action::Read,
                3..5 => update(Some(self.version).filter(|version| *version > 0)),
                _ => update(None),
            };
            self.perform(action).await;
        }
    }

    /// Returns `None` if the app cannot connect.
    async fn perform(&mut self, action: Action) -> Option<Outcome> {
        pause(1..1_200).await;
        let prefix = format!("$aws/things/{}/shadow", self.device);
        if self.connection.is_none() {
            let mut connection = Connection::open(&self.clients, &self.name, false, None).await?;
            connection
                .subscribe(&["accepted", "rejected"].map(|result| format!("{prefix}/+/{result}")))
                .await?;
            self.connection = Some(connection);
        }
        let (mut connection, began) = (self.connection.take()?, trace::now());
        let node = usize::try_from(connection.gateway.id.0).unwrap_or_default();
        let response = timeout(RESPONSE_TIMEOUT, request(&mut connection, &prefix, &action)).await;
        let response = response.ok().flatten();
        self.connection = response.is_some().then_some(connection);
        let outcome = response.unwrap_or(Outcome::Unknown);
        if let Outcome::Ok { version, .. } = outcome {
            self.version = version;
        }
        let operation = Operation {
            action,
            began,
            ended: trace::now(),
            outcome: outcome.clone(),
            node,
        };
        tracing::debug!("{}: {operation:?}", self.device);
        self.clients.history.operation(self.device, operation);
        Some(outcome)
    }
}

async fn request(connection: &mut Connection, prefix: &str, action: &Action) -> Option<Outcome> {
    let token = rand::random::<u64>().to_string();
    let (verb, body) = action.request("desired", &token);
    connection
        .publish(&format!("{prefix}/{verb}"), body.to_string())
        .await?;
    loop {
        let message = connection.message().await?;
        if let Some(outcome) = Outcome::from_response(&message.payload, "desired", &token) {
            return Some(outcome);
        }
    }
}
