//! Redundancy of shards: the replica count, and the repair after a permanent loss of quorum.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    cluster::{Command, Loss, SkipReason},
    ids::{NodeId, ShardId},
    time::Timestamp,
};
use umbel_storage::{Ledger, ReadError, Table, spawn_blocking, versions};
use utoipa::ToSchema;

use super::{ClusterService, OperatorError, rpc::NodeRpc};
use crate::time::Moment;

/// Time for which a dry run searches the surviving replicas for their last changes.
const SCAN_TIMEOUT: Duration = Duration::from_secs(10);
const SCAN_PAGE_SIZE: usize = 256;

/// The effect of a repair.
#[derive(Debug, Serialize, ToSchema)]
pub struct RepairReport {
    /// The banned nodes. Their history, attachments on disk, undelivered sink records and dead letters are lost.
    pub lost_nodes: Vec<u64>,
    /// The shards that are rebuilt. All other shards keep their data.
    pub shards: Vec<RepairedShard>,
    /// The unavailable shards that this request does not change.
    pub skipped: Vec<SkippedShard>,
}

/// A shard that a repair leaves out.
#[derive(Debug, Serialize, ToSchema)]
pub struct SkippedShard {
    /// The shard number.
    pub id: u16,
    /// Whether an earlier repair is rebuilding the shard.
    pub in_progress: bool,
    /// The reason, and what to do.
    pub why: String,
}

impl SkippedShard {
    fn new(id: u16, reason: SkipReason) -> Self {
        let message = match reason {
            SkipReason::InProgress => {
                "an earlier repair is rebuilding it: see `umbel ctl shard list --trouble`"
            },
            SkipReason::NoReplica => {
                "no intact replica survives: restore a backup, or repair with --allow-empty"
            },
            SkipReason::StoppedReplica => {
                "a replica does not run: fix the cause that `umbel ctl node list` shows, restart that node, and repair again"
            },
        };

        Self {
            id,
            in_progress: reason == SkipReason::InProgress,
            why: message.to_owned(),
        }
    }
}

/// A shard that a repair rebuilds.
#[derive(Debug, Serialize, ToSchema)]
pub struct RepairedShard {
    /// The shard number.
    pub id: u16,
    /// The node with the best surviving replica. Null if no replica survives.
    pub source: Option<u64>,
    /// The data that may be lost.
    pub loss: RepairLoss,
    /// The last change of a shadow or of presence in the surviving replica. Only a dry run reads it. Null if unknown.
    pub last_change_at: Option<Moment>,
}

/// The data that a rebuilt shard may lose.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RepairLoss {
    /// The writes that only the lost nodes had stored.
    RecentWrites,
    /// Any amount, because the surviving replica was still catching up.
    Unknown,
    /// Everything. The shard starts empty.
    All,
}

/// Reads the time of the last change in the receiver's replica of a shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetLastChange(pub(crate) ShardId);

impl NodeRpc for GetLastChange {
    type Reply = Option<Timestamp>;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        let shards = Arc::clone(&cluster.0.shards);
        let scan = spawn_blocking(move || last_change(&*shards, self.0)).await;
        scan.map_err(|panic| panic.to_string())?
            .map_err(|error| error.to_string())
    }
}

/// Scans the rows, because Raft entries have no time.
fn last_change(ledger: &dyn Ledger, shard: ShardId) -> Result<Option<Timestamp>, ReadError> {
    let mut last_changed_at = Timestamp::default();
    for table in [Table::Shadow, Table::Device, Table::Connection] {
        let mut page = ledger.scan(shard, table, &[], None, SCAN_PAGE_SIZE)?;
        while let Some((last_key, _)) = page.last() {
            for (key, row) in &page {
                last_changed_at =
                    last_changed_at.max(versions::changed_at(table, key, row).unwrap_or_default());
            }
            page = ledger.scan(shard, table, &[], Some(last_key), SCAN_PAGE_SIZE)?;
        }
    }
    Ok((last_changed_at > Timestamp::default()).then_some(last_changed_at))
}

