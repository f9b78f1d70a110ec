//! Connection and session lifecycle: takeover, eviction and disconnect.

use std::time::Duration;

use umbel_actors::ports::{EvictReason, Outbox};
use umbel_core::{
    device::DisconnectReason,
    ids::{ClientId, NodeId, SessionEpoch},
    message::Qos,
};

use super::fixture::{Fixture, ServerPacket, V3, V5, connect_as};
use crate::{
    broker::{Broker, Kick},
    close::{Close, CloseCause},
    packet::{Disconnect, Packet},
    reason::ReasonCode,
};

fn id(name: &str) -> ClientId {
    ClientId::parse(name).expect("valid")
}

#[tokio::test]
async fn a_takeover_disconnects_the_older_connection() {
    let world = Fixture::new();
    let mut older = world.connect(connect_as("client", V5).persistent()).await;
    older.subscribe("a", Qos::AtLeastOnce);
    let mut writer = world.connect(connect_as("writer", V5)).await;
    writer.publish("a", "x", Qos::AtLeastOnce);
    let unacknowledged = older.messages().remove(0);
    let mut newer = world.connect(connect_as("client", V5).persistent()).await;
    assert!(newer.answer.session_present);
    let close = older.try_receive().expect_err("ends");
    assert_eq!(
        (close.reason, close.cause),
        (ReasonCode::SessionTakenOver, CloseCause::TakenOver)
    );
    let redelivered = newer.messages().remove(0);
    assert_eq!((redelivered.id, redelivered.dup), (unacknowledged.id, true));
    // Packets from the old connection have no effect.
    assert!(
        older
            .try_send(Packet::PubAck(super::fixture::ack(redelivered.id)))
            .is_err()
    );
    older.lose_connection().await;
    assert_eq!(world.broker.totals().inflight, 1);
    newer.puback(redelivered.id);
    assert_eq!(world.broker.totals().inflight, 0);
    assert!(
        world.fleet.ends.lock().is_empty(),
        "a takeover is not reported as a disconnect"
    );
}

#[tokio::test]
async fn a_clean_take_over_forgets_the_older_session() {
    for version in [V3, V5] {
        let world = Fixture::new();
        let mut older = world.connect(connect_as("client", version)).await;
        older.subscribe("a", Qos::AtLeastOnce);
        let mut newer = world.connect(connect_as("client", version)).await;
        let close = older.try_receive().expect_err("ends");
        assert_eq!(close.cause, CloseCause::TakenOver);
        newer.subscribe("b", Qos::AtLeastOnce);
        older.lose_connection().await;
        assert_eq!(
            world.broker.totals().subscriptions,
            1,
            "the older one took nothing with it"
        );
        assert_eq!(world.broker.totals().connected, 1);
        let mut writer = world.connect(connect_as("writer", V5)).await;
        writer.publish("a", "old", Qos::AtLeastOnce);
        writer.publish("b", "new", Qos::AtLeastOnce);
        assert_eq!(newer.payloads(), ["new"]);
    }
}

#[tokio::test]
async fn many_connections_of_one_client_at_once_leave_one() {
    let world = std::sync::Arc::new(Fixture::new());
    let mut clients = Vec::new();
    let attempts = (0..20).map(|number| {
        let connect = connect_as("client", V5);
        let connect = if number % 2 == 0 {
            connect
        } else {
            connect.persistent()
        };
        world.try_connect(connect)
    });
    for attempt in futures_util::future::join_all(attempts).await {
        clients.extend(attempt.ok());
    }
    let newest_epoch = clients
        .iter()
        .filter_map(|client| client.session.as_ref().map(crate::session::Session::epoch))
        .max()
        .expect("one was accepted");
    let mut alive = 0;
    for mut client in clients {
        let epoch = client.session.as_ref().map(crate::session::Session::epoch);
        match client.try_receive() {
            Ok(_) => {
                alive += 1;
                assert_eq!(epoch, Some(newest_epoch));
                client.subscribe("a", Qos::AtMostOnce);
            },
            Err(close) => {
                assert_eq!(close.cause, CloseCause::TakenOver);
                client.lose_connection().await;
                continue;
            },
        }
        client.lose_connection().await;
    }
    assert_eq!(alive, 1);
    let totals = world.broker.totals();
    let subscriptions = world
        .broker
        .client(&id("client"))
        .map_or(0, |view| view.subscriptions);
    assert_eq!((totals.connected, totals.subscriptions), (0, subscriptions));
}

