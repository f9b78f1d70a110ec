//! Requests to nodes about erasures.

use serde::{Deserialize, Serialize};
use umbel_core::{ids::NodeId, streams::Erasure};

use crate::cluster::{ClusterService, rpc::NodeRpc};

/// Adds a committed erasure to the node's copy of the log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AnnounceErasure(pub(crate) Erasure);

impl NodeRpc for AnnounceErasure {
    type Reply = bool;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        cluster.0.fleet.erasures().write().insert(self.0);
        let result = cluster.0.history.empty_log.set(false).await;
        result.map_err(|error| error.to_string())?;
        Ok(true)
    }
}

/// Requests the position in the log up to which the history that `origin` recorded, and its
/// archive, are purged.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetPurged {
    pub(crate) origin: NodeId,
    /// The caller purges ClickHouse. Nodes can differ during a change of the configuration.
    pub(crate) covers_clickhouse: bool,
}

impl NodeRpc for GetPurged {
    type Reply = u64;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        let history = &cluster.0.history;
        let is_responsible = cluster.history_maintainer(self.origin) == Some(cluster.0.nodes.me());
        // A spool can hold erased reports.
        if !is_responsible
            || history.has_stranded_spool
            || history
                .clickhouse()
                .is_some_and(|clickhouse| clickhouse.has_backlog() || !self.covers_clickhouse)
        {
            return Ok(0);
        }

        history.disabled_stores.ensure_empty().await?;
        let store = cluster.local_store_of(self.origin).await?;
        let store_position = store.map_or(u64::MAX, |store| store.purged());
        let archive = history.archive.as_ref();
        Ok(archive.map_or(store_position, |archive| {
            store_position.min(archive.purged_position(self.origin))
        }))
    }
}
