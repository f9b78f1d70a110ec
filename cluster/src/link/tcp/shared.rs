//! What all tasks of a link have in common.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::{Arc, OnceLock, atomic::AtomicBool},
    time::Duration,
};

use parking_lot::{Mutex, RwLock};
use rand::Rng;
use tokio::{
    runtime::Handle,
    sync::{Notify, watch},
    time::{Instant, sleep_until},
};
use tracing::warn;
use umbel_core::{cluster::Release, ids::NodeId};
use umbel_storage::{
    PeerError,
    nodes::{Boot, Peer, Reach},
};

use super::{
    super::{
        ELECTION_TIMEOUT, Limits, Timing,
        dispatch::Dispatch,
        join::Joins,
        metrics::Meters,
        tls::{Credentials, CredentialsError, Sides},
    },
    config::TcpConfig,
    handshake::{Hello, Lane, Versions},
    handshake_limits::HandshakeLimits,
    peer::Remote,
    serve::Served,
};
use crate::{LocalHealth, clock::Moment};

/// Whether a node's link runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Running,
    /// Says farewell; nothing new.
    Leaving,
    Over,
}

/// What all tasks of a link have in common.
pub(super) struct Shared {
    pub(super) me: NodeId,
    pub(super) boot: Boot,
    pub(super) nonce: u64,
    pub(super) cluster_id: String,
    pub(super) software: String,
    pub(super) versions: Versions,
    pub(super) limits: Limits,
    pub(super) timing: Timing,
    pub(super) local_health: LocalHealth,
    pub(super) election_timeout: Duration,
    /// Whether silent peers have to be noticed at once, whatever is asked of them.
    pub(super) is_watchful: AtomicBool,
    /// Pings go out at multiples of their distance from here: one wake-up sends them to all peers.
    pub(super) started: Instant,
    /// What others said of theirs. Beside the book, which may name them later.
    pub(super) election_timeouts: RwLock<BTreeMap<NodeId, Duration>>,
    pub(super) handshake: Duration,
    /// Where the lanes run that are not the control lane.
    pub(super) work: Handle,
    /// Where everything else of the link runs.
    pub(super) home: Handle,
    /// What handshakes show and want from now on.
    sides: RwLock<Arc<Sides>>,
    pub(super) dispatch: Dispatch,
    pub(super) joins: OnceLock<Joins>,
    pub(super) meters: Arc<Meters>,
    pub(super) handshakes: Arc<HandshakeLimits>,
    pub(super) book: RwLock<BTreeMap<NodeId, Arc<Remote>>>,
    pub(super) banned: RwLock<BTreeSet<NodeId>>,
    /// Where others reach this node, once all of them understand it.
    pub(super) address: RwLock<Option<SocketAddr>>,
    /// Older releases cannot read what this cluster may have written.
    pub(super) oldest_release: RwLock<Release>,
    pub(super) served: Mutex<BTreeMap<(NodeId, Lane), Arc<Served>>>,
    /// Who was turned away last, and why.
    pub(super) turned: Mutex<Option<(IpAddr, String)>>,
    pub(super) changed: Arc<Notify>,
    pub(super) peers: watch::Sender<Vec<Peer>>,
    /// Which peer said that this node was removed.
    pub(super) removed: watch::Sender<Option<NodeId>>,
    pub(super) phase: watch::Sender<Phase>,
}

impl Shared {
    pub(super) fn new(config: TcpConfig, versions: Versions) -> Result<Self, CredentialsError> {
        Ok(Self {
            sides: RwLock::new(Arc::new(Sides::new(
                &config.credentials,
                &config.cluster_id,
                config.me,
            )?)),
            me: config.me,
            boot: config.boot,
            nonce: rand::rng().random(),
            cluster_id: config.cluster_id,
            software: config.software,
            versions,
            limits: config.limits,
            timing: config.timing,
            local_health: LocalHealth::default(),
            election_timeout: config.election_timeout,
            is_watchful: AtomicBool::new(true),
            started: Instant::now(),
            election_timeouts: RwLock::default(),
            handshake: config.handshake,
            work: config.work.unwrap_or_else(Handle::current),
            home: Handle::current(),
            dispatch: Dispatch::default(),
            joins: OnceLock::new(),
            meters: Arc::new(Meters::new()),
            handshakes: Arc::default(),
            book: RwLock::default(),
            banned: RwLock::default(),
            address: RwLock::new(None),
            oldest_release: RwLock::new(Release::FIRST),
            served: Mutex::default(),
            turned: Mutex::new(None),
            changed: Arc::new(Notify::new()),
            peers: watch::Sender::new(Vec::new()),
            removed: watch::Sender::new(None),
            phase: watch::Sender::new(Phase::Running),
        })
    }