#[tokio::test]
async fn a_clean_session_ends_with_its_connection() {
    let world = Fixture::new();
    let mut client = world.connect(connect_as("client", V5)).await;
    client.subscribe("a", Qos::AtLeastOnce);
    client.disconnect().await;
    assert!(world.broker.client(&id("client")).is_none());
    assert_eq!(world.broker.totals().subscriptions, 0);
    let disconnects = world.fleet.ends.lock();
    let (name, epoch, end) = &disconnects[0];
    assert_eq!((name.as_str(), *epoch), ("client", 1));
    assert_eq!(
        (end.reason, end.with_will),
        (DisconnectReason::ClientInitiated, false)
    );
}

#[tokio::test]
async fn disconnect_overrides_the_session_expiry_within_limits() {
    let world = Fixture::with(|config| config.session_expiry_max = Duration::from_secs(100));
    let client = world.connect(connect_as("client", V5).persistent()).await;
    assert_eq!(
        client.answer.session_expiry,
        Some(100),
        "CONNACK reports the capped value"
    );
    let disconnect = |expiry| {
        let mut packet = Disconnect::new(ReasonCode::NORMAL_DISCONNECTION);
        packet.session_expiry = Some(expiry);
        Packet::Disconnect(Box::new(packet))
    };
    let mut client = client;
    let close = client.try_send(disconnect(1_000)).expect_err("closes");
    client.session.take().expect("connected").close(close).await;
    assert_eq!(world.fleet.ends.lock()[0].2.expiry_seconds, Some(100));
    assert!(world.broker.client(&id("client")).is_some());

    let mut client = world.connect(connect_as("client", V5).persistent()).await;
    let close = client.try_send(disconnect(0)).expect_err("closes");
    client.session.take().expect("connected").close(close).await;
    assert!(
        world.broker.client(&id("client")).is_none(),
        "the client asked to delete its session"
    );

    let mut client = world.connect(connect_as("client", V5)).await;
    let close = client.try_send(disconnect(5)).expect_err("closes");
    assert_eq!(close.reason, ReasonCode::ProtocolError, "MQTT-3.1.2-23");
}

#[tokio::test]
async fn disconnect_with_will_publishes_the_will() {
    let world = Fixture::new();
    let mut watcher = world.connect(connect_as("watcher", V5)).await;
    watcher.subscribe("will", Qos::AtMostOnce);
    for (reason, expected) in [
        (ReasonCode::NORMAL_DISCONNECTION, 0),
        (ReasonCode::DisconnectWithWill, 1),
    ] {
        let mut client = world
            .connect(connect_as("client", V5).will("will", true))
            .await;
        let disconnect = Packet::Disconnect(Box::new(Disconnect::new(reason)));
        let close = client.try_send(disconnect).expect_err("closes");
        assert!(!close.send_disconnect);
        client.session.take().expect("connected").close(close).await;
        assert_eq!(watcher.messages().len(), expected);
    }
    assert!(
        world
            .broker
            .retained_get("will")
            .await
            .expect("readable")
            .is_some(),
        "a will may be retained"
    );
}

#[tokio::test]
async fn a_connection_task_that_dies_ends_its_connection() {
    let world = Fixture::new();
    let client = world.connect(connect_as("client", V5)).await;
    drop(client);
    world.settle().await;
    assert!(world.broker.client(&id("client")).is_none());
    let disconnects = world.fleet.ends.lock();
    assert_eq!(disconnects[0].2.reason, DisconnectReason::ConnectionLost);
    assert!(disconnects[0].2.with_will);
}

