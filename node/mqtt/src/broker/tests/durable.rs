//! Persistent sessions: acknowledged data survives disconnects and power loss.

use std::time::Duration;

use umbel_core::message::Qos;
use umbel_storage::ProposeError;

use super::fixture::{Fixture, ServerPacket, V3, V5, connect_as, messages};
use crate::packet::Packet;

#[tokio::test]
async fn messages_for_an_offline_session_survive_a_crash() {
    for version in [V3, V5] {
        let world = Fixture::new();
        let mut reader = world
            .connect(connect_as("away", version).persistent())
            .await;
        assert!(!reader.answer.session_present);
        reader.subscribe("a/#", Qos::ExactlyOnce);
        reader.lose_connection().await;
        let mut writer = world.connect(connect_as("writer", V5)).await;
        assert_eq!(
            writer.publish("a/1", "one", Qos::AtLeastOnce),
            [ServerPacket::PubAck(1, 0)]
        );
        assert_eq!(
            writer.publish("a/2", "two", Qos::ExactlyOnce),
            [ServerPacket::PubRec(2, 0)]
        );
        writer.publish("a/3", "zero", Qos::AtMostOnce);
        let world = world.crash();
        let mut resumed = world
            .connect(connect_as("away", version).persistent())
            .await;
        assert!(resumed.answer.session_present);
        let received = resumed.messages();
        let summary: Vec<_> = received
            .iter()
            .map(|received| (received.payload.as_str(), received.qos))
            .collect();
        assert_eq!(summary, [("one", 1), ("two", 2)]);
        let mut writer = world.connect(connect_as("writer", V5)).await;
        writer.publish("a/4", "subscribed still", Qos::AtMostOnce);
        assert_eq!(resumed.payloads(), ["subscribed still"]);
    }
}

#[tokio::test]
async fn a_clean_start_forgets_subscriptions_and_messages() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("away", V5).persistent()).await;
    reader.subscribe("a", Qos::AtLeastOnce);
    reader.lose_connection().await;
    let mut writer = world.connect(connect_as("writer", V5)).await;
    writer.publish("a", "x", Qos::AtLeastOnce);
    let mut clean = world.connect(connect_as("away", V5)).await;
    assert!(!clean.answer.session_present);
    writer.publish("a", "y", Qos::AtLeastOnce);
    assert!(clean.receive().is_empty());
    clean.lose_connection().await;
    let world = world.crash();
    let mut reconnected = world.connect(connect_as("away", V5).persistent()).await;
    assert!(!reconnected.answer.session_present);
    assert!(reconnected.receive().is_empty());
    assert_eq!(world.broker.totals().subscriptions, 0);
}

#[tokio::test]
async fn an_unacknowledged_message_comes_again_with_the_same_identifier_and_dup() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5).persistent()).await;
    reader.subscribe("a", Qos::ExactlyOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    for (payload, qos) in [
        ("1", Qos::AtLeastOnce),
        ("2", Qos::ExactlyOnce),
        ("3", Qos::AtLeastOnce),
    ] {
        writer.publish("a", payload, qos);
    }
    let first = reader.messages();
    assert!(first.iter().all(|got| !got.dup));
    reader.puback(first[0].id);
    world.broker.delete_now().await;
    reader.lose_connection().await;
    let with_dup = |mut received: super::fixture::ReceivedMessage| {
        received.dup = true;
        received
    };
    let expected: Vec<_> = first.into_iter().skip(1).map(with_dup).collect();
    for world in [world.crash(), world] {
        let mut resumed = world.connect(connect_as("reader", V5).persistent()).await;
        assert_eq!(resumed.messages(), expected);
    }
}

#[tokio::test]
async fn a_message_that_was_never_sent_comes_without_dup_on_the_next_connection() {
    let world = Fixture::new();
    let mut reader = world
        .connect(connect_as("reader", V5).persistent().receive_maximum(1))
        .await;
    reader.subscribe("a", Qos::AtLeastOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    writer.publish("a", "sent", Qos::AtLeastOnce);
    writer.publish("a", "unsent", Qos::AtLeastOnce);
    assert_eq!(reader.payloads(), ["sent"]);
    reader.lose_connection().await;
    let mut resumed = world.connect(connect_as("reader", V5).persistent()).await;
    let flags: Vec<_> = resumed
        .messages()
        .into_iter()
        .map(|received| (received.payload, received.dup))
        .collect();
    assert_eq!(
        flags,
        [("sent".to_owned(), true), ("unsent".to_owned(), false)]
    );
}

#[tokio::test]
async fn acknowledgment_and_delivery_wait_for_the_commit() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5).persistent()).await;
    reader.subscribe("a", Qos::AtLeastOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    world.ledger.hold();
    assert!(writer.publish("a", "1", Qos::AtLeastOnce).is_empty());
    assert!(writer.publish("a", "2", Qos::AtLeastOnce).is_empty());
    assert!(reader.receive().is_empty());
    world.ledger.release_one();
    world.settle().await;
    assert_eq!(writer.receive(), [ServerPacket::PubAck(1, 0)]);
    assert_eq!(reader.payloads(), ["1"]);
    world.ledger.release();
    world.settle().await;
    assert_eq!(writer.receive(), [ServerPacket::PubAck(2, 0)]);
    assert_eq!(reader.payloads(), ["2"]);
}

