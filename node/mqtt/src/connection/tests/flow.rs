//! Fragmented input, batched writes and backpressure.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    thread,
};

use futures_util::FutureExt as _;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf},
    net::TcpStream,
    runtime::Handle,
};

use super::{ConnectionTask, serve, served, served_with};
use crate::{
    admission::BrokerAdmission,
    limits::Limits,
    reason::ProtocolVersion,
    testing::{
        TestAdmission, TestSession, accepted_connack, connect, eventually, expect, mqtt_handshake,
        publish, read_remaining,
    },
};

#[tokio::test(start_paused = true)]
async fn input_may_be_split_at_any_byte() {
    let mut bytes = connect(ProtocolVersion::V5, 0);
    bytes.extend(publish(ProtocolVersion::V5, 1, 300));
    bytes.extend(publish(ProtocolVersion::V5, 2, 0));
    bytes.extend_from_slice(&[0xC0, 0]);
    let responses = [
        accepted_connack(ProtocolVersion::V5),
        b"\x40\x02\0\x01",
        b"\x40\x02\0\x02",
        b"\xD0\0",
    ]
    .concat();
    for size in [1, 2, 3, 7, 64, 299] {
        let mut fixture = served();
        for part in bytes.chunks(size) {
            fixture.client.write_all(part).await.expect("open");
            tokio::task::yield_now().await;
        }
        expect(&mut fixture.client, &responses).await;
    }
}

/// Counts writes.
struct Counted {
    stream: DuplexStream,
    writes: Arc<AtomicUsize>,
}

impl super::Stream for Counted {}

