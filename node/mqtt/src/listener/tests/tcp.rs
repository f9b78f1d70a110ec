//! Plain sockets: bounds, PROXY headers, draining.

use std::time::Duration;

use tokio::{
    io::AsyncWriteExt,
    net::TcpStream,
    time::{Instant, timeout},
};

use super::{Running, TransportConfig, run};
use crate::{
    limits::Limits,
    listener::{ListenerConfig, Listeners},
    peer::{ListenerId, Transport},
    reason::ProtocolVersion,
    testing::{
        TestAdmission, connect, eventually, expect, mqtt_handshake, publish, read_remaining,
    },
};

async fn client(running: &Running) -> TcpStream {
    TcpStream::connect(running.address)
        .await
        .expect("it listens")
}

#[tokio::test]
async fn a_client_is_served_and_its_address_known() {
    let running = run(TransportConfig::Tcp, false, Limits::default());
    let mut stream = client(&running).await;
    mqtt_handshake(&mut stream, ProtocolVersion::V311, 60).await;
    stream
        .write_all(&publish(ProtocolVersion::V311, 5, 512))
        .await
        .expect("open");
    expect(&mut stream, &[0x40, 2, 0, 5]).await;
    let peer = running.admission.change(|script| script.peers[0].clone());
    assert_eq!(peer.address, stream.local_addr().expect("bound"));
    assert_eq!(
        (peer.listener.as_str(), peer.transport),
        ("test", Transport::Tcp)
    );
    drop(stream);
    eventually("closed", || running.admission.close_causes().len() == 1).await;
}

#[tokio::test]
async fn above_the_connection_limit_sockets_are_closed_at_once() {
    let limits = Limits {
        connections_max: 1,
        ..Limits::default()
    };
    let running = run(TransportConfig::Tcp, false, limits);
    let mut first = client(&running).await;
    mqtt_handshake(&mut first, ProtocolVersion::V5, 0).await;
    assert_eq!(read_remaining(&mut client(&running).await).await, b"");
    first.write_all(&[0xE0, 0]).await.expect("open");
    assert_eq!(read_remaining(&mut first).await, b"");
    // The place is free again once the connection's task has ended.
    loop {
        let mut next = client(&running).await;
        if next
            .write_all(&connect(ProtocolVersion::V5, 0))
            .await
            .is_ok()
            && read_once(&mut next).await.starts_with(&[0x20])
        {
            break;
        }
    }
}

/// Reads once, with a timeout.
async fn read_once(stream: &mut TcpStream) -> Vec<u8> {
    let mut bytes = vec![0; 64];
    let read = tokio::io::AsyncReadExt::read(stream, &mut bytes);
    let count = timeout(Duration::from_secs(5), read)
        .await
        .expect("in time")
        .unwrap_or(0);
    bytes.truncate(count);
    bytes
}

#[tokio::test]
async fn half_open_connections_of_one_address_are_bounded() {
    let limits = Limits {
        half_open_per_address_max: 3,
        half_open_idle_timeout: Duration::from_millis(300),
        ..Limits::default()
    };
    let running = run(TransportConfig::Tcp, false, limits);
    let mut dribblers = Vec::new();
    for _ in 0..3 {
        let mut stream = client(&running).await;
        stream.write_all(&[0x10]).await.expect("open");
        dribblers.push(stream);
    }
    let half_open = &running.listeners.context.half_open;
    eventually("all are waiting", || half_open.len() == 3).await;
    assert_eq!(
        read_remaining(&mut client(&running).await).await,
        b"",
        "the limit is reached and no connection can be evicted"
    );
    // Wait until the connections can be evicted.
    tokio::time::sleep(Duration::from_millis(400)).await;
    let mut honest = client(&running).await;
    mqtt_handshake(&mut honest, ProtocolVersion::V5, 0).await;
    assert_eq!(
        read_remaining(&mut dribblers[0]).await,
        b"",
        "the oldest is evicted"
    );
    eventually("two are left", || half_open.len() == 2).await;
}