    pub(super) fn sides(&self) -> Arc<Sides> {
        Arc::clone(&self.sides.read())
    }

    /// Connections that are there are left alone.
    pub(super) fn show(&self, credentials: &Credentials) -> Result<(), CredentialsError> {
        let sides = Sides::new(credentials, &self.cluster_id, self.me)?;
        *self.sides.write() = Arc::new(sides);
        Ok(())
    }

    pub(super) fn phase(&self) -> watch::Receiver<Phase> {
        self.phase.subscribe()
    }

    pub(super) fn remote(&self, node: NodeId) -> Result<Arc<Remote>, PeerError> {
        let book = self.book.read();
        let remote = book.get(&node).map(Arc::clone);
        remote.ok_or(PeerError::NotConnected(node))
    }

    /// Why a node of this release may not take part, if it may not.
    pub(super) fn too_old(&self, software: &str) -> Option<String> {
        let oldest = *self.oldest_release.read();
        let release = Release::parse(software).unwrap_or(Release::FIRST);
        (release < oldest).then(|| {
            format!(
                "release {software} cannot read what this cluster writes: every node needs {oldest} or later"
            )
        })
    }

    /// A node introduced itself. It may have moved, and may have other settings than before.
    pub(super) fn heard(&self, hello: &Hello) {
        if hello.lane == Lane::Control {
            self.promises(
                hello.from,
                hello.election_timeout.unwrap_or(ELECTION_TIMEOUT),
            );
        }
        if let Ok(remote) = self.remote(hello.from) {
            if let Some(address) = hello.address {
                remote.found_at(address);
            }
            if hello.lane == Lane::Control {
                remote.called();
            }
            remote.heard(hello.boot);
        }
    }

    fn promises(&self, node: NodeId, timeout: Duration) {
        let before = self.election_timeouts.write().insert(node, timeout);
        if timeout != self.election_timeout && before != Some(timeout) {
            warn!(
                node = node.0,
                theirs_ms = timeout.as_millis(),
                ours_ms = self.election_timeout.as_millis(),
                "`cluster.election_max` differs between nodes, and the shortest value limits leases: set the same value on all nodes"
            );
        }
    }

    /// A peer said that this node was removed.
    pub(super) fn told_removed(&self, peer: NodeId) {
        self.removed.send_if_modified(|told| {
            let is_news = told.is_none();
            told.get_or_insert(peer);
            is_news
        });
    }

    /// Publishes what changed, and what changes by time alone.
    pub(super) async fn publish(self: Arc<Self>) {
        let mut phase = self.phase();
        loop {
            let now = Instant::now();
            let timing = Timing {
                gone_after: self.timing.gone_after * self.local_health.multiplier(Moment::now()),
                ..self.timing
            };
            let remotes: Vec<Arc<Remote>> = self.book.read().values().map(Arc::clone).collect();
            let (peers, times): (Vec<Peer>, Vec<Option<Instant>>) = remotes
                .iter()
                .map(|remote| remote.seen(&timing, now))
                .unzip();
            let connected = peers
                .iter()
                .filter(|peer| peer.reach == Reach::Connected)
                .count();
            self.meters
                .connected
                .set(u32::try_from(connected).unwrap_or(u32::MAX));
            self.peers.send_if_modified(|seen| {
                let changed = *seen != peers;
                *seen = peers;
                changed
            });
            let next = times.into_iter().flatten().min();
            let next = next.unwrap_or_else(|| now + Duration::from_hours(1));
            tokio::select! {
                () = self.changed.notified() => {},
                () = sleep_until(next) => {},
                _ = phase.wait_for(|phase| *phase != Phase::Running) => return,
            }
        }
    }
}
