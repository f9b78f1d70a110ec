//! One task per connection: opening, running and closing.
//!
//! An idle connection holds no buffer. Reads and writes use thread-local scratch buffers. The
//! connection keeps only an incomplete packet, and bytes that the socket did not accept. The
//! opening and closing futures are boxed, so they do not enlarge the task of an open connection.

mod closing;
mod opening;
mod pings;
mod scratch;
mod stream;
mod timer;
mod turn;

#[cfg(test)]
mod tests;

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use tokio::sync::OwnedSemaphorePermit;
use umbel_actors::ports::BoxFuture;
use umbel_core::time::Tick;

pub(crate) use self::opening::open;
pub use self::stream::Stream;
use self::{closing::Loss, timer::Timer};
use crate::{
    codec::Decoder,
    driver::{Admission, SessionDriver},
    edge::ServerContext,
    listener::{ReadHandle, SlotIndex},
    outgoing::Outgoing,
    peer::{Peer, Transport},
};

/// The future that runs a connection from accept to close.
pub(crate) struct ConnectionTask<S, G: Admission> {
    phase: Phase<S, G>,
    /// Counts against the connection limit.
    _permit: OwnedSemaphorePermit,
}

#[expect(
    clippy::large_enum_variant,
    reason = "nearly all connections are open, and a box would add a cache miss to each packet"
)]
enum Phase<S, G: Admission> {
    /// Handshakes and CONNECT. Resolves to nothing if the connection was refused.
    Opening(BoxFuture<'static, Option<Connection<S, G>>>),
    Open(Connection<S, G>),
    Closing(BoxFuture<'static, ()>),
    Done,
}

impl<S: Stream, G: Admission> ConnectionTask<S, G> {
    /// A connection that begins with `handshake`.
    pub(crate) const fn new(
        handshake: BoxFuture<'static, Option<Connection<S, G>>>,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        Self {
            phase: Phase::Opening(handshake),
            _permit: permit,
        }
    }
}

impl<S: Stream, G: Admission> Future for ConnectionTask<S, G> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let phase = &mut self.get_mut().phase;
        loop {
            match phase {
                Phase::Opening(handshake) => match ready!(handshake.as_mut().poll(cx)) {
                    Some(connection) => *phase = Phase::Open(connection.register(cx)),
                    None => *phase = Phase::Done,
                },
                Phase::Open(connection) => {
                    let _followers = connection.read_handle.as_ref().map(ReadHandle::start_turn);
                    let close = ready!(connection.poll_with_deferred_close(cx));
                    if let Phase::Open(connection) = std::mem::replace(phase, Phase::Done) {
                        *phase = Phase::Closing(Box::pin(connection.close(close)));
                    }
                },
                Phase::Closing(shutdown) => {
                    ready!(shutdown.as_mut().poll(cx));
                    *phase = Phase::Done;
                },
                Phase::Done => return Poll::Ready(()),
            }
        }
    }
}

/// An open connection.
pub(crate) struct Connection<S, G: Admission> {
    stream: S,
    session: G::Session,
    /// `None` until it is polled for the first time.
    registration: Option<RegistryGuard<G>>,
    /// `None` until the first poll, and while the connection closes.
    read_handle: Option<ReadHandle>,
    context: Arc<ServerContext<G>>,
    peer: Box<Peer>,
    decoder: Decoder,
    /// Bytes received and not handled: the start of a packet, or whole packets that had to wait.
    unhandled_input: Vec<u8>,
    /// `unhandled_input` may start with a whole packet.
    has_packets: bool,
    out: Outgoing,
    /// Bytes of `out` that were written to the socket.
    written_bytes: usize,
    /// Everything was written, but TLS or WebSocket may still buffer data.
    needs_flush: bool,
    /// The low bits of the time of the last turn, if that turn sent output without any input.
    pushed_at: Option<u8>,
    timer: Timer,
    /// Time of the last complete packet, or of substantial progress on a large one.
    last_input_at: Tick,
    /// Time since which writes are blocked.
    stalled_since: Option<Tick>,
    /// The authorization generation that the connection last passed.
    auth_generation: u32,
}

/// Guard for the connection's entry in the registry and the gauges. Removes it on drop.
struct RegistryGuard<G> {
    context: Arc<ServerContext<G>>,
    slot: SlotIndex,
    transport: Transport,
    /// The registry reports when the client closes the socket.
    is_watched: bool,
    /// Set while the connection waits for its turn to close.
    loss: Option<Loss>,
}

impl<G> Drop for RegistryGuard<G> {
    fn drop(&mut self) {
        self.context.registry.unregister(self.slot);
        if let Some(gauge) = self.context.counters.connections(self.transport, true) {
            gauge.decrement(1.0);
        }
    }
}

/// The state after an accepted CONNECT.
pub(super) struct Opened<D> {
    /// The authorization generation at the time of authentication.
    auth_generation: u32,
    session: D,
    decoder: Decoder,
    unhandled_input: Vec<u8>,
    out: Outgoing,
    keep_alive_secs: u16,
}

impl<S: Stream, G: Admission> Connection<S, G> {
    fn new(
        stream: S,
        peer: Peer,
        context: Arc<ServerContext<G>>,
        opened: Opened<G::Session>,
    ) -> Self {
        let now = context.now();
        let authorized_until = opened.session.authorized_until();

        Self {
            stream,
            session: opened.session,
            registration: None,
            read_handle: None,
            timer: Timer::new(
                opened.keep_alive_secs,
                context.limits.write_stall_timeout,
                authorized_until,
            ),
            context,
            peer: Box::new(peer),
            decoder: opened.decoder,
            has_packets: !opened.unhandled_input.is_empty(),
            unhandled_input: opened.unhandled_input,
            out: opened.out,
            written_bytes: 0,
            needs_flush: false,
            pushed_at: None,
            last_input_at: now,
            stalled_since: None,
            auth_generation: opened.auth_generation,
        }
    }

    /// Registers the connection. Runs in its task, which has the waker.
    fn register(mut self, cx: &Context<'_>) -> Self {
        let registry = &self.context.registry;
        self.read_handle = Some(registry.read_groups.register(cx.waker().clone()));
        let slot = registry.register(cx.waker().clone());
        let transport = self.peer.transport;
        self.registration = Some(RegistryGuard {
            context: Arc::clone(&self.context),
            slot,
            transport,
            is_watched: false,
            loss: None,
        });

        self.context.counters.count_opened(transport);
        if let Some(gauge) = self.context.counters.connections(transport, true) {
            gauge.increment(1.0);
        }
        self
    }
}