impl ClusterService {
    /// Bans the lost nodes, and starts to rebuild the shards that have no quorum without them.
    pub fn repair(
        &self,
        lost: BTreeSet<NodeId>,
        allow_empty: bool,
        is_dry_run: bool,
    ) -> BoxFuture<'_, Result<RepairReport, OperatorError>> {
        Box::pin(async move {
            let plan = self.0.control_plane.plan_repair(lost, allow_empty).await?;
            let shards = plan.shards.iter().map(|(shard, rebuild)| RepairedShard {
                id: shard.0,
                source: (rebuild.loss != Loss::All).then_some(rebuild.source.0),
                loss: match rebuild.loss {
                    Loss::RecentWrites => RepairLoss::RecentWrites,
                    Loss::Unknown => RepairLoss::Unknown,
                    Loss::All => RepairLoss::All,
                },
                last_change_at: None,
            });

            let mut report = RepairReport {
                lost_nodes: plan.lost_nodes.iter().map(|node| node.0).collect(),
                shards: shards.collect(),
                skipped: plan
                    .skipped
                    .iter()
                    .map(|(shard, reason)| SkippedShard::new(shard.0, *reason))
                    .collect(),
            };

            if is_dry_run {
                self.add_last_changes(&mut report.shards).await;
            } else {
                self.0
                    .control_plane
                    .command(Command::Repair(Box::new(plan)))
                    .await?;
                tracing::warn!(lost = ?report.lost_nodes, shards = report.shards.len(), "an operator started a repair");
            }
            Ok(report)
        })
    }

    async fn add_last_changes(&self, shards: &mut [RepairedShard]) {
        let deadline = Instant::now() + SCAN_TIMEOUT;
        for shard in shards {
            let Some(source) = shard.source.map(NodeId) else {
                continue;
            };
            let request = self.call(source, GetLastChange(ShardId(shard.id)), SCAN_TIMEOUT);
            let Ok(response) = timeout_at(deadline, request).await else {
                return;
            };
            shard.last_change_at = response.ok().flatten().map(Moment);
        }
    }

    /// Returns the number of repairs. Each may have undone changes that a client has seen.
    pub fn repair_count(&self) -> u32 {
        self.0.control_plane.map().repairs.count
    }

    /// Returns the number of repairs, or `None` during a repair.
    pub(crate) fn completed_repairs(&self) -> Option<u32> {
        let map = self.0.control_plane.map();
        let is_done = map.repairs.shards.values().all(|rebuild| rebuild.is_done);
        is_done.then_some(map.repairs.count)
    }

    /// Sets the number of replicas per shard. The replicas are added or removed in the background.
    pub async fn set_replicas(&self, count: u8) -> Result<(), OperatorError> {
        self.0
            .control_plane
            .command(Command::SetReplicas { count })
            .await
    }

    /// Counts the Raft groups that this node waits for before it is ready. `None` while that is unknown.
    /// `is_new_node` means that the node has never been ready.
    pub async fn missing_replicas(&self, is_new_node: bool) -> Option<usize> {
        let roles = self
            .0
            .control_plane
            .map()
            .nodes
            .get(&self.0.nodes.me())?
            .profile
            .roles;
        if !roles.shards && !roles.voter {
            return Some(0);
        }
        self.observe_cluster().await.missing_replicas(is_new_node)
    }
}

#[cfg(test)]
mod tests {
    use umbel_core::shadow::StoredShadow;
    use umbel_storage::{Write, memory::MemoryLedger, record::encode_shadow};

    use super::*;

    #[tokio::test]
    async fn the_last_change_is_the_latest_of_all_pages() {
        let ledger = MemoryLedger::new(1);
        let shard = ShardId(0);
        assert_eq!(last_change(&ledger, shard).unwrap(), None);

        let mut writes = vec![versions::put_floor(1).unwrap()];
        for number in 0..600_u64 {
            let shadow = StoredShadow {
                updated_at: Timestamp::from_millis(number % 400),
                ..StoredShadow::default()
            };
            writes.push(Write::put(
                Table::Shadow,
                number.to_be_bytes(),
                encode_shadow(&shadow).unwrap(),
            ));
        }
        let term = ledger.term(shard).unwrap();
        ledger.propose(shard, term, writes).await.unwrap();
        assert_eq!(
            last_change(&ledger, shard).unwrap(),
            Some(Timestamp::from_millis(399))
        );
    }
}
