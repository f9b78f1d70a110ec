//! A QoS 2 publisher with a persistent session. It repeats each step until the broker confirms it.

use std::sync::Arc;

use rumqttc::v5::mqttbytes::{
    QoS,
    v5::{Packet, PubRel, Publish},
};

use super::{Clients, connection::Connection, pause, queues::EXACTLY_ONCE};
use crate::trace;

/// Few enough that the publisher reuses released IDs.
const PACKET_IDS: u16 = 3;

pub(super) async fn publish(clients: Arc<Clients>) {
    let mut connection = connect(&clients).await;
    for (number, pkid) in (1_u64..).zip((1..=PACKET_IDS).cycle()) {
        pause(0..1_500).await;
        let is_last = clients.is_stopping();
        let mut message = Publish {
            pkid,
            ..Publish::new(EXACTLY_ONCE, QoS::ExactlyOnce, number.to_string(), None)
        };

        let started_at = trace::now();
        send(&clients, &mut connection, &mut message).await;
        clients.history.acknowledged(EXACTLY_ONCE, number, 0);
        let published = (!message.dup).then(|| started_at..trace::now());
        clients
            .history
            .edit(|events| events.exactly_once.entry(number).or_default().published = published);

        if rand::random_bool(0.25) {
            // As if the connection had lost the PUBREC.
            connection = connect(&clients).await;
            message.dup = true;
            send(&clients, &mut connection, &mut message).await;
        }

        loop {
            connection
                .send(Packet::PubRel(PubRel::new(pkid, None)))
                .await;
            if let Some(Packet::PubComp(_)) = connection.acknowledgement().await {
                break;
            }
            connection = connect(&clients).await;
        }
        if is_last {
            return;
        }
    }
}

async fn send(clients: &Clients, connection: &mut Connection, message: &mut Publish) {
    loop {
        connection.publish_message(message.clone()).await;
        match connection.is_accepted().await {
            Some(true) => return,
            Some(false) => pause(100..1_000).await,
            None => *connection = connect(clients).await,
        }
        message.dup = true;
    }
}

async fn connect(clients: &Clients) -> Connection {
    loop {
        if let Some(connection) = Connection::open(clients, "exact-publisher", true, None).await {
            return connection;
        }
    }
}
