//! Peers whose votes count because they passed the boot check of the [rollback
//! guard](crate::rollback_guard).

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::watch;
use umbel_core::ids::NodeId;
use umbel_storage::{Boot, nodes::Peer};

/// Completed boot checks in both directions, per peer boot.
pub(crate) struct VerifiedPeers {
    peers: watch::Receiver<Vec<Peer>>,
    /// Peer boots that responded to this node's check.
    verified: Mutex<BTreeMap<NodeId, Boot>>,
    /// Peers whose check this node responded to, with their boot if known. They count this node's
    /// votes.
    verified_by: Mutex<BTreeMap<NodeId, Option<Boot>>>,
}

impl VerifiedPeers {
    pub(crate) fn new(peers: watch::Receiver<Vec<Peer>>) -> Self {
        Self {
            peers,
            verified: Mutex::default(),
            verified_by: Mutex::default(),
        }
    }

    /// Returns `true` if the peer's current boot is verified, so votes can be exchanged with it.
    pub(crate) fn is_verified(&self, node: NodeId) -> bool {
        let boot = self.verified.lock().get(&node).copied();
        boot.is_some() && self.boot_of(node) == boot
    }

    /// Returns `true` if both nodes have verified each other.
    pub(crate) fn is_mutually_verified(&self, node: NodeId) -> bool {
        let verified_by = self.verified_by.lock().get(&node).copied();
        // The boot is unknown if the check arrived before the peer was listed. The peer repeats the
        // check after a restart.
        let counts_our_vote =
            verified_by.is_some_and(|boot| boot.is_none() || boot == self.boot_of(node));
        counts_our_vote && self.is_verified(node)
    }

    /// Records that a peer responded to this node's check.
    pub(crate) fn mark_verified(&self, node: NodeId, boot: Boot) {
        self.verified.lock().insert(node, boot);
    }

    /// Records that this node responded to a peer's check.
    pub(crate) fn mark_verified_by(&self, node: NodeId) {
        self.verified_by.lock().insert(node, self.boot_of(node));
    }

    /// Drops peers that left or restarted.
    pub(crate) fn retain_current_boots(&self, peers: &[Peer]) {
        self.verified.lock().retain(|node, boot| {
            peers
                .iter()
                .any(|peer| peer.node == *node && peer.boot == Some(*boot))
        });
    }

    /// The peer's current boot.
    fn boot_of(&self, node: NodeId) -> Option<Boot> {
        let peers = self.peers.borrow();
        peers.iter().find(|peer| peer.node == node)?.boot
    }
}
