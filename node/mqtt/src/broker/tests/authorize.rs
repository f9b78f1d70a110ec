//! Authorization of CONNECT, PUBLISH, SUBSCRIBE and delivery, and actions that no policy can allow.

use umbel_core::{ids::ClientId, message::Qos, policy::Policy};

use super::fixture::{Fixture, ServerPacket, V3, V5, connect_as, messages};
use crate::{close::CloseCause, packet::Packet, reason::ReasonCode};

fn policy(statements: &str) -> Policy {
    Policy::parse(&format!(
        r#"{{"Version":"2012-10-17","Statement":[{statements}]}}"#
    ))
    .expect("a policy")
}

fn allow(actions: &str, resources: &str) -> String {
    format!(r#"{{"Effect":"Allow","Action":[{actions}],"Resource":[{resources}]}}"#)
}

fn narrow() -> Policy {
    policy(
        &[
            allow(r#""iot:Connect""#, r#""*""#),
            allow(
                r#""iot:Publish","iot:Receive""#,
                r#""arn:aws:iot:eu:1:topic/mine/*""#,
            ),
            allow(r#""iot:Subscribe""#, r#""arn:aws:iot:eu:1:topicfilter/*""#),
        ]
        .join(","),
    )
}

#[tokio::test]
async fn an_unauthorized_connect_is_rejected_before_any_takeover() {
    let world = Fixture::new();
    let mut victim = world.connect(connect_as("victim", V5)).await;
    for version in [V3, V5] {
        let thief = connect_as("victim", version).policy(Policy::deny_all());
        let connack = world.try_connect(thief).await.err().expect("refused");
        assert_eq!(connack.reason, ReasonCode::NotAuthorized);
    }
    assert!(victim.receive().is_empty(), "T11: the victim stays");
}

#[tokio::test]
async fn an_unauthorized_publish_gets_a_reason_code_or_a_disconnect() {
    let world = Fixture::new();
    let mut five = world.connect(connect_as("five", V5).policy(narrow())).await;
    assert_eq!(
        five.publish("mine/a", "x", Qos::AtLeastOnce),
        [ServerPacket::PubAck(1, 0x10)]
    );
    assert_eq!(
        five.publish("other", "x", Qos::AtLeastOnce),
        [ServerPacket::PubAck(2, 0x87)]
    );
    assert_eq!(
        five.publish("other", "x", Qos::ExactlyOnce),
        [ServerPacket::PubRec(3, 0x87)]
    );
    assert!(five.publish("other", "x", Qos::AtMostOnce).is_empty());
    assert_eq!(
        five.pubrel(3),
        [ServerPacket::PubComp(3, 0x92)],
        "a refused identifier is free"
    );
    for qos in [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce] {
        let mut old = world.connect(connect_as("old", V3).policy(narrow())).await;
        let publish = old.message("other", "x", qos);
        let close = old.try_send(Packet::Publish(publish)).expect_err("closes");
        assert_eq!(close.cause, CloseCause::NotAuthorized);
    }
}

#[tokio::test]
async fn an_alias_does_not_get_around_the_policy() {
    let world = Fixture::new();
    let mut client = world.connect(connect_as("five", V5).policy(narrow())).await;
    for topic in ["other", ""] {
        let publish = client.message_with(topic, "x", Qos::AtLeastOnce, |properties| {
            properties.topic_alias = std::num::NonZeroU16::new(1);
        });
        assert!(matches!(
            client.send(Packet::Publish(publish))[..],
            [ServerPacket::PubAck(_, 0x87)]
        ));
    }
}

#[tokio::test]
async fn an_unauthorized_filter_is_rejected_and_the_others_are_granted() {
    let world = Fixture::new();
    let only_mine = policy(
        &[
            allow(r#""iot:Connect","iot:Receive""#, r#""*""#),
            allow(
                r#""iot:Subscribe""#,
                r#""arn:aws:iot:eu:1:topicfilter/mine/*""#,
            ),
        ]
        .join(","),
    );
    for (version, code) in [(V3, 0x80), (V5, 0x87)] {
        let mut client = world
            .connect(connect_as("client", version).policy(only_mine.clone()))
            .await;
        for filter in ["#", "other", "$share/g/other", "+/a"] {
            assert!(
                matches!(&client.subscribe(filter, Qos::AtMostOnce)[..], [ServerPacket::SubAck(_, codes)] if *codes == [code]),
                "{filter}"
            );
        }
        for filter in ["mine/#", "$share/g/mine/a"] {
            assert!(
                matches!(&client.subscribe(filter, Qos::AtMostOnce)[..], [ServerPacket::SubAck(_, codes)] if *codes == [0]),
                "{filter}"
            );
        }
    }
}

#[tokio::test]
async fn delivery_is_authorized_per_message() {
    let world = Fixture::new();
    let mut client = world
        .connect(connect_as("client", V5).policy(narrow()))
        .await;
    client.subscribe("#", Qos::AtLeastOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    writer.publish("mine/1", "yes", Qos::AtLeastOnce);
    writer.publish("other", "no", Qos::AtLeastOnce);
    writer.publish("other", "no", Qos::AtMostOnce);
    writer.publish("mine/2", "yes", Qos::AtMostOnce);
    assert_eq!(client.payloads(), ["yes", "yes"]);
    assert_eq!(
        world.broker.totals().inflight,
        1,
        "a denied message does not count as in flight"
    );
}

#[tokio::test]
async fn a_revoked_permission_applies_to_queued_messages() {
    let world = Fixture::new();
    let mut reader = world.connect(connect_as("away", V5).persistent()).await;
    reader.subscribe("#", Qos::AtLeastOnce);
    reader.lose_connection().await;
    let mut writer = world.connect(connect_as("writer", V5)).await;
    writer.publish("other", "no", Qos::AtLeastOnce);
    writer.publish("mine/1", "yes", Qos::AtLeastOnce);
    let mut resumed = world
        .connect(connect_as("away", V5).persistent().policy(narrow()))
        .await;
    assert_eq!(resumed.payloads(), ["yes"]);
}

#[tokio::test]
async fn no_policy_allows_publishing_to_server_topics() {
    let world = Fixture::new();
    let mut watcher = world.connect(connect_as("watcher", V5)).await;
    watcher.subscribe("$aws/#", Qos::AtMostOnce);
    watcher.subscribe("$SYS/#", Qos::AtMostOnce);
    watcher.receive();

    let mut writer = world.connect(connect_as("writer", V5)).await;
    for topic in [
        "$SYS/uptime",
        "$aws/events/presence/connected/d1",
        "$aws/things/d1/shadow/update/accepted",
        "$aws/things/d1/shadow/name/n/update/delta",
        "$aws/things/d1/shadow/update/documents",
        "$aws/things/d1/shadow/get/rejected",
    ] {
        let packets = writer.publish(topic, "lie", Qos::AtLeastOnce);
        assert!(
            matches!(packets[..], [ServerPacket::PubAck(_, 0x87)]),
            "{topic}"
        );
    }
    assert!(watcher.receive().is_empty());
}

#[tokio::test]
async fn wildcards_see_no_reserved_topic() {
    let world = Fixture::new();
    let mut all = world.connect(connect_as("all", V3)).await;
    for filter in ["#", "+/#", "+/things/#", "/#"] {
        all.subscribe(filter, Qos::AtMostOnce);
    }
    let mut exact = world.connect(connect_as("exact", V3)).await;
    exact.subscribe("$aws/things/+/shadow/#", Qos::AtMostOnce);
    let mut device = world.connect(connect_as("d1", V3)).await;
    device.publish("$aws/things/d1/shadow/update", "{}", Qos::AtMostOnce);
    assert!(all.receive().is_empty(), "T7");
    assert_eq!(
        exact.messages().len(),
        1,
        "explicit subscribers receive shadow requests"
    );
}

#[tokio::test]
async fn shadow_requests_reach_the_fleet_and_nothing_else_does() {
    let world = Fixture::new();
    let mut device = world.connect(connect_as("d1", V5)).await;
    for (topic, qos, code) in [
        ("$aws/things/d1/shadow/update", Qos::AtLeastOnce, 0),
        ("$aws/things/d1/shadow/name/n/get", Qos::AtMostOnce, 0),
        ("$aws/things/d2/shadow/delete", Qos::AtLeastOnce, 0),
        ("aws/things/d1/shadow/update", Qos::AtLeastOnce, 0x10),
    ] {
        let reply = device.publish(topic, "{}", qos);
        if qos > Qos::AtMostOnce {
            assert!(
                matches!(reply[..], [ServerPacket::PubAck(_, reply)] if reply == code),
                "{topic} {reply:?}"
            );
        }
    }

    assert_eq!(world.fleet.requests.lock().len(), 3);
    let client = ClientId::parse("d1").expect("valid");
    let epoch = device.session.as_ref().expect("connected").epoch();
    let origin = umbel_core::shadow::Origin::Connection { client, epoch };
    assert!(
        world
            .fleet
            .requests
            .lock()
            .iter()
            .all(|request| request.origin == origin)
    );
}

#[tokio::test]
async fn a_will_is_authorized_at_connect() {
    let world = Fixture::new();
    for (topic, retain) in [
        ("other", false),
        ("$SYS/x", false),
        ("$aws/things/d/shadow/update/accepted", false),
        ("$aws/things/d/shadow/update", true),
    ] {
        let connect = connect_as("client", V5)
            .policy(narrow())
            .will(topic, retain);
        let connack = world.try_connect(connect).await.err().expect("refused");
        assert_eq!(connack.reason, ReasonCode::NotAuthorized, "{topic}");
    }
    let mut watcher = world.connect(connect_as("watcher", V5)).await;
    watcher.subscribe("mine/#", Qos::AtMostOnce);
    let client = world
        .connect(
            connect_as("client", V5)
                .policy(narrow())
                .will("mine/will", false),
        )
        .await;
    client.lose_connection().await;
    assert_eq!(watcher.payloads(), ["gone"]);
    assert!(messages(watcher.receive()).is_empty());
}

#[tokio::test]
async fn the_index_holds_exactly_the_open_connections() {
    let world = Fixture::new();
    let replaced = world.connect(connect_as("a", V5).persistent()).await;
    let first = world.connect(connect_as("a", V5).persistent()).await;
    let second = world.connect(connect_as("b", V5)).await;
    assert_eq!(world.broker.index_len(), 2);
    drop(replaced);
    assert_eq!(world.broker.connections_of_principal("tester").len(), 2);
    assert!(world.broker.connections_of_principal("other").is_empty());
    drop((first, second));
    assert_eq!(world.broker.index_len(), 0);
}

#[tokio::test]
async fn a_change_invalidates_only_its_dependents_and_wakes_them_in_batches() {
    let world = Fixture::new();
    let mut sessions = Vec::new();
    for (client, dependencies) in [("a", [1, 2]), ("b", [2, 1]), ("c", [2, 3]), ("d", [3, 4])] {
        let mut session = world
            .connect(connect_as(client, V5))
            .await
            .session
            .take()
            .expect("a session");
        session.set_dependencies(dependencies.into());
        sessions.push(session);
    }
    world.broker.invalidate(5).await;
    assert!(!world.broker.wake_invalidated(1));

    world.broker.invalidate(2).await;
    let invalidated: Vec<_> = sessions
        .iter()
        .map(crate::session::Session::take_reauthorization_request)
        .collect();
    assert_eq!(invalidated, [true, true, true, false]);
    let has_more = [1; 4].map(|limit| world.broker.wake_invalidated(limit));
    assert_eq!(has_more, [true, true, true, false]);

    for (session, was_woken) in sessions.iter_mut().zip(invalidated) {
        session.set_dependencies(vec![1, 2]);
        assert_eq!(session.take_reauthorization_request(), was_woken);
        assert!(!session.take_reauthorization_request());
    }
    world.broker.invalidate(1).await;
    assert!(
        sessions
            .into_iter()
            .all(|session| session.take_reauthorization_request())
    );
    assert!(!world.broker.has_cohorts());
}

#[tokio::test]
async fn disconnecting_a_shared_principal_yields() {
    let world = Fixture::new();
    let mut clients = Vec::new();
    for number in 0..130 {
        clients.push(world.connect(connect_as(&format!("c{number}"), V5)).await);
    }
    let mut disconnect = std::pin::pin!(world.broker.disconnect_principal("tester"));
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(disconnect.as_mut().poll(&mut context).is_pending());
    assert_eq!(disconnect.await, clients.len());
}
