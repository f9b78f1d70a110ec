//! Fetches the report of a node behind a cut link through a third node, so that all nodes give the
//! same answer to whether a node is safe to stop.

use serde::{Deserialize, Serialize};
use umbel_core::ids::NodeId;

use super::{
    report::NodeReport,
    rpc::NodeRpc,
    service::{ClusterService, GetReport, REPORT_TIMEOUT},
    views::ClusterObservation,
};

/// Reads the report of this peer of the receiver.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RelayReport(pub(crate) NodeId);

impl NodeRpc for RelayReport {
    type Reply = NodeReport;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        cluster.call(self.0, GetReport, REPORT_TIMEOUT).await
    }
}

impl ClusterService {
    pub(super) async fn observe_via_relays(&self) -> ClusterObservation {
        let mut observation = self.observe_cluster().await;
        let reachable_nodes: Vec<_> = observation.reports.keys().copied().collect();

        for node in self.peer_ids() {
            if reachable_nodes.contains(&node) || observation.is_linked(observation.node_id, node) {
                continue;
            }
            let relay = reachable_nodes
                .iter()
                .copied()
                .find(|relay| observation.is_linked(*relay, node));
            if let Some(relay) = relay
                && let Ok(report) = self.call(relay, RelayReport(node), REPORT_TIMEOUT).await
            {
                observation.reports.insert(node, report);
            }
        }
        observation
    }
}
