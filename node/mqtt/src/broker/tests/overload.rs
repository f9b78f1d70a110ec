//! Slow owners cause backpressure or `rejected`, and no disconnect.

use std::{
    net::Shutdown,
    os::unix::net::UnixStream,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{Instant, sleep},
};
use umbel_actors::PublishTurn;
use umbel_core::{ids::DeviceId, message::Qos, overload::Cause};
use umbel_storage::{ProposeError, memory::MemoryLedger, nodes::Boot};

use super::{
    costs,
    fixture::{Client, Fixture, ServerPacket, V3, connect_as},
    fleet::Node,
    homes::durable,
    net::{TestCluster, eventually},
    wire,
};
use crate::broker::Broker;

const UPDATE: &str = r#"{"state":{"reported":{"on":true}}}"#;

/// Connects MQTT 3.1.1 devices to a node with one shard.
async fn connect_devices(devices: usize) -> (Node, Vec<Client>) {
    let node = Node::start(MemoryLedger::new(1), Arc::default(), Boot(1)).await;
    let mut clients = Vec::new();
    for number in 0..devices {
        let mut client = node.connect(connect_as(&format!("d{number}"), V3)).await;
        client.subscribe(
            &format!("$aws/things/d{number}/shadow/update/rejected"),
            Qos::AtLeastOnce,
        );
        clients.push(client);
    }
    (node, clients)
}

fn update(client: &mut Client, device: usize) -> Vec<ServerPacket> {
    client.publish(
        &format!("$aws/things/d{device}/shadow/update"),
        UPDATE,
        Qos::AtLeastOnce,
    )
}

fn is_rejection(packets: &[ServerPacket]) -> bool {
    matches!(packets, [ServerPacket::PubAck(..), ServerPacket::Publish(message)] if message.payload.contains("503") && message.qos == 0)
}

async fn expect_acceptance(client: &mut Client) {
    eventually("only a PUBACK arrives", || {
        matches!(client.receive()[..], [ServerPacket::PubAck(..)])
    })
    .await;
}

/// Lets time pass, and polls the sessions as their connections would.
async fn run_for(seconds: u64, clients: &mut [Client]) {
    for _ in 0..seconds {
        sleep(Duration::from_millis(1_010)).await;
        for client in &mut *clients {
            assert_eq!(client.receive(), []);
        }
    }
}

fn admit(broker: &Broker, device: &str, waited: Duration) -> PublishTurn {
    let device = DeviceId::parse(device).expect("valid");
    let fleet = broker.common.fleet().expect("attached");
    fleet.admit_shadow(&device.clone().into(), &device, waited)
}

