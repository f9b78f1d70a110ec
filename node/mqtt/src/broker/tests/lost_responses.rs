//! A retry after an unknown or partial outcome neither repeats nor loses an effect.

use std::time::Duration;

use tokio::time::sleep;
use umbel_core::{
    ids::{ShardId, Term},
    message::{Message, Qos},
};
use umbel_storage::{Ledger as _, ProposeError, Reachability, Table};

use super::{
    broadcasts::{SHARD, names_in_shard},
    fixture::{Client, Fixture, V3, V5, connect_as},
    homes::{durable, subscribe, take},
    net::{SHARDS, TestCluster, eventually, message, sleep_briefly},
    retries::{expect_acks, expect_only, retry_for},
};
use crate::broker::{retry::Attempt, rows};

/// Node 1 owns [`SHARD`] in this term.
pub(super) const TERM: Term = Term(1);
/// Eight rows fill a proposal, and 36 rows are a broadcast.
const LARGE: usize = 120 << 10;

pub(super) async fn connect_readers(net: &TestCluster, count: usize, filter: &str) -> Vec<Client> {
    let mut readers = Vec::new();
    for name in names_in_shard(count) {
        let mut reader = net.connect(3, durable(&name)).await;
        subscribe(&mut reader, filter, Qos::AtLeastOnce).await;
        readers.push(reader);
    }
    net.converged().await;
    readers
}

/// Checks that each reader gets one message, and then only a marker that follows it.
async fn expect_one_each(writer: &mut Client, readers: &mut [Client]) {
    for reader in &mut *readers {
        assert_eq!(take(reader, 1).await.len(), 1);
    }
    writer.publish("orders", "next", Qos::AtLeastOnce);
    expect_only(&["next"], readers).await;
}

