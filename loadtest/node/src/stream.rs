//! The node's end of a device's connection. An idle stream holds no buffer.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use rustix::event::PollFlags;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use umbel_mqtt::listener::Stream;
use umbel_testbed::tunnel::{Frame, StreamId};

use crate::tunnel::Outbox;

/// Unread bytes at which a stream breaks. A device stops sending much earlier.
const UNREAD_BYTES_MAX: usize = 1 << 20;

/// The bytes that a device has sent and the node has not read.
#[derive(Default)]
pub(crate) struct Inbox {
    bytes: Vec<u8>,
    is_closed: bool,
    waker: Option<Waker>,
}

impl Inbox {
    /// Returns the waker of the reader, if it waits.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> Option<Waker> {
        self.is_closed |= self.bytes.len() > UNREAD_BYTES_MAX;
        if !self.is_closed {
            self.bytes.extend_from_slice(bytes);
        }
        self.waker.take()
    }

    /// Returns the waker of the reader, if it waits.
    pub(crate) fn close(&mut self) -> Option<Waker> {
        self.is_closed = true;
        self.waker.take()
    }
}

pub(crate) struct MemoryStream {
    pub(crate) id: StreamId,
    pub(crate) inbox: Arc<Mutex<Inbox>>,
    pub(crate) outbox: Arc<Outbox>,
}

impl MemoryStream {
    /// Each device has its own loopback address.
    pub(crate) fn peer_address(&self) -> SocketAddr {
        let address = Ipv4Addr::from_bits(Ipv4Addr::LOCALHOST.to_bits() + self.id.client);
        SocketAddr::from((address, self.id.attempt))
    }
}

impl Stream for MemoryStream {
    fn is_socket_ready(&self, interest: PollFlags) -> bool {
        let inbox = self.inbox.lock();
        let mut ready = PollFlags::OUT;
        ready.set(PollFlags::IN, inbox.is_closed || !inbox.bytes.is_empty());
        ready.set(PollFlags::RDHUP, inbox.is_closed);
        ready.contains(interest)
    }
}

impl AsyncRead for MemoryStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut inbox = self.inbox.lock();
        if inbox.bytes.is_empty() && !inbox.is_closed {
            inbox.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }

        let count = inbox.bytes.len().min(buffer.remaining());
        let (chunk, rest) = inbox.bytes.split_at(count);
        buffer.put_slice(chunk);
        inbox.bytes = rest.to_vec();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for MemoryStream {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.outbox.send(self.id, Frame::Data(bytes));
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.outbox.send(self.id, Frame::Close);
        Poll::Ready(Ok(()))
    }
}

impl Drop for MemoryStream {
    fn drop(&mut self) {
        // A stored waker would keep the memory of the connection's task.
        drop(self.inbox.lock().close());
        self.outbox.send(self.id, Frame::Close);
    }
}
