//! Durable sessions whose gateway is not their shard owner.

use umbel_core::message::Qos;

use super::{
    fixture::{Client, ConnectBuilder, ReceivedMessage, ServerPacket, V3, V5, connect_as},
    net::{TestCluster, eventually, sleep_briefly},
};
use crate::{close::CloseCause, packet::Packet, reason::ReasonCode};

/// Receives at least `count` packets.
pub(super) async fn receive_at_least(client: &mut Client, count: usize) -> Vec<ServerPacket> {
    let mut packets = Vec::new();
    eventually("the client receives enough packets", || {
        packets.extend(client.receive());
        packets.len() >= count
    })
    .await;
    packets
}

/// Subscribes and waits until that is granted.
pub(super) async fn subscribe(client: &mut Client, filter: &str, qos: Qos) {
    let mut packets = client.subscribe(filter, qos);
    if packets.is_empty() {
        packets = receive_at_least(client, 1).await;
    }
    let granted = matches!(&packets[..], [ServerPacket::SubAck(_, codes)] if codes == &[qos as u8]);
    assert!(granted, "{packets:?}");
}

/// Publishes and completes the acknowledgment flow.
pub(super) async fn publish(client: &mut Client, topic: &str, payload: &str, qos: Qos) {
    let mut packets = client.publish(topic, payload, qos);
    if qos == Qos::AtMostOnce {
        return;
    }

    loop {
        if packets.is_empty() {
            packets = receive_at_least(client, 1).await;
        }
        match packets.remove(0) {
            ServerPacket::PubAck(_, 0) | ServerPacket::PubComp(_, 0) => return,
            ServerPacket::PubRec(id, 0) => packets = client.pubrel(id),
            other => panic!("{other:?}"),
        }
    }
}

/// Receives `count` messages and completes their acknowledgment flows.
pub(super) async fn take(client: &mut Client, count: usize) -> Vec<ReceivedMessage> {
    let mut received = Vec::new();
    let mut unreleased = 0;
    let mut packets = client.receive();

    eventually("the client gets its messages", || {
        packets.extend(client.receive());
        while !packets.is_empty() {
            match packets.remove(0) {
                ServerPacket::Publish(message) => {
                    let next = match message.qos {
                        1 => client.puback(message.id),
                        2 => {
                            unreleased += 1;
                            client.pubrec(message.id)
                        },
                        _ => Vec::new(),
                    };
                    packets.extend(next);
                    received.push(message);
                },
                ServerPacket::PubRel(id, _) => {
                    unreleased -= 1;
                    packets.extend(client.pubcomp(id));
                },
                other => panic!("{other:?}"),
            }
        }
        received.len() >= count && unreleased == 0
    })
    .await;
    received
}

pub(super) fn payloads(received: &[ReceivedMessage]) -> Vec<&str> {
    received
        .iter()
        .map(|received| received.payload.as_str())
        .collect()
}

pub(super) fn durable(name: &str) -> ConnectBuilder {
    connect_as(name, V5).persistent()
}

#[tokio::test]
async fn offline_messages_arrive_once_and_in_order_on_any_node() {
    for version in [V3, V5] {
        let net = TestCluster::new(3).await;
        let name = net.name_at(2, "reader");
        let reader = || connect_as(&name, version).persistent();
        let mut first = net.connect(1, reader()).await;
        assert!(!first.answer.session_present);
        subscribe(&mut first, "a/#", Qos::ExactlyOnce).await;
        first.lose_connection().await;
        net.converged().await;
        let mut writer = net.connect(3, connect_as("writer", V5)).await;
        let sent: Vec<_> = (0..20).map(|number| number.to_string()).collect();
        for (number, payload) in sent.iter().enumerate() {
            let qos = [Qos::AtLeastOnce, Qos::ExactlyOnce][number % 2];
            publish(&mut writer, "a/b", payload, qos).await;
        }
        let mut second = net.connect(3, reader()).await;
        assert!(second.answer.session_present);
        let received = take(&mut second, sent.len()).await;
        assert_eq!(payloads(&received), sent);
        assert!(received.iter().all(|received| !received.dup));
        second.disconnect().await;
        eventually("all is acknowledged", || {
            net.broker(2).totals().queued + net.broker(2).totals().inflight as u64 == 0
        })
        .await;
        let mut third = net.connect(1, reader()).await;
        publish(&mut writer, "a/b", "last", Qos::AtLeastOnce).await;
        assert_eq!(payloads(&take(&mut third, 1).await), ["last"]);
    }
}

