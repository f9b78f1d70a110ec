//! Maintains the outbound connections to a peer.
//!
//! The other lanes are connected only while the control lane is up.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use rand::Rng;
use tokio::{
    net::TcpStream,
    task::JoinSet,
    time::{Instant, sleep},
};
use tokio_rustls::client::TlsStream;
use tracing::{debug, info, warn};
use umbel_core::{
    backoff::{Backoff, Jitter},
    cluster::Release,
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
const PINGS: u32 = 4;
/// Ping interval on non-control lanes and without fast failure detection. It only reaps dead
/// connections. In a large cluster, these pings are most of the idle load. The peer must receive
/// three within its idle timeout.
const SLOW_PING: Duration = Duration::from_secs(45);
/// Slow ping interval for peers of the first release, whose idle timeout is ten seconds.
const SLOW_PING_TO_FIRST: Duration = Duration::from_secs(3);

/// Maintains the link until the peer leaves the address book or this node stops.
pub(super) async fn maintain_link(shared: Arc<Shared>, peer: Arc<Remote>) {
    let mut phase = shared.phase();
    tokio::select! {
        () = run_control_lane(&shared, &peer) => {},
        () = peer.left() => {},
        _ = phase.wait_for(|phase| *phase == Phase::Stopped) => {},
    }
}

/// Reconnect loop of the control lane.
async fn run_control_lane(shared: &Arc<Shared>, peer: &Arc<Remote>) {
    let mut phase = shared.phase();
    let mut attempt = 0;
    let mut told = None;
    loop {
        let dialled = tokio::select! {
            dialled = Box::pin(dial(shared, peer, Lane::Control)) => dialled,
            _ = phase.wait_for(|phase| *phase != Phase::Running) => return,
        };
        let pause = match dialled {
            Ok((stream, welcome)) => {
                let since = Instant::now();
                told = None;
                Box::pin(link(shared, peer, stream, welcome)).await;
                attempt = if since.elapsed() > STABLE_AFTER {
                    0
                } else {
                    attempt + 1
                };
                RECONNECT_BACKOFF
            },
            Err(failure) => {
                attempt += 1;
                let refused = matches!(failure, DialError::Refused(_));
                peer.failed(refused);
                shared.report_dial_error(peer.node, failure, &mut told);
                // Gateways can retry slowly, because a restarted node dials them.
                let is_urgent = shared.is_watchful.load(Ordering::Relaxed);
                if refused && is_urgent {
                    REFUSED_BACKOFF
                } else {
                    RECONNECT_BACKOFF
                }
            },
        };
        let delay = delay(pause, attempt);
        tokio::select! {
            () = sleep(delay) => {},
            () = peer.kick.notified() => {},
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
    welcome: Welcome,
) {
    let life = (welcome.boot, welcome.nonce);
    let mut others = JoinSet::new();
    for lane in [Lane::Work, Lane::Bulk] {
        let following = run_secondary_lane(Arc::clone(shared), Arc::clone(peer), lane, life);
        others.spawn_on(critical("link_lane", following), &shared.work);
    }
    shared.meters.ups.increment(1);
    info!(peer = %peer.node, boot = welcome.boot.0, version = welcome.version,
        software = welcome.software, "connected to peer");
    peer.set_linked(stream.get_ref().0.peer_addr().ok());
    let end = run_connection(shared, peer, Lane::Control, stream, welcome).await;
    peer.set_linked(None);
    others.shutdown().await;
    if let CloseReason::Cut(why) = &end {
        info!(peer = %peer.node, reason = why, "closed the connection to peer");
    } else {
        warn!(peer = %peer.node, reason = %end, "lost the connection to peer");
    }
    metrics::down(end.label());
}

/// Reconnect loop of a secondary lane.
async fn run_secondary_lane(
    shared: Arc<Shared>,
    peer: Arc<Remote>,
    lane: Lane,
    life: (umbel_storage::nodes::Boot, u64),
) {
    let mut attempt = 0;
    let mut told = None;
    loop {
        match Box::pin(dial(&shared, &peer, lane)).await {
            Ok((_, welcome)) if (welcome.boot, welcome.nonce) != life => {
                peer.cut("the peer restarted");
            },
            Ok((stream, welcome)) => {
                attempt = 0;
                told = None;
                let end = run_connection(&shared, &peer, lane, stream, welcome).await;
                debug!(peer = %peer.node, lane = lane.name(), reason = %end, "a lane is down");
            },
            Err(failure) => shared.report_dial_error(peer.node, failure, &mut told),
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
    end: CloseReason,
}

impl Drop for LaneGuard<'_> {
    fn drop(&mut self) {
        self.peer.down(self.lane, &self.conn, &self.end);
    }
}

/// Runs one connection until it closes.
async fn run_connection(
    shared: &Shared,
    peer: &Remote,
    lane: Lane,
    stream: TlsStream<TcpStream>,
    welcome: Welcome,
) -> CloseReason {
    let limits = &shared.limits;
    let window = usize::try_from(welcome.window).unwrap_or(usize::MAX);
    let window = window.clamp(1, limits.requests_max);
    let outbox = Outbox::new(peer.node, *limits, window, Arc::clone(&shared.meters));
    let conn = Conn::new(outbox);
    let mut up = LaneGuard {
        peer,
        lane,
        conn: Arc::clone(&conn),
        end: CloseReason::Cut("stopping"),
    };
    peer.up(lane, welcome.boot, &conn);
    let release = Release::parse(&welcome.software).unwrap_or(Release::FIRST);
    let rest = if release > Release::FIRST {
        SLOW_PING
    } else {
        SLOW_PING_TO_FIRST
    };
    let is_at_rest = || {
        let was_asked = peer.take_used();
        !was_asked && !shared.is_watchful.load(Ordering::Relaxed)
    };
    let (every, is_at_rest): (_, &(dyn Fn() -> bool + Sync)) = match lane {
        Lane::Control => (shared.timing.silence / PINGS, &is_at_rest),
        Lane::Work | Lane::Bulk => (rest, &|| false),
    };
    let watch = Keepalive::Ping {
        every,
        since: shared.started,
        missed_max: PINGS,
        health: &shared.local_health,
        rest,
        is_at_rest,
        roused: &peer.roused,
    };
    let wire = ConnectionIo::new(&conn.outbox, &shared.meters, limits.body_bytes_max);
    let take = |frame| {
        let asked = match frame {
            Frame::Response { id, outcome } => conn.outbox.complete(id, outcome),
            Frame::Request { .. }
            | Frame::Notice { .. }
            | Frame::Ping(_)
            | Frame::Pong(_)
            | Frame::Goaway(_) => false,
        };
        let nobody_asked = || CloseReason::Protocol("a response without a request".to_owned());
        let taken = if asked { Ok(()) } else { Err(nobody_asked()) };
        std::future::ready(taken)
    };
    up.end = tokio::select! {
        biased;
        end = conn.wait_for_cut() => end,
        end = wire.run(stream, watch, take) => end,
    };
    up.end.clone()
}

impl Shared {
    /// Counts a failure, and logs it unless it is the one that was logged last.
    fn report_dial_error(
        &self,
        peer: umbel_core::ids::NodeId,
        failure: DialError,
        told: &mut Option<String>,
    ) {
        let (why, turned) = match failure {
            DialError::Refused(why) | DialError::Unreachable(why) => (why, None),
            DialError::Rejected(refusal, why) => (why, Some(refusal)),
        };
        if let Some(refusal) = turned {
            self.meters.refused(refusal);
        }
        if told.as_ref() == Some(&why) {
            return;
        }
        match turned {
            Some(RejectReason::Identity) => warn!(
                %peer, reason = why,
                "a different node answers at the peer's address: check the addresses of the nodes"
            ),
            Some(_) => {
                warn!(%peer, reason = why, "cannot connect to peer: one side rejects the other");
            },
            None => info!(%peer, reason = why, "not connected to peer yet"),
        }
        *told = Some(why);
    }
}