#[tokio::test]
async fn a_message_that_cannot_be_stored_is_rejected_and_not_delivered() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5).persistent()).await;
    reader.subscribe("a", Qos::AtLeastOnce);
    let mut five = world.connect(connect_as("five", V5)).await;
    world.ledger.inject_error(Some(ProposeError::StorageFull));
    assert_eq!(
        five.publish("a", "x", Qos::AtLeastOnce),
        [ServerPacket::PubAck(1, 0x97)]
    );
    assert_eq!(
        five.publish("b", "x", Qos::AtLeastOnce),
        [ServerPacket::PubAck(2, 0x10)]
    );
    world.ledger.inject_error(None);
    assert!(reader.receive().is_empty());
    assert_eq!(
        five.publish("a", "y", Qos::AtLeastOnce),
        [ServerPacket::PubAck(3, 0)]
    );
    assert_eq!(reader.payloads(), ["y"]);
}

#[tokio::test]
async fn suback_waits_for_the_commit() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5).persistent()).await;
    world.ledger.hold();
    assert!(reader.subscribe("a", Qos::AtLeastOnce).is_empty());
    world.ledger.release();
    world.settle().await;
    assert_eq!(reader.receive(), [ServerPacket::SubAck(1, vec![1])]);
    world.ledger.inject_error(Some(ProposeError::StorageFull));
    assert_eq!(
        reader.subscribe("b", Qos::AtLeastOnce),
        [ServerPacket::SubAck(2, vec![0x97])]
    );
    assert_eq!(
        reader.unsubscribe("a"),
        [ServerPacket::UnsubAck(3, vec![0x83])]
    );
    world.ledger.inject_error(None);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    assert_eq!(
        writer.publish("b", "x", Qos::AtLeastOnce),
        [ServerPacket::PubAck(1, 0x10)],
        "the subscription was rolled back"
    );
    assert_eq!(
        writer.publish("a", "x", Qos::AtLeastOnce),
        [ServerPacket::PubAck(2, 0)],
        "still there"
    );
    assert_eq!(reader.payloads(), ["x"]);
    assert_eq!(
        reader.unsubscribe("a"),
        [ServerPacket::UnsubAck(4, vec![0])]
    );
    assert_eq!(
        reader.unsubscribe("a"),
        [ServerPacket::UnsubAck(5, vec![0x11])]
    );
    assert_eq!(world.crash().broker.totals().subscriptions, 0);
}

#[tokio::test]
async fn acknowledged_rows_are_deleted_together_and_later() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5).persistent()).await;
    reader.subscribe("a", Qos::AtLeastOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    for _ in 0..20 {
        writer.publish("a", "x", Qos::AtLeastOnce);
    }
    let before = world.ledger.proposals();
    for received in reader.messages() {
        reader.puback(received.id);
    }
    assert_eq!(world.ledger.proposals(), before);
    world.broker.delete_now().await;
    assert_eq!(world.ledger.proposals(), before + 1);
    assert_eq!(world.crash().broker.totals().queued, 0);
}

#[tokio::test]
async fn deletions_that_are_refused_are_tried_again_and_nothing_is_sent_twice() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("reader", V5).persistent()).await;
    reader.subscribe("a", Qos::AtLeastOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    writer.publish("a", "x", Qos::AtLeastOnce);
    let id = reader.messages()[0].id;
    reader.puback(id);
    world.ledger.inject_error(Some(ProposeError::Busy));
    world.broker.delete_now().await;
    reader.lose_connection().await;
    let mut resumed = world.connect(connect_as("reader", V5).persistent()).await;
    assert!(resumed.receive().is_empty(), "acknowledged on this node");
    world.ledger.inject_error(None);
    world.broker.delete_now().await;
    assert_eq!(world.crash().broker.totals().queued, 0);
}

