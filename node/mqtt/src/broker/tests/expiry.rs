//! Expired messages are removed and free their capacity.

use umbel_core::{
    ids::ClientId,
    message::{Message, Qos},
};

use super::{
    fixture::{Client, Fixture, V5, connect_as, messages},
    homes::take,
};
use crate::packet::Packet;

/// Publishes `count` messages that expire soon.
fn publish_briefly(writer: &mut Client, count: usize) {
    for _ in 0..count {
        let publish = writer.message_with("a", "old", Qos::AtLeastOnce, |properties| {
            properties.message_expiry = Some(5);
        });
        writer.send(Packet::Publish(publish));
    }
}

#[tokio::test]
async fn expired_messages_are_evicted_for_new_ones() {
    let world = Fixture::with(|config| {
        config.stored_messages_max = 10;
        config.inflight_max = 2;
    });
    let mut reader = world.connect(connect_as("away", V5).persistent()).await;
    reader.subscribe("a", Qos::AtLeastOnce);
    reader.lose_connection().await;
    let mut writer = world.connect(connect_as("writer", V5)).await;
    publish_briefly(&mut writer, 10);
    world.clock.advance_seconds(6);
    // Also test the state after a restart.
    for world in [world.crash(), world] {
        let mut writer = world.connect(connect_as("writer", V5)).await;
        for number in 0..10 {
            writer.publish("a", &number.to_string(), Qos::AtLeastOnce);
        }
        let mut resumed = world.connect(connect_as("away", V5).persistent()).await;
        let received = take(&mut resumed, 10).await;
        let received: Vec<_> = received
            .into_iter()
            .map(|received| received.payload)
            .collect();
        let expected: Vec<_> = (0..10).map(|number| number.to_string()).collect();
        assert_eq!(received, expected);
        resumed.lose_connection().await;
    }
}

/// MQTT-3.3.2-5: a machine started with its hardware clock in local time, and NTP corrected it.
#[tokio::test]
async fn messages_stay_expired_when_the_clock_is_set_back() {
    let world = Fixture::new();
    let mut subscriber = world.connect(connect_as("away", V5).persistent()).await;
    subscriber.subscribe("a", Qos::AtLeastOnce);
    subscriber.lose_connection().await;

    let mut writer = world.connect(connect_as("writer", V5)).await;
    publish_briefly(&mut writer, 1);
    let mut retained = writer.message_with("b", "old", Qos::AtLeastOnce, |properties| {
        properties.message_expiry = Some(5);
    });
    retained.retain = true;
    writer.send(Packet::Publish(retained));

    world.clock.set_back_seconds(900);
    world.clock.advance_seconds(6);
    writer.publish("a", "new", Qos::AtLeastOnce);

    let mut resumed = world.connect(connect_as("away", V5).persistent()).await;
    let received = take(&mut resumed, 1).await;
    assert_eq!(received[0].payload, "new");
    let mut reader = world.connect(connect_as("reader", V5)).await;
    assert!(messages(reader.subscribe("b", Qos::AtLeastOnce)).is_empty());
}

#[tokio::test]
async fn a_sweep_removes_what_expired_in_queues_and_among_retained_messages() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("away", V5).persistent()).await;
    reader.subscribe("a/#", Qos::AtLeastOnce);
    reader.lose_connection().await;

    let mut writer = world.connect(connect_as("writer", V5)).await;
    for number in 0..300 {
        let topic = format!("a/{number}");
        let mut publish = writer.message_with(&topic, "x", Qos::AtLeastOnce, |properties| {
            properties.message_expiry = Some(if number < 290 { 5 } else { 500 });
        });
        publish.retain = true;
        writer.send(Packet::Publish(publish));
    }
    let totals = world.broker.totals();
    assert_eq!((totals.queued, totals.retained), (300, 300));
    world.clock.advance_seconds(6);

    let backlog = world.broker.sweep();
    assert_eq!(
        (backlog.queues, backlog.retained),
        (0, 34),
        "a budget at a time"
    );
    let backlog = world.broker.sweep();
    assert_eq!((backlog.queues, backlog.retained), (0, 0));
    let totals = world.broker.totals();
    assert_eq!((totals.queued, totals.retained), (10, 10));

    world.broker.delete_now().await;
    let totals = world.crash().broker.totals();
    assert_eq!((totals.queued, totals.retained), (10, 10));
}

#[tokio::test]
async fn expired_messages_of_a_slow_session_release_their_capacity() {
    let world = Fixture::with(|config| {
        config.queue_messages_max = 4;
        config.stored_messages_max = 10;
    });
    let slow = connect_as("slow", V5).persistent().receive_maximum(1);
    let mut slow = world.connect(slow).await;
    slow.subscribe("a", Qos::AtLeastOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    publish_briefly(&mut writer, 5);
    let first = slow.messages();
    world.clock.advance_seconds(6);
    writer.publish("a", "at most once", Qos::AtMostOnce);
    slow.puback(first[0].id);
    world.settle().await;
    slow.receive();
    world.settle().await;
    for number in 0..10 {
        writer.publish("a", &number.to_string(), Qos::AtLeastOnce);
    }
    let received = take(&mut slow, 10).await;
    let received: Vec<_> = received
        .into_iter()
        .map(|received| received.payload)
        .collect();
    let expected: Vec<_> = (0..10).map(|number| number.to_string()).collect();
    assert_eq!(received, expected);
}

#[tokio::test]
async fn a_direct_message_does_not_evict_pushed_messages() {
    let world = Fixture::with(|config| config.queue_messages_max = 4);
    let slow = connect_as("slow", V5).persistent().receive_maximum(5);
    let mut slow = world.connect(slow).await;
    slow.subscribe("a", Qos::AtLeastOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    publish_briefly(&mut writer, 5);
    world.clock.advance_seconds(6);
    let direct = Message::from_cluster(
        "direct".to_owned(),
        "x".into(),
        Qos::AtMostOnce,
        world.broker.now(),
    );
    let client = ClientId::parse("slow").expect("valid");
    world.broker.send_direct(&client, direct);
    slow.receive();
    world.settle().await;
    writer.publish("a", "new", Qos::AtLeastOnce);
    assert_eq!(take(&mut slow, 1).await[0].payload, "new");
}
