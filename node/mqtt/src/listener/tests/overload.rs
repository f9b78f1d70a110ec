//! Admission control: a congested node, and clients that leave or stay silent.

use std::{io::Write as _, time::Duration};

use tokio::{io::AsyncWriteExt as _, net::TcpStream};
use umbel_core::overload::Cause;

use super::{Running, TransportConfig, run};
use crate::{
    close::CloseCause,
    limits::Limits,
    reason::ProtocolVersion::V311,
    testing::{accepted_connack, connect, eventually, expect, mqtt_handshake, read_remaining},
};

async fn send_connect(running: &Running) -> TcpStream {
    let mut stream = TcpStream::connect(running.address)
        .await
        .expect("it listens");
    stream.write_all(&connect(V311, 0)).await.expect("open");
    stream
}

#[tokio::test]
async fn f22_a_congested_node_queues_sockets_and_serves_the_newest_first() {
    let running = run(TransportConfig::Tcp, false, Limits::default());
    let admission = &running.admission;
    admission.change(|script| script.has_backlog = true);
    let mut queued = Vec::new();
    for _ in 0..100 {
        queued.push(send_connect(&running).await);
    }
    eventually("the listener is throttled", || {
        admission.change(|script| script.overloads.contains(&Cause::ConnectRate))
    })
    .await;

    expect(&mut send_connect(&running).await, accepted_connack(V311)).await;
    assert!(admission.change(|script| script.peers.len()) < queued.len());

    admission.change(|script| script.has_backlog = false);
    for stream in &mut queued {
        expect(stream, accepted_connack(V311)).await;
    }
}

#[tokio::test]
async fn a_client_that_has_left_is_not_authenticated_unless_it_sent_more_packets() {
    let running = run(TransportConfig::Tcp, false, Limits::default());
    // Blocking calls, so that both sockets are closed before the listener runs.
    for extra_packets in [&[][..], &[0xE0, 0]] {
        let mut stream = std::net::TcpStream::connect(running.address).expect("it listens");
        stream
            .write_all(&[&connect(V311, 0), extra_packets].concat())
            .expect("open");
    }

    eventually("the DISCONNECT is handled", || {
        running
            .admission
            .close_causes()
            .contains(&CloseCause::ClientDisconnect)
    })
    .await;
    assert_eq!(running.admission.change(|script| script.peers.len()), 1);
}

#[tokio::test]
async fn a_waiting_connect_learns_that_its_client_has_left() {
    let running = run(TransportConfig::Tcp, false, Limits::default());
    running
        .admission
        .change(|script| script.waits_for_departure = true);
    let stream = send_connect(&running).await;
    eventually("the connect waits", || {
        !running.admission.events().is_empty()
    })
    .await;

    drop(stream);

    eventually("the connect ends", || {
        running.admission.close_causes() == [CloseCause::Abandoned]
    })
    .await;
}

#[tokio::test]
async fn t1_a_silent_socket_does_not_keep_the_last_connection_permit() {
    let limits = Limits {
        connections_max: 1,
        half_open_idle_timeout: Duration::ZERO,
        ..Limits::default()
    };
    let running = run(TransportConfig::Tcp, false, limits);
    let mut silent = TcpStream::connect(running.address)
        .await
        .expect("it listens");
    eventually("it is half-open", || {
        running.listeners.context.half_open.len() == 1
    })
    .await;

    let mut device = TcpStream::connect(running.address)
        .await
        .expect("it listens");
    mqtt_handshake(&mut device, V311, 0).await;
    assert_eq!(read_remaining(&mut silent).await, b"");
}