#[tokio::test]
async fn a_kick_can_delete_the_session_and_suppress_the_will() {
    let world = Fixture::new();
    assert!(!world.broker.kick(&id("nobody"), Kick::default()));
    let mut client = world
        .connect(connect_as("client", V5).persistent().will("will", false))
        .await;
    assert!(world.broker.kick(
        &id("client"),
        Kick {
            clean_session: true,
            prevent_will: true
        }
    ));
    let close = client.try_receive().expect_err("ends");
    assert_eq!(close.reason, ReasonCode::AdministrativeAction);
    client.session.take().expect("connected").close(close).await;
    let end = world.fleet.ends.lock()[0].2;
    assert_eq!(
        end.reason,
        DisconnectReason::ApiInitiated { prevent_will: true }
    );
    assert_eq!((end.expiry_seconds, end.with_will), (Some(0), false));
    assert!(world.broker.client(&id("client")).is_none());
}

#[tokio::test]
async fn revocation_disconnects_but_keeps_session_and_will() {
    let world = Fixture::new();
    let mut client = world
        .connect(connect_as("client", V5).persistent().will("will", false))
        .await;
    assert_eq!(
        world
            .broker
            .disconnect_revoked(&|principal| principal == "other"),
        0
    );
    assert!(client.receive().is_empty());
    let is_theirs = |principal: &str| principal == "tester";
    assert_eq!(
        world.broker.clients_of_principals(&is_theirs),
        [id("client")]
    );
    assert_eq!(world.broker.disconnect_revoked(&is_theirs), 1);
    let close = client.try_receive().expect_err("ends");
    assert_eq!(close.reason, ReasonCode::NotAuthorized);
    client.session.take().expect("connected").close(close).await;
    let end = world.fleet.ends.lock()[0].2;
    assert_eq!(end.reason, DisconnectReason::AuthError);
    assert!(end.with_will && end.expiry_seconds.is_none());
    assert!(world.broker.clients_of_principals(&is_theirs).is_empty());
}

#[tokio::test]
async fn reauthorization_is_requested_once_for_matching_principals() {
    let world = Fixture::new();
    let client = world.connect(connect_as("client", V5)).await;
    let session = client.session.as_ref().expect("connected");
    world.broker.reauthorize_principal("other").await;
    assert!(!session.take_reauthorization_request());
    world.broker.reauthorize_principal("tester").await;
    assert!(session.take_reauthorization_request() && !session.take_reauthorization_request());
}

#[tokio::test]
async fn an_eviction_of_an_older_epoch_does_not_hit_the_newer() {
    let world = Fixture::new();
    let mut client = world.connect(connect_as("client", V5)).await;
    let epoch = client
        .session
        .as_ref()
        .map(crate::session::Session::epoch)
        .expect("connected");
    let older = SessionEpoch(epoch.0 - 1);
    world
        .broker
        .evict(&id("client"), older, NodeId(1), EvictReason::Administrative);
    world.broker.end_session(&id("client"), older);
    assert!(client.receive().is_empty());
    world
        .broker
        .evict(&id("client"), epoch, NodeId(1), EvictReason::NotAuthorized);
    let close = client.try_receive().expect_err("ends");
    assert_eq!(
        (close.reason, close.cause),
        (ReasonCode::NotAuthorized, CloseCause::NotAuthorized)
    );
}

#[tokio::test]
async fn the_end_of_a_session_takes_its_subscriptions_and_rows_along() {
    let world = Fixture::new();
    let mut client = world.connect(connect_as("client", V5).persistent()).await;
    client.subscribe("a", Qos::AtLeastOnce);
    client.lose_connection().await;
    let mut writer = world.connect(connect_as("writer", V5)).await;
    // A row is in flight while the session ends.
    world.ledger.hold();
    assert!(writer.publish("a", "x", Qos::AtLeastOnce).is_empty());
    world.broker.end_session(&id("client"), SessionEpoch(1));
    world.ledger.release();
    world.settle().await;
    assert_eq!(writer.receive(), [ServerPacket::PubAck(1, 0)]);
    assert_eq!(
        writer.publish("a", "y", Qos::AtLeastOnce),
        [ServerPacket::PubAck(2, 0x10)]
    );
    let found = world.crash().broker.totals();
    assert_eq!((found.subscriptions, found.queued), (0, 0));
}

