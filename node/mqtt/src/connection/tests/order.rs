//! Forbidden and out-of-order packets.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf};

use super::{serve, served};
use crate::{
    close::{Close, CloseCause},
    limits::Limits,
    reason::{ProtocolVersion, ReasonCode},
    testing::{TestAdmission, mqtt_handshake, read_remaining},
};

#[tokio::test(start_paused = true)]
async fn nothing_but_connect_comes_first() {
    for kind in 0_u8..16 {
        let mut fixture = served();
        // With the flags the type needs, and a body that would be fine.
        let flags = if matches!(kind, 6 | 8 | 10) { 2 } else { 0 };
        let bytes = [kind << 4 | flags, 2, 0, 1];
        if kind == 1 {
            continue;
        }
        fixture.client.write_all(&bytes).await.expect("open");
        assert_eq!(
            read_remaining(&mut fixture.client).await,
            b"",
            "type {kind}"
        );
        fixture.task.await.expect("no panic");
        assert!(fixture.admission.events().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_only_packet_closes_the_connection() {
    use CloseCause::{MalformedPacket, ProtocolError};
    let rows: [(&[u8], u8, CloseCause); 9] = [
        (&[0x00, 0], 0x81, MalformedPacket),
        (
            b"\x10\x0E\0\x04MQTT\x05\x02\0\0\0\0\x01c",
            0x82,
            ProtocolError,
        ),
        (&[0x20, 2, 0, 0], 0x82, ProtocolError),
        (&[0x90, 3, 0, 1, 0], 0x82, ProtocolError),
        (&[0xB0, 2, 0, 1], 0x82, ProtocolError),
        (&[0xD0, 0], 0x82, ProtocolError),
        (&[0xF0, 6, 0x19, 4, 0x15, 0, 1, b'm'], 0x82, ProtocolError),
        (&[0x82, 2, 0, 0], 0x81, MalformedPacket),
        (
            &[0x30, 0xFF, 0xFF, 0xFF, 0x7F],
            0x95,
            CloseCause::PacketTooLarge,
        ),
    ];
    for (bytes, code, cause) in rows {
        let mut fixture = served();
        mqtt_handshake(&mut fixture.client, ProtocolVersion::V5, 0).await;
        fixture.client.write_all(bytes).await.expect("open");
        fixture.client.shutdown().await.expect("open");
        assert_eq!(
            read_remaining(&mut fixture.client).await,
            [0xE0, 2, code, 0],
            "{bytes:?}"
        );
        fixture.task.await.expect("no panic");
        assert_eq!(fixture.admission.close_causes(), [cause]);
    }
}

#[tokio::test(start_paused = true)]
async fn before_version_5_the_connection_just_ends() {
    for bytes in [
        &[0x00, 0][..],
        &[0xF0, 0],
        &[0xE0, 1],
        &[0x20, 2, 0, 0],
        b"\x10\x0D\0\x04MQTT",
    ] {
        let mut fixture = served();
        mqtt_handshake(&mut fixture.client, ProtocolVersion::V311, 0).await;
        fixture.client.write_all(bytes).await.expect("open");
        fixture.client.shutdown().await.expect("open");
        assert_eq!(read_remaining(&mut fixture.client).await, b"", "{bytes:?}");
        fixture.task.await.expect("no panic");
        assert_eq!(fixture.admission.close_causes().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn buffered_responses_are_written_before_disconnect() {
    let mut fixture = served();
    mqtt_handshake(&mut fixture.client, ProtocolVersion::V5, 0).await;
    fixture
        .client
        .write_all(b"\x32\x06\0\x01t\0\x07\0\xC0\0\x00\0")
        .await
        .expect("open");
    fixture.client.shutdown().await.expect("open");
    assert_eq!(
        read_remaining(&mut fixture.client).await,
        b"\x40\x02\0\x07\xD0\0\xE0\x02\x81\0"
    );
    assert_eq!(
        fixture.admission.close_causes(),
        [CloseCause::MalformedPacket]
    );
}

#[tokio::test(start_paused = true)]
async fn disconnect_reasons_map_to_close_causes() {
    let rows: [(ProtocolVersion, &[u8], CloseCause); 4] = [
        (
            ProtocolVersion::V311,
            &[0xE0, 0],
            CloseCause::ClientDisconnect,
        ),
        (
            ProtocolVersion::V5,
            &[0xE0, 0],
            CloseCause::ClientDisconnect,
        ),
        (
            ProtocolVersion::V5,
            &[0xE0, 1, 4],
            CloseCause::ClientDisconnectWithWill,
        ),
        (ProtocolVersion::V5, &[], CloseCause::ConnectionLost),
    ];
    for (version, bytes, cause) in rows {
        let mut fixture = served();
        mqtt_handshake(&mut fixture.client, version, 0).await;
        fixture.client.write_all(bytes).await.expect("open");
        // Input after a DISCONNECT is ignored.
        fixture
            .client
            .write_all(&[0x00; 3][..bytes.len().min(3)])
            .await
            .expect("open");
        fixture.client.shutdown().await.expect("open");
        assert_eq!(read_remaining(&mut fixture.client).await, b"");
        fixture.task.await.expect("no panic");
        assert_eq!(fixture.admission.close_causes(), [cause]);
    }
}

/// Counts DISCONNECT packets that are written after the session was closed.
struct Watched {
    stream: DuplexStream,
    admission: TestAdmission,
    in_order: Arc<AtomicUsize>,
}

impl super::Stream for Watched {}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Watched {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if bytes.first() == Some(&0xE0) && self.admission.close_causes() == [CloseCause::Moved] {
            self.in_order.fetch_add(1, Ordering::Relaxed);
        }
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// A drained client reconnects elsewhere within milliseconds, and would otherwise take over its own
/// connection.
#[tokio::test(start_paused = true)]
async fn g6_the_session_closes_before_disconnect_is_sent() {
    let admission = TestAdmission::default();
    let edge = admission.server_context(Limits::default());
    let (mut client, stream) = tokio::io::duplex(1 << 20);
    let in_order = Arc::<AtomicUsize>::default();
    let watched = Watched {
        stream,
        admission: admission.clone(),
        in_order: Arc::clone(&in_order),
    };
    let task = serve(&edge, watched);
    mqtt_handshake(&mut client, ProtocolVersion::V5, 0).await;
    let close = Close::with_reason(ReasonCode::UseAnotherServer, CloseCause::Moved);
    admission.change(|script| script.pending_close = Some(close));
    assert_eq!(read_remaining(&mut client).await, [0xE0, 2, 0x9C, 0]);
    drop(client);
    task.await.expect("no panic");
    assert_eq!(in_order.load(Ordering::Relaxed), 1);
}
