//! A replica of the meta group whose reads can lag behind its commits, as on a follower.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::sync::watch;
use umbel_cluster::{
    Health, RebuildRequest, Shards,
    link::BoxFuture,
    meta::{Groups, Members, ShardGroups},
};
use umbel_core::{
    cluster::ReplicaState,
    ids::{NodeId, ShardId, Term},
};
use umbel_storage::{Ledger, Pairs, ReadError, Receipt, Table, Write};

type Rows = BTreeMap<(Table, Vec<u8>), Option<Vec<u8>>>;
type Completion = BoxFuture<'static, Result<(), String>>;

pub struct LaggingReplica {
    groups: ShardGroups,
    frozen_rows: Mutex<Option<Rows>>,
}

impl LaggingReplica {
    pub fn new(shards: &Arc<Shards>) -> Arc<Self> {
        Arc::new(Self {
            groups: ShardGroups(Arc::clone(shards)),
            frozen_rows: Mutex::default(),
        })
    }

    /// While `request` runs, each row keeps the value of its first read.
    pub async fn lag_during<T>(&self, request: impl Future<Output = T>) -> T {
        *self.frozen_rows.lock() = Some(Rows::new());
        let output = request.await;
        *self.frozen_rows.lock() = None;
        output
    }
}

impl Ledger for LaggingReplica {
    fn shards(&self) -> u16 {
        self.groups.shards()
    }

    fn term(&self, shard: ShardId) -> Option<Term> {
        self.groups.term(shard)
    }

    fn propose(&self, shard: ShardId, term: Term, writes: Vec<Write>) -> Receipt {
        self.groups.propose(shard, term, writes)
    }

    fn get(&self, shard: ShardId, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        let current = self.groups.get(shard, table, key)?;
        Ok(match &mut *self.frozen_rows.lock() {
            Some(rows) => rows.entry((table, key.to_vec())).or_insert(current).clone(),
            None => current,
        })
    }

    fn scan(
        &self,
        shard: ShardId,
        table: Table,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Pairs, ReadError> {
        self.groups.scan(shard, table, prefix, after, limit)
    }
}

impl Groups for LaggingReplica {
    fn hosted(&self) -> Vec<ShardId> {
        self.groups.hosted()
    }

    fn host(&self, shard: ShardId) -> Completion {
        self.groups.host(shard)
    }

    fn retire(&self, shard: ShardId) -> Completion {
        self.groups.retire(shard)
    }

    fn rebuild(&self, request: RebuildRequest) -> Completion {
        self.groups.rebuild(request)
    }

    fn replica_states(&self) -> BTreeMap<ShardId, ReplicaState> {
        self.groups.replica_states()
    }

    fn change_members(
        &self,
        shard: ShardId,
        voters: BTreeSet<NodeId>,
        learners: BTreeSet<NodeId>,
    ) -> Completion {
        self.groups.change_members(shard, voters, learners)
    }

    fn transfer(&self, shard: ShardId, to: NodeId) -> Completion {
        self.groups.transfer(shard, to)
    }

    fn members(&self, shard: ShardId) -> Option<Members> {
        self.groups.members(shard)
    }

    fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.groups.leader(shard)
    }

    fn health(&self) -> Health {
        self.groups.health()
    }

    fn applied(&self, shard: ShardId) -> Option<watch::Receiver<u64>> {
        self.groups.applied(shard)
    }
}
