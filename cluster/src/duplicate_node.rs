//! Notices that a node runs twice: somebody started a copy of its data folder, or of its virtual machine, beside it.
//!
//! Every start has a number of its own ([`Boot`]), and a process that was replaced by a later one never comes back. If it
//! does, both live, and throw each other out of the cluster again and again.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;
use umbel_core::ids::NodeId;
use umbel_storage::{
    Boot,
    nodes::{Peer, Reach},
};

/// How often it is said.
const TELL_EVERY: Duration = Duration::from_secs(30);
/// Processes of a node that are remembered. Two that take turns are found after two changes.
const REMEMBERED: usize = 4;

/// Whom each node was lately.
#[derive(Default)]
pub(crate) struct DuplicateNodes(BTreeMap<NodeId, Seen>);

#[derive(Default)]
struct Seen {
    /// The newest last.
    boots: Vec<Boot>,
    told_at: Option<Instant>,
}

impl DuplicateNodes {
    /// Takes in who is connected, and says who runs twice.
    pub(crate) fn look(&mut self, peers: &[Peer]) {
        for peer in peers.iter().filter(|peer| peer.reach == Reach::Connected) {
            if let Some(boot) = peer.boot
                && self.is_duplicate(peer.node, boot, Instant::now())
            {
                tracing::error!(
                    node = peer.node.0,
                    "two processes run as the same node, from copies of one data directory: stop one, empty its directory and join it again"
                );
            }
        }
    }

    /// Whether it is to be said that another process of the node lives.
    fn is_duplicate(&mut self, node: NodeId, boot: Boot, now: Instant) -> bool {
        let seen = self.0.entry(node).or_default();
        if seen.boots.last() == Some(&boot) {
            return false;
        }
        let came_back = seen.boots.contains(&boot);
        seen.boots.retain(|known| *known != boot);
        seen.boots.push(boot);
        if seen.boots.len() > REMEMBERED {
            seen.boots.remove(0);
        }
        let is_due = seen.told_at.is_none_or(|at| now - at >= TELL_EVERY);
        if came_back && is_due {
            seen.told_at = Some(now);
        }
        came_back && is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_comes_back_after_a_later_one_runs_beside_it() {
        let (node, now) = (NodeId(2), Instant::now());
        let mut nodes = DuplicateNodes::default();
        let mut look = |boot| nodes.is_duplicate(node, Boot(boot), now);
        assert!(!look(1) && !look(1), "one process");
        assert!(!look(2) && !look(3), "restarts");
        assert!(look(2), "it cannot be: both live");
        assert!(!look(3), "said a moment ago");
        assert!(nodes.is_duplicate(node, Boot(2), now + TELL_EVERY));
        assert!(!nodes.is_duplicate(NodeId(3), Boot(2), now), "another node");
    }
}
