//! A retry repeats only the parts of a publish that failed.

use std::time::Duration;

use tokio::time::sleep;
use umbel_core::{
    ids::ShardId,
    message::{Message, Qos},
};
use umbel_storage::{Ledger as _, ProposeError, Reachability};

use super::{
    fixture::{Client, Fixture, V3, V5, connect_as},
    homes::{durable, payloads, subscribe, take},
    net::{TestCluster, eventually, message},
};

/// Polls a session that gets no acknowledgment.
pub(super) async fn retry_for(seconds: u32, writer: &mut Client) {
    for _ in 0..seconds * 10 {
        sleep(Duration::from_millis(100)).await;
        assert_eq!(writer.receive(), []);
    }
}

pub(super) async fn expect_acks(mut count: usize, writer: &mut Client) {
    eventually("all messages are acknowledged", || {
        count -= writer.receive().len();
        count == 0
    })
    .await;
}

pub(super) async fn expect_only(expected: &[&str], readers: &mut [Client]) {
    sleep(Duration::from_millis(100)).await;
    for reader in readers {
        assert_eq!(payloads(&take(reader, expected.len()).await), expected);
    }
}

/// Connects each kind of subscriber. Node 2 owns the persistent sessions.
async fn connect_readers(net: &TestCluster) -> Vec<Client> {
    let mut readers = Vec::new();
    for (node, connect, filter, qos) in [
        (1, connect_as("near", V5), "orders", Qos::ExactlyOnce),
        (3, connect_as("far", V5), "orders", Qos::ExactlyOnce),
        (
            3,
            connect_as("worker", V5),
            "$share/g/orders",
            Qos::ExactlyOnce,
        ),
        (
            3,
            durable(&net.name_at(2, "stored")),
            "orders",
            Qos::ExactlyOnce,
        ),
    ] {
        let mut reader = net.connect(node, connect).await;
        subscribe(&mut reader, filter, qos).await;
        readers.push(reader);
    }
    net.converged().await;
    readers
}

