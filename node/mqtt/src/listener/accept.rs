//! The accept loop: takes sockets from the kernel, and admits them as fast as the node serves them.

use std::{
    fs::File,
    future::poll_fn,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures_util::FutureExt as _;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::OwnedSemaphorePermit,
    task::{
        coop::{consume_budget, unconstrained},
        yield_now,
    },
    time::{Instant, sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use umbel_core::{
    backoff::{Backoff, Jitter},
    overload::{Cause, LOW_MEMORY},
};

use super::{
    coalescing::{COALESCE_DELAY, Coalescing},
    config::ListenerConfig,
    queue::{AcceptQueue, BACKLOG, THROTTLED_BACKLOG},
};
use crate::{
    connection::Stream, driver::Admission, edge::ServerContext, peer::Transport, refusal::Refusal,
};

/// Pauses after `accept` fails.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(10),
    max: Duration::from_secs(1),
    jitter: Jitter::None,
};

/// Placeholder for an unknown client address.
pub(super) const UNKNOWN_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// Sockets taken from the kernel before the loop yields.
const ACCEPT_BATCH: usize = 256;
/// Interval at which a listener checks whether the node is still congested.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Throttling ends after this time without congestion. It is shorter than the second after which
/// clients retransmit a SYN, so a fleet that retries in step finds the full backlog.
const THROTTLE_HOLD: Duration = Duration::from_millis(800);
/// Maximum wait for the permit of an evicted connection.
const EVICTION_TIMEOUT: Duration = Duration::from_millis(100);

/// A source of new connections, such as a listening socket.
pub trait Acceptor: Send + Sync + 'static {
    type Stream: Stream;

    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(Self::Stream, SocketAddr)>>;

    /// Limits the connections that wait to be accepted.
    fn set_backlog(&self, backlog: u16) -> io::Result<()>;
}

impl Acceptor for TcpListener {
    type Stream = TcpStream;

    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(TcpStream, SocketAddr)>> {
        Self::poll_accept(self, cx)
    }

    fn set_backlog(&self, backlog: u16) -> io::Result<()> {
        // On a listening socket, Linux changes only the backlog.
        Ok(rustix::net::listen(self, backlog.into())?)
    }
}

/// Starts the handshakes of a socket.
pub(super) type Admit<G, S> = fn(&AcceptLoop<G>, AcceptedSocket<S>);

pub(super) struct AcceptLoop<G> {
    pub(super) config: ListenerConfig,
    pub(super) context: Arc<ServerContext<G>>,
    pub(super) tasks: TaskTracker,
    pub(super) stop: CancellationToken,
}

/// A socket for which the node has done no work yet.
pub(super) struct AcceptedSocket<S> {
    pub(super) stream: S,
    pub(super) address: SocketAddr,
    /// Counts against the connection limit.
    pub(super) permit: OwnedSemaphorePermit,
}

/// A listening socket and the state of its loop.
struct Port<A: Acceptor> {
    listener: A,
    queue: AcceptQueue<AcceptedSocket<A::Stream>>,
    coalescing: Coalescing,
    spare_descriptor: SpareDescriptor,
    /// Consecutive failures of `accept`.
    consecutive_failures: u32,
    /// Set while the listener is throttled.
    throttled_until: Option<Instant>,
}

impl<G: Admission> AcceptLoop<G> {
    /// Accepts until stopped.
    pub(super) async fn run<A: Acceptor>(self, listener: A, admit: Admit<G, A::Stream>) {
        let mut port = Port {
            listener,
            queue: AcceptQueue::new(),
            coalescing: Coalescing::new(Instant::now()),
            spare_descriptor: SpareDescriptor::new(),
            consecutive_failures: 0,
            throttled_until: None,
        };

        let accepting = async {
            loop {
                self.accept_round(&mut port, admit).await;
            }
        };
        self.stop.run_until_cancelled(accepting).await;

        while let Some(socket) = port.queue.pop() {
            self.context.record_refusal(
                Refusal::Stopping,
                socket.address.ip(),
                &"before its handshakes",
            );
        }
    }

    async fn accept_round<A: Acceptor>(&self, port: &mut Port<A>, admit: Admit<G, A::Stream>) {
        if port.queue.is_empty() && port.throttled_until.is_none() {
            let accepted = accept_coalesced(&port.listener, &mut port.coalescing).await;
            self.enqueue(port, accepted).await;
        }
        let is_congested = self.context.is_congested();
        let quota = port.queue.quota(is_congested);

        for _ in 0..if port.throttled_until.is_some() {
            quota
        } else {
            ACCEPT_BATCH
        } {
            let Some(accepted) = unconstrained(accept(&port.listener)).now_or_never() else {
                break;
            };
            self.enqueue(port, accepted).await;
            if port.consecutive_failures > 0 {
                break;
            }
        }

        while let Some(socket) = self.pop_rejected(port) {
            self.context.record_refusal(
                Refusal::QueueTimeout,
                socket.address.ip(),
                &"the node is overloaded",
            );
        }

        let mut admitted = 0;
        while admitted < quota
            && let Some(socket) = port.queue.pop()
        {
            admit(self, socket);
            admitted += 1;
        }
        self.update_throttle(port, is_congested);

        if is_congested || admitted < quota && port.throttled_until.is_some() {
            sleep(POLL_INTERVAL).await;
        } else if admitted == quota {
            yield_now().await;
        }
    }

