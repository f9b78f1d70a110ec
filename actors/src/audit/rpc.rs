//! Requests for the audit log.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use umbel_core::{
    audit,
    ids::{NodeId, ShardId},
};

use super::owner;
use crate::{
    fleet::LocalFleet,
    model::{EntryPage, Refused},
    rpc::{Rpc, Target},
    shard::Shard,
};

/// Keep entries of the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendAudit {
    /// In which shard.
    pub shard: ShardId,
    /// Them.
    pub entries: Vec<audit::Entry>,
}

impl Rpc for AppendAudit {
    type Reply = ();

    fn target(&self) -> Target<'_> {
        Target::Shard(self.shard)
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.append_audit(self.shard, &self.entries).await
    }
}

/// Deletes the provisional entry of a request that changed nothing. Idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithdrawAudit {
    pub shard: ShardId,
    pub id: audit::AuditId,
}

impl Rpc for WithdrawAudit {
    type Reply = ();

    fn target(&self) -> Target<'_> {
        Target::Shard(self.shard)
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.withdraw_audit(self.shard, self.id).await
    }
}

/// An audit log query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListAudit {
    pub shards: Vec<ShardId>,
    pub filter: audit::Filter,
    pub before: Option<audit::AuditId>,
    pub limit: u32,
}

impl Rpc for ListAudit {
    type Reply = EntryPage;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let read = move |shards: &[Arc<Shard>]| {
            owner::page(shards, &self.filter, self.before, self.limit as usize)
        };
        fleet.read_all(&self.shards, read).await
    }
}