#[tokio::test]
async fn a_remote_session_supports_every_qos_and_disconnect() {
    let net = TestCluster::new(3).await;
    let name = net.name_at(2, "reader");
    let mut reader = net.connect(1, durable(&name)).await;
    subscribe(&mut reader, "a", Qos::ExactlyOnce).await;
    net.converged().await;

    let mut writer = net.connect(3, connect_as("writer", V5)).await;
    for qos in [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce] {
        publish(&mut writer, "a", "x", qos).await;
        assert_eq!(take(&mut reader, 1).await[0].qos, qos as u8);
    }

    let packets = reader.unsubscribe("never");
    let packets = if packets.is_empty() {
        receive_at_least(&mut reader, 1).await
    } else {
        packets
    };
    assert!(matches!(&packets[..], [ServerPacket::UnsubAck(_, codes)] if codes == &[0x11]));

    reader.disconnect().await;
    eventually("the owner sees the disconnect", || {
        net.broker(2).totals().offline == 1 && net.broker(1).totals().connected == 0
    })
    .await;
}

#[tokio::test]
async fn the_receive_maximum_limits_in_flight_messages() {
    let net = TestCluster::new(2).await;
    let name = net.name_at(2, "reader");
    let mut reader = net.connect(1, durable(&name).receive_maximum(3)).await;
    subscribe(&mut reader, "a", Qos::AtLeastOnce).await;
    let mut writer = net.connect(2, connect_as("writer", V5)).await;
    for number in 0..10 {
        publish(&mut writer, "a", &number.to_string(), Qos::AtLeastOnce).await;
    }
    let mut in_flight: Vec<ReceivedMessage> = Vec::new();
    eventually("three come", || {
        in_flight.extend(reader.messages());
        in_flight.len() >= 3
    })
    .await;
    sleep_briefly().await;
    assert!(
        reader.receive().is_empty() && in_flight.len() == 3,
        "{in_flight:?}"
    );
    for received in in_flight {
        reader.puback(received.id);
    }
    let rest = take(&mut reader, 7).await;
    assert_eq!(payloads(&rest), ["3", "4", "5", "6", "7", "8", "9"]);
}

#[tokio::test]
async fn a_takeover_on_another_node_resumes_the_session() {
    let net = TestCluster::new(3).await;
    let name = net.name_at(2, "reader");
    let mut older = net.connect(1, durable(&name)).await;
    subscribe(&mut older, "a", Qos::AtLeastOnce).await;
    let mut writer = net.connect(2, connect_as("writer", V5)).await;
    publish(&mut writer, "a", "one", Qos::AtLeastOnce).await;
    let unacknowledged = receive_at_least(&mut older, 1).await;
    let mut newer = net.connect(3, durable(&name)).await;
    assert!(newer.answer.session_present);
    let mut close = None;
    eventually("the older one ends", || {
        close = older.try_receive().err();
        close.is_some()
    })
    .await;
    assert_eq!(
        close.map(|close| (close.reason, close.cause)),
        Some((ReasonCode::SessionTakenOver, CloseCause::TakenOver))
    );
    older.lose_connection().await;
    publish(&mut writer, "a", "two", Qos::AtLeastOnce).await;
    let received = take(&mut newer, 2).await;
    let flags: Vec<_> = received
        .iter()
        .map(|received| (received.payload.as_str(), received.dup))
        .collect();
    assert_eq!(flags, [("one", true), ("two", false)]);
    assert!(
        matches!(&unacknowledged[..], [ServerPacket::Publish(first)] if first.id == received[0].id)
    );
    assert_eq!(net.broker(1).totals().connected, 0);
}

