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
        fleet.note(self.shard, &self.entries).await
    }
}

/// A look into the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListAudit {
    /// In which shards.
    pub shards: Vec<ShardId>,
    /// Which entries.
    pub filter: audit::Filter,
    /// Before this one.
    pub before: Option<audit::Stamp>,
    /// At most so many.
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
