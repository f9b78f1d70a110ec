//! Maintains the outbound connections to a peer.
//!
//! The other lanes are connected only while the control lane is up.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use rand::RngExt;
use tokio::{
    net::TcpStream,
    task::JoinSet,
    time::{Instant, sleep},
};
use tokio_rustls::client::TlsStream;
use tracing::{debug, info, warn};
use umbel_core::{
    backoff::{Backoff, Jitter},
    supervision::critical,
};

use super::{
    super::metrics::{self, RejectReason},
    conn::{CloseReason, Conn, ConnectionIo, Keepalive},
    connect::{DialError, dial},
    frame::Frame,
    handshake::{Lane, Welcome},
    outbox::Outbox,
    peer::Remote,
    shared::{Phase, Shared},
};

/// Reconnect backoff.
const RECONNECT_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(50),
    max: Duration::from_secs(2),
    jitter: Jitter::Half,
};
/// Shorter backoff while connections are refused, because a restarting process is back soon.
const REFUSED_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(50),
    max: Duration::from_millis(250),
    jitter: Jitter::Half,
};
/// Link uptime after which the backoff resets.
const STABLE_AFTER: Duration = Duration::from_secs(2);
/// Pings per silence timeout. See [`super::super::Timing`].
const PINGS_PER_TIMEOUT: u32 = 4;
/// Ping interval on non-control lanes and without fast failure detection. It only reaps dead
/// connections. In a large cluster, these pings are most of the idle load. The peer must receive
/// three within its idle timeout.
const SLOW_PING: Duration = Duration::from_secs(45);

/// Maintains the link until the peer leaves the address book or this node stops.
pub(super) async fn maintain_link(shared: Arc<Shared>, peer: Arc<Remote>) {
    let mut phase = shared.phase();
    tokio::select! {
        () = run_control_lane(&shared, &peer) => {},
        () = peer.wait_until_dropped() => {},
        _ = phase.wait_for(|phase| *phase == Phase::Stopped) => {},
    }
}

/// Reconnect loop of the control lane.
async fn run_control_lane(shared: &Arc<Shared>, peer: &Arc<Remote>) {
    let mut phase = shared.phase();
    let mut attempt = 0;
    let mut last_logged = None;
    loop {
        let result = tokio::select! {
            dialled = Box::pin(dial(shared, peer, Lane::Control)) => dialled,
            _ = phase.wait_for(|phase| *phase != Phase::Running) => return,
        };

        let backoff = match result {
            Ok((stream, hello_reply)) => {
                let connected_at = Instant::now();
                last_logged = None;
                Box::pin(link(shared, peer, stream, hello_reply)).await;
                attempt = if connected_at.elapsed() > STABLE_AFTER {
                    0
                } else {
                    attempt + 1
                };
                RECONNECT_BACKOFF
            },
            Err(error) => {
                attempt += 1;
                let is_refused = matches!(error, DialError::Refused(_));
                peer.failed(is_refused);
                shared.report_dial_error(peer.node, error, &mut last_logged);
                // Gateways can retry slowly, because a restarted node dials them.
                let is_urgent = shared.fast_detection.load(Ordering::Relaxed);
                if is_refused && is_urgent {
                    REFUSED_BACKOFF
                } else {
                    RECONNECT_BACKOFF
                }
            },
        };

        let delay = delay(backoff, attempt);
        tokio::select! {
            () = sleep(delay) => {},
            () = peer.reconnect.notified() => {},
            _ = phase.wait_for(|phase| *phase != Phase::Running) => return,
        }
    }
}

fn delay(backoff: Backoff, attempt: u32) -> Duration {
    backoff.delay(attempt, rand::rng().random())
}

/// Runs a link for the lifetime of its control lane.
async fn link(
    shared: &Arc<Shared>,
    peer: &Arc<Remote>,
    stream: TlsStream<TcpStream>,
    hello_reply: Welcome,
) {
    let instance = (hello_reply.boot, hello_reply.nonce);
    let mut lanes = JoinSet::new();
    for lane in [Lane::Work, Lane::Bulk] {
        let task = run_secondary_lane(Arc::clone(shared), Arc::clone(peer), lane, instance);
        lanes.spawn_on(critical("link_lane", task), &shared.work_runtime);
    }

    shared.meters.links_established.increment(1);
    info!(peer = %peer.node, boot = hello_reply.boot.0, version = hello_reply.version,
        software = hello_reply.software_version, "connected to peer");

    peer.set_link_address(stream.get_ref().0.peer_addr().ok());
    let close_reason = run_connection(shared, peer, Lane::Control, stream, hello_reply).await;
    peer.set_link_address(None);
    lanes.shutdown().await;

    if let CloseReason::Cut(reason) = &close_reason {
        info!(peer = %peer.node, reason = reason, "closed the connection to peer");
    } else {
        warn!(peer = %peer.node, reason = %close_reason, "lost the connection to peer");
    }
    metrics::count_link_down(close_reason.label());
}

