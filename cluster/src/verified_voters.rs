//! Whose votes count: the nodes that were told which of their lives was met last, and have answered. Written by the
//! [rollback guard](crate::rollback_guard).

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::watch;
use umbel_core::ids::NodeId;
use umbel_storage::{Boot, nodes::Peer};

/// Nodes that answered, and nodes that were answered, each in the life it was in.
pub(crate) struct Vouched {
    peers: watch::Receiver<Vec<Peer>>,
    /// Lives of others that have answered.
    here: Mutex<BTreeMap<NodeId, Boot>>,
    /// Lives of others that were answered, if known: votes of this node count with them.
    there: Mutex<BTreeMap<NodeId, Option<Boot>>>,
}

impl Vouched {
    /// Nobody yet.
    pub(crate) fn new(peers: watch::Receiver<Vec<Peer>>) -> Self {
        Self {
            peers,
            here: Mutex::default(),
            there: Mutex::default(),
        }
    }

    /// Whether votes of that node count, and votes may be given to it: in the life it is in now.
    pub(crate) fn has(&self, node: NodeId) -> bool {
        let boot = self.here.lock().get(&node).copied();
        boot.is_some() && self.boot_of(node) == boot
    }

    /// Whether votes of that node count here, and those of this node there.
    pub(crate) fn has_mutually(&self, node: NodeId) -> bool {
        let answered = self.there.lock().get(&node).copied();
        // The life of who asked before this node knew of it is not known: it tells again when it has another one.
        let counts = answered.is_some_and(|boot| boot.is_none() || boot == self.boot_of(node));
        counts && self.has(node)
    }

    /// A node answered in that life.
    pub(crate) fn answered(&self, node: NodeId, boot: Boot) {
        self.here.lock().insert(node, boot);
    }

    /// This node answered another one.
    pub(crate) fn was_answered(&self, node: NodeId) {
        self.there.lock().insert(node, self.boot_of(node));
    }

    /// Forgets those who went or began another life.
    pub(crate) fn keep(&self, peers: &[Peer]) {
        self.here.lock().retain(|node, boot| {
            peers
                .iter()
                .any(|peer| peer.node == *node && peer.boot == Some(*boot))
        });
    }

    /// The life that a node is in now.
    fn boot_of(&self, node: NodeId) -> Option<Boot> {
        let peers = self.peers.borrow();
        peers.iter().find(|peer| peer.node == node)?.boot
    }
}
