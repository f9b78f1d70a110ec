//! Reporting of rejected requests to operators.

use umbel_core::{message::Qos, policy::Policy};

use super::fixture::{Fixture, ServerPacket, V3, V5, connect_as, messages, only};
use crate::{packet::Packet, reason::ReasonCode};

#[tokio::test]
async fn last_error_shows_rejected_requests() {
    let world = Fixture::with(|config| {
        config.subscriptions_max = 1;
        config.topic_limits.levels_max = 3;
    });
    let mut app = world.connect(connect_as("app", V3)).await;
    app.subscribe("a", Qos::AtMostOnce);

    for filter in ["plant/51", "plant/52"] {
        let packets = app.subscribe(filter, Qos::AtMostOnce);
        assert!(matches!(only(&packets), ServerPacket::SubAck(_, codes) if *codes == [0x80]));
    }
    app.subscribe("a/#/b", Qos::AtMostOnce);
    let deep = app.message("a/b/c/d", "x", Qos::AtLeastOnce);
    assert!(app.try_send(Packet::Publish(deep)).is_err());
    app.lose_connection().await;

    let failures = std::mem::take(&mut *world.fleet.failures.lock());
    let errors: Vec<_> = failures.iter().map(|(_, errors)| errors.as_str()).collect();
    assert_eq!(
        errors,
        [
            "subscribe refused: mqtt.subscriptions_max is reached: plant/51",
            "subscribe refused: a wildcard that is not alone on its level, or where none is allowed: a/#/b",
            "publish refused: deeper than mqtt.topic_levels_max: a/b/c/d",
        ]
    );
    assert!(failures.iter().all(|(client, _)| client == "app"));
}

#[tokio::test]
async fn last_error_shows_a_full_queue() {
    let world = Fixture::with(|config| {
        config.queue_messages_max = 1;
        config.stored_messages_max = 1;
    });
    let mut reader = world.connect(connect_as("reader", V3).persistent()).await;
    reader.subscribe("a", Qos::AtLeastOnce);
    reader.lose_connection().await;
    let mut writer = world.connect(connect_as("writer", V5)).await;
    for payload in ["1", "2", "3"] {
        writer.publish("a", payload, Qos::AtLeastOnce);
    }

    let failures = world.fleet.failures.lock();
    let expected =
        "delivery refused: mqtt.queue_messages_max or mqtt.queue_bytes_max is reached: a";
    assert_eq!(*failures, [("reader".to_owned(), expected.to_owned())]);
}

#[tokio::test]
async fn a_refused_will_is_named() {
    let world = Fixture::new();
    let app = connect_as("app", V5).will("$SYS/broker/uptime", false);
    let connack = world.try_connect(app).await.err().expect("refused");
    assert_eq!(connack.reason, ReasonCode::NotAuthorized);
    let reason = "the client may not publish to the will's topic: $SYS/broker/uptime";
    assert_eq!(connack.reason_string.as_deref(), Some(reason));
    let failures = world.fleet.failures.lock();
    assert_eq!(failures[0].1, format!("connect refused: {reason}"));
}

/// A mosquitto bridge sets its will on this topic and cannot connect if the will is rejected. It
/// then publishes its connected state to the same topic.
#[tokio::test]
async fn a_bridge_may_publish_its_state_under_any_policy() {
    let world = Fixture::new();
    let state_topic = "$SYS/broker/connection/edge.up/state";
    let connect_only = r#"{"Version":"2012-10-17","Statement":[
        {"Effect":"Allow","Action":"iot:Connect","Resource":"client/*"}]}"#;
    let policy = Policy::parse(connect_only).expect("a policy");
    let bridge = connect_as("edge.up", V3)
        .policy(policy)
        .will(state_topic, true)
        .change(|connect| {
            connect.is_bridge = true;
            if let Some(will) = &mut connect.will {
                will.payload = "0".into();
            }
        });
    let mut bridge = world.connect(bridge).await;
    assert_eq!(
        bridge.retain(state_topic, "1"),
        [ServerPacket::PubAck(1, 0)]
    );
    let mut watcher = world.connect(connect_as("watcher", V5)).await;
    let retained = messages(watcher.subscribe("$SYS/#", Qos::AtMostOnce));
    assert_eq!(retained[0].payload, "1", "it is retained");
    bridge.lose_connection().await;
    assert_eq!(watcher.payloads(), ["0"]);

    let other = connect_as("other", V3).will(state_topic, true);
    assert!(world.try_connect(other).await.is_err(), "not its own");
}

#[tokio::test]
async fn a_bridge_gets_no_local_and_retain_as_published() {
    let world = Fixture::new();
    let bridge = connect_as("edge.up", V3).change(|connect| connect.is_bridge = true);
    let mut bridge = world.connect(bridge).await;
    bridge.subscribe("a/#", Qos::AtMostOnce);
    bridge.publish("a/b", "mine", Qos::AtMostOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    writer.retain("a/c", "kept");
    let received = bridge.messages();
    let received: Vec<_> = received
        .iter()
        .map(|received| (received.payload.as_str(), received.retain))
        .collect();
    assert_eq!(received, [("kept", true)]);
}

#[tokio::test]
async fn status_values_reach_subscribers() {
    let world = Fixture::new();
    let topic = "$SYS/broker/clients/connected";
    assert!(!world.broker.is_status_wanted(topic));
    let mut dashboard = world.connect(connect_as("dashboard", V3)).await;
    dashboard.subscribe("#", Qos::AtMostOnce);
    assert!(!world.broker.take_status_requested());
    dashboard.subscribe("$SYS/broker/clients/+", Qos::AtMostOnce);
    assert!(world.broker.take_status_requested() && !world.broker.take_status_requested());
    assert!(world.broker.is_status_wanted(topic));
    world
        .broker
        .publish_status(topic.to_owned(), "1".to_owned());
    assert_eq!(dashboard.payloads(), ["1"]);
}
