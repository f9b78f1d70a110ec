//! State shared by all tasks of the transport.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::{Arc, OnceLock, atomic::AtomicBool},
    time::Duration,
};

use parking_lot::{Mutex, RwLock};
use rand::RngExt;
use tokio::{
    runtime::Handle,
    sync::{Notify, watch},
    time::{Instant, sleep_until},
};
use tracing::warn;
use umbel_core::{cluster::Release, ids::NodeId, timeouts::TimeoutScale};
use umbel_storage::{
    PeerError,
    nodes::{Boot, Peer, Reachability},
};

use super::{
    super::{
        ELECTION_TIMEOUT, Limits, Timing,
        dispatch::Dispatch,
        join::JoinCallback,
        metrics::Meters,
        tls::{Credentials, CredentialsError, TlsConfigs},
    },
    config::TcpConfig,
    handshake::{Hello, Lane, Versions},
    handshake_limits::HandshakeLimits,
    peer::Remote,
    serve::InboundConnection,
};
use crate::{LocalHealth, clock::BootInstant};

/// Lifecycle phase of the transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Running,
    /// Sending `Goaway`. No new connections are made.
    Leaving,
    Stopped,
}

pub(super) struct Shared {
    pub(super) node_id: NodeId,
    pub(super) boot: Boot,
    pub(super) nonce: u64,
    pub(super) cluster_id: String,
    pub(super) software_version: String,
    pub(super) versions: Versions,
    pub(super) limits: Limits,
    pub(super) timing: Timing,
    pub(super) timeout_scale: TimeoutScale,
    pub(super) local_health: LocalHealth,
    pub(super) election_timeout: Duration,
    /// Fast failure detection is enabled for all peers.
    pub(super) fast_detection: AtomicBool,
    /// Pings are aligned to this instant, so that one wake-up serves all peers.
    pub(super) started_at: Instant,
    /// The peers' advertised timeouts. Kept apart from the address book, which may list a peer
    /// later.
    pub(super) election_timeouts: RwLock<BTreeMap<NodeId, Duration>>,
    pub(super) handshake_timeout: Duration,
    /// Runtime of the work and bulk lanes.
    pub(super) work_runtime: Handle,
    /// Runtime of all other tasks.
    pub(super) main_runtime: Handle,
    /// TLS configurations for new connections.
    tls_configs: RwLock<Arc<TlsConfigs>>,
    pub(super) dispatch: Dispatch,
    pub(super) on_join: OnceLock<JoinCallback>,
    pub(super) meters: Arc<Meters>,
    pub(super) handshake_limits: Arc<HandshakeLimits>,
    pub(super) remotes: RwLock<BTreeMap<NodeId, Arc<Remote>>>,
    pub(super) banned: RwLock<BTreeSet<NodeId>>,
    /// The address that handshakes advertise.
    pub(super) advertised_address: RwLock<Option<SocketAddr>>,
    /// The release of the oldest member.
    pub(super) oldest_release: RwLock<Release>,
    pub(super) inbound: Mutex<BTreeMap<(NodeId, Lane), Arc<InboundConnection>>>,
    /// The last logged rejection, for deduplication.
    pub(super) last_rejection: Mutex<Option<(IpAddr, String)>>,
    pub(super) reachability_changed: Arc<Notify>,
    pub(super) peers: watch::Sender<Vec<Peer>>,
    /// The peer that reported this node's removal.
    pub(super) removed_by: watch::Sender<Option<NodeId>>,
    pub(super) phase: watch::Sender<Phase>,
}

impl Shared {
    pub(super) fn new(config: TcpConfig, versions: Versions) -> Result<Self, CredentialsError> {
        Ok(Self {
            tls_configs: RwLock::new(Arc::new(TlsConfigs::new(
                &config.credentials,
                &config.cluster_id,
                config.node_id,
            )?)),
            node_id: config.node_id,
            boot: config.boot,
            nonce: rand::rng().random(),
            cluster_id: config.cluster_id,
            software_version: config.software_version,
            versions,
            limits: config.limits,
            timing: config.timing.scaled(config.timeout_scale),
            timeout_scale: config.timeout_scale,
            local_health: LocalHealth::default(),
            election_timeout: config.election_timeout,
            fast_detection: AtomicBool::new(true),
            started_at: Instant::now(),
            election_timeouts: RwLock::default(),
            handshake_timeout: config.handshake_timeout,
            work_runtime: config.work_runtime.unwrap_or_else(Handle::current),
            main_runtime: Handle::current(),
            dispatch: Dispatch::default(),
            on_join: OnceLock::new(),
            meters: Arc::new(Meters::new()),
            handshake_limits: Arc::default(),
            remotes: RwLock::default(),
            banned: RwLock::default(),
            advertised_address: RwLock::new(None),
            oldest_release: RwLock::new(Release::PREVIOUS),
            inbound: Mutex::default(),
            last_rejection: Mutex::new(None),
            reachability_changed: Arc::new(Notify::new()),
            peers: watch::Sender::new(Vec::new()),
            removed_by: watch::Sender::new(None),
            phase: watch::Sender::new(Phase::Running),
        })
    }