/// Takes all permits of the devices' window, as requests to a slow owner do.
pub(super) fn fill_window(broker: &Broker, device: &str) -> Vec<PublishTurn> {
    std::iter::repeat_with(|| admit(broker, device, Duration::ZERO))
        .take_while(|admission| matches!(admission, PublishTurn::Now(_)))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn a_fleet_gets_rejections_in_lasting_overload_and_apps_keep_their_share() {
    let (node, mut clients) = connect_devices(41).await;
    let mut permits = fill_window(&node.broker, "d0");
    let mut app = clients.pop().expect("connected");
    for (device, client) in clients.iter_mut().enumerate() {
        assert_eq!(update(client, device), []);
    }
    update(&mut app, 1_000);
    expect_acceptance(&mut app).await;

    run_for(7, &mut clients).await;
    while clients[0]
        .session
        .as_ref()
        .is_some_and(|session| !session.wants_input())
    {
        drop(permits.pop().expect("a permit is left"));
        clients[0].receive();
    }
    let client = &mut clients[0];
    expect_acceptance(client).await;

    for _ in 0..8 {
        assert!(is_rejection(&update(client, 0)), "it waited in the socket");
    }
    assert_eq!(update(client, 0), [], "one turn allows eight rejections");
    let episode = node.broker.shedder().episodes()[0];
    assert_eq!(
        (episode.cause, episode.rejected_count),
        (Cause::ShadowRate, 8)
    );

    run_for(19, &mut clients[..1]).await;
    sleep(Duration::from_secs(2)).await;
    assert!(
        is_rejection(&clients[0].receive()),
        "no request waits forever"
    );
}

#[tokio::test(start_paused = true)]
async fn a_single_burst_waits_and_loses_no_request() {
    let (node, mut clients) = connect_devices(40).await;
    let permits = fill_window(&node.broker, "d0");
    for (device, client) in clients.iter_mut().enumerate() {
        update(client, device);
    }

    run_for(15, &mut clients).await;
    let session = clients[0].session.as_ref().expect("connected");
    assert!(!session.wants_input() && session.wants_pings());

    drop(permits);
    for client in &mut clients {
        expect_acceptance(client).await;
    }
}

#[tokio::test]
async fn a_subscribe_waits_for_a_slow_owner() {
    let net = TestCluster::new(2).await;
    let mut client = net.connect(1, durable(&net.name_at(2, "device"))).await;
    tokio::time::pause();
    net.hold(1, 2);

    client.subscribe("a", Qos::AtLeastOnce);
    sleep(Duration::from_secs(5)).await;
    assert_eq!(client.receive(), []);

    net.release(1, 2);
    eventually("the filter is granted", || {
        client.receive() == [ServerPacket::SubAck(1, vec![1])]
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn publishers_of_a_busy_shard_take_turns_and_stay_connected() {
    let world = Fixture::new();
    let mut clients = Vec::new();
    for number in 0..300 {
        clients.push(world.connect(connect_as(&format!("d{number}"), V3)).await);
    }
    world.ledger.inject_error(Some(ProposeError::Busy));
    for (number, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.retain(&format!("status/{number}"), "on"), []);
    }

    world.ledger.inject_error(None);
    world.ledger.hold();
    run_for(25, &mut clients).await;
    assert_eq!(
        world.ledger.held_proposal_count(),
        256,
        "the window limits the retries"
    );
    assert_eq!(
        world.broker.shedder().episodes()[0].cause,
        Cause::MessageRate
    );

    // The clients that had to wait fail again, more than 20 seconds after their first attempt.
    world.ledger.release();
    world.ledger.inject_error(Some(ProposeError::Busy));
    run_for(2, &mut clients[256..]).await;
    world.ledger.inject_error(None);
    sleep(Duration::from_secs(5)).await;
    eventually("every message is acknowledged", || {
        clients.retain_mut(|client| client.receive().is_empty());
        clients.is_empty()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_persistent_session_gets_its_rejection_without_its_owner() {
    let (node, _) = connect_devices(0).await;
    let mut clients = [node.connect(connect_as("d0", V3).persistent()).await];
    let _permits = fill_window(&node.broker, "d0");

    update(&mut clients[0], 0);
    run_for(19, &mut clients).await;
    sleep(Duration::from_secs(2)).await;

    assert!(is_rejection(&clients[0].receive()));
}

#[tokio::test]
async fn subscription_changes_outlast_a_busy_shard_and_keep_their_order() {
    let net = TestCluster::new(2).await;
    let mut clients = [net.connect(1, durable(&net.name_at(2, "device"))).await];
    tokio::time::pause();
    net.ledger.inject_error(Some(ProposeError::Busy));
    assert_eq!(clients[0].subscribe("a", Qos::AtLeastOnce), []);
    run_for(10, &mut clients).await;

    net.ledger.inject_error(None);
    assert_eq!(clients[0].unsubscribe("a"), []);
    sleep(Duration::from_secs(2)).await;

    assert_eq!(
        clients[0].receive(),
        [
            ServerPacket::SubAck(1, vec![1]),
            ServerPacket::UnsubAck(2, vec![0])
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn the_queue_of_an_overload_is_rejected_once_clients_stop_returning() {
    let (node, _) = connect_devices(0).await;
    let permits = fill_window(&node.broker, "d0");
    let late_rejections = Arc::new(AtomicUsize::new(0));
    let deadline = Instant::now() + Duration::from_secs(40);

    // Each request takes 0.5 s, so one round of all clients takes ten seconds.
    let clients = (0..permits.len() * 20).map(|_| {
        let broker = Arc::clone(&node.broker);
        let late_rejections = Arc::clone(&late_rejections);
        tokio::spawn(async move {
            while Instant::now() < deadline {
                let admission = match admit(&broker, "d0", Duration::ZERO) {
                    PublishTurn::Now(admission) => admission,
                    PublishTurn::Later(pending) => pending.await,
                };
                if admission.is_rejected {
                    assert!(
                        Instant::now() > deadline,
                        "each client gets its turns during overload"
                    );
                    late_rejections.fetch_add(1, Ordering::Relaxed);
                    return;
                }
                for _ in 0..2 {
                    admit(&broker, "d0", Duration::from_secs(10));
                }
                sleep(Duration::from_millis(500)).await;
            }
        })
    });
    let clients: Vec<_> = clients.collect();
    drop(permits);
    for client in clients {
        client.await.expect("no panic");
    }

    assert!(late_rejections.load(Ordering::Relaxed) > 0);
    assert!(
        deadline.elapsed() < Duration::from_secs(5),
        "{:?}",
        deadline.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn g7_a_waiting_connection_notices_a_close_within_a_second() {
    let node = wire::Node::start().await;
    let _permits = fill_window(&node.broker, "a");

    for waited_ms in [0, 500, 2_100, 4_500] {
        let mut device = costs::connect(&node, b'a', &Arc::default()).await;
        device.write_all(costs::SHADOW_UPDATE).await.expect("open");
        sleep(Duration::from_millis(waited_ms)).await;
        assert_eq!(node.broker.totals().connected, 1);

        drop(device);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(node.broker.totals().connected, 0, "after {waited_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn g7_a_waiting_socket_is_read_every_two_seconds_and_when_it_closes() {
    let node = wire::Node::start().await;
    let _permits = fill_window(&node.broker, "a");
    let (client_end, server_end) = UnixStream::pair().expect("a socket pair");
    let mut device =
        costs::connect_with_socket(&node, b'a', &Arc::default(), Some(server_end)).await;

    for _ in 0..3 {
        let sent_at = Instant::now();
        device.write_all(costs::SHADOW_UPDATE).await.expect("open");
        sleep(Duration::from_millis(100)).await;
        device.write_all(b"\xc0\0").await.expect("open");
        assert_eq!(device.read_u16().await.expect("a PINGRESP"), 0xd000);
        assert!((1_900..2_100).contains(&sent_at.elapsed().as_millis()));
    }

    // A child process of another test may hold a copy of the descriptor.
    client_end.shutdown(Shutdown::Both).expect("open");
    drop(device);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(node.broker.totals().connected, 0);
}

#[tokio::test(start_paused = true)]
async fn the_newest_request_of_a_sending_client_waits_for_its_next_turn() {
    let node = wire::Node::start().await;
    let permits = fill_window(&node.broker, "a");
    let (_client_end, server_end) = UnixStream::pair().expect("a socket pair");
    let mut device =
        costs::connect_with_socket(&node, b'a', &Arc::default(), Some(server_end)).await;
    device.write_all(costs::SHADOW_UPDATE).await.expect("open");
    sleep(Duration::from_millis(10)).await;

    // A finished task keeps its permit in its handle.
    let mut waiters = Vec::new();
    for _ in 0..200 {
        if let PublishTurn::Later(pending) = admit(&node.broker, "a", Duration::ZERO) {
            waiters.push(tokio::spawn(pending));
        }
    }
    sleep(Duration::from_secs(6)).await;
    for _ in 0..3 {
        device.write_all(costs::SHADOW_UPDATE).await.expect("open");
        sleep(Duration::from_millis(10)).await;
    }

    drop(permits);
    device
        .read_exact(&mut [0; 12])
        .await
        .expect("three PUBACKs");
    drop(waiters);
    device.read_u32().await.expect("the last PUBACK");
    assert_eq!(node.broker.shedder().episodes()[0].rejected_count, 2);
}

#[tokio::test(start_paused = true)]
async fn a_client_with_too_many_open_requests_gets_its_pingresp() {
    let node = wire::Node::start().await;
    let mut device = costs::connect(&node, b'a', &Arc::default()).await;
    let packets = [&costs::SHADOW_UPDATE.repeat(40)[..], b"\xc0\0"].concat();

    device.write_all(&packets).await.expect("open");

    assert_eq!(device.read_u16().await.expect("open"), 0xd000);
}

#[tokio::test(start_paused = true)]
async fn a_shadow_request_does_not_overtake_a_retried_subscribe() {
    let ledger = MemoryLedger::new(1);
    let node = Node::start(ledger.clone(), Arc::default(), Boot(1)).await;
    let mut device = node.connect(connect_as("d0", V3).persistent()).await;
    ledger.inject_error(Some(ProposeError::Busy));
    assert_eq!(
        device.subscribe("$aws/things/d0/shadow/update/accepted", Qos::AtMostOnce),
        []
    );
    ledger.inject_error(None);

    update(&mut device, 0);

    eventually("the response arrives", || {
        device
            .receive()
            .iter()
            .any(|packet| matches!(packet, ServerPacket::Publish(_)))
    })
    .await;
}
