//! Rollback (amnesia) guard: disables the votes of a node whose disk was rolled back (fault F16).
//!
//! A node with a restored or wiped disk has lost votes and acknowledged entries, and cannot detect
//! that itself. Its peers durably record its latest boot, and a rolled-back disk reuses a boot
//! counter:
//!
//! * When a link comes up, each node sends the last boot it saw from the peer. It exchanges no
//!   votes with the peer until the peer responds.
//! * A node that learns of a boot it has no record of puts all replicas on *probation*
//!   ([`crate::raft::group::Group::probation`]) before responding. They neither vote nor campaign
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
    hosted: Arc<LocalReplicas>,
    mux: Weak<Mux>,
    /// The latest boot seen from each peer, as stored on disk.
    met: Mutex<BTreeMap<NodeId, Boot>>,
    vouched: Arc<VerifiedPeers>,
    /// Held while probation begins.
    regressing: AsyncMutex<()>,
    duplicates: Mutex<DuplicateNodes>,
}

impl RollbackGuard {
    /// Loads the peers' boots from disk.
    pub(crate) fn new(
        boot: Boot,
        log: Arc<dyn GroupLog>,
        hosted: Arc<LocalReplicas>,
        mux: &Arc<Mux>,
    ) -> Result<Self, String> {
        let met = identity::load_peer_boots(log.as_ref()).map_err(|error| error.to_string())?;
        Ok(Self {
            boot,
            log,
            hosted,
            mux: Arc::downgrade(mux),
            met: Mutex::new(met),
            vouched: Arc::clone(mux.verified_peers()),
            regressing: AsyncMutex::default(),
            duplicates: Mutex::default(),
        })
    }

    /// Handles a peer's boot check. Returns `true` once any rollback has been dealt with.
    pub(crate) async fn handle_boot_check(
        &self,
        from: NodeId,
        met: Option<Boot>,
        yours: Boot,
    ) -> bool {
        let done = yours == self.boot && self.handle_rollback(met).await;
        if done {
            self.vouched.mark_verified_by(from);
        }
        done
    }

    /// Starts probation if `met`, the last boot of this node that a peer saw, reveals a rollback.
    async fn handle_rollback(&self, met: Option<Boot>) -> bool {
        let _only = self.regressing.lock().await;
        let lived = match identity::load_boot_count(self.log.as_ref()) {
            Ok(lived) => lived,
            Err(error) => {
                tracing::error!(%error, "cannot read this node's boot counter");
                return false;
            },
        };
        let Some(met) = met.filter(|met| *met != self.boot && boot_counter(*met) >= lived) else {
            return true;
        };
        tracing::error!(
            lived,
            met = boot_counter(met),
            "this node's disk was rolled back to an older state: its replicas do not vote until they have caught up"
        );
        for shard in self.hosted.all().values() {
            if let Err(error) = shard.begin_probation(self.log.as_ref()).await {
                tracing::error!(shard = %shard.id, %error, "cannot record that the replica must catch up before it votes");
                return false;
            }
        }
        let counted = identity::store_boot_count(self.log.as_ref(), boot_counter(met) + 1).await;
        counted.is_ok()
    }

    /// Sends a boot check to a peer and marks the peer as verified when it responds.
    async fn send_boot_check(&self, node: NodeId, boot: Boot) {
        let Some(mux) = self.mux.upgrade() else {
            return;
        };
        let met = self.met.lock().get(&node).copied();
        let ask = RaftRequest::Met {
            met: met.map(|met| met.0),
            yours: boot.0,
        };
        let within = mux.transport().timeout_scale().apply(CHECK_TIMEOUT);
        let answer = mux.call(node, NO_GROUP, &ask, None, within).await;
        if !matches!(answer, Ok(RaftResponse::Done(true))) {
            return;
        }
        let newer = {
            let mut all = self.met.lock();
            let newer = met.is_none_or(|met| boot_counter(boot) > boot_counter(met));
            newer.then(|| {
                all.insert(node, boot);
                all.clone()
            })
        };
        if let Some(all) = newer
            && let Err(error) = identity::store_peer_boots(self.log.as_ref(), &all).await
        {
            tracing::warn!(%error, "cannot store the boot counters of other nodes");
        }
        // Persist the boot first, so that this node never counts a vote from a boot it could
        // forget.
        self.vouched.mark_verified(node, boot);
    }

    /// Returns the connected peers that are not yet verified, and drops departed ones.
    fn unverified_peers(&self, peers: &[Peer]) -> Vec<(NodeId, Boot)> {
        self.vouched.keep(peers);
        self.duplicates.lock().check(peers);
        peers
            .iter()
            .filter(|peer| peer.reach == Reachability::Connected)
            .filter_map(|peer| Some((peer.node, peer.boot?)))
            .filter(|(node, _)| !self.vouched.has(*node))
            .collect()
    }
}

/// Sends boot checks to unverified peers until aborted.
pub(crate) async fn run(lives: Arc<RollbackGuard>, mut peers: watch::Receiver<Vec<Peer>>) {
    let mut attempt = 0;
    loop {
        let now = peers.borrow_and_update().clone();
        let open = lives.unverified_peers(&now);
        let nobody = open.is_empty();
        for (node, boot) in open {
            let lives = Arc::clone(&lives);
            tokio::spawn(async move { lives.send_boot_check(node, boot).await });
        }
        if nobody {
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
