//! A new owner asks the other nodes for wills that one of them may have published ([`crate::bookkeeping::wills`]).

use std::{collections::HashSet, time::Duration};

use futures_util::future::join_all;
use tokio::time::Instant;
use tracing::debug;
use umbel_core::ids::NodeId;
use umbel_storage::nodes::Reach;

use super::rpc::FindPublishedWills;
use crate::{bookkeeping::wills::WillId, router::Inner};

/// A publication that is under way ends within this: eight seconds if a subscriber's shard has no owner meanwhile. A node
/// that is gone is known to be after three.
const ASK_WITHIN: Duration = Duration::from_secs(10);
/// Before a node that did not answer is asked again.
const RETRY: Duration = Duration::from_millis(250);
/// Wills in one question: 40 bytes each.
const PART: usize = 1_000;

impl Inner {
    /// Which of these wills other nodes published. Waits for nodes that may come back, not for those that are gone.
    pub(super) async fn ask_all_for_wills(&self, wills: Vec<WillId>) -> HashSet<WillId> {
        if !self.supports::<FindPublishedWills>() {
            return HashSet::new();
        }
        let until = Instant::now() + ASK_WITHIN;
        let peers = self.nodes.peers();
        let asked = peers.iter().flat_map(|peer| {
            let parts = wills.chunks(PART);
            parts.map(|part| self.ask_wills(peer.node, part.to_vec(), until))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn ask_wills(&self, node: NodeId, wills: Vec<WillId>, until: Instant) -> Vec<WillId> {
        let request = FindPublishedWills { wills };
        loop {
            let peers = self.nodes.peers();
            let peer = peers.iter().find(|peer| peer.node == node);
            if peer.is_none_or(|peer| peer.reach == Reach::Gone) {
                return Vec::new();
            }
            let within = until.saturating_duration_since(Instant::now());
            match self.call_node(node, request.clone(), within).await {
                Ok(Ok(wills)) => return wills,
                Ok(Err(why)) => {
                    debug!(%node, error = %why, "a node rejected a query for published wills");
                    return Vec::new();
                },
                Err(why) => debug!(%node, error = %why, "cannot query published wills"),
            }
            if Instant::now() + RETRY >= until {
                return Vec::new();
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}
