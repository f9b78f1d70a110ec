//! Who may be removed at once.

use std::sync::Arc;

use umbel_core::{
    cluster::{ClusterMap, Decision, NodeState, Rejected, Release, Row},
    ids::NodeId,
    placement::needs,
};

use super::{
    driver::{Memory, observe},
    messages::Answer,
    service::Inner,
};

impl Inner {
    /// Refuses to remove a node at once that a group cannot do without: a node ends when it learns that it is removed, and
    /// votes no more, not even to be let go. `None` if it may go.
    ///
    /// While a cluster grows, most groups have two voters for a while.
    pub(super) async fn needed(
        self: &Arc<Self>,
        map: &ClusterMap,
        decision: &Decision,
        node: NodeId,
    ) -> Option<Answer> {
        let goes = decision.rows.iter().any(
            |row| matches!(row, Row::Node(id, row) if *id == node && row.state == NodeState::Removed),
        );
        if !goes {
            return None;
        }
        let observed = observe(self, map, &mut Memory::default()).await;
        let groups = needs(map, &observed, node).len();
        if groups == 0 {
            return None;
        }
        let refused = Rejected::Needed { node, groups };
        Some(if map.oldest_release() >= Release::V0_2 {
            Answer::Decided(Err(refused))
        } else {
            Answer::Failed(refused.to_string())
        })
    }
}
