//! QoS 2 messages take effect once, despite crashes and takeovers.

use std::time::Duration;

use umbel_core::{
    ids::{ClientId, NodeId, ShardId},
    message::Qos,
};
use umbel_storage::{Ledger as _, ProposeError, Table};

use super::{
    fixture::{Fixture, ServerPacket, V3, V5, connect_as},
    homes::{durable, subscribe},
    net::{SHARDS, TestCluster, message},
};
use crate::{
    broker::peers::{
        PeerRequest,
        home::{ConnectionRef, SessionRequest},
    },
    packet::Packet,
};

#[tokio::test]
async fn a_retry_after_an_unknown_outcome_leaves_one_row_for_the_next_owner() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5).persistent()).await;
    reader.subscribe("a", Qos::ExactlyOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    for is_lost in [true, false] {
        world.ledger.drop_responses(is_lost);
        writer.publish("a", "x", Qos::ExactlyOnce);
    }

    let world = world.crash();
    let mut reader = world.connect(connect_as("reader", V5).persistent()).await;
    assert_eq!(reader.payloads(), ["x"]);
}

#[tokio::test]
async fn a_released_message_resumes_with_pubrel_after_a_crash() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5).persistent()).await;
    reader.subscribe("a", Qos::ExactlyOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    writer.publish("a", "x", Qos::ExactlyOnce);
    let id = reader.messages()[0].id;
    assert_eq!(reader.pubrec(id), [ServerPacket::PubRel(id, 0)]);
    let world = world.crash();
    let mut resumed = world.connect(connect_as("reader", V5).persistent()).await;
    assert_eq!(
        resumed.receive(),
        [ServerPacket::PubRel(id, 0)],
        "and not with the message"
    );
    assert!(resumed.pubcomp(id).is_empty());
    world.broker.delete_now().await;
    let mut resumed = world
        .crash()
        .connect(connect_as("reader", V5).persistent())
        .await;
    assert!(resumed.receive().is_empty());
}

#[tokio::test]
async fn pubrel_is_sent_only_after_pubrec_is_committed() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5).persistent()).await;
    reader.subscribe("a", Qos::ExactlyOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    writer.publish("a", "x", Qos::ExactlyOnce);
    let id = reader.messages()[0].id;
    world.ledger.hold();
    assert!(reader.pubrec(id).is_empty());
    let mut other = world
        .crash()
        .connect(connect_as("reader", V5).persistent())
        .await;
    assert_eq!(
        other.messages()[0].payload,
        "x",
        "a crash now sends the message again"
    );
    world.ledger.release();
    world.settle().await;
    assert_eq!(reader.receive(), [ServerPacket::PubRel(id, 0)]);
}

#[tokio::test]
async fn a_received_exactly_once_message_has_no_second_effect_after_a_crash() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5).persistent()).await;
    reader.subscribe("a", Qos::AtLeastOnce);
    let mut writer = world.connect(connect_as("writer", V5).persistent()).await;
    let publish = writer.message("a", "x", Qos::ExactlyOnce);
    assert_eq!(
        writer.send(Packet::Publish(publish.clone())),
        [ServerPacket::PubRec(1, 0)]
    );
    let world = world.crash();
    let mut writer = world.connect(connect_as("writer", V5).persistent()).await;
    let mut duplicate = publish.clone();
    duplicate.dup = true;
    assert_eq!(
        writer.send(Packet::Publish(duplicate)),
        [ServerPacket::PubRec(1, 0)]
    );
    assert_eq!(writer.pubrel(1), [ServerPacket::PubComp(1, 0)]);
    let mut reader = world.connect(connect_as("reader", V5).persistent()).await;
    assert_eq!(reader.messages().len(), 1);
    // after PUBCOMP and another crash, the identifier belongs to the next message
    let world = world.crash();
    let mut writer = world.connect(connect_as("writer", V5).persistent()).await;
    assert_eq!(
        writer.send(Packet::Publish(publish)),
        [ServerPacket::PubRec(1, 0)]
    );
    let mut reader = world.connect(connect_as("reader", V5).persistent()).await;
    assert_eq!(reader.messages().len(), 2);
}