#[tokio::test]
async fn packet_identifiers_never_collide() {
    let world = Fixture::with(|config| config.inflight_max = 2);
    let mut reader = world.connect(connect_as("reader", V5).persistent()).await;
    reader.subscribe("a", Qos::AtLeastOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    let mut seen_ids = std::collections::BTreeSet::new();
    let mut unacknowledged: Vec<super::fixture::ReceivedMessage> = Vec::new();
    for number in 0..300 {
        writer.publish("a", &number.to_string(), Qos::AtLeastOnce);
        unacknowledged.extend(reader.messages());
        if unacknowledged.len() == 2 {
            assert_ne!(unacknowledged[0].id, unacknowledged[1].id);
            seen_ids.insert(unacknowledged[0].id);
            let received = messages(reader.puback(unacknowledged.remove(0).id));
            unacknowledged.extend(received);
        }
    }
    assert!(seen_ids.len() > 250);
}

#[tokio::test]
async fn a_message_that_expires_while_it_waits_is_not_sent() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("away", V5).persistent()).await;
    reader.subscribe("a", Qos::AtLeastOnce);
    reader.lose_connection().await;

    let mut writer = world.connect(connect_as("writer", V5)).await;
    for (payload, seconds) in [("short", 5), ("long", 60)] {
        let publish = writer.message_with("a", payload, Qos::AtLeastOnce, |properties| {
            properties.message_expiry = Some(seconds);
        });
        writer.send(Packet::Publish(publish));
    }

    world.clock.advance_seconds(10);
    let mut resumed = world.connect(connect_as("away", V5).persistent()).await;
    let received = resumed.messages();
    assert_eq!(received.len(), 1);
    assert_eq!(
        (received[0].payload.as_str(), received[0].expiry),
        ("long", Some(50))
    );
    resumed.puback(received[0].id);
    world.broker.delete_now().await;
    assert_eq!(world.crash().broker.totals().queued, 0);
}

#[tokio::test]
async fn retained_messages_of_a_durable_subscription_are_kept_like_any_other() {
    let world = Fixture::new();
    let mut writer = world.connect(connect_as("writer", V5)).await;
    writer.retain("a", "x");
    let mut reader = world.connect(connect_as("reader", V3).persistent()).await;
    let received = messages(reader.subscribe("a", Qos::AtLeastOnce));
    assert_eq!((received.len(), received[0].retain), (1, true));
    let mut resumed = world
        .crash()
        .connect(connect_as("reader", V3).persistent())
        .await;
    let redelivered = resumed.messages();
    assert_eq!(
        (redelivered[0].id, redelivered[0].dup, redelivered[0].retain),
        (received[0].id, true, true)
    );
}

#[tokio::test]
async fn a_fan_out_to_many_durable_sessions_shares_proposals() {
    let world = Fixture::new();
    for number in 0..50 {
        let mut reader = world
            .connect(connect_as(&format!("away{number}"), V3).persistent())
            .await;
        reader.subscribe("a", Qos::AtLeastOnce);
        reader.lose_connection().await;
    }
    let mut writer = world.connect(connect_as("writer", V5)).await;
    let before = world.ledger.proposals();
    assert_eq!(
        writer.publish("a", "x", Qos::AtLeastOnce),
        [ServerPacket::PubAck(1, 0)]
    );
    assert!(world.ledger.proposals() - before <= 4, "one for each shard");
    assert_eq!(world.crash().broker.totals().queued, 50);
}

#[tokio::test]
async fn an_identifier_of_a_session_that_is_over_does_not_swallow_a_message_of_the_next() {
    let gate = std::sync::Arc::new(tokio::sync::Semaphore::new(0));
    let world = Fixture::with_gate(&gate);
    let topic = "$aws/things/pump/shadow/update";
    let mut old_session = world.connect(connect_as("pump", V5).persistent()).await;
    assert!(
        old_session
            .publish(topic, "{}", Qos::ExactlyOnce)
            .is_empty()
    );
    old_session.lose_connection().await;
    let set_clean_start = |connect: &mut crate::packet::Connect| connect.clean_start = true;
    let fresh = connect_as("pump", V5).persistent().change(set_clean_start);
    let fresh = world.connect(fresh).await;
    assert!(!fresh.answer.session_present);
    gate.add_permits(8);
    world.settle().await;
    let world = world.crash();
    let mut resumed = world.connect(connect_as("pump", V5).persistent()).await;
    assert!(resumed.answer.session_present);
    assert_eq!(
        resumed.publish(topic, "{}", Qos::ExactlyOnce),
        [ServerPacket::PubRec(1, 0)]
    );
    assert_eq!(
        world.fleet.requests.lock().len(),
        1,
        "the update has its effect"
    );
}

