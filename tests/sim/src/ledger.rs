//! A ledger that can hide the outcome of writes. Raft alone almost never reports an unknown outcome
//! for a write that is lost while its term continues, although the trait allows it.

use std::sync::{Arc, atomic::Ordering};

use umbel_cluster::Shards;
use umbel_core::ids::{ShardId, Term};
use umbel_storage::{
    Ledger, Pairs, ProposeError, ReadError, Receipt, Table, Write, ledger::TransferHook,
};

use crate::machine::Process;

pub(crate) struct FaultyLedger {
    pub(crate) shards: Arc<Shards>,
    pub(crate) process: Arc<Process>,
}

impl Ledger for FaultyLedger {
    fn propose(&self, shard: ShardId, term: Term, writes: Vec<Write>) -> Receipt {
        if !self.process.hides_outcomes.load(Ordering::Relaxed) || rand::random_bool(0.6) {
            return self.shards.propose(shard, term, writes);
        }
        if rand::random() {
            drop(self.shards.propose(shard, term, writes));
        }
        Receipt::ready(Err(ProposeError::Unknown))
    }

    fn shards(&self) -> u16 {
        self.shards.shards()
    }

    fn term(&self, shard: ShardId) -> Option<Term> {
        self.shards.term(shard)
    }

    fn leads(&self, shard: ShardId) -> bool {
        self.shards.leads(shard)
    }

    fn hosts(&self, shard: ShardId) -> bool {
        self.shards.hosts(shard)
    }

    fn set_transfer_hook(&self, hook: TransferHook) {
        self.shards.set_transfer_hook(hook);
    }

    fn get(&self, shard: ShardId, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.shards.get(shard, table, key)
    }

    fn scan(
        &self,
        shard: ShardId,
        table: Table,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Pairs, ReadError> {
        self.shards.scan(shard, table, prefix, after, limit)
    }
}