#[tokio::test]
async fn completion_waits_until_the_identifier_is_free_in_storage() {
    let world = Fixture::new();
    let mut writer = world.connect(connect_as("writer", V5).persistent()).await;
    writer.publish("a", "x", Qos::ExactlyOnce);
    world.ledger.hold();
    assert!(writer.pubrel(1).is_empty());
    world.ledger.release();
    world.settle().await;
    assert_eq!(writer.receive(), [ServerPacket::PubComp(1, 0)]);
}

#[tokio::test]
async fn a_take_over_while_an_exactly_once_message_commits_has_one_effect() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5).persistent()).await;
    reader.subscribe("a", Qos::AtLeastOnce);
    let mut writer = world.connect(connect_as("writer", V5).persistent()).await;
    let publish = writer.message("a", "x", Qos::ExactlyOnce);
    world.ledger.hold();
    assert!(writer.send(Packet::Publish(publish.clone())).is_empty());
    let mut newer = world.connect(connect_as("writer", V5).persistent()).await;
    assert!(
        newer.send(Packet::Publish(publish)).is_empty(),
        "waits for the same commit"
    );
    world.ledger.release();
    world.settle().await;
    assert_eq!(newer.receive(), [ServerPacket::PubRec(1, 0)]);
    assert_eq!(newer.pubrel(1), [ServerPacket::PubComp(1, 0)]);
    assert_eq!(reader.messages().len(), 1);
}

#[tokio::test]
async fn a_late_request_of_an_old_gateway_does_not_occupy_a_released_identifier() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5)).await;
    reader.subscribe("a", Qos::AtMostOnce);
    let _old = world.connect(connect_as("writer", V5).persistent()).await;
    let client = ClientId::parse("writer").unwrap();
    let epoch = world
        .broker
        .client(&client)
        .unwrap()
        .connection
        .unwrap()
        .epoch;

    let mut writer = world.connect(connect_as("writer", V5).persistent()).await;
    writer.publish("a", "first", Qos::ExactlyOnce);
    writer.pubrel(1);
    let late =
        SessionRequest::StorePacketId(ConnectionRef { client, epoch }, std::num::NonZeroU16::MIN);
    world
        .broker
        .handle_request(NodeId(2), PeerRequest::Home(late))
        .await
        .unwrap();

    let mut writer = world.connect(connect_as("writer", V5).persistent()).await;
    writer.publish("a", "second", Qos::ExactlyOnce);
    assert_eq!(reader.payloads(), ["first", "second"]);
}

#[tokio::test(start_paused = true)]
async fn a_busy_shard_does_not_repeat_an_exactly_once_message() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5)).await;
    reader.subscribe("a", Qos::AtMostOnce);
    let mut writer = world.connect(connect_as("writer", V3).persistent()).await;

    world.ledger.inject_error(Some(ProposeError::Busy));
    assert!(writer.publish("a", "x", Qos::ExactlyOnce).is_empty());
    world.ledger.inject_error(None);
    tokio::time::sleep(Duration::from_secs(1)).await;

    assert_eq!(writer.receive(), [ServerPacket::PubRec(1, 0)]);
    assert_eq!(reader.payloads(), ["x"]);
}

#[tokio::test(start_paused = true)]
async fn a_row_is_deleted_after_a_lapsed_lease_returns() {
    let net = TestCluster::new(3).await;
    let name = net.name_at(1, "reader");
    let shard = ShardId::for_key(&name, SHARDS);
    let mut reader = net.connect(1, durable(&name)).await;
    subscribe(&mut reader, "a", Qos::AtLeastOnce).await;
    net.converged().await;
    let published = net
        .broker(1)
        .publish_external(message("a", "x", Qos::AtLeastOnce));
    assert_eq!(published.await, Ok(()));

    let id = reader.messages()[0].id;
    reader.puback(id);
    net.lapse_lease(shard, Duration::from_millis(500)).await;
    tokio::time::sleep(Duration::from_secs(2)).await;

    let rows = net
        .ledger
        .scan(shard, Table::Queue, name.as_bytes(), None, 1);
    assert!(rows.unwrap().is_empty());
}
