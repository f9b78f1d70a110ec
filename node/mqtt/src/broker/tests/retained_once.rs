//! A client that subscribes during a retained publish gets the message once, and nothing older
//! after it.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use umbel_actors::ports::Outbox;
use umbel_core::{
    message::{Message, Qos},
    time::Timestamp,
};

use super::{
    fixture::{
        Client, ConnectBuilder, Fixture, ReceivedMessage, ServerPacket, V5, connect_as, messages,
    },
    homes::{durable, subscribe},
    net::{TestCluster, eventually, message, sleep_briefly},
};

/// Builds a retained message with a receive time near the test clock.
fn retained(topic: &str, number: u64) -> Message {
    Message {
        retain: true,
        received_at: Timestamp::from_millis(1_000_000 + number / 3),
        ..message(topic, &number.to_string(), Qos::AtLeastOnce)
    }
}

/// Receives and acknowledges all pending messages.
fn take(client: &mut Client) -> Vec<ReceivedMessage> {
    let mut received = Vec::new();
    let mut packets = client.receive();
    while !packets.is_empty() {
        for packet in std::mem::take(&mut packets) {
            if let ServerPacket::Publish(message) = packet {
                if message.qos == 1 {
                    packets.extend(client.puback(message.id));
                }
                received.push(message);
            }
        }
    }
    received
}

fn payloads(received: &[ReceivedMessage]) -> Vec<&str> {
    received
        .iter()
        .map(|received| received.payload.as_str())
        .collect()
}

/// Returns a clean session, and a durable session whose owner is its gateway.
fn readers(net: &TestCluster) -> [ConnectBuilder; 2] {
    let clean = connect_as("clean", V5);
    [clean, durable(&net.name_at(2, "durable"))]
}

#[tokio::test]
async fn subscribing_during_updates_yields_no_duplicate_or_stale_state() {
    const TOPICS: u64 = 32;
    let world = Fixture::new();
    let should_stop = Arc::new(AtomicBool::new(false));
    let writer = {
        let (broker, should_stop) = (Arc::clone(&world.broker), Arc::clone(&should_stop));
        let runtime = tokio::runtime::Handle::current();
        thread::spawn(move || {
            let _entered = runtime.enter();
            for number in 0.. {
                if should_stop.load(Ordering::Relaxed) {
                    return;
                }
                let topic = format!("t/{}", number % TOPICS);
                drop(broker.publish(retained(&topic, number).into()));
            }
        })
    };
    for round in 0..50 {
        let mut reader = world.connect(connect_as("reader", V5)).await;
        let mut received = messages(reader.subscribe("t/#", Qos::AtMostOnce));
        while received.len() < 40 {
            received.extend(reader.messages());
        }
        reader.lose_connection().await;
        let mut latest = BTreeMap::new();
        for received in received {
            let number: u64 = received.payload.parse().expect("a number");
            let before = latest.insert(received.topic, number);
            assert!(before < Some(number), "{round}: {number} after {before:?}");
        }
    }
    should_stop.store(true, Ordering::Relaxed);
    writer.join().expect("the writer ends");
}

#[tokio::test]
async fn a_live_message_is_not_backfilled_from_another_node() {
    for reader in [0, 1] {
        let net = TestCluster::new(3).await;
        let topic = net.name_at(3, "kept/");
        let [clean, durable] = readers(&net);
        let mut reader = net
            .connect(2, if reader == 0 { clean } else { durable })
            .await;
        subscribe(&mut reader, "kept/#", Qos::AtLeastOnce).await;
        // The first page is in flight, and the last is not requested yet.
        net.hold(2, 1);
        assert_eq!(
            net.broker(1).publish_external(retained(&topic, 1)).await,
            Ok(())
        );
        let mut received = Vec::new();
        eventually("it comes", || {
            received.extend(take(&mut reader));
            !received.is_empty()
        })
        .await;
        net.release(2, 1);
        for _ in 0..5 {
            sleep_briefly().await;
            received.extend(take(&mut reader));
        }
        assert_eq!(payloads(&received), ["1"]);
    }
}

#[tokio::test]
async fn a_message_backfilled_from_another_node_is_not_delivered_live() {
    for reader in [0, 1] {
        let net = TestCluster::new(3).await;
        let topic = net.name_at(3, "kept/");
        let [clean, durable] = readers(&net);
        let mut reader = net
            .connect(2, if reader == 0 { clean } else { durable })
            .await;
        for round in 1..=3 {
            // Retained messages are read when the client polls.
            assert_eq!(reader.subscribe(&topic, Qos::AtLeastOnce), []);
            net.converged().await;
            net.hold(1, 2);
            let published = net.broker(1).publish(retained(&topic, round).into());
            let payload = round.to_string();
            loop {
                let stored = net.broker(3).retained_get(&topic).await.expect("readable");
                if stored.is_some_and(|stored| stored.payload == payload) {
                    break;
                }
                tokio::task::yield_now().await;
            }
            let mut received = Vec::new();
            eventually("it is read", || {
                received.extend(take(&mut reader));
                !received.is_empty()
            })
            .await;
            net.release(1, 2);
            published.await;
            sleep_briefly().await;
            received.extend(take(&mut reader));
            assert_eq!(payloads(&received), [payload]);
            reader.unsubscribe(&topic);
            sleep_briefly().await;
            reader.receive();
        }
    }
}