/// Reconnect loop of a secondary lane.
async fn run_secondary_lane(
    shared: Arc<Shared>,
    peer: Arc<Remote>,
    lane: Lane,
    instance: (umbel_storage::nodes::Boot, u64),
) {
    let mut attempt = 0;
    let mut last_logged = None;
    loop {
        match Box::pin(dial(&shared, &peer, lane)).await {
            Ok((_, hello_reply)) if (hello_reply.boot, hello_reply.nonce) != instance => {
                peer.close_connections("the peer restarted");
            },
            Ok((stream, hello_reply)) => {
                attempt = 0;
                last_logged = None;
                let close_reason = run_connection(&shared, &peer, lane, stream, hello_reply).await;
                debug!(peer = %peer.node, lane = lane.name(), reason = %close_reason, "a lane is down");
            },
            Err(error) => shared.report_dial_error(peer.node, error, &mut last_logged),
        }

        sleep(delay(RECONNECT_BACKOFF, attempt)).await;
        attempt += 1;
    }
}

/// Marks a lane as down on drop.
struct LaneGuard<'a> {
    peer: &'a Remote,
    lane: Lane,
    conn: Arc<Conn>,
    close_reason: CloseReason,
}

impl Drop for LaneGuard<'_> {
    fn drop(&mut self) {
        self.peer.down(self.lane, &self.conn, &self.close_reason);
    }
}

/// Runs one connection until it closes.
async fn run_connection(
    shared: &Shared,
    peer: &Remote,
    lane: Lane,
    stream: TlsStream<TcpStream>,
    hello_reply: Welcome,
) -> CloseReason {
    let limits = &shared.limits;
    let window = usize::try_from(hello_reply.requests_max).unwrap_or(usize::MAX);
    let window = window.clamp(1, limits.requests_max);
    let outbox = Outbox::new(peer.node, *limits, window, Arc::clone(&shared.meters));
    let conn = Conn::new(outbox);

    let mut guard = LaneGuard {
        peer,
        lane,
        conn: Arc::clone(&conn),
        close_reason: CloseReason::Cut("stopping"),
    };
    peer.up(lane, hello_reply.boot, &conn);

    let is_idle = || {
        let was_used = peer.take_used();
        !was_used && !shared.fast_detection.load(Ordering::Relaxed)
    };
    let (interval, is_idle): (_, &(dyn Fn() -> bool + Sync)) = match lane {
        Lane::Control => (shared.timing.silence_timeout / PINGS_PER_TIMEOUT, &is_idle),
        Lane::Work | Lane::Bulk => (SLOW_PING, &|| false),
    };
    let keepalive = Keepalive::Ping {
        interval,
        since: shared.started_at,
        missed_max: PINGS_PER_TIMEOUT,
        health: &shared.local_health,
        idle_interval: SLOW_PING,
        is_idle,
        wakeup: &peer.wakeup,
    };

    let io = ConnectionIo::new(&conn.outbox, &shared.meters, limits.body_bytes_max);
    let on_frame = |frame| {
        let is_expected = match frame {
            Frame::Response { id, outcome } => conn.outbox.complete(id, outcome),
            Frame::Request { .. }
            | Frame::Notice { .. }
            | Frame::Ping(_)
            | Frame::Pong(_)
            | Frame::Goaway(_) => false,
        };
        let unsolicited_error = || CloseReason::Protocol("a response without a request".to_owned());
        let result = if is_expected {
            Ok(())
        } else {
            Err(unsolicited_error())
        };
        std::future::ready(result)
    };

    guard.close_reason = tokio::select! {
        biased;
        end = conn.wait_for_close() => end,
        end = io.run(stream, keepalive, on_frame) => end,
    };
    guard.close_reason.clone()
}

impl Shared {
    /// Counts a failure, and logs it unless it is the one that was logged last.
    fn report_dial_error(
        &self,
        peer: umbel_core::ids::NodeId,
        failure: DialError,
        last_logged: &mut Option<String>,
    ) {
        let (detail, rejection) = match failure {
            DialError::Refused(detail) | DialError::Unreachable(detail) => (detail, None),
            DialError::Rejected(reason, detail) => (detail, Some(reason)),
        };
        if let Some(reason) = rejection {
            self.meters.refused(reason);
        }

        if last_logged.as_ref() == Some(&detail) {
            return;
        }
        match rejection {
            Some(RejectReason::Identity) => warn!(
                %peer, reason = detail,
                "a different node answers at the peer's address: check the addresses of the nodes"
            ),
            Some(_) => {
                warn!(%peer, reason = detail, "cannot connect to peer: one side rejects the other");
            },
            None => info!(%peer, reason = detail, "not connected to peer yet"),
        }
        *last_logged = Some(detail);
    }
}
