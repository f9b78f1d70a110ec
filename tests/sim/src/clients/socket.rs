//! The byte stream between a client and a node.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex};
use umbel_mqtt::{
    listener::{Stream, serve_stream},
    peer::{ListenerId, Peer, Transport},
};

use crate::{machine::Process, trace};

/// The time at which the node closed its end.
pub(super) type ClosedAt = Arc<OnceLock<Duration>>;

/// Returns a source address. Its port distinguishes the connections of one client.
pub(super) fn new_address() -> SocketAddr {
    let port = u16::try_from(trace::now().as_millis() % (1 << 16)).unwrap_or_default();
    ([192, 0, 2, rand::random()], port).into()
}

/// Returns the client's end. A paused node accepts it later, as from the kernel's backlog.
pub(super) fn connect(
    process: &Arc<Process>,
    address: SocketAddr,
    closed_at: ClosedAt,
) -> Option<DuplexStream> {
    let (client, stream) = duplex(1 << 20);
    let peer = Peer {
        address,
        server_address: None,
        listener: ListenerId::new("mqtt"),
        transport: Transport::Tcp,
        certificates: None,
        upgrade: None,
    };
    let socket = ServerSocket {
        stream,
        closed_at,
        process: Arc::clone(process),
    };
    process.handle.spawn(serve_stream(
        socket,
        peer,
        Arc::clone(&process.node.get()?.server),
    ));
    Some(client)
}

/// Sends nothing after its process has crashed.
struct ServerSocket {
    stream: DuplexStream,
    process: Arc<Process>,
    closed_at: ClosedAt,
}

impl Drop for ServerSocket {
    fn drop(&mut self) {
        self.closed_at.get_or_init(trace::now);
    }
}

impl Stream for ServerSocket {}

impl AsyncRead for ServerSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for ServerSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.process.has_crashed() {
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