#[tokio::test]
async fn a_received_exactly_once_message_has_no_second_effect_on_another_node() {
    let net = TestCluster::new(3).await;
    let mut reader = net.connect(2, connect_as("reader", V5)).await;
    subscribe(&mut reader, "a", Qos::AtLeastOnce).await;

    let name = net.name_at(2, "writer");
    let mut writer = net.connect(1, durable(&name)).await;
    let message = writer.message("a", "x", Qos::ExactlyOnce);
    let mut packets = writer.send(Packet::Publish(message.clone()));
    if packets.is_empty() {
        packets = receive_at_least(&mut writer, 1).await;
    }
    assert_eq!(packets, [ServerPacket::PubRec(1, 0)]);

    writer.lose_connection().await;
    let mut writer = net.connect(3, durable(&name)).await;
    let mut duplicate = message.clone();
    duplicate.dup = true;
    assert_eq!(
        writer.send(Packet::Publish(duplicate)),
        [ServerPacket::PubRec(1, 0)]
    );
    assert!(writer.pubrel(1).is_empty());
    assert_eq!(
        receive_at_least(&mut writer, 1).await,
        [ServerPacket::PubComp(1, 0)]
    );

    // the identifier belongs to the next message
    writer.send(Packet::Publish(message));
    assert_eq!(
        receive_at_least(&mut writer, 1).await,
        [ServerPacket::PubRec(1, 0)]
    );
    assert_eq!(take(&mut reader, 2).await.len(), 2);
}

#[tokio::test]
async fn a_clean_start_elsewhere_forgets_the_session() {
    let net = TestCluster::new(3).await;
    let name = net.name_at(2, "reader");
    let mut reader = net.connect(1, durable(&name)).await;
    subscribe(&mut reader, "a", Qos::AtLeastOnce).await;
    reader.lose_connection().await;
    net.converged().await;
    let mut writer = net.connect(2, connect_as("writer", V5)).await;
    publish(&mut writer, "a", "old", Qos::AtLeastOnce).await;
    let clean = net.connect(3, connect_as(&name, V5)).await;
    assert!(!clean.answer.session_present);
    assert_eq!(net.broker(2).totals().subscriptions, 0);
    clean.disconnect().await;
    let mut fresh = net.connect(1, durable(&name)).await;
    assert!(!fresh.answer.session_present);
    subscribe(&mut fresh, "a", Qos::AtLeastOnce).await;
    publish(&mut writer, "a", "new", Qos::AtLeastOnce).await;
    assert_eq!(payloads(&take(&mut fresh, 1).await), ["new"]);
}

#[tokio::test]
async fn a_remote_owner_limits_subscriptions_and_queued_messages() {
    let net = TestCluster::with(2, |config| {
        config.subscriptions_max = 1;
        config.stored_messages_max = 5;
    })
    .await;
    let name = net.name_at(2, "reader");
    let mut reader = net.connect(1, durable(&name)).await;
    subscribe(&mut reader, "a", Qos::AtLeastOnce).await;
    reader.subscribe("b", Qos::AtLeastOnce);
    let packets = receive_at_least(&mut reader, 1).await;
    assert!(
        matches!(&packets[..], [ServerPacket::SubAck(_, codes)] if codes == &[0x97]),
        "{packets:?}"
    );

    reader.lose_connection().await;
    let mut writer = net.connect(2, connect_as("writer", V5)).await;
    for number in 0..9 {
        publish(&mut writer, "a", &number.to_string(), Qos::AtLeastOnce).await;
    }

    let mut reader = net.connect(1, durable(&name)).await;
    assert_eq!(
        payloads(&take(&mut reader, 5).await),
        ["0", "1", "2", "3", "4"]
    );
}

#[tokio::test(start_paused = true)]
async fn draining_is_rate_limited_and_sessions_resume_elsewhere() {
    let net = TestCluster::new(2).await;
    let mut clients = Vec::new();
    for (number, version) in [V5, V3, V5, V5, V3, V5].into_iter().enumerate() {
        let reader = connect_as(&format!("reader{number}"), version).persistent();
        let mut client = net.connect(1, reader).await;
        subscribe(&mut client, "a", Qos::AtLeastOnce).await;
        clients.push(client);
    }
    let broker = std::sync::Arc::clone(net.broker(1));
    let drain = tokio::spawn(async move {
        let started_at = tokio::time::Instant::now();
        let others = ["one:1883", "other:1883"].map(str::to_owned);
        let redirected = broker.drain_connections(20, others.into()).await;
        (redirected, started_at.elapsed())
    });
    let mut servers = Vec::new();
    for mut client in clients {
        let mut close = None;
        eventually("the client is disconnected", || {
            close = client.try_receive().err();
            close.is_some()
        })
        .await;
        let close = close.expect("disconnected");
        assert_eq!(
            (close.reason, close.cause),
            (ReasonCode::UseAnotherServer, CloseCause::Moved)
        );
        let session = client.session.take().expect("connected");
        servers.extend(session.server_reference());
        session.close(close).await;
    }
    let first_server_count = servers
        .iter()
        .filter(|server| *server == "one:1883")
        .count();
    assert!(
        servers.len() == 6 && (1..6).contains(&first_server_count),
        "{servers:?}"
    );
    let (redirected, elapsed) = drain.await.expect("drained");
    assert_eq!(redirected, 6);
    assert!(
        elapsed >= std::time::Duration::from_millis(200),
        "{elapsed:?}"
    );
    assert_eq!(net.broker(1).totals().connected, 0);
    let mut writer = net.connect(2, connect_as("writer", V5)).await;
    publish(&mut writer, "a", "x", Qos::AtLeastOnce).await;
    for number in 0..6 {
        let mut resumed = net.connect(2, durable(&format!("reader{number}"))).await;
        assert!(resumed.answer.session_present);
        assert_eq!(payloads(&take(&mut resumed, 1).await), ["x"]);
    }
}

