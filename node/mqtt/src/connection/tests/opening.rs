//! Tests of the CONNECT phase.

use std::time::Duration;

use tokio::{
    io::AsyncWriteExt,
    time::{Instant, sleep},
};

use super::{served, served_with};
use crate::{
    close::CloseCause,
    limits::Limits,
    reason::{ProtocolVersion, ReasonCode},
    testing::{Event, accepted_connack, connect, expect, mqtt_handshake, read_remaining},
};

#[tokio::test(start_paused = true)]
async fn each_version_opens_and_is_answered_in_its_own_form() {
    for version in [
        ProtocolVersion::V31,
        ProtocolVersion::V311,
        ProtocolVersion::V5,
    ] {
        let mut fixture = served();
        mqtt_handshake(&mut fixture.client, version, 60).await;
        fixture.client.write_all(&[0xC0, 0]).await.expect("open");
        expect(&mut fixture.client, &[0xD0, 0]).await;
        let Some(Event::Opened(connect)) = fixture.admission.events().into_iter().next() else {
            panic!("the admission was asked");
        };
        assert_eq!((connect.version, connect.keep_alive), (version, 60));
        assert_eq!(fixture.edge.open_connections(), 1);
        fixture.client.write_all(&[0xE0, 0]).await.expect("open");
        assert_eq!(read_remaining(&mut fixture.client).await, b"");
        fixture.task.await.expect("no panic");
        assert_eq!(fixture.edge.open_connections(), 0);
        assert_eq!(fixture.edge.half_open.len(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_connect_times_out() {
    let mut fixture = served();
    let start = Instant::now();
    let bytes = connect(ProtocolVersion::V5, 60);
    for byte in bytes.iter().take(12) {
        // The pipe closes under us when time is up.
        if fixture.client.write_all(&[*byte]).await.is_err() {
            break;
        }
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(read_remaining(&mut fixture.client).await, b"");
    assert!(start.elapsed() >= Duration::from_secs(10));
    assert!(fixture.admission.events().is_empty());
    fixture.task.await.expect("no panic");
    assert_eq!(fixture.edge.half_open.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_connect_above_the_limit_is_answered_at_its_first_bytes() {
    for (level, code) in [(5, Some(0x95)), (4, None)] {
        let mut fixture = served();
        // 65,536 bytes and a header are too many
        let first_bytes = [0x10, 0x80, 0x80, 4, 0, 4, b'M', b'Q', b'T', b'T', level];
        fixture.client.write_all(&first_bytes).await.expect("open");
        let response = read_remaining(&mut fixture.client).await;
        assert_eq!(
            response.get(3).copied(),
            code,
            "MQTT 3.1.1 has no code for it"
        );
        fixture.task.await.expect("no panic");
        assert!(fixture.admission.events().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn refusals_have_the_codes_of_their_version() {
    let reply = |bytes: Vec<u8>| async move {
        let mut fixture = served();
        fixture.client.write_all(&bytes).await.expect("open");
        let response = read_remaining(&mut fixture.client).await;
        fixture.task.await.expect("no panic");
        assert!(fixture.admission.events().is_empty(), "{bytes:?}");
        response
    };
    let with_level = |level: u8| {
        let mut bytes = connect(ProtocolVersion::V311, 0);
        bytes[8] = level;
        bytes
    };
    assert_eq!(reply(with_level(3)).await, [0x20, 2, 0, 1]);
    assert_eq!(reply(with_level(0x85)).await, [0x20, 2, 0, 1]);
    assert_eq!(reply(with_level(6)).await[3], 0x84);
    // A bad protocol name, or bad flags before MQTT 5, get no CONNACK.
    assert_eq!(
        reply(b"\x10\x0D\0\x04HTTP\x04\x02\0\0\0\x01c".to_vec()).await,
        b""
    );
    assert_eq!(
        reply(b"\x10\x0D\0\x04MQTT\x04\x03\0\0\0\x01c".to_vec()).await,
        b""
    );
    assert_eq!(reply(b"GET / HTTP/1.1\r\n\r\n".to_vec()).await, b"");
    // No identifier and no clean session.
    assert_eq!(
        reply(b"\x10\x0C\0\x04MQTT\x04\x00\0\0\0\0".to_vec()).await,
        [0x20, 2, 0, 2]
    );
    // MQTT 5: reserved flag, extended authentication.
    let reserved = b"\x10\x0E\0\x04MQTT\x05\x03\0\0\0\0\x01c".to_vec();
    assert_eq!(reply(reserved).await[3], 0x81);
    let method = b"\x10\x12\0\x04MQTT\x05\x02\0\0\x04\x15\0\x01m\0\x01c".to_vec();
    assert_eq!(reply(method).await, [0x20, 3, 0, 0x8C, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_leaves_during_admission_was_never_connected() {
    let mut fixture = served();
    let bytes = connect(ProtocolVersion::V311, 0);
    fixture.client.write_all(&bytes).await.expect("open");
    drop(fixture.client);
    fixture.task.await.expect("no panic");
    assert_eq!(fixture.admission.close_causes(), [CloseCause::Abandoned]);
}

/// Some devices connect, publish, disconnect and close without reading any response.
#[tokio::test(start_paused = true)]
async fn packets_sent_before_a_close_are_processed() {
    // Exceed the packets per poll and the size of one read.
    for packets in [1, 500, 50_000] {
        for (disconnect, cause) in [
            (&[0xE0, 0][..], CloseCause::ClientDisconnect),
            (&[], CloseCause::ConnectionLost),
        ] {
            let mut fixture = served();
            let mut bytes = connect(ProtocolVersion::V311, 0);
            bytes.extend([0xC0, 0].repeat(packets));
            bytes.extend(disconnect);
            fixture.client.write_all(&bytes).await.expect("open");
            drop(fixture.client);
            fixture.task.await.expect("no panic");
            assert_eq!(
                fixture.admission.close_causes(),
                [cause],
                "{packets} packets"
            );
            let handled = packets + disconnect.len() / 2;
            assert_eq!(fixture.admission.packets(), handled);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_connect_limit_may_exceed_the_read_buffer() {
    let limits = Limits {
        connect_bytes_max: 1 << 20,
        ..Limits::default()
    };
    let mut fixture = served_with(limits, 1 << 20);
    mqtt_handshake(&mut fixture.client, ProtocolVersion::V5, 60).await;
}

#[tokio::test(start_paused = true)]
async fn an_admission_rejection_is_sent_as_connack() {
    for (version, connack) in [
        (ProtocolVersion::V311, &[0x20, 2, 0, 5][..]),
        (ProtocolVersion::V5, &[0x20, 3, 0, 0x87, 0]),
    ] {
        let mut fixture = served();
        fixture
            .admission
            .change(|script| script.reject_reason = Some(ReasonCode::NotAuthorized));
        fixture
            .client
            .write_all(&connect(version, 0))
            .await
            .expect("open");
        assert_eq!(read_remaining(&mut fixture.client).await, connack);
        fixture.task.await.expect("no panic");
        assert_eq!(fixture.edge.open_connections(), 0);
    }
}

/// Matches AWS for devices that must retry. Many clients do not retry after a rejection.
#[tokio::test(start_paused = true)]
async fn a_silent_rejection_closes_without_connack() {
    for version in [ProtocolVersion::V311, ProtocolVersion::V5] {
        let mut fixture = served();
        fixture.admission.change(|script| {
            script.reject_reason = Some(ReasonCode::NotAuthorized);
            script.is_silent = true;
        });
        let packet = connect(version, 0);
        fixture.client.write_all(&packet).await.expect("open");
        assert_eq!(read_remaining(&mut fixture.client).await, b"");
        fixture.task.await.expect("no panic");
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_half_open_connection_is_evicted() {
    let limits = Limits {
        half_open_per_address_max: 1,
        ..Limits::default()
    };
    let mut idle = served_with(limits, 1024);
    sleep(Duration::from_secs(3)).await;
    let (mut client, server) = tokio::io::duplex(1024);
    let task = super::serve(&idle.edge, server);
    assert_eq!(read_remaining(&mut idle.client).await, b"");
    idle.task.await.expect("no panic");
    mqtt_handshake(&mut client, ProtocolVersion::V5, 0).await;
    drop(client);
    task.await.expect("no panic");
}

#[tokio::test(start_paused = true)]
async fn packets_right_behind_connect_are_answered_in_order() {
    let mut fixture = served();
    let mut bytes = connect(ProtocolVersion::V5, 0);
    bytes.extend_from_slice(b"\x82\x07\0\x01\0\0\x01a\0\xC0\0");
    fixture.client.write_all(&bytes).await.expect("open");
    let responses = [
        accepted_connack(ProtocolVersion::V5),
        b"\x90\x04\0\x01\0\0",
        b"\xD0\0",
    ]
    .concat();
    expect(&mut fixture.client, &responses).await;
}
