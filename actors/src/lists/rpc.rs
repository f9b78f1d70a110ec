//! What nodes say to each other about the lists that devices hold.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};
use umbel_core::{
    ids::{NodeId, ShardId},
    lists::{Content, Diff, ListId, Revision},
    sites::Replica,
};

use super::owner;
use crate::{
    fleet::LocalFleet,
    model::Refused,
    responses,
    rpc::{Rpc, Target, macros::requests},
    shard::Shard,
};

requests! {
    pub enum ListRequest -> ListResponse {
        List(ListCall) since V0_2,
        FindEntry(FindEntry) since V0_2,
    }
}

responses! {
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum ListResponse {
        /// It is committed; or which bound is reached.
        Changed(Result<Changed, String>),
        /// What the device lacks, and what it has then.
        Diff((Diff, Summary)),
        /// Bodies.
        Read(Vec<String>),
        /// Entries.
        Page((Vec<(String, Revision)>, Summary)),
        /// Lists.
        Lists(Vec<ListId>),
    }
}

/// An entry of a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Its model and digest.
    pub content: Content,
    /// What devices get: a JSON object.
    pub body: String,
}

/// What is wanted of one list. The order is part of the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListOperation {
    /// All of these changes or none; `None` removes. What is so already changes nothing.
    Change {
        /// By id.
        entries: BTreeMap<String, Option<Entry>>,
        /// It was sent before, and may have been applied.
        again: bool,
    },
    /// Gives an entry a new version, so that all devices get it again.
    Touch(String),
    /// What a device lacks.
    Diff {
        /// The version that it has; `None` if it begins anew.
        since: Option<u64>,
        /// The model that it wants.
        model: Option<String>,
    },
    /// The bodies of those of these entries that are there.
    Read(Vec<String>),
    /// Entries in the order of ids.
    Page {
        /// After this one; empty for the first.
        after: String,
        /// At most so many.
        limit: u32,
    },
    /// Takes in what the other end of the site's link has of some entries; those without a replica are only looked at.
    Sync(BTreeMap<String, Option<Replica>>),
}

/// What a change did.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changed {
    /// Of the list, after it.
    pub version: u64,
    /// Entries that are new.
    pub added: Vec<String>,
    /// Entries that were different.
    pub replaced: Vec<String>,
    /// Entries that are gone.
    pub removed: Vec<String>,
}

/// A list as a whole, or its part of one model.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// Of its last change.
    pub version: u64,
    /// Its entries.
    pub total: u64,
    /// `sha256:` and 64 hexadecimal digits.
    pub checksum: String,
}

/// To the owner of the shard of a list's site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListCall {
    pub list: ListId,
    pub operation: ListOperation,
}

impl Rpc for ListCall {
    type Reply = ListResponse;

    fn target(&self) -> Target<'_> {
        Target::key(self.list.site.as_str())
    }

    fn is_write(&self) -> bool {
        matches!(
            self.operation,
            ListOperation::Change { .. } | ListOperation::Touch(_)
        )
    }

    fn mark_retry(&mut self) {
        if let ListOperation::Change { again, .. } = &mut self.operation {
            *again = true;
        }
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let shard = fleet.shard_of_key(&self.list.site);
        Box::pin(owner::of_list(shard, self.list, self.operation)).await
    }
}

/// Which lists of some shards have an entry of this id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindEntry {
    pub shards: Vec<ShardId>,
    pub id: String,
}

impl Rpc for FindEntry {
    type Reply = Vec<ListId>;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let read = move |shards: &[Arc<Shard>]| owner::holding(shards, &self.id);
        fleet.read_all(&self.shards, read).await
    }
}
