//! Sends the spools and dead letters of a leaving node to its heir.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use umbel_core::ids::{Name, NodeId};

use crate::cluster::{ClusterService, rpc::NodeRpc};

/// Allows for a sync on a busy disk.
const RPC_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns once every spool is empty.
pub(crate) async fn run(cluster: &ClusterService, successor: NodeId) -> Result<(), String> {
    let sinks = &cluster.0.sinks;
    while let Some((sink, creation_revision, mut backlog)) = sinks.backlog().await? {
        let request = AcceptRecords {
            sink: sink.clone(),
            creation_revision,
            records: std::mem::take(&mut backlog.records),
            are_dead_letters: backlog.are_dead_letters,
        };
        let result = cluster.call(successor, request, RPC_TIMEOUT).await;
        result.map_err(|error| format!("sink `{sink}`: {error}"))?;
        backlog.remove().await?;

        let statuses = sinks.statuses().into_values();
        let remaining: u64 = statuses
            .map(|status| status.waiting + status.dead_letters)
            .sum();
        let progress = format!("sink records move to node {successor}: {remaining} left");
        cluster.0.handover.report(progress);
    }
    Ok(())
}

/// Stores records durably in the receiver's spool. The reply is their number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AcceptRecords {
    pub(crate) sink: Name,
    /// The sink's revision at creation. A later sink with the same name must not get the records.
    #[serde(rename = "created")]
    pub(crate) creation_revision: u64,
    pub(crate) records: Vec<Bytes>,
    pub(crate) are_dead_letters: bool,
}

impl NodeRpc for AcceptRecords {
    type Reply = u64;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        if cluster.is_leaving() {
            return Err("that node is being removed too".to_owned());
        }
        let count = self.records.len() as u64;
        let accepted = cluster.0.sinks.accept(
            &self.sink,
            self.creation_revision,
            self.records,
            self.are_dead_letters,
        );
        Box::pin(accepted).await.map(|()| count)
    }
}