#[tokio::test]
async fn an_empty_client_id_is_assigned_except_for_a_persistent_v3_session() {
    let world = Fixture::new();
    let nameless = |version| {
        let name = Broker::assign_client_id();
        connect_as(&name, version).change(|connect| connect.client_id = String::new())
    };
    let client = world.connect(nameless(V5)).await;
    let assigned = client.answer.assigned_client_id.clone().expect("assigned");
    assert!(assigned.starts_with("auto.") && assigned.len() == 25);
    world.connect(nameless(V3)).await;
    let mut persistent_v3 = nameless(V3);
    persistent_v3.connect.clean_start = false;
    let connack = world
        .try_connect(persistent_v3)
        .await
        .err()
        .expect("refused");
    assert_eq!(connack.reason, ReasonCode::ClientIdentifierNotValid);
}

#[tokio::test]
async fn connack_reports_overridden_settings() {
    let world = Fixture::with(|config| config.keep_alive_max = Duration::from_secs(100));
    let plain = world.connect(connect_as("a", V5)).await.answer;
    assert_eq!(
        (plain.server_keep_alive, plain.session_expiry),
        (None, None)
    );
    assert_eq!(plain.response_information, None);

    let request = connect_as("b", V5).change(|connect| {
        connect.keep_alive = 0;
        connect.request_response_information = true;
    });
    let connack = world.connect(request).await.answer;
    assert_eq!(connack.server_keep_alive, Some(100));
    assert_eq!(
        connack.response_information.as_deref(),
        Some("umbel/responses/b")
    );
    assert!(connack.wildcard_available && connack.shared_available);
    assert!(connack.subscription_ids_available && connack.retain_available);
    assert_eq!(connack.maximum_packet_size, Some(256 * 1024));
}

#[tokio::test]
async fn keep_alive_is_unchanged_without_a_maximum() {
    let world = Fixture::with(|config| config.keep_alive_max = Duration::ZERO);
    for seconds in [0, 7, u16::MAX] {
        let request = connect_as("a", V5).change(|connect| connect.keep_alive = seconds);
        let connack = world.connect(request).await.answer;
        assert_eq!(connack.server_keep_alive, None);
    }
}

#[tokio::test]
async fn sessions_are_bounded() {
    let world = Fixture::with(|config| config.sessions_max = 1);
    let _first = world.connect(connect_as("first", V5)).await;
    let connack = world
        .try_connect(connect_as("second", V5))
        .await
        .err()
        .expect("refused");
    assert_eq!(connack.reason, ReasonCode::QuotaExceeded);
    world.connect(connect_as("first", V5)).await;
}

#[tokio::test]
async fn extended_authentication_is_refused() {
    let world = Fixture::new();
    let builder = connect_as("client", V5)
        .change(|connect| connect.authentication_method = Some("SCRAM".to_owned()));
    let connack = world.try_connect(builder).await.err().expect("refused");
    assert_eq!(connack.reason, ReasonCode::BadAuthenticationMethod);
}

#[tokio::test]
async fn operators_see_clients_in_the_order_of_their_ids() {
    let world = Fixture::new();
    let mut clients = Vec::new();
    for name in ["c", "a", "d", "b"] {
        let mut client = world.connect(connect_as(name, V3).persistent()).await;
        client.subscribe("x/+", Qos::AtLeastOnce);
        clients.push(client);
    }
    clients.pop().expect("b").lose_connection().await;
    let page = world.broker.clients(None, 3);
    let names: Vec<_> = page.iter().map(|view| view.client.as_str()).collect();
    assert_eq!(names, ["a", "b", "c"]);
    assert!(page[1].connection.is_none() && page[1].is_persistent);
    let connection = page[0].connection.as_ref().expect("connected");
    assert_eq!(
        (connection.protocol, connection.listener.as_str()),
        (4, "test")
    );
    let rest = world.broker.clients(Some(&id("c")), 3);
    assert_eq!(rest.len(), 1);
    let subscriptions = world.broker.subscriptions(&id("a")).expect("a session");
    assert_eq!(
        (subscriptions[0].filter.as_str(), subscriptions[0].qos),
        ("x/+", Qos::AtLeastOnce)
    );
    let totals = world.broker.totals();
    assert_eq!(
        (totals.connected, totals.offline, totals.subscriptions),
        (3, 1, 4)
    );
}