#[tokio::test]
async fn a_proxy_header_sets_the_client_address() {
    let running = run(TransportConfig::Tcp, true, Limits::default());
    let mut stream = client(&running).await;
    let header = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0C\xC0\0\x02\x07\x7F\0\0\x01\x30\x39\x07\x5B";
    // In one piece with CONNECT: not a byte of it may be lost.
    let bytes = [&header[..], &connect(ProtocolVersion::V311, 0)].concat();
    stream.write_all(&bytes).await.expect("open");
    expect(&mut stream, &[0x20, 2, 0, 0]).await;
    let peer = running.admission.change(|script| script.peers[0].clone());
    assert_eq!(peer.address.to_string(), "192.0.2.7:12345");

    let mut check = client(&running).await;
    check
        .write_all(b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0")
        .await
        .expect("open");
    check.shutdown().await.expect("open");
    assert_eq!(
        read_remaining(&mut check).await,
        b"",
        "a health check is no error"
    );

    let mut bare = client(&running).await;
    bare.write_all(&connect(ProtocolVersion::V311, 0))
        .await
        .expect("open");
    assert_eq!(
        read_remaining(&mut bare).await,
        b"",
        "a connection without a header is rejected"
    );
    assert_eq!(running.admission.change(|script| script.peers.len()), 1);
}

#[tokio::test]
async fn a_proxy_header_has_to_come_in_time() {
    let limits = Limits {
        handshake_timeout: Duration::from_millis(200),
        ..Limits::default()
    };
    let running = run(TransportConfig::Tcp, true, limits);
    let mut stream = client(&running).await;
    stream.write_all(b"\r\n\r\n").await.expect("open");
    assert_eq!(read_remaining(&mut stream).await, b"");
}

#[tokio::test]
async fn a_drain_stops_accepting_and_disconnects_within_its_window() {
    let running = run(TransportConfig::Tcp, false, Limits::default());
    let mut clients = Vec::new();
    for index in 0..20 {
        let version = if index % 2 == 0 {
            ProtocolVersion::V5
        } else {
            ProtocolVersion::V311
        };
        let mut stream = client(&running).await;
        mqtt_handshake(&mut stream, version, 0).await;
        clients.push((stream, version));
    }
    let mut half_open = client(&running).await;
    let readers: Vec<_> = clients
        .into_iter()
        .map(|(mut stream, version)| {
            tokio::spawn(async move { (read_remaining(&mut stream).await, version) })
        })
        .collect();
    let start = Instant::now();
    let Running {
        listeners,
        admission,
        address,
    } = running;
    let drain = tokio::spawn(listeners.drain(Duration::from_secs(1), Duration::from_secs(20)));
    for reader in readers {
        let (bytes, version) = reader.await.expect("no panic");
        let expected: &[u8] = if version.is_v5() {
            &[0xE0, 2, 0x8B, 0]
        } else {
            b""
        };
        assert_eq!(bytes, expected);
    }
    assert_eq!(admission.close_causes().len(), 20);
    assert!(
        start.elapsed() >= Duration::from_millis(900),
        "spread over the window"
    );
    assert!(
        TcpStream::connect(address).await.is_err(),
        "the listener is closed"
    );
    assert_eq!(
        read_remaining(&mut half_open).await,
        b"",
        "half-open connections are closed too"
    );
    drain.await.expect("no panic");
}

#[tokio::test]
async fn a_port_in_use_is_named_and_nothing_is_accepted() {
    let running = run(TransportConfig::Tcp, false, Limits::default());
    let config = |bind| ListenerConfig {
        id: ListenerId::new("second"),
        bind,
        transport: TransportConfig::Tcp,
        proxy_protocol: false,
        tls_record_bytes_max: None,
    };
    let edge = TestAdmission::default().server_context(Limits::default());
    let error = Listeners::start(vec![config(running.address)], &edge).expect_err("in use");
    assert_eq!(
        error.to_string(),
        format!("listener second cannot listen on {}", running.address)
    );
}

/// T1: a slowloris attack from one address, and a legitimate client from another.
#[tokio::test]
async fn slowloris_clients_do_not_block_other_addresses() {
    let limits = Limits {
        half_open_per_address_max: 50,
        half_open_max: 100,
        // No slot becomes free by a timeout.
        connect_timeout: Duration::from_hours(1),
        ..Limits::default()
    };
    let running = run(TransportConfig::Tcp, false, limits);
    let mut crowd = Vec::new();
    for _ in 0..200 {
        let mut stream = client(&running).await;
        drop(stream.write_all(&[0x10]).await);
        crowd.push(stream);
    }
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket
        .bind("127.0.0.2:0".parse().expect("an address"))
        .expect("loopback");
    assert_eq!(crowd.len(), 200);
    let mut honest = socket.connect(running.address).await.expect("it listens");
    mqtt_handshake(&mut honest, ProtocolVersion::V5, 0).await;
}
