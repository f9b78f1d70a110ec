//! Rollback (amnesia) guard: disables the votes of a node whose disk was rolled back (fault F16).
//!
//! A node with a restored or wiped disk has lost votes and acknowledged entries, and cannot detect
//! that itself. Its peers durably record its latest boot, and a rolled-back disk reuses a boot
//! counter:
//!
//! * When a link comes up, each node sends the last boot it saw from the peer. It exchanges no
//!   votes with the peer until the peer responds.
//! * A node that learns of a boot it has no record of puts all replicas on *probation*
//!   ([`crate::raft::group::Group::is_on_probation`]) before responding. They neither vote nor campaign
//!   until they have caught up with a current leader. The node also advances its counter past that
//!   boot.
//!
//! This does not cover a rollback while the other acknowledging nodes are partitioned away, which
//! is a double fault with three replicas.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Mutex as AsyncMutex, watch},
    time::sleep,
};
use umbel_core::{
    backoff::{Backoff, Jitter},
    ids::NodeId,
};
use umbel_storage::{
    Boot,
    log::GroupLog,
    nodes::{Peer, Reachability},
};

use crate::{
    duplicate_node::DuplicateNodes,
    identity::{self, boot_counter},
    raft::{
        mux::Mux,
        rpc::{NO_GROUP, RaftRequest, RaftResponse},
    },
    replicas::LocalReplicas,
    verified_voters::VerifiedPeers,
};

/// Retry backoff of the boot check. A starting node has its link before its groups and cannot vote
/// until the check passes, so the first retries are fast.
const RETRY_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(10),
    max: Duration::from_millis(250),
    jitter: Jitter::None,
};
/// Timeout of the boot check. After a rollback, the response waits for a disk write.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Checks the boot counters of this node and its peers.
pub(crate) struct RollbackGuard {
    boot: Boot,
    log: Arc<dyn GroupLog>,
    replicas: Arc<LocalReplicas>,
    mux: Weak<Mux>,
    /// The latest boot seen from each peer, as stored on disk.
    peer_boots: Mutex<BTreeMap<NodeId, Boot>>,
    verified_peers: Arc<VerifiedPeers>,
    /// Held while probation begins.
    rollback_lock: AsyncMutex<()>,
    duplicate_detector: Mutex<DuplicateNodes>,
}

impl RollbackGuard {
    /// Loads the peers' boots from disk.
    pub(crate) fn new(
        boot: Boot,
        log: Arc<dyn GroupLog>,
        replicas: Arc<LocalReplicas>,
        mux: &Arc<Mux>,
    ) -> Result<Self, String> {
        let peer_boots =
            identity::load_peer_boots(log.as_ref()).map_err(|error| error.to_string())?;
        Ok(Self {
            boot,
            log,
            replicas,
            mux: Arc::downgrade(mux),
            peer_boots: Mutex::new(peer_boots),
            verified_peers: Arc::clone(mux.verified_peers()),
            rollback_lock: AsyncMutex::default(),
            duplicate_detector: Mutex::default(),
        })
    }

    /// Handles a peer's boot check. Returns `true` once any rollback has been dealt with.
    pub(crate) async fn handle_boot_check(
        &self,
        from: NodeId,
        last_seen_boot: Option<Boot>,
        target_boot: Boot,
    ) -> bool {
        let is_verified = target_boot == self.boot && self.handle_rollback(last_seen_boot).await;
        if is_verified {
            self.verified_peers.mark_verified_by(from);
        }
        is_verified
    }

    /// Starts probation if `last_seen_boot`, the last boot of this node that a peer saw, reveals a
    /// rollback.
    async fn handle_rollback(&self, last_seen_boot: Option<Boot>) -> bool {
        let _rollback_guard = self.rollback_lock.lock().await;
        let boot_count = match identity::load_boot_count(self.log.as_ref()) {
            Ok(boot_count) => boot_count,
            Err(error) => {
                tracing::error!(%error, "cannot read this node's boot counter");
                return false;
            },
        };
        let Some(last_seen_boot) = last_seen_boot.filter(|last_seen_boot| {
            *last_seen_boot != self.boot && boot_counter(*last_seen_boot) >= boot_count
        }) else {
            return true;
        };

        tracing::error!(
            lived = boot_count,
            met = boot_counter(last_seen_boot),
            "this node's disk was rolled back to an older state: its replicas do not vote until they have caught up"
        );
        for shard in self.replicas.all().values() {
            if let Err(error) = shard.begin_probation(self.log.as_ref()).await {
                tracing::error!(shard = %shard.id, %error, "cannot record that the replica must catch up before it votes");
                return false;
            }
        }

        let store_result =
            identity::store_boot_count(self.log.as_ref(), boot_counter(last_seen_boot) + 1).await;
        store_result.is_ok()
    }

    /// Sends a boot check to a peer and marks the peer as verified when it responds.
    async fn send_boot_check(&self, node: NodeId, boot: Boot) {
        let Some(mux) = self.mux.upgrade() else {
            return;
        };

        let last_seen_boot = self.peer_boots.lock().get(&node).copied();
        let request = RaftRequest::Met {
            recorded_boot: last_seen_boot.map(|last_seen_boot| last_seen_boot.0),
            target_boot: boot.0,
        };
        let timeout = mux.transport().timeout_scale().apply(CHECK_TIMEOUT);
        let response = mux.call(node, NO_GROUP, &request, None, timeout).await;
        if !matches!(response, Ok(RaftResponse::Done(true))) {
            return;
        }

        let newer = {
            let mut peer_boots = self.peer_boots.lock();
            let newer = last_seen_boot
                .is_none_or(|last_seen_boot| boot_counter(boot) > boot_counter(last_seen_boot));
            newer.then(|| {
                peer_boots.insert(node, boot);
                peer_boots.clone()
            })
        };
        if let Some(peer_boots) = newer
            && let Err(error) = identity::store_peer_boots(self.log.as_ref(), &peer_boots).await
        {
            tracing::warn!(%error, "cannot store the boot counters of other nodes");
        }

        // Persist the boot first, so that this node never counts a vote from a boot it could
        // forget.
        self.verified_peers.mark_verified(node, boot);
    }

    /// Returns the connected peers that are not yet verified, and drops departed ones.
    fn unverified_peers(&self, peers: &[Peer]) -> Vec<(NodeId, Boot)> {
        self.verified_peers.retain_current_boots(peers);
        self.duplicate_detector.lock().check(peers);
        peers
            .iter()
            .filter(|peer| peer.reachability == Reachability::Connected)
            .filter_map(|peer| Some((peer.node, peer.boot?)))
            .filter(|(node, _)| !self.verified_peers.is_verified(*node))
            .collect()
    }
}

/// Sends boot checks to unverified peers until aborted.
pub(crate) async fn run(guard: Arc<RollbackGuard>, mut peers: watch::Receiver<Vec<Peer>>) {
    let mut attempt = 0;
    loop {
        let current_peers = peers.borrow_and_update().clone();
        let unverified = guard.unverified_peers(&current_peers);
        let all_verified = unverified.is_empty();
        for (node, boot) in unverified {
            let guard = Arc::clone(&guard);
            tokio::spawn(async move { guard.send_boot_check(node, boot).await });
        }

        if all_verified {
            attempt = 0;
            if peers.changed().await.is_err() {
                return;
            }
        } else {
            sleep(RETRY_BACKOFF.delay(attempt, 0)).await;
            attempt += 1;
        }
    }
}
