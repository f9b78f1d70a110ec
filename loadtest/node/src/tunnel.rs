//! Moves bytes between the tunnel and the in-memory streams, with one thread per direction.

use std::{
    io::{self, Write as _},
    net::SocketAddr,
    os::unix::net::{UnixListener, UnixStream},
    sync::Arc,
    task::Waker,
    time::Duration,
};

use parking_lot::{Condvar, Mutex};
use tokio::runtime::Handle;
use umbel_testbed::tunnel::{self, CLIENTS_MAX, Frame, FrameReader, StreamId};

use crate::{
    acceptor::MemoryAcceptor,
    start_thread,
    stream::{Inbox, MemoryStream},
};

const OUTBOX_BYTES_MAX: usize = 4 << 20;
/// Time for which output accumulates, so that many packets share a system call.
const BATCH_DELAY: Duration = Duration::from_millis(2);

/// Serves one load generator at a time.
pub(crate) fn listen(address: SocketAddr, acceptor: MemoryAcceptor) -> io::Result<()> {
    let listener = UnixListener::bind_addr(&tunnel::address(address)?)?;
    let runtime = Handle::current();
    start_thread(move || {
        loop {
            let (socket, _) = listener.accept()?;
            let demultiplexer = Demultiplexer {
                acceptor: acceptor.clone(),
                inboxes: Vec::new(),
                outbox: Outbox::start(socket.try_clone()?)?,
            };
            demultiplexer.run(&socket, &runtime);
        }
    })
}

struct Demultiplexer {
    acceptor: MemoryAcceptor,
    /// Indexed by client. A client closes its stream before it opens the next.
    inboxes: Vec<Option<Arc<Mutex<Inbox>>>>,
    outbox: Arc<Outbox>,
}

impl Demultiplexer {
    fn run(mut self, socket: &UnixStream, runtime: &Handle) {
        let mut reader = FrameReader::default();
        while reader.fill(socket).is_ok() {
            let mut wakers = Vec::new();
            while let Some((id, frame)) = reader.next_frame() {
                wakers.extend(self.dispatch(id, frame));
            }
            // Tokio's I/O driver also wakes tasks in batches, on the node's own threads.
            runtime.spawn(async { wakers.into_iter().for_each(Waker::wake) });
        }

        self.outbox.close();
        let inboxes = self.inboxes.iter().flatten();
        inboxes
            .filter_map(|inbox| inbox.lock().close())
            .for_each(Waker::wake);
    }

    fn dispatch(&mut self, id: StreamId, frame: Frame<'_>) -> Option<Waker> {
        let index = id.client as usize;
        if index >= self.inboxes.len() && id.client < CLIENTS_MAX {
            self.inboxes.resize(index + 1, None);
        }
        let slot = self.inboxes.get_mut(index)?;

        match frame {
            Frame::Open if slot.is_some() || !self.acceptor.has_room() => None,
            Frame::Open => {
                self.outbox.send(id, Frame::Open);
                self.acceptor.push(MemoryStream {
                    id,
                    inbox: Arc::clone(slot.insert(Arc::default())),
                    outbox: Arc::clone(&self.outbox),
                })
            },
            Frame::Data(bytes) => slot.as_ref()?.lock().push(bytes),
            Frame::Close => slot.take()?.lock().close(),
        }
    }
}

/// The frames of all streams that wait for the tunnel.
pub(crate) struct Outbox {
    /// `None` after the tunnel has closed.
    bytes: Mutex<Option<Vec<u8>>>,
    has_room: Condvar,
}

impl Outbox {
    fn start(mut socket: UnixStream) -> io::Result<Arc<Self>> {
        let outbox = Arc::new(Self {
            bytes: Mutex::new(Some(Vec::new())),
            has_room: Condvar::new(),
        });

        let writer_outbox = Arc::clone(&outbox);
        start_thread(move || {
            let mut batch = Vec::new();
            while writer_outbox.swap(&mut batch).is_some() && socket.write_all(&batch).is_ok() {
                if batch.len() < OUTBOX_BYTES_MAX {
                    std::thread::park_timeout(BATCH_DELAY);
                }
                batch.clear();
            }
            writer_outbox.close();
            Ok(())
        })?;

        Ok(outbox)
    }

    /// Blocks while the outbox is full, like a slow system call. Backpressure would instead make the
    /// node keep the bytes that the kernel's socket buffers hold in production.
    pub(crate) fn send(&self, id: StreamId, frame: Frame<'_>) {
        let mut bytes = self.bytes.lock();
        self.has_room.wait_while(&mut bytes, |bytes| {
            bytes
                .as_ref()
                .is_some_and(|bytes| bytes.len() >= OUTBOX_BYTES_MAX)
        });
        if let Some(bytes) = bytes.as_mut() {
            frame.encode(id, bytes);
        }
    }

    fn swap(&self, batch: &mut Vec<u8>) -> Option<()> {
        std::mem::swap(self.bytes.lock().as_mut()?, batch);
        self.has_room.notify_all();
        Some(())
    }

    fn close(&self) {
        *self.bytes.lock() = None;
        self.has_room.notify_all();
    }
}