pub(super) async fn commit_one(net: &TestCluster, reported: Result<(), ProposeError>) {
    eventually("rows are proposed", || net.stalled(SHARD, TERM) > 0).await;
    let (writes, responder) = net.take_stalled(SHARD, TERM);
    net.ledger.propose(SHARD, TERM, writes).await.unwrap();
    responder.send(reported).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_new_owner_does_not_repeat_an_acknowledged_message() {
    for (sessions, filter) in [(1, "orders"), (36, "orders"), (1, "$share/g/orders")] {
        let net = TestCluster::upgrading(3).await;
        let mut readers = connect_readers(&net, sessions, filter).await;
        let mut writer = net.connect(2, connect_as("writer", V3)).await;
        net.lose_responses(2, 1);
        writer.publish("orders", &"x".repeat(LARGE), Qos::AtLeastOnce);
        for reader in &mut readers {
            assert_eq!(take(reader, 1).await.len(), 1);
        }
        retry_for(1, &mut writer).await;
        net.broker(1).delete_now().await;

        net.move_shard(SHARD, 3);
        net.heal(1, 2);
        expect_acks(1, &mut writer).await;
        writer.publish("orders", "next", Qos::AtLeastOnce);
        expect_only(&["next"], &mut readers).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_owner_queues_a_message_whose_row_was_deleted_after_an_unknown_outcome() {
    let net = TestCluster::new(3).await;
    let mut readers = connect_readers(&net, 1, "orders").await;
    let mut writer = net.connect(2, connect_as("writer", V3)).await;
    net.stall(SHARD, TERM);
    writer.publish("orders", "1", Qos::AtLeastOnce);
    commit_one(&net, Err(ProposeError::Unknown)).await;
    net.break_link(1, 2, Reachability::Unreachable);
    net.resume(SHARD, TERM).await;
    retry_for(1, &mut writer).await;
    net.broker(1).delete_now().await;

    net.move_shard(SHARD, 3);
    expect_acks(1, &mut writer).await;
    expect_only(&["1"], &mut readers).await;
}

#[tokio::test(start_paused = true)]
async fn a_retry_reaches_only_the_sessions_whose_rows_were_rejected() {
    for (gateway, sessions) in [(1, 12), (2, 12), (2, 36)] {
        let net = TestCluster::new(3).await;
        let mut readers = connect_readers(&net, sessions, "orders").await;
        let mut writer = net.connect(gateway, connect_as("writer", V3)).await;
        net.stall(SHARD, TERM);
        writer.publish("orders", &"x".repeat(LARGE), Qos::AtLeastOnce);
        commit_one(&net, Ok(())).await;

        eventually("more rows are proposed", || net.stalled(SHARD, TERM) > 0).await;
        let (_, responder) = net.take_stalled(SHARD, TERM);
        responder.send(Err(ProposeError::StorageFull)).unwrap();
        net.resume(SHARD, TERM).await;
        expect_acks(1, &mut writer).await;
        expect_one_each(&mut writer, &mut readers).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_standalone_node_retries_only_the_rejected_slices() {
    let world = Fixture::new();
    let mut readers = Vec::new();
    for name in names_in_shard(36) {
        let mut reader = world.connect(durable(&name)).await;
        subscribe(&mut reader, "orders", Qos::AtLeastOnce).await;
        readers.push(reader);
    }
    let mut writer = world.connect(connect_as("writer", V3)).await;
    world.ledger.hold();
    writer.publish("orders", &"x".repeat(LARGE), Qos::AtLeastOnce);
    eventually("a slice is proposed", || {
        world.ledger.held_proposal_count() > 0
    })
    .await;
    world.ledger.inject_error(Some(ProposeError::StorageFull));
    world.ledger.release();
    retry_for(1, &mut writer).await;

    world.ledger.inject_error(None);
    expect_acks(1, &mut writer).await;
    expect_one_each(&mut writer, &mut readers).await;
}

#[tokio::test(start_paused = true)]
async fn a_second_member_gets_an_unconfirmed_offer_only_if_the_first_node_is_gone() {
    for is_gone in [false, true] {
        let mut net = TestCluster::new(3).await;
        let mut first = net.connect(1, connect_as("first", V5)).await;
        subscribe(&mut first, "$share/g/orders", Qos::AtLeastOnce).await;
        net.converged().await;
        let mut writer = net.connect(2, connect_as("writer", V3)).await;
        net.lose_responses(2, 1);
        writer.publish("orders", "1", Qos::AtLeastOnce);

        let mut second = [net.connect(3, connect_as("second", V5)).await];
        subscribe(&mut second[0], "$share/g/orders", Qos::AtLeastOnce).await;
        retry_for(1, &mut writer).await;
        assert_eq!(first.payloads(), ["1"]);

        if is_gone {
            // The message must not depend on memory for redistribution.
            net.broker(2).fill_leftovers();
            net.kill(1, 3);
        } else {
            net.heal(1, 2);
        }
        expect_acks(1, &mut writer).await;
        let expected: &[&str] = if is_gone { &["1"] } else { &[] };
        expect_only(expected, &mut second).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_unconfirmed_offer_to_a_local_member_follows_its_shard() {
    let net = TestCluster::upgrading(3).await;
    let mut readers = connect_readers(&net, 1, "$share/g/orders").await;
    let mut writer = net.connect(1, connect_as("writer", V3)).await;
    net.stall(SHARD, TERM);
    writer.publish("orders", "1", Qos::AtLeastOnce);
    commit_one(&net, Err(ProposeError::Unknown)).await;
    net.move_shard(SHARD, 2);

    expect_acks(1, &mut writer).await;
    expect_one_each(&mut writer, &mut readers).await;
}

pub(super) fn retained_now(net: &TestCluster, topic: &str, payload: &str) -> Message {
    Message {
        retain: true,
        received_at: net.broker(1).now(),
        ..message(topic, payload, Qos::AtLeastOnce)
    }
}

pub(super) async fn retained_payload(net: &TestCluster, topic: &str) -> bytes::Bytes {
    let stored = net.broker(1).retained_get(topic).await.expect("readable");
    stored.map_or_default(|message| message.payload)
}

#[tokio::test(start_paused = true)]
async fn a_repeated_retained_write_replaces_no_newer_message_or_deletion() {
    for (newer, next_owner) in [("new", 1), ("new", 2), ("", 1), ("", 3)] {
        let net = TestCluster::new(3).await;
        let topic = net.name_at(1, "state");
        let shard = ShardId::for_key(&topic, SHARDS);
        let mut writer = net.connect(2, connect_as("writer", V3)).await;
        net.lose_responses(2, 1);
        writer.retain(&topic, "old");
        sleep_briefly().await;
        assert_eq!(retained_payload(&net, &topic).await, "old");

        // Retries arrive while the newer write is uncommitted, and after its commit.
        net.clock.advance_seconds(1);
        net.stall(shard, TERM);
        let published = net
            .broker(1)
            .publish_external(retained_now(&net, &topic, newer));
        let (result, ()) = tokio::join!(published, async {
            sleep(Duration::from_millis(200)).await;
            net.resume(shard, TERM).await;
        });
        assert_eq!(result, Ok(()));
        if next_owner != 1 {
            net.move_shard(shard, next_owner);
        }
        net.heal(1, 2);

        expect_acks(1, &mut writer).await;
        assert_eq!(retained_payload(&net, &topic).await, newer);
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_replaces_a_retained_message_from_before_the_clock_was_set_back() {
    let net = TestCluster::new(2).await;
    let topic = net.name_at(1, "state");
    let published = net
        .broker(1)
        .publish_external(retained_now(&net, &topic, "old"));
    assert_eq!(published.await, Ok(()));
    net.clock.set_back_seconds(60);

    let mut writer = net.connect(2, connect_as("writer", V3)).await;
    net.ledger.inject_error(Some(ProposeError::Busy));
    writer.retain(&topic, "new");
    retry_for(1, &mut writer).await;
    net.ledger.inject_error(None);
    expect_acks(1, &mut writer).await;
    assert_eq!(retained_payload(&net, &topic).await, "new");
}

#[tokio::test(start_paused = true)]
async fn an_unknown_outcome_leaves_no_receipt_for_an_ended_session() {
    let net = TestCluster::upgrading(3).await;
    let _readers = connect_readers(&net, 1, "$share/g/orders").await;
    let mut writer = net.connect(2, connect_as("writer", V3)).await;
    net.stall(SHARD, TERM);
    writer.publish("orders", "1", Qos::AtLeastOnce);
    eventually("rows are proposed", || net.stalled(SHARD, TERM) > 0).await;
    let (proposal, responder) = net.take_stalled(SHARD, TERM);
    net.ledger.propose(SHARD, TERM, proposal).await.unwrap();
    net.resume(SHARD, TERM).await;
    let key = rows::receipt_key(0);
    let has_receipt = || net.ledger.get(SHARD, Table::Queue, &key).unwrap().is_some();
    assert!(has_receipt());

    for name in names_in_shard(1) {
        let _clean = net.connect(3, connect_as(&name, V5)).await;
        sleep_briefly().await;
    }
    responder.send(Err(ProposeError::Unknown)).unwrap();
    eventually("the receipt is deleted", || !has_receipt()).await;
}

#[tokio::test(start_paused = true)]
async fn a_retained_write_that_reached_no_owner_ignores_clock_skew() {
    let net = TestCluster::new(2).await;
    let topic = net.name_at(1, "state");
    let ahead = Message {
        received_at: net.broker(1).now() + Duration::from_millis(500),
        ..retained_now(&net, &topic, "offline")
    };
    assert_eq!(net.broker(1).publish_external(ahead).await, Ok(()));

    let mut writer = net.connect(2, connect_as("writer", V3)).await;
    net.set_link_full(2, 1, true);
    writer.retain(&topic, "online");
    sleep(Duration::from_millis(200)).await;
    net.set_link_full(2, 1, false);
    expect_acks(1, &mut writer).await;
    assert_eq!(retained_payload(&net, &topic).await, "online");
}

#[tokio::test(start_paused = true)]
async fn only_a_committed_deletion_supersedes_a_retained_write_on_a_standalone_node() {
    let world = Fixture::new();
    let store = &world.broker.routing.retained;
    let write = |payload: &str, millis: u64, attempt: Attempt| {
        let retained = Message {
            received_at: world.broker.now() + Duration::from_millis(millis),
            ..message("state", payload, Qos::AtLeastOnce)
        };
        let Ok(change) = store.change(&retained, attempt) else {
            panic!("the quota is exceeded");
        };
        change.into_parts()
    };
    let (receipt, topic, online) = write("online", 0, Attempt::First);
    receipt.await.unwrap();
    store.mark_committed(&topic, online);

    world.ledger.inject_error(Some(ProposeError::Busy));
    let (_, _, will) = write("offline", 100, Attempt::First);
    store.undo(&topic, will);
    let (_, _, deletion) = write("", 200, Attempt::First);
    assert_eq!(store.is_replaced(&topic, will), None);
    store.undo(&topic, deletion);
    assert_eq!(store.is_replaced(&topic, will), Some(false));

    world.ledger.inject_error(None);
    let (receipt, _, deletion) = write("", 200, Attempt::First);
    receipt.await.unwrap();
    store.mark_committed(&topic, deletion);
    assert_eq!(store.is_replaced(&topic, will), Some(true));
    write("offline", 100, Attempt::Retry).0.await.unwrap();
    assert_eq!(store.totals(), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn an_unconfirmed_offer_waits_for_a_slow_failover() {
    let net = TestCluster::upgrading(3).await;
    let mut first = connect_readers(&net, 1, "$share/g/orders").await;
    let mut writer = net.connect(2, connect_as("writer", V3)).await;
    net.lose_responses(2, 1);
    writer.publish("orders", "1", Qos::AtLeastOnce);
    expect_only(&["1"], &mut first).await;

    let mut second = net.connect(3, connect_as("second", V5)).await;
    subscribe(&mut second, "$share/g/orders", Qos::AtLeastOnce).await;
    retry_for(10, &mut writer).await;
    net.move_shard(SHARD, 3);
    net.heal(1, 2);
    expect_acks(1, &mut writer).await;
    assert!(second.payloads().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_new_owner_does_not_repeat_a_message_for_a_qos_0_subscription() {
    for gateway in [1, 3] {
        let net = TestCluster::new(3).await;
        let name = net.name_at(1, "reader");
        let mut reader = net.connect(gateway, durable(&name)).await;
        subscribe(&mut reader, "orders", Qos::AtMostOnce).await;
        net.converged().await;
        let mut writer = net.connect(2, connect_as("writer", V3)).await;
        net.lose_responses(2, 1);
        writer.publish("orders", "1", Qos::AtLeastOnce);
        sleep_briefly().await;
        assert_eq!(reader.payloads(), ["1"]);

        // The retry must arrive after the reader has attached to the new owner.
        net.set_link_full(2, 3, true);
        net.move_shard(ShardId::for_key(&name, SHARDS), 3);
        net.heal(1, 2);
        retry_for(1, &mut writer).await;
        net.set_link_full(2, 3, false);
        expect_acks(1, &mut writer).await;

        writer.publish("orders", "2", Qos::AtLeastOnce);
        expect_acks(1, &mut writer).await;
        sleep_briefly().await;
        assert_eq!(reader.payloads(), ["2"]);
    }
}
