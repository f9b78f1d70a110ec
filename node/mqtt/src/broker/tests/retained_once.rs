//! A retained message also goes to those who are there: who subscribes meanwhile gets it once, and nothing older after it.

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
    fixture::{Client, Got, Hello, Said, V5, World, hello, messages},
    homes::{durable, subscribe},
    net::{Net, a_while, eventually, message},
};

/// Accepted at about the time that the clocks of the tests say.
fn retained(topic: &str, number: u64) -> Message {
    Message {
        retain: true,
        received_at: Timestamp::from_millis(1_000_000 + number / 3),
        ..message(topic, &number.to_string(), Qos::AtLeastOnce)
    }
}

/// Everything that came, acknowledged.
fn take(client: &mut Client) -> Vec<Got> {
    let mut got = Vec::new();
    let mut said = client.hear();
    while !said.is_empty() {
        for one in std::mem::take(&mut said) {
            if let Said::Publish(message) = one {
                if message.qos == 1 {
                    said.extend(client.puback(message.id));
                }
                got.push(message);
            }
        }
    }
    got
}

fn payloads(got: &[Got]) -> Vec<&str> {
    got.iter().map(|got| got.payload.as_str()).collect()
}

/// A clean session, and one that has its home on the node of its connection.
fn readers(net: &Net) -> [Hello; 2] {
    let clean = hello("clean", V5);
    [clean, durable(&net.name_at(2, "durable"))]
}

#[tokio::test]
async fn who_subscribes_while_states_are_being_replaced_sees_each_once_and_none_after_a_newer_one()
{
    const TOPICS: u64 = 32;
    let world = World::new();
    let is_over = Arc::new(AtomicBool::new(false));
    let writer = {
        let (broker, is_over) = (Arc::clone(&world.broker), Arc::clone(&is_over));
        let runtime = tokio::runtime::Handle::current();
        thread::spawn(move || {
            let _entered = runtime.enter();
            for number in 0.. {
                if is_over.load(Ordering::Relaxed) {
                    return;
                }
                let topic = format!("t/{}", number % TOPICS);
                drop(broker.publish(retained(&topic, number).into()));
            }
        })
    };
    for round in 0..50 {
        let mut reader = world.connect(hello("reader", V5)).await;
        let mut got = messages(reader.subscribe("t/#", Qos::AtMostOnce));
        while got.len() < 40 {
            got.extend(reader.messages());
        }
        reader.lose().await;
        let mut latest = BTreeMap::new();
        for got in got {
            let number: u64 = got.payload.parse().expect("a number");
            let before = latest.insert(got.topic, number);
            assert!(before < Some(number), "{round}: {number} after {before:?}");
        }
    }
    is_over.store(true, Ordering::Relaxed);
    writer.join().expect("the writer ends");
}

#[tokio::test]
async fn what_came_by_itself_is_not_read_again_from_another_node() {
    for reader in [0, 1] {
        let net = Net::new(3).await;
        let topic = net.name_at(3, "kept/");
        let [clean, durable] = readers(&net);
        let mut reader = net
            .connect(2, if reader == 0 { clean } else { durable })
            .await;
        subscribe(&mut reader, "kept/#", Qos::AtLeastOnce).await;
        // the first page is on its way, and the last not asked for
        net.hold(2, 1);
        assert_eq!(
            net.broker(1).publish_external(retained(&topic, 1)).await,
            Ok(())
        );
        let mut got = Vec::new();
        eventually("it comes", || {
            got.extend(take(&mut reader));
            !got.is_empty()
        })
        .await;
        net.release(2, 1);
        for _ in 0..5 {
            a_while().await;
            got.extend(take(&mut reader));
        }
        assert_eq!(payloads(&got), ["1"]);
    }
}

#[tokio::test]
async fn what_was_read_from_another_node_does_not_come_by_itself_as_well() {
    for reader in [0, 1] {
        let net = Net::new(3).await;
        let topic = net.name_at(3, "kept/");
        let [clean, durable] = readers(&net);
        let mut reader = net
            .connect(2, if reader == 0 { clean } else { durable })
            .await;
        for round in 1..=3 {
            // what is retained is read when the client listens
            assert_eq!(reader.subscribe(&topic, Qos::AtLeastOnce), []);
            net.converged().await;
            net.hold(1, 2);
            let published = net.broker(1).publish(retained(&topic, round).into());
            let now = round.to_string();
            loop {
                let kept = net.broker(3).retained_get(&topic).await.expect("readable");
                if kept.is_some_and(|kept| kept.payload == now) {
                    break;
                }
                tokio::task::yield_now().await;
            }
            let mut got = Vec::new();
            eventually("it is read", || {
                got.extend(take(&mut reader));
                !got.is_empty()
            })
            .await;
            net.release(1, 2);
            published.await;
            a_while().await;
            got.extend(take(&mut reader));
            assert_eq!(payloads(&got), [now]);
            reader.unsubscribe(&topic);
            a_while().await;
            reader.hear();
        }
    }
}
