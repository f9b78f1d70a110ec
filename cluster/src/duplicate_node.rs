//! Detects two processes with the same node ID, for example from a cloned data directory or VM.
//!
//! Each start has a unique [`Boot`], and a replaced process never returns. If an earlier boot
//! reappears, both processes are running and keep displacing each other.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;
use umbel_core::ids::NodeId;
use umbel_storage::{
    Boot,
    nodes::{Peer, Reachability},
};

/// Minimum interval between error logs per node.
const LOG_INTERVAL: Duration = Duration::from_secs(30);
/// Boots remembered per node. Two alternating processes are detected after two switches.
const BOOTS_MAX: usize = 4;

/// The recent boots of each peer.
#[derive(Default)]
pub(crate) struct DuplicateNodes(BTreeMap<NodeId, BootHistory>);

#[derive(Default)]
struct BootHistory {
    /// The newest last.
    boots: Vec<Boot>,
    logged_at: Option<Instant>,
}

impl DuplicateNodes {
    /// Checks the connected peers and logs duplicates.
    pub(crate) fn check(&mut self, peers: &[Peer]) {
        for peer in peers
            .iter()
            .filter(|peer| peer.reachability == Reachability::Connected)
        {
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

    /// Records the boot and returns `true` if a duplicate should be reported now.
    fn is_duplicate(&mut self, node: NodeId, boot: Boot, now: Instant) -> bool {
        let history = self.0.entry(node).or_default();
        if history.boots.last() == Some(&boot) {
            return false;
        }

        let has_reappeared = history.boots.contains(&boot);
        history.boots.retain(|other| *other != boot);
        history.boots.push(boot);
        if history.boots.len() > BOOTS_MAX {
            history.boots.remove(0);
        }

        let is_due = history.logged_at.is_none_or(|at| now - at >= LOG_INTERVAL);
        if has_reappeared && is_due {
            history.logged_at = Some(now);
        }
        has_reappeared && is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reappearing_boot_is_reported_as_a_duplicate() {
        let (node, now) = (NodeId(2), Instant::now());
        let mut nodes = DuplicateNodes::default();
        let mut is_duplicate = |boot| nodes.is_duplicate(node, Boot(boot), now);
        assert!(!is_duplicate(1) && !is_duplicate(1), "one process");
        assert!(!is_duplicate(2) && !is_duplicate(3), "restarts");
        assert!(is_duplicate(2), "an earlier boot reappeared");
        assert!(!is_duplicate(3), "the report is rate-limited");
        assert!(nodes.is_duplicate(node, Boot(2), now + LOG_INTERVAL));
        assert!(!nodes.is_duplicate(NodeId(3), Boot(2), now), "another node");
    }
}
