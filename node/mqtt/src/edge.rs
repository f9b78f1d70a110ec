//! State shared by all MQTT connections of a node.

use std::{fmt, net::IpAddr, sync::Arc, time::Duration};

use tokio::sync::Semaphore;
use umbel_actors::ports::Clock;
use umbel_core::time::Tick;

use crate::{
    close::{Close, CloseCause},
    codec::Malformed,
    driver::Admission,
    limiter::EventLimiter,
    limits::Limits,
    listener::{ConnectPacer, HalfOpen, Registry},
    metrics::Counters,
    peer::Peer,
    refusal::Refusal,
    transport::tls::HandshakeLimiter,
};

/// Admission, limits, counters and the registry of open connections.
pub struct ServerContext<G> {
    pub(crate) admission: Arc<G>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) limits: Limits,
    pub(crate) counters: Arc<Counters>,
    pub(crate) registry: Registry,
    pub(crate) half_open: HalfOpen,
    /// One permit per connection.
    pub(crate) connection_permits: Arc<Semaphore>,
    pub(crate) handshake_limiter: HandshakeLimiter,
    pub(crate) connect_pacer: ConnectPacer,
    log_limiter: EventLimiter,
}

/// Each client or address logs one line per cause in this interval. The `more` field counts
/// suppressed lines.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of log lines per second, over all clients.
const LOG_LINES_MAX: u32 = 20;

impl<G: Admission> ServerContext<G> {
    pub fn new(admission: Arc<G>, clock: Arc<dyn Clock>, limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            admission,
            clock,
            counters: Arc::new(Counters::new()),
            registry: Registry::new(),
            half_open: HalfOpen::new(&limits),
            connection_permits: Arc::new(Semaphore::new(limits.connections_max)),
            handshake_limiter: HandshakeLimiter::new(limits.handshakes_max),
            connect_pacer: ConnectPacer::default(),
            limits,
            log_limiter: EventLimiter::new(LOG_INTERVAL, LOG_LINES_MAX),
        })
    }

    pub(crate) fn now(&self) -> Tick {
        self.clock.tick()
    }

    /// Reauthorizes every open connection after a trust change, and closes those with invalid
    /// credentials.
    pub async fn reauthorize_all(&self) {
        self.registry.reauthorize_all().await;
    }

    /// Whether a further client would have to wait for this node or for the shard owners.
    pub(crate) fn is_congested(&self) -> bool {
        self.handshake_limiter.is_full() || self.admission.has_backlog()
    }

    /// Returns the permits of the connection limit. Each stands for one file descriptor.
    pub fn connection_permits(&self) -> Arc<Semaphore> {
        Arc::clone(&self.connection_permits)
    }

    pub fn open_connections(&self) -> usize {
        self.registry.len()
    }

    /// Counts and logs a rejected connection. Logging is rate limited.
    pub(crate) fn record_refusal(
        &self,
        reason: Refusal,
        address: IpAddr,
        detail: &dyn fmt::Display,
    ) {
        self.counters.refused(reason);
        if let Some(cause) = reason.overload() {
            self.admission.record_overload(cause, 1);
        }
        if reason == Refusal::Abandoned {
            return; // Load balancer health checks look like this.
        }

        let cause = reason.label();
        let detail = detail.to_string();
        if let Some(suppressed) = self
            .log_limiter
            .allow((cause, address, &detail), self.now())
        {
            tracing::info!(cause, %address, detail, more = suppressed, "connection refused");
        }
    }

    /// Counts and logs a malformed packet. Logging is rate limited.
    pub(crate) fn record_malformed(&self, malformed: Malformed, address: IpAddr, client: &str) {
        self.counters.malformed(malformed.cause);
        let cause = malformed.cause.label();
        if let Some(suppressed) = self.log_limiter.allow((cause, address, client), self.now()) {
            tracing::info!(cause, client, %address, more = suppressed, "malformed packet");
        }
    }

    /// Counts a closed connection. Logs errors and administrative disconnects.
    pub(crate) fn record_close(&self, close: Close, peer: &Peer, client: &str) {
        self.counters.closed(close.cause);
        if !close.is_fault() && close.cause != CloseCause::Administrative {
            return;
        }
        let cause = close.cause.label();
        let reason = close.reason.label();
        if let Some(suppressed) = self.log_limiter.allow((cause, client), self.now()) {
            let address = peer.address.ip();
            let listener = &peer.listener;
            tracing::info!(cause, reason, client, %address, %listener, more = suppressed, "connection closed");
        }
    }
}

impl<G> fmt::Debug for ServerContext<G> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerContext")
            .field("limits", &self.limits)
            .finish_non_exhaustive()
    }
}
