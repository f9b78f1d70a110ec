//! Clients without a persistent session. Their rules need only one connection's history, so they
//! check them directly.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use rumqttc::v5::mqttbytes::QoS;
use tokio::{task::JoinSet, time::timeout};
use umbel_chaos::history::{Action, Outcome};
use umbel_storage::Reachability;

use super::{Clients, connection::Connection, pause, queues::SHARED};
use crate::trace;

const LIVE: &str = "live";
const REPORTER: &str = "device-reporter";
/// Short, so that the device reconnects while a paused gateway still has its update.
const REPORT_TIMEOUT: Duration = Duration::from_millis(800);

const LIVE_ORDER: &str = "messages to a clean session keep their order";
const NO_LATE_REPORT: &str = "G4 an old connection does not overwrite a report";

pub(super) fn start(clients: &Arc<Clients>, load: &mut JoinSet<()>) {
    for rule in [LIVE_ORDER, NO_LATE_REPORT] {
        trace::count(format_args!("checked: {rule}"), 0);
    }
    load.spawn(abandon_shared_messages(Arc::clone(clients)));

    // One of the two keeps a seed cheap.
    let clients = Arc::clone(clients);
    if rand::random() {
        load.spawn(async move {
            while !clients.is_stopping() {
                report(&clients).await;
            }
        });
        return;
    }
    for name in ["listener-1", "listener-2"] {
        let clients = Arc::clone(&clients);
        tokio::spawn(async move {
            while !clients.is_stopping() {
                listen(&clients, name).await;
            }
        });
    }
    load.spawn(async move {
        while !clients.is_stopping() {
            publish_series(&clients).await;
        }
    });
}

fn check(rule: &str, is_satisfied: bool, previous: u64, next: u64) {
    trace::count(format_args!("checked: {rule}"), 1);
    if !is_satisfied {
        trace::violation(format_args!(
            "violates \"{rule}\": {next} follows {previous}"
        ));
    }
}

/// The device is the only writer of its shadow. A gap between two versions is therefore a late update
/// of an earlier connection.
async fn report(clients: &Clients) -> Option<()> {
    let topic = format!("$aws/things/{REPORTER}/shadow/update");
    let mut connection = Connection::open(clients, REPORTER, false, None).await?;
    connection
        .subscribe(&[format!("{topic}/accepted")], QoS::AtLeastOnce)
        .await?;

    let mut previous = None;
    while !clients.is_stopping() {
        let marker = u64::from(rand::random::<u32>());
        let token = marker.to_string();
        let (_, body) = Action::Update {
            marker,
            expected: None,
        }
        .request("reported", &token);
        connection.publish(&topic, body.to_string()).await?;
        let version = loop {
            let message = timeout(REPORT_TIMEOUT, connection.message()).await.ok()??;
            if let Some(Outcome::Ok { version, .. }) =
                Outcome::from_response(&message.payload, "reported", &token)
            {
                break version;
            }
        };

        if let Some(previous) = previous.replace(version) {
            check(NO_LATE_REPORT, version == previous + 1, previous, version);
        }
        pause(0..1_000).await;
    }
    Some(())
}

/// Publishes increasing numbers on a new topic, until one is not accepted.
async fn publish_series(clients: &Clients) -> Option<()> {
    let mut connection = Connection::open(clients, "live-publisher", false, None).await?;
    let topic = format!("{LIVE}/{}", rand::random::<u32>());
    let mut fast_until = 0;
    for number in (1_u64..).take_while(|_| !clients.is_stopping()) {
        connection.publish(&topic, number.to_string()).await?;
        connection.is_accepted().await?.then_some(())?;

        // New messages can overtake buffered ones only just after a link has returned.
        let peers = connection.gateway.node.get()?.member.nodes.peers();
        if peers
            .iter()
            .any(|peer| peer.reachability != Reachability::Connected)
        {
            fast_until = number + 5;
        }
        pause(0..if number < fast_until { 10 } else { 500 }).await;
    }
    Some(())
}

async fn listen(clients: &Clients, name: &str) -> Option<()> {
    let mut connection = Connection::open(clients, name, false, None).await?;
    connection
        .subscribe(&[format!("{LIVE}/+")], QoS::AtLeastOnce)
        .await?;
    let mut series = BTreeMap::<_, Vec<u64>>::new();
    loop {
        let message = connection.message().await?;
        let number = serde_json::from_slice(&message.payload).expect("a payload of the simulation");
        let received = series.entry(message.topic.to_vec()).or_default();
        if !received.contains(&number) {
            let previous = received.last().copied().unwrap_or(0);
            check(LIVE_ORDER, previous < number, previous, number);
            received.push(number);
        }
    }
}

/// Joins the shared subscription, and leaves without acknowledging its messages. Waits for the end of
/// the faults, because a node that dies may lose such messages.
async fn abandon_shared_messages(clients: Arc<Clients>) {
    drop(
        clients
            .stopping
            .subscribe()
            .wait_for(|is_stopping| *is_stopping)
            .await,
    );
    let Some(mut connection) = Connection::open(&clients, "worker-3", false, None).await else {
        return;
    };
    connection
        .subscribe(&[format!("$share/workers/{SHARED}")], QoS::AtLeastOnce)
        .await;
    for number in 1_000..1_004_u64 {
        connection.publish(SHARED, number.to_string()).await;
        if connection.is_accepted().await == Some(true) {
            clients
                .history
                .edit(|events| events.deliveries(SHARED).acknowledged.push(number));
        }
    }
}