#[tokio::test(start_paused = true)]
async fn requests_fail_promptly_without_an_owner() {
    let net = TestCluster::new(3).await;
    let name = net.name_at(2, "reader");
    let mut reader = net.connect(1, durable(&name)).await;
    subscribe(&mut reader, "a", Qos::AtLeastOnce).await;

    net.break_link(1, 2, umbel_storage::Reachability::Unreachable);
    let started_at = tokio::time::Instant::now();
    assert!(reader.subscribe("b", Qos::AtLeastOnce).is_empty());
    let packets = receive_at_least(&mut reader, 1).await;
    assert!(
        matches!(&packets[..], [ServerPacket::SubAck(_, codes)] if codes == &[0x83]),
        "{packets:?}"
    );
    assert!(started_at.elapsed() < std::time::Duration::from_secs(5));

    let other = net.name_at(2, "other");
    let refused = net.try_connect(1, durable(&other)).await.err();
    assert_eq!(
        refused.map(|refused| refused.reason),
        Some(ReasonCode::ServerUnavailable)
    );
    assert!(started_at.elapsed() < std::time::Duration::from_secs(10));

    // G7: the client will retry on some node, so it must not be reported offline.
    let fleet = &net.node(1).fleet;
    assert_eq!(*fleet.moved.lock(), [other.as_str()]);
    assert!(fleet.ends.lock().is_empty());
    assert!(
        net.broker(1)
            .client(&umbel_core::ids::ClientId::parse(&other).expect("valid"))
            .is_none()
    );

    // Publishing still works, and deliveries resume when the link heals.
    publish(&mut reader, "x", "to nobody", Qos::AtMostOnce).await;
    net.heal(1, 2);
    let mut writer = net.connect(2, connect_as("writer", V5)).await;
    publish(&mut writer, "a", "again", Qos::AtLeastOnce).await;
    assert_eq!(payloads(&take(&mut reader, 1).await), ["again"]);
}

#[tokio::test]
async fn clients_in_a_reconnect_storm_get_their_messages() {
    let net = std::sync::Arc::new(TestCluster::new(3).await);
    let mut clients = Vec::new();
    for number in 0..60 {
        let mut client = net.connect(1, durable(&format!("reader{number}"))).await;
        subscribe(&mut client, "a", Qos::ExactlyOnce).await;
        clients.push(client);
    }
    let mut writer = net.connect(3, connect_as("writer", V5)).await;
    publish(&mut writer, "a", "one", Qos::ExactlyOnce).await;
    // the older connections are still there: each is taken over
    let storm = (0..60).map(|number| {
        let net = std::sync::Arc::clone(&net);
        async move {
            let node = number % 3 + 1;
            let mut resumed = net.connect(node, durable(&format!("reader{number}"))).await;
            assert!(resumed.answer.session_present);
            payloads(&take(&mut resumed, 1).await)
                .into_iter()
                .map(str::to_owned)
                .collect::<Vec<_>>()
        }
    });
    for received in futures_util::future::join_all(storm).await {
        assert_eq!(received, ["one"]);
    }
    for mut client in clients {
        eventually("the older one ends", || client.try_receive().is_err()).await;
        client.lose_connection().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_overtaken_connect_does_not_report_its_session_as_absent() {
    let net = TestCluster::new(3).await;
    let _first = net.connect(2, durable("reader")).await;
    *net.node(1).fleet.connect_error.lock() = Some(crate::broker::fleet::FleetError::Superseded);
    let refused = net.try_connect(1, durable("reader")).await.err();
    assert_eq!(
        refused.map(|ack| ack.reason),
        Some(ReasonCode::ServerUnavailable)
    );
}
