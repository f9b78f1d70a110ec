//! Persistent sessions: an ordered queue, a shared subscription, and a subscriber to all wills.

use std::sync::Arc;

use tokio::{sync::mpsc, time::timeout};

use super::{Clients, connection::Connection, pause};
use crate::trace;

pub(super) const ORDERED: &str = "ordered";
pub(super) const SHARED: &str = "shared";
pub(super) const WILLS: &str = "wills";

/// Returns when all subscriptions exist.
pub(super) async fn start_subscribers(clients: &Arc<Clients>) {
    let (starting, mut started) = mpsc::channel(1);
    for (client, filter) in [
        ("reader", ORDERED),
        ("worker-1", "$share/workers/shared"),
        ("worker-2", "$share/workers/shared"),
        ("monitor", WILLS),
    ] {
        tokio::spawn(subscribe(
            Arc::clone(clients),
            client,
            filter,
            Some(starting.clone()),
        ));
    }
    drop(starting);
    started.recv().await;
}

/// Subscribes once, drops `starting`, and then relies on its session.
async fn subscribe(
    clients: Arc<Clients>,
    client: &str,
    filter: &str,
    mut starting: Option<mpsc::Sender<()>>,
) {
    loop {
        let Some(mut connection) = Connection::open(&clients, client, true, None).await else {
            continue;
        };
        trace::event(format_args!(
            "{client} connects to node {}",
            connection.gateway.id
        ));
        if starting.is_some() && connection.subscribe(&[filter.to_owned()]).await.is_none() {
            continue;
        }
        if starting.take().is_none() && !connection.has_session {
            trace::violation(format_args!("G1: {client} has lost its persistent session"));
        }
        let lifetime = trace::random_millis(500..30_000);
        // The monitor stays, so that it sees when each will is published, and sees no redelivery.
        while timeout(lifetime, receive(&clients, &mut connection))
            .await
            .is_err()
            && (filter == WILLS || clients.is_stopping())
        {}
    }
}

async fn receive(clients: &Clients, connection: &mut Connection) {
    let history = &clients.history;
    while let Some(message) = connection.message().await {
        let number = serde_json::from_slice(&message.payload).expect("a payload of the simulation");
        match &*String::from_utf8_lossy(&message.topic) {
            ORDERED => history.received(ORDERED, number, 0),
            WILLS => {
                trace::event(format_args!("the will of connection {number} arrives"));
                history.edit(|events| events.wills.entry(number).or_default().push(trace::now()));
            },
            _ => history.edit(|events| events.deliveries(SHARED).received.push(number)),
        }
    }
}

/// Publishes increasing numbers, one at a time.
pub(super) async fn publish(clients: Arc<Clients>, topic: &str) {
    let mut number = 0;
    loop {
        let Some(mut connection) =
            Connection::open(&clients, &format!("{topic}-publisher"), false, None).await
        else {
            continue;
        };
        loop {
            pause(0..1_200).await;
            number += 1;
            let is_last = clients.is_stopping();
            connection.publish(topic, number.to_string()).await;
            match connection.is_accepted().await {
                None => break,
                Some(false) => continue,
                Some(true) if topic == ORDERED => clients.history.acknowledged(topic, number, 0),
                Some(true) => clients
                    .history
                    .edit(|events| events.deliveries(topic).acknowledged.push(number)),
            }
            if is_last {
                return;
            }
        }
    }
}