    async fn enqueue<A: Acceptor>(
        &self,
        port: &mut Port<A>,
        accepted: io::Result<(A::Stream, SocketAddr)>,
    ) {
        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) if is_connection_error(&error) => return,
            Err(error) => return self.back_off(port, &error).await,
        };
        port.consecutive_failures = 0;
        port.coalescing.accepted();

        let context = &self.context;
        let address = SocketAddr::new(address.ip().to_canonical(), address.port());
        if context.admission.sheds_connection() {
            context.record_refusal(Refusal::Busy, address.ip(), &LOW_MEMORY);
        } else if let Some(permit) = self.acquire_permit().await {
            port.queue.push(AcceptedSocket {
                stream,
                address,
                permit,
            });
        } else {
            context.record_refusal(
                Refusal::ConnectionLimit,
                address.ip(),
                &context.limits.connections_max,
            );
        }
    }

    /// Takes a socket that has waited too long. Near the connection limit, sockets give up their
    /// permits sooner, so that new clients and other listeners get some.
    fn pop_rejected<A: Acceptor>(&self, port: &mut Port<A>) -> Option<AcceptedSocket<A::Stream>> {
        if self.context.connection_permits.available_permits() <= port.queue.len() / 16 {
            port.queue.pop_stale()
        } else {
            port.queue.pop_expired()
        }
    }

    /// At the connection limit, takes the permit of an idle half-open connection.
    async fn acquire_permit(&self) -> Option<OwnedSemaphorePermit> {
        let context = &self.context;
        if let Ok(permit) = Arc::clone(&context.connection_permits).try_acquire_owned() {
            return Some(permit);
        }
        if !context.half_open.evict_idle() {
            return None;
        }
        let pending_permit = Arc::clone(&context.connection_permits).acquire_owned();
        timeout(EVICTION_TIMEOUT, pending_permit).await.ok()?.ok()
    }

    /// Shortens the kernel's queue during lasting overload, and restores it afterwards.
    fn update_throttle(&self, port: &mut Port<impl Acceptor>, is_congested: bool) {
        let was_throttled = port.throttled_until.is_some();
        let is_tls = matches!(
            self.config.transport.transport(),
            Transport::Tls | Transport::Wss
        );
        if port.queue.needs_throttle(is_tls) || was_throttled && is_congested && !is_tls {
            port.throttled_until = Some(Instant::now() + THROTTLE_HOLD);
        }

        if was_throttled || port.queue.is_stale() {
            self.context
                .admission
                .record_overload(Cause::ConnectRate, 0);
        }
        port.throttled_until
            .take_if(|until| *until <= Instant::now());

        let is_throttled = port.throttled_until.is_some();
        if is_throttled == was_throttled {
            return;
        }

        let backlog = if is_throttled {
            THROTTLED_BACKLOG
        } else {
            BACKLOG
        };
        if let Err(error) = port.listener.set_backlog(backlog) {
            tracing::warn!(%error, listener = %self.config.id, "cannot change the listen backlog");
        }
    }

    async fn back_off(&self, port: &mut Port<impl Acceptor>, error: &io::Error) {
        if is_exhausted(error) {
            self.context.counters.accept_exhausted.increment(1);
            for _ in 0..port.spare_descriptor.reject_queued_sockets(&port.listener) {
                self.context
                    .record_refusal(Refusal::NoFiles, UNKNOWN_ADDRESS, error);
            }
        } else {
            tracing::warn!(%error, listener = %self.config.id, "cannot accept a connection");
        }

        // The error persists until file descriptors are freed. Without a delay, the loop would spin.
        sleep(BACKOFF.delay(port.consecutive_failures, 0)).await;
        port.consecutive_failures += 1;
    }
}

async fn accept<A: Acceptor>(listener: &A) -> io::Result<(A::Stream, SocketAddr)> {
    poll_fn(|cx| listener.poll_accept(cx)).await
}

/// Accepts the next connection. During a storm, waits briefly so that connections are accepted in
/// batches.
async fn accept_coalesced<A: Acceptor>(
    listener: &A,
    coalescing: &mut Coalescing,
) -> io::Result<(A::Stream, SocketAddr)> {
    // With an exhausted cooperative budget, the queue would appear empty.
    consume_budget().await;
    if let Some(accepted) = unconstrained(accept(listener)).now_or_never() {
        return accepted;
    }

    while coalescing.should_wait(Instant::now()) {
        sleep(COALESCE_DELAY).await;
        if let Some(accepted) = accept(listener).now_or_never() {
            return accepted;
        }
    }
    accept(listener).await
}

/// A spare file descriptor. When none are left, closing it allows queued connections to be accepted
/// and closed, so that clients get an error instead of hanging.
struct SpareDescriptor(Option<File>);

impl SpareDescriptor {
    /// Maximum connections rejected before the next pause.
    const REFUSED_MAX: usize = 32;

    fn new() -> Self {
        Self(File::open("/dev/null").ok())
    }

    /// Accepts and closes some queued connections. Returns their number.
    fn reject_queued_sockets(&mut self, listener: &impl Acceptor) -> usize {
        self.0 = None;
        let mut cx = Context::from_waker(Waker::noop());
        let accepted = std::iter::from_fn(|| match listener.poll_accept(&mut cx) {
            Poll::Ready(Ok((stream, _))) => {
                drop(stream);
                Some(())
            },
            Poll::Ready(Err(_)) | Poll::Pending => None,
        });
        let refused = accepted.take(Self::REFUSED_MAX).count();

        *self = Self::new();
        refused
    }
}

/// The process or the system has no file or memory left for a connection.
fn is_exhausted(error: &io::Error) -> bool {
    // EMFILE, ENFILE, ENOBUFS, ENOMEM
    matches!(error.raw_os_error(), Some(24 | 23 | 105 | 12))
}

/// The connection ended before it was accepted; the next one may be fine.
fn is_connection_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
            | io::ErrorKind::Interrupted
    )
}