#[tokio::test]
async fn subscription_events_are_published() {
    let world = Fixture::new();
    let mut watcher = world.connect(connect_as("watcher", V5)).await;
    watcher.subscribe("$aws/events/subscriptions/+/d1", Qos::AtMostOnce);
    let mut device = world.connect(connect_as("d1", V5)).await;
    device.subscribe("a/b", Qos::AtMostOnce);
    device.unsubscribe("a/b");
    device.unsubscribe("never");
    let received = watcher.messages();
    let topics: Vec<_> = received
        .iter()
        .map(|received| received.topic.as_str())
        .collect();
    assert_eq!(
        topics,
        [
            "$aws/events/subscriptions/subscribed/d1",
            "$aws/events/subscriptions/unsubscribed/d1"
        ]
    );
    assert!(
        received[0].payload.contains(r#""topics":["a/b"]"#),
        "{}",
        received[0].payload
    );
}

#[tokio::test]
async fn an_older_connection_that_closes_late_does_not_end_the_newer() {
    let world = Fixture::new();
    let mut older = world.connect(connect_as("client", V3).persistent()).await;
    let mut newer = world.connect(connect_as("client", V3).persistent()).await;
    newer.subscribe("a", Qos::AtLeastOnce);
    let close = Close::silent(CloseCause::ConnectionLost);
    older.session.take().expect("connected").close(close).await;
    assert!(world.fleet.ends.lock().is_empty());
    assert!(newer.receive().is_empty());
    assert_eq!(world.broker.totals().connected, 1);
}

#[tokio::test]
async fn a_rejected_connect_publishes_an_event() {
    let world = Fixture::new();
    let mut watcher = world.connect(connect_as("watcher", V5)).await;
    watcher.subscribe("$aws/events/presence/connect_failed/+", Qos::AtMostOnce);
    let thief = connect_as("thief", V3).policy(umbel_core::policy::Policy::deny_all());
    assert!(world.try_connect(thief).await.is_err());
    let received = watcher.messages();
    assert_eq!(
        received[0].topic,
        "$aws/events/presence/connect_failed/thief"
    );
    assert!(
        received[0].payload.contains("AUTHORIZATION_FAILED"),
        "{}",
        received[0].payload
    );
}

#[test]
fn an_idle_session_is_small() {
    let session = size_of::<crate::session::Session>();
    let mailbox = size_of::<crate::broker::Mailbox>();
    assert!(session + mailbox <= 512, "{session} + {mailbox} bytes");
}

#[tokio::test]
async fn a_takeover_loop_is_throttled() {
    let world = Fixture::new();
    let mut last = world.connect(connect_as("twin", V5)).await;
    let mut accepted = 0;
    let connack = loop {
        match world.try_connect(connect_as("twin", V5)).await {
            Ok(next) => last = next,
            Err(connack) => break connack,
        }
        accepted += 1;
        assert!(accepted < 1_000, "there is a bound");
    };
    assert_eq!(connack.reason, ReasonCode::ConnectionRateExceeded);
    assert!(last.try_receive().is_ok(), "the current connection stays");
    assert!(accepted >= 10, "ordinary reconnects are not throttled");
    world.clock.advance_seconds(1);
    world.connect(connect_as("twin", V5)).await;
}

#[tokio::test]
async fn rows_that_outlived_their_session_are_removed_after_a_restart() {
    let world = Fixture::new();
    for name in ["known", "orphan", "unclear"] {
        let mut client = world.connect(connect_as(name, V5).persistent()).await;
        client.subscribe("a", Qos::AtLeastOnce);
        client.lose_connection().await;
    }
    let world = world.crash();
    {
        let mut records = world.fleet.records.lock();
        records.get_mut(&id("orphan")).expect("recorded").exists = false;
        records.remove(&id("unclear"));
    }
    world.broker.start_maintenance();
    super::net::eventually("the orphan's rows are deleted", || {
        world.crash().broker.totals().subscriptions == 2
    })
    .await;
    let left = world.crash().broker.clients(None, 10);
    let left: Vec<_> = left.iter().map(|view| view.client.as_str()).collect();
    assert_eq!(left, ["known", "unclear"]);
}
