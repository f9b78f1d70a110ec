//! This node's own connections to a peer: made, kept, and made again.
//!
//! The control lane leads. While it is up, the others are kept beside it; when it goes, they go.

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
};

use super::{
    super::metrics::{self, Refusal},
    conn::{Conn, End, Watch, Wire},
    connect::{Failure, dial},
    frame::Frame,
    handshake::{Lane, Welcome},
    outbox::Outbox,
    peer::Remote,
    shared::{Phase, Shared},
};

/// Between tries to reach a peer.
const TRIES: Backoff = Backoff {
    first: Duration::from_millis(50),
    max: Duration::from_secs(2),
    jitter: Jitter::Half,
};
/// While its machine answers that nobody listens: a process that is started again is there soon.
const REFUSED: Backoff = Backoff {
    first: Duration::from_millis(50),
    max: Duration::from_millis(250),
    jitter: Jitter::Half,
};
/// A link that held for so long was a good one: the next try comes early.
const HELD: Duration = Duration::from_secs(2);
/// Pings in the time of silence, see [`super::super::Timing`].
const PINGS: u32 = 4;
/// Where nobody needs to know soon, and on lanes that do not judge the peer: only so that a connection to a peer that hangs or is dead
/// does not stay for ever. In a large cluster such pings are most of what idle nodes do.
/// The other side has to hear three in the time it waits.
const SLOW_PING: Duration = Duration::from_secs(45);
/// The same for a peer of the first release, which waits for ten seconds.
const SLOW_PING_TO_FIRST: Duration = Duration::from_secs(3);

/// Keeps the link to a peer, until it leaves the book or this node stops.
pub(super) async fn keep(shared: Arc<Shared>, peer: Arc<Remote>) {
    let mut phase = shared.phase();
    tokio::select! {
        () = lead(&shared, &peer) => {},
        () = peer.left() => {},
        _ = phase.wait_for(|phase| *phase == Phase::Over) => {},
    }
}

/// The control lane, again and again.
async fn lead(shared: &Arc<Shared>, peer: &Arc<Remote>) {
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
                attempt = if since.elapsed() > HELD {
                    0
                } else {
                    attempt + 1
                };
                TRIES
            },
            Err(failure) => {
                attempt += 1;
                let refused = matches!(failure, Failure::Refused(_));
                peer.failed(refused);
                shared.tell(peer.node, failure, &mut told);
                // Dozens of gateways need not knock as often: a node that is back calls them.
                let is_urgent = shared.is_watchful.load(Ordering::Relaxed);
                if refused && is_urgent { REFUSED } else { TRIES }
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

/// One link, from its first lane's handshake to that lane's end.
async fn link(
    shared: &Arc<Shared>,
    peer: &Arc<Remote>,
    stream: TlsStream<TcpStream>,
    welcome: Welcome,
) {
    let life = (welcome.boot, welcome.nonce);
    let mut others = JoinSet::new();
    for lane in [Lane::Work, Lane::Bulk] {
        let following = follow(Arc::clone(shared), Arc::clone(peer), lane, life);
        others.spawn_on(following, &shared.work);
    }
    shared.meters.ups.increment(1);
    info!(peer = %peer.node, boot = welcome.boot.0, version = welcome.version,
        software = welcome.software, "connected to peer");
    peer.set_linked(stream.get_ref().0.peer_addr().ok());
    let end = carry(shared, peer, Lane::Control, stream, welcome).await;
    peer.set_linked(None);
    others.shutdown().await;
    if let End::Cut(why) = &end {
        info!(peer = %peer.node, reason = why, "closed the connection to peer");
    } else {
        warn!(peer = %peer.node, reason = %end, "lost the connection to peer");
    }
    metrics::down(end.label());
}

/// Another lane, as long as the first one holds.
async fn follow(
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
                let end = carry(&shared, &peer, lane, stream, welcome).await;
                debug!(peer = %peer.node, lane = lane.name(), reason = %end, "a lane is down");
            },
            Err(failure) => shared.tell(peer.node, failure, &mut told),
        }
        sleep(delay(TRIES, attempt)).await;
        attempt += 1;
    }
}

/// Takes a lane out of use, however its future ends.
struct Up<'a> {
    peer: &'a Remote,
    lane: Lane,
    conn: Arc<Conn>,
    end: End,
}

impl Drop for Up<'_> {
    fn drop(&mut self) {
        self.peer.down(self.lane, &self.conn, &self.end);
    }
}

/// Uses one connection until its end.
async fn carry(
    shared: &Shared,
    peer: &Remote,
    lane: Lane,
    stream: TlsStream<TcpStream>,
    welcome: Welcome,
) -> End {
    let limits = &shared.limits;
    let window = usize::try_from(welcome.window).unwrap_or(usize::MAX);
    let window = window.clamp(1, limits.requests_max);
    let outbox = Outbox::new(peer.node, *limits, window, Arc::clone(&shared.meters));
    let conn = Conn::new(outbox);
    let mut up = Up {
        peer,
        lane,
        conn: Arc::clone(&conn),
        end: End::Cut("stopping"),
    };
    peer.up(lane, welcome.boot, &conn);
    let release = Release::parse(&welcome.software).unwrap_or(Release::FIRST);
    let rest = if release > Release::FIRST {
        SLOW_PING
    } else {
        SLOW_PING_TO_FIRST
    };
    let is_at_rest = || {
        let was_asked = peer.take_asked();
        !was_asked && !shared.is_watchful.load(Ordering::Relaxed)
    };
    let (every, is_at_rest): (_, &(dyn Fn() -> bool + Sync)) = match lane {
        Lane::Control => (shared.timing.silence / PINGS, &is_at_rest),
        Lane::Work | Lane::Bulk => (rest, &|| false),
    };
    let watch = Watch::Ask {
        every,
        since: shared.started,
        missed_max: PINGS,
        health: &shared.local_health,
        rest,
        is_at_rest,
        roused: &peer.roused,
    };
    let wire = Wire::new(&conn.outbox, &shared.meters, limits.body_bytes_max);
    let take = |frame| {
        let asked = match frame {
            Frame::Answer { id, outcome } => conn.outbox.answered(id, outcome),
            Frame::Request { .. }
            | Frame::Notice { .. }
            | Frame::Ping(_)
            | Frame::Pong(_)
            | Frame::Goaway(_) => false,
        };
        let nobody_asked = || End::Protocol("a response without a request".to_owned());
        let taken = if asked { Ok(()) } else { Err(nobody_asked()) };
        std::future::ready(taken)
    };
    up.end = tokio::select! {
        biased;
        end = conn.is_cut() => end,
        end = wire.run(stream, watch, take) => end,
    };
    up.end.clone()
}

impl Shared {
    /// Counts a failure, and logs it unless it is the one that was logged last.
    fn tell(&self, peer: umbel_core::ids::NodeId, failure: Failure, told: &mut Option<String>) {
        let (why, turned) = match failure {
            Failure::Refused(why) | Failure::Unreachable(why) => (why, None),
            Failure::Turned(refusal, why) => (why, Some(refusal)),
        };
        if let Some(refusal) = turned {
            self.meters.refused(refusal);
        }
        if told.as_ref() == Some(&why) {
            return;
        }
        match turned {
            Some(Refusal::Identity) => warn!(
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
