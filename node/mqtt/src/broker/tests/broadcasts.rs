//! Fan-outs that are too large for one step.

use std::time::Duration;

use tokio::{task::JoinHandle, time::sleep};
use umbel_core::{
    ids::{ClientId, NodeId, ShardId, Term},
    message::{Message, Qos},
    streams::Author,
};
use umbel_storage::Reachability;

use super::{
    fixture::{Client, V5, connect_as},
    homes::{durable, subscribe, take},
    net::{SHARDS, TestCluster, message, sleep_briefly},
};
use crate::broker::PublishError;

/// Node 1 owns this shard.
pub(super) const SHARD: ShardId = ShardId(0);
const SESSIONS: usize = 36;
/// Four rows fill a slice.
const PAYLOAD_BYTES: usize = 120 << 10;

pub(super) fn names_in_shard(count: usize) -> impl Iterator<Item = String> {
    let names = (0..u32::MAX).map(|number| format!("meter{number}"));
    names
        .filter(|name| ShardId::for_key(name, SHARDS) == SHARD)
        .take(count)
}

async fn stalled_fleet() -> (TestCluster, Vec<Client>) {
    let net = TestCluster::new(3).await;
    let mut clients = Vec::new();
    for name in names_in_shard(SESSIONS) {
        let mut client = net.connect(1, durable(&name)).await;
        subscribe(&mut client, "fleet/#", Qos::AtLeastOnce).await;
        clients.push(client);
    }
    net.stall(SHARD, Term(1));
    (net, clients)
}

fn broadcast() -> Message {
    message("fleet/all", &"x".repeat(PAYLOAD_BYTES), Qos::AtLeastOnce)
}

fn from_other(topic: &str) -> Message {
    Message {
        publisher: ClientId::parse("other").ok(),
        ..message(topic, "22", Qos::AtLeastOnce)
    }
}

fn publish(net: &TestCluster, node: u64, message: Message) -> JoinHandle<Result<(), PublishError>> {
    tokio::spawn(net.broker(node).start_publish(message, Author::Trusted))
}

#[tokio::test(start_paused = true)]
async fn a_slow_broadcast_has_one_slice_in_flight_and_keeps_its_place() {
    for node in [1, 2] {
        let (net, mut clients) = stalled_fleet().await;
        let mut app = net.connect(1, connect_as("app", V5)).await;
        subscribe(&mut app, "unrelated", Qos::AtLeastOnce).await;
        let messages = [
            broadcast(),
            from_other("unrelated"),
            from_other("fleet/all"),
            message("fleet/next", "1", Qos::AtLeastOnce),
        ];
        let publishes = messages.map(|message| publish(&net, node, message));

        sleep(Duration::from_secs(30)).await;
        assert_eq!(net.stalled(SHARD, Term(1)), 1);
        assert_eq!(app.payloads(), ["22"]);
        assert_eq!(net.broker(1).totals().queued, 4);
        assert_eq!(
            publishes.each_ref().map(JoinHandle::is_finished),
            [false, true, false, false]
        );

        net.resume(SHARD, Term(1)).await;
        for publish in publishes {
            assert_eq!(publish.await.unwrap(), Ok(()));
        }
        for client in &mut clients {
            let received = take(client, 3).await;
            assert_eq!(
                (received.len(), received[0].payload.len()),
                (3, PAYLOAD_BYTES)
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_broadcast_and_the_message_behind_it_follow_a_moving_shard() {
    let (net, mut clients) = stalled_fleet().await;
    let publishes = [broadcast(), from_other("fleet/all")].map(|message| publish(&net, 1, message));
    sleep_briefly().await;
    net.move_shard(SHARD, 2);
    net.converged().await;
    net.refuse(SHARD, Term(1));

    for publish in publishes {
        assert_eq!(publish.await.unwrap(), Ok(()));
    }
    for client in &mut clients {
        let sizes: Vec<_> = take(client, 2)
            .await
            .iter()
            .map(|received| received.payload.len())
            .collect();
        assert_eq!(sizes, [PAYLOAD_BYTES, 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_after_a_move_does_not_overtake_a_broadcast_at_the_former_owner() {
    // The publisher is on the former owner, on the next owner, and on neither.
    for node in [1, 2, 3] {
        let (net, mut clients) = stalled_fleet().await;
        let send = |payload| publish(&net, node, message("fleet/all", payload, Qos::AtLeastOnce));
        let mut publishes = vec![publish(&net, node, broadcast()), send("1")];
        sleep_briefly().await;
        net.move_shard(SHARD, 2);
        net.converged().await;
        publishes.push(send("22"));
        sleep(Duration::from_secs(10)).await;
        net.refuse(SHARD, Term(1));

        for publish in publishes {
            assert_eq!(publish.await.unwrap(), Ok(()), "node {node}");
        }
        for client in &mut clients {
            let received = take(client, 3).await;
            let sizes: Vec<_> = received.iter().map(|packet| packet.payload.len()).collect();
            assert_eq!(sizes, [PAYLOAD_BYTES, 1, 2], "node {node}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_broadcast_at_an_unreachable_node_does_not_delay_the_failover() {
    let (net, _clients) = stalled_fleet().await;
    drop(publish(&net, 3, broadcast()));
    sleep_briefly().await;
    net.move_shard(SHARD, 2);
    net.converged().await;
    net.set_reachability(NodeId(3), NodeId(1), Reachability::Gone);

    let published = publish(&net, 3, from_other("fleet/next"));
    sleep_briefly().await;
    assert!(published.is_finished());
    assert_eq!(published.await.unwrap(), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_broadcast_does_not_delay_other_http_callers_or_rules() {
    let (net, _clients) = stalled_fleet().await;
    let mut app = net.connect(1, connect_as("app", V5)).await;
    subscribe(&mut app, "unrelated", Qos::AtLeastOnce).await;
    for name in ["$http", "$rule"] {
        for mut message in [broadcast(), from_other("unrelated")] {
            message.publisher = Some(ClientId::parse(name).unwrap());
            drop(publish(&net, 1, message));
        }
        sleep_briefly().await;
        assert_eq!(app.payloads(), ["22"], "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_broadcasts_pause_their_publisher_and_are_bounded() {
    let (net, _clients) = stalled_fleet().await;
    let message = broadcast();
    for _ in 0..(128 << 20) / PAYLOAD_BYTES {
        drop(publish(&net, 1, message.clone()));
    }
    let publisher = message.publisher.as_ref().unwrap();
    assert!(
        net.broker(1)
            .routing
            .broadcasts
            .backlog(publisher)
            .is_some()
    );
    assert_eq!(
        publish(&net, 1, message).await.unwrap(),
        Err(PublishError::QuotaExceeded)
    );
}