impl AsyncRead for Counted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Counted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.writes.fetch_add(1, Ordering::Relaxed);
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[tokio::test(start_paused = true)]
async fn responses_of_one_poll_share_one_write() {
    let admission = TestAdmission::default();
    let edge = admission.server_context(Limits::default());
    let (mut client, stream) = tokio::io::duplex(1 << 20);
    let writes = Arc::new(AtomicUsize::new(0));
    let _task = serve(
        &edge,
        Counted {
            stream,
            writes: Arc::clone(&writes),
        },
    );

    mqtt_handshake(&mut client, ProtocolVersion::V311, 0).await;
    assert_eq!(writes.load(Ordering::Relaxed), 1);

    let (mut requests, mut responses) = (Vec::new(), Vec::new());
    for id in 1..=100_u16 {
        requests.extend(publish(ProtocolVersion::V311, id, 100));
        responses.extend_from_slice(&[0x40, 2, 0, u8::try_from(id).expect("small")]);
    }
    client.write_all(&requests).await.expect("open");
    expect(&mut client, &responses).await;
    assert_eq!(writes.load(Ordering::Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_one_client_does_not_delay_another() {
    const FLOOD: usize = 20_000;
    let admission = TestAdmission::default();
    let edge = admission.server_context(Limits::default());
    let (mut loud, server) = tokio::io::duplex(1 << 20);
    let _loud_task = serve(&edge, server);
    let (mut calm, server) = tokio::io::duplex(1 << 20);
    let _calm_task = serve(&edge, server);
    mqtt_handshake(&mut loud, ProtocolVersion::V5, 0).await;
    mqtt_handshake(&mut calm, ProtocolVersion::V5, 0).await;
    // One thread runs both connections and the quiet client's task.
    loud.write_all(&publish(ProtocolVersion::V5, 1, 0).repeat(FLOOD))
        .await
        .expect("open");
    let watched = admission.clone();
    let calm = tokio::spawn(async move {
        calm.write_all(&[0xC0, 0]).await.expect("open");
        expect(&mut calm, &[0xD0, 0]).await;
        watched.packets()
    });
    let handled = calm.await.expect("no panic");
    assert!(handled < 1_000, "{handled} packets of the flood came first");
    expect(&mut loud, &b"\x40\x02\0\x01".repeat(FLOOD)).await;
}

#[tokio::test(start_paused = true)]
async fn nothing_is_read_while_the_client_does_not_read() {
    let mut fixture = served_with(Limits::default(), 64);
    mqtt_handshake(&mut fixture.client, ProtocolVersion::V311, 0).await;
    fixture.admission.deliver(1_000);
    tokio::task::yield_now().await;
    let mut sent_bytes = 0;
    let packet = publish(ProtocolVersion::V311, 1, 0);
    let write = async {
        loop {
            fixture.client.write_all(&packet).await.expect("open");
            sent_bytes += packet.len();
        }
    };
    let stopped = tokio::time::timeout(std::time::Duration::from_secs(1), write).await;
    assert!(
        stopped.is_err() && sent_bytes <= 64 + packet.len(),
        "{sent_bytes} bytes were taken"
    );
    assert_eq!(fixture.admission.packets(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_session_that_wants_no_input_gets_none_and_loses_none() {
    let mut fixture = served();
    mqtt_handshake(&mut fixture.client, ProtocolVersion::V5, 0).await;
    fixture.admission.change(|script| script.is_busy = true);
    tokio::task::yield_now().await;
    fixture
        .client
        .write_all(&publish(ProtocolVersion::V5, 1, 0).repeat(1_000))
        .await
        .expect("open");
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    assert_eq!(fixture.admission.packets(), 0);
    fixture.admission.change(|script| script.is_busy = false);
    expect(&mut fixture.client, &b"\x40\x02\0\x01".repeat(1_000)).await;
}

#[tokio::test(start_paused = true)]
async fn large_packets_arrive_whole_and_leave_no_buffer() {
    let mut fixture = served_with(Limits::default(), 4_096);
    mqtt_handshake(&mut fixture.client, ProtocolVersion::V5, 0).await;
    for _ in 0..3 {
        fixture
            .client
            .write_all(&publish(ProtocolVersion::V5, 9, 250_000))
            .await
            .expect("open");
        expect(&mut fixture.client, b"\x40\x02\0\x09").await;
    }
    let oversized = publish(ProtocolVersion::V5, 9, 256 * 1024);
    // The refusal comes while we are still sending.
    drop(fixture.client.write_all(&oversized).await);
    assert_eq!(
        read_remaining(&mut fixture.client).await,
        [0xE0, 2, 0x95, 0]
    );
}

#[tokio::test(start_paused = true)]
async fn a_drain_sends_disconnect_to_every_client() {
    let admission = TestAdmission::default();
    let edge = admission.server_context(Limits::default());
    let mut clients = Vec::new();
    for _ in 0..20 {
        let (mut client, server) = tokio::io::duplex(1024);
        serve(&edge, server);
        mqtt_handshake(&mut client, ProtocolVersion::V5, 0).await;
        clients.push(client);
    }
    edge.registry.drain(std::time::Duration::from_secs(1)).await;
    for mut client in clients {
        assert_eq!(read_remaining(&mut client).await, [0xE0, 2, 0x8B, 0]);
    }
    eventually("all sessions closed", || {
        admission.close_causes().len() == 20
    })
    .await;
    assert_eq!(edge.open_connections(), 0);
}

#[tokio::test(start_paused = true)]
async fn pings_that_arrive_together_schedule_one_task_and_are_all_answered() {
    let edge = TestAdmission::default().server_context(Limits::default());
    let mut clients = Vec::new();
    for _ in 0..3 {
        let (mut client, server) = tokio::io::duplex(64);
        serve(&edge, server);
        mqtt_handshake(&mut client, ProtocolVersion::V311, 0).await;
        clients.push(client);
    }

    // Tokio counts only the tasks that another thread has scheduled.
    thread::scope(|scope| {
        scope.spawn(|| {
            for client in &mut clients {
                let written = client.write_all(&[0xC0, 0]).now_or_never();
                written.expect("room for a ping").expect("open");
            }
        });
    });
    assert_eq!(Handle::current().metrics().global_queue_depth(), 1);

    for client in &mut clients {
        expect(client, &[0xD0, 0]).await;
    }
}

#[test]
fn an_open_connection_is_small() {
    // Check the size without and with the broker's session.
    let size = size_of::<ConnectionTask<TcpStream, TestAdmission>>() - size_of::<TestSession>();
    assert!(size <= 320, "{size} bytes");
    let size = size_of::<ConnectionTask<TcpStream, BrokerAdmission>>();
    assert!(size <= 456, "{size} bytes with the broker's session");
}

#[tokio::test(start_paused = true)]
async fn a_ping_overtakes_messages_that_wait_for_long() {
    let version = ProtocolVersion::V311;
    let mut fixture = served();
    mqtt_handshake(&mut fixture.client, version, 0).await;
    fixture.admission.change(|script| {
        script.is_busy = true;
        script.wants_pings = true;
    });

    // The first packet ID has the bytes of a PINGREQ.
    let bytes = [
        &publish(version, 0xC000, 200)[..],
        &[0xC0, 0],
        &publish(version, 2, 1),
    ]
    .concat();
    fixture.client.write_all(&bytes).await.expect("open");
    expect(&mut fixture.client, &[0xD0, 0]).await;

    fixture.admission.change(|script| script.is_busy = false);
    expect(&mut fixture.client, &[0x40, 2, 0xC0, 0, 0x40, 2, 0, 2]).await;
}