    pub(super) fn tls_configs(&self) -> Arc<TlsConfigs> {
        Arc::clone(&self.tls_configs.read())
    }

    /// Replaces the TLS configurations. Existing connections are unaffected.
    pub(super) fn set_credentials(
        &self,
        credentials: &Credentials,
    ) -> Result<(), CredentialsError> {
        let tls_configs = TlsConfigs::new(credentials, &self.cluster_id, self.node_id)?;
        *self.tls_configs.write() = Arc::new(tls_configs);
        Ok(())
    }

    pub(super) fn phase(&self) -> watch::Receiver<Phase> {
        self.phase.subscribe()
    }

    pub(super) fn remote(&self, node: NodeId) -> Result<Arc<Remote>, PeerError> {
        let remotes = self.remotes.read();
        let remote = remotes.get(&node).map(Arc::clone);
        remote.ok_or(PeerError::NotConnected(node))
    }

    /// Returns why a peer of this version must not link to this node.
    pub(super) fn release_rejection(&self, software_version: &str) -> Option<String> {
        Release::of(software_version).link_rejection(*self.oldest_release.read())
    }

    /// Updates a peer's address, boot and settings from its hello.
    pub(super) fn handle_hello(&self, hello: &Hello) {
        if hello.lane == Lane::Control {
            self.set_peer_election_timeout(
                hello.from,
                hello.election_timeout.unwrap_or(ELECTION_TIMEOUT),
            );
        }

        if let Ok(remote) = self.remote(hello.from) {
            if let Some(address) = hello.address {
                remote.add_discovered_address(address);
            }
            if hello.lane == Lane::Control {
                remote.record_inbound_connect();
            }
            remote.observe_boot(hello.boot);
        }
    }

    fn set_peer_election_timeout(&self, node: NodeId, timeout: Duration) {
        let previous = self.election_timeouts.write().insert(node, timeout);
        if timeout != self.election_timeout && previous != Some(timeout) {
            warn!(
                node = node.0,
                theirs_ms = timeout.as_millis(),
                ours_ms = self.election_timeout.as_millis(),
                "`cluster.election_max` differs between nodes, and the shortest value limits leases: use the same value and the same `cluster.round_trip_max` on all nodes"
            );
        }
    }

    /// Records that a peer reported this node's removal.
    pub(super) fn record_removal(&self, peer: NodeId) {
        self.removed_by.send_if_modified(|reporter| {
            let is_first = reporter.is_none();
            reporter.get_or_insert(peer);
            is_first
        });
    }

    /// Publishes the peer list on changes and timeouts.
    pub(super) async fn publish_peers(self: Arc<Self>) {
        let mut phase = self.phase();
        loop {
            let now = Instant::now();
            let timing = Timing {
                gone_after: self.timing.gone_after
                    * self.local_health.multiplier(BootInstant::now()),
                ..self.timing
            };
            let remotes: Vec<Arc<Remote>> = self.remotes.read().values().map(Arc::clone).collect();
            let (peers, change_times): (Vec<Peer>, Vec<Option<Instant>>) = remotes
                .iter()
                .map(|remote| remote.status(&timing, now))
                .unzip();

            let connected_count = peers
                .iter()
                .filter(|peer| peer.reachability == Reachability::Connected)
                .count();
            self.meters
                .connected
                .set(u32::try_from(connected_count).unwrap_or(u32::MAX));
            self.peers.send_if_modified(|current| {
                let changed = *current != peers;
                *current = peers;
                changed
            });

            let next_change_at = change_times.into_iter().flatten().min();
            let next_change_at = next_change_at.unwrap_or_else(|| now + Duration::from_hours(1));
            tokio::select! {
                () = self.reachability_changed.notified() => {},
                () = sleep_until(next_change_at) => {},
                _ = phase.wait_for(|phase| *phase != Phase::Running) => return,
            }
        }
    }
}