#[tokio::test(start_paused = true)]
async fn cluster_messages_are_retried_on_a_busy_shard() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("away", V5).persistent()).await;
    reader.subscribe("a", Qos::AtLeastOnce);
    reader.lose_connection().await;
    let leaver = world
        .connect(connect_as("leaver", V5).will("a", true))
        .await;
    world.ledger.inject_error(Some(ProposeError::Busy));
    let disconnect_task = tokio::spawn(leaver.lose_connection());
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!disconnect_task.is_finished());
    world.ledger.inject_error(None);
    disconnect_task.await.expect("ends");
    assert!(
        world
            .broker
            .retained_get("a")
            .await
            .expect("readable")
            .is_some(),
        "kept"
    );
    let mut resumed = world
        .crash()
        .connect(connect_as("away", V5).persistent())
        .await;
    assert_eq!(resumed.messages().len(), 1, "and in the queue");
}

#[tokio::test]
async fn a_large_fan_out_is_split_into_proposals() {
    let world = Fixture::new();
    for number in 0..40 {
        let connect = connect_as(&format!("away{number}"), V5).persistent();
        let mut reader = world.connect(connect).await;
        reader.subscribe("a", Qos::AtLeastOnce);
        reader.lose_connection().await;
    }
    let mut writer = world.connect(connect_as("writer", V5)).await;
    let before = world.ledger.proposals();
    let large = "x".repeat(150_000);
    super::homes::publish(&mut writer, "a", &large, Qos::AtLeastOnce).await;
    let proposals = world.ledger.proposals() - before;
    assert!(
        (14..=16).contains(&proposals),
        "{proposals}: three rows each"
    );
    let mut resumed = world.connect(connect_as("away7", V5).persistent()).await;
    assert_eq!(resumed.messages().len(), 1);
}

/// Makes storage reject the messages of an MQTT 3.1.1 client, which gets no response for ten
/// seconds.
async fn refused_for_a_moment(world: &Fixture, qos: Qos) -> super::fixture::Client {
    let mut reader = world.connect(connect_as("reader", V5).persistent()).await;
    reader.subscribe("a", Qos::ExactlyOnce);
    reader.lose_connection().await;
    let mut old = world.connect(connect_as("old", V3)).await;
    world.ledger.inject_error(Some(ProposeError::StorageFull));
    for payload in ["1", "2"] {
        assert!(old.publish("a", payload, qos).is_empty());
    }
    for _ in 0..10 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(
            old.receive().is_empty(),
            "neither acknowledged nor disconnected"
        );
    }
    old
}

#[tokio::test(start_paused = true)]
async fn a_v3_client_waits_while_storage_is_full() {
    for qos in [Qos::AtLeastOnce, Qos::ExactlyOnce] {
        let world = Fixture::new();
        let mut v3_client = refused_for_a_moment(&world, qos).await;
        world.ledger.inject_error(None);
        let mut packets = Vec::new();
        for _ in 0..10 {
            tokio::time::sleep(Duration::from_millis(300)).await;
            packets.extend(v3_client.receive());
        }

        let expected = if qos == Qos::AtLeastOnce {
            [ServerPacket::PubAck(1, 0), ServerPacket::PubAck(2, 0)]
        } else {
            [ServerPacket::PubRec(1, 0), ServerPacket::PubRec(2, 0)]
        };
        assert_eq!(packets, expected);
        let mut reader = world.connect(connect_as("reader", V5).persistent()).await;
        assert_eq!(reader.payloads(), ["1", "2"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_v3_client_is_disconnected_if_storage_stays_full() {
    let world = Fixture::new();
    let mut old = refused_for_a_moment(&world, Qos::AtLeastOnce).await;
    let mut closed = None;
    for _ in 0..15 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        closed = closed.or_else(|| old.try_receive().err());
    }
    assert!(closed.is_some(), "it sends its messages again elsewhere");
}

#[tokio::test]
async fn a_refused_subscribe_that_names_a_filter_twice_leaves_nothing() {
    let world = Fixture::new();
    let mut app = world.connect(connect_as("app", V5).persistent()).await;
    let mut packet = app.subscribe_packet("a", None, |_| {});
    if let Packet::Subscribe(subscribe) = &mut packet {
        subscribe.filters.extend(subscribe.filters.clone());
    }

    world.ledger.inject_error(Some(ProposeError::StorageFull));
    let mut packets = app.send(packet);
    world.settle().await;
    packets.extend(app.receive());
    assert_eq!(packets, [ServerPacket::SubAck(1, vec![0x97, 0x97])]);

    world.ledger.inject_error(None);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    let packets = writer.publish("a", "x", Qos::AtLeastOnce);
    assert_eq!(
        packets,
        [ServerPacket::PubAck(1, 0x10)],
        "no subscription remains"
    );
}