#[tokio::test(start_paused = true)]
async fn a_busy_shard_neither_repeats_nor_reorders_messages() {
    let net = TestCluster::new(3).await;
    let mut readers = connect_readers(&net).await;
    for (gateway, qos) in [
        (1, Qos::AtLeastOnce),
        (1, Qos::ExactlyOnce),
        (2, Qos::AtLeastOnce),
    ] {
        let mut writer = net.connect(gateway, connect_as("writer", V3)).await;
        net.ledger.inject_error(Some(ProposeError::Busy));
        writer.publish("orders", "1", qos);
        retry_for(1, &mut writer).await;

        net.ledger.inject_error(None);
        writer.publish("orders", "2", qos);
        expect_acks(2, &mut writer).await;
        expect_only(&["1", "2"], &mut readers).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_shard_does_not_multiply_a_message() {
    let net = TestCluster::new(3).await;
    let mut readers = connect_readers(&net).await;
    let mut writer = net.connect(1, connect_as("writer", V3)).await;
    net.break_link(1, 2, Reachability::Unreachable);
    writer.publish("orders", "1", Qos::AtLeastOnce);

    let bridged = net
        .broker(1)
        .publish_with_retries(message("orders", "2", Qos::AtLeastOnce));
    let (result, ()) = tokio::join!(bridged, async {
        retry_for(45, &mut writer).await;
        net.heal(1, 2);
        expect_acks(1, &mut writer).await;
    });
    assert_eq!(result, Ok(()));
    expect_only(&["1", "2"], &mut readers).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_owner_does_not_queue_a_message_that_the_killed_one_committed() {
    let mut net = TestCluster::new(3).await;
    let name = net.name_at(2, "stored");
    let mut killed_reader = net.connect(2, durable(&name)).await;
    subscribe(&mut killed_reader, "orders", Qos::AtLeastOnce).await;
    net.converged().await;
    let mut writer = net.connect(1, connect_as("writer", V3)).await;

    let shard = ShardId::for_key(&name, net.ledger.shards());
    let term = net.owner(shard).term;
    net.stall(shard, term);
    writer.publish("orders", "1", Qos::AtLeastOnce);
    eventually("the row is proposed", || net.stalled(shard, term) > 0).await;
    net.break_link(1, 2, Reachability::Unreachable);
    net.resume(shard, term).await;
    retry_for(1, &mut writer).await;
    net.kill(2, 3);

    writer.publish("orders", "2", Qos::AtLeastOnce);
    expect_acks(2, &mut writer).await;
    expect_only(&["1", "2"], &mut [net.connect(3, durable(&name)).await]).await;
}

#[tokio::test(start_paused = true)]
async fn a_retried_retained_message_arrives_once_and_the_latest_one_stays() {
    let net = TestCluster::new(2).await;
    let mut writer = net.connect(1, connect_as("writer", V3)).await;
    let mut readers = [net.connect(1, connect_as("reader", V5)).await];
    subscribe(&mut readers[0], "+", Qos::AtLeastOnce).await;
    for owner in [1, 2] {
        let topic = net.name_at(owner, "state");
        net.ledger.inject_error(Some(ProposeError::Busy));
        writer.retain(&topic, "on");
        retry_for(1, &mut writer).await;

        net.ledger.inject_error(None);
        writer.retain(&topic, "off");
        expect_acks(2, &mut writer).await;
        expect_only(&["on", "off"], &mut readers).await;
        let stored = net.broker(1).retained_get(&topic).await.expect("readable");
        assert_eq!(stored.expect("retained").payload, "off");
    }
}

#[tokio::test(start_paused = true)]
async fn a_standalone_node_repeats_no_message_of_a_client_or_a_bridge() {
    let world = Fixture::new();
    let mut readers = Vec::new();
    for connect in [connect_as("live", V5), durable("stored")] {
        let mut reader = world.connect(connect).await;
        subscribe(&mut reader, "orders", Qos::AtLeastOnce).await;
        readers.push(reader);
    }
    let mut writer = world.connect(connect_as("writer", V3)).await;
    world.ledger.inject_error(Some(ProposeError::Busy));
    writer.publish("orders", "1", Qos::AtLeastOnce);

    let bridged = world
        .broker
        .publish_with_retries(message("orders", "1", Qos::AtLeastOnce));
    let (result, ()) = tokio::join!(bridged, async {
        retry_for(1, &mut writer).await;
        world.ledger.inject_error(None);
        expect_acks(1, &mut writer).await;
    });
    assert_eq!(result, Ok(()));
    expect_only(&["1", "1"], &mut readers).await;
}

#[tokio::test(start_paused = true)]
async fn a_retained_message_over_the_quota_is_not_delivered() {
    let net = TestCluster::with(2, |config| config.retained_bytes_max = 1).await;
    let mut writer = net.connect(1, connect_as("writer", V3)).await;
    let mut readers = [net.connect(1, connect_as("reader", V5)).await];
    subscribe(&mut readers[0], "+", Qos::AtLeastOnce).await;
    writer.retain(&net.name_at(2, "state"), "on");
    retry_for(1, &mut writer).await;
    expect_only(&[], &mut readers).await;
}

#[tokio::test(start_paused = true)]
async fn a_retry_does_not_overwrite_the_newer_retained_message_of_another_client() {
    let net = TestCluster::new(2).await;
    let mut writer = net.connect(1, connect_as("writer", V3)).await;
    for owner in [1, 2] {
        let topic = net.name_at(owner, "state");
        net.ledger.inject_error(Some(ProposeError::Busy));
        writer.retain(&topic, "old");
        retry_for(1, &mut writer).await;

        net.ledger.inject_error(None);
        let newer = Message {
            retain: true,
            received_at: net.broker(2).common.now() + Duration::from_secs(1),
            ..message(&topic, "new", Qos::AtLeastOnce)
        };
        assert_eq!(net.broker(2).publish_external(newer).await, Ok(()));
        expect_acks(1, &mut writer).await;
        let stored = net.broker(1).retained_get(&topic).await.expect("readable");
        assert_eq!(stored.expect("retained").payload, "new");
    }
}
