//! What operators learn of a client that was refused something.

use umbel_core::{message::Qos, policy::Policy};

use super::fixture::{Said, V3, V5, World, hello, messages, only};
use crate::{packet::Packet, reason::ReasonCode};

#[tokio::test]
async fn the_record_of_a_client_says_what_it_was_refused() {
    let world = World::with(|config| {
        config.subscriptions_max = 1;
        config.topics.levels_max = 3;
    });
    let mut app = world.connect(hello("app", V3)).await;
    app.subscribe("a", Qos::AtMostOnce);
    for filter in ["plant/51", "plant/52"] {
        let said = app.subscribe(filter, Qos::AtMostOnce);
        assert!(matches!(only(&said), Said::SubAck(_, codes) if *codes == [0x80]));
    }
    app.subscribe("a/#/b", Qos::AtMostOnce);
    let deep = app.message("a/b/c/d", "x", Qos::AtLeastOnce);
    assert!(app.try_send(Packet::Publish(deep)).is_err());
    app.lose().await;
    let failures = std::mem::take(&mut *world.fleet.failures.lock());
    let told: Vec<_> = failures.iter().map(|(_, told)| told.as_str()).collect();
    assert_eq!(
        told,
        [
            "subscribe refused: mqtt.subscriptions_max is reached: plant/51",
            "subscribe refused: a wildcard that is not alone on its level, or where none is allowed: a/#/b",
            "publish refused: deeper than mqtt.topic_levels_max: a/b/c/d",
        ]
    );
    assert!(failures.iter().all(|(client, _)| client == "app"));
}

#[tokio::test]
async fn the_record_of_a_client_says_that_its_queue_is_full() {
    let world = World::with(|config| {
        config.queue_messages_max = 1;
        config.stored_messages_max = 1;
    });
    let mut reader = world.connect(hello("reader", V3).persistent()).await;
    reader.subscribe("a", Qos::AtLeastOnce);
    reader.lose().await;
    let mut writer = world.connect(hello("writer", V5)).await;
    for payload in ["1", "2", "3"] {
        writer.publish("a", payload, Qos::AtLeastOnce);
    }
    let failures = world.fleet.failures.lock();
    let told = "delivery refused: mqtt.queue_messages_max or mqtt.queue_bytes_max is reached: a";
    assert_eq!(*failures, [("reader".to_owned(), told.to_owned())]);
}

#[tokio::test]
async fn a_refused_will_is_named() {
    let world = World::new();
    let app = hello("app", V5).will("$SYS/broker/uptime", false);
    let refusal = world.try_connect(app).await.err().expect("refused");
    assert_eq!(refusal.reason, ReasonCode::NotAuthorized);
    let words = "the client may not publish to the will's topic: $SYS/broker/uptime";
    assert_eq!(refusal.reason_string.as_deref(), Some(words));
    let failures = world.fleet.failures.lock();
    assert_eq!(failures[0].1, format!("connect refused: {words}"));
}

/// mosquitto has its will there, connects to no broker that refuses it, and then says at the same topic that it is
/// connected.
#[tokio::test]
async fn a_bridge_tells_its_state_whatever_its_policy() {
    let world = World::new();
    let state = "$SYS/broker/connection/edge.up/state";
    let connect_only = r#"{"Version":"2012-10-17","Statement":[
        {"Effect":"Allow","Action":"iot:Connect","Resource":"client/*"}]}"#;
    let policy = Policy::parse(connect_only).expect("a policy");
    let bridge = hello("edge.up", V3)
        .policy(policy)
        .will(state, true)
        .change(|connect| {
            connect.is_bridge = true;
            if let Some(will) = &mut connect.will {
                will.payload = "0".into();
            }
        });
    let mut bridge = world.connect(bridge).await;
    assert_eq!(bridge.retain(state, "1"), [Said::PubAck(1, 0)]);
    let mut watcher = world.connect(hello("watcher", V5)).await;
    let kept = messages(watcher.subscribe("$SYS/#", Qos::AtMostOnce));
    assert_eq!(kept[0].payload, "1", "it is retained");
    bridge.lose().await;
    assert_eq!(watcher.payloads(), ["0"]);

    let other = hello("other", V3).will(state, true);
    assert!(world.try_connect(other).await.is_err(), "not its own");
}

#[tokio::test]
async fn a_bridge_gets_nothing_back_and_the_retain_flag_as_it_was() {
    let world = World::new();
    let bridge = hello("edge.up", V3).change(|connect| connect.is_bridge = true);
    let mut bridge = world.connect(bridge).await;
    bridge.subscribe("a/#", Qos::AtMostOnce);
    bridge.publish("a/b", "mine", Qos::AtMostOnce);
    let mut writer = world.connect(hello("writer", V5)).await;
    writer.retain("a/c", "kept");
    let got = bridge.messages();
    let got: Vec<_> = got
        .iter()
        .map(|got| (got.payload.as_str(), got.retain))
        .collect();
    assert_eq!(got, [("kept", true)]);
}

#[tokio::test]
async fn the_numbers_of_a_node_go_to_those_who_subscribe() {
    let world = World::new();
    let topic = "$SYS/broker/clients/connected";
    assert!(!world.broker.is_status_wanted(topic));
    let mut dashboard = world.connect(hello("dashboard", V3)).await;
    dashboard.subscribe("#", Qos::AtMostOnce);
    assert!(!world.broker.take_status_asked());
    dashboard.subscribe("$SYS/broker/clients/+", Qos::AtMostOnce);
    assert!(world.broker.take_status_asked() && !world.broker.take_status_asked());
    assert!(world.broker.is_status_wanted(topic));
    world
        .broker
        .publish_status(topic.to_owned(), "1".to_owned());
    assert_eq!(dashboard.payloads(), ["1"]);
}
