//! The equivalent of the kernel's accept queue.

use std::{
    collections::VecDeque,
    io,
    net::SocketAddr,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use umbel_mqtt::listener::Acceptor;

use crate::stream::MemoryStream;

/// The value of `net.core.somaxconn` that the manual recommends.
const BACKLOG_MAX: u16 = 16_384;

#[derive(Clone)]
pub(crate) struct MemoryAcceptor(Arc<Mutex<Queue>>);

struct Queue {
    streams: VecDeque<MemoryStream>,
    backlog: u16,
    waker: Option<Waker>,
}

impl MemoryAcceptor {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(Queue {
            streams: VecDeque::new(),
            backlog: BACKLOG_MAX,
            waker: None,
        })))
    }

    pub(crate) fn has_room(&self) -> bool {
        let queue = self.0.lock();
        queue.streams.len() < usize::from(queue.backlog)
    }

    /// Returns the waker of the accept loop, if it waits.
    pub(crate) fn push(&self, stream: MemoryStream) -> Option<Waker> {
        let mut queue = self.0.lock();
        queue.streams.push_back(stream);
        queue.waker.take()
    }
}

impl Acceptor for MemoryAcceptor {
    type Stream = MemoryStream;

    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(MemoryStream, SocketAddr)>> {
        let mut queue = self.0.lock();
        let Some(stream) = queue.streams.pop_front() else {
            queue.waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        let address = stream.peer_address();
        Poll::Ready(Ok((stream, address)))
    }

    fn set_backlog(&self, backlog: u16) -> io::Result<()> {
        self.0.lock().backlog = backlog.min(BACKLOG_MAX);
        Ok(())
    }
}
