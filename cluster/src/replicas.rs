//! Local replicas.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicBool},
};

use arc_swap::ArcSwap;
use umbel_core::ids::ShardId;

use crate::shard::Shard;

/// Local replicas by shard. Read on every request, and changed only with the shard map.
#[derive(Default)]
pub(crate) struct LocalReplicas {
    shards: ArcSwap<BTreeMap<ShardId, Arc<Shard>>>,
    /// Set while the maintenance task may stop replicas and start them again.
    pub(crate) is_restarting: AtomicBool,
}

impl LocalReplicas {
    pub(crate) fn all(&self) -> Arc<BTreeMap<ShardId, Arc<Shard>>> {
        self.shards.load_full()
    }

    pub(crate) fn get(&self, shard: ShardId) -> Option<Arc<Shard>> {
        self.shards.load().get(&shard).cloned()
    }

    /// Calls `f` with a replica. Cheaper than [`LocalReplicas::get`].
    pub(crate) fn with<T>(&self, shard: ShardId, f: impl FnOnce(&Arc<Shard>) -> T) -> Option<T> {
        self.shards.load().get(&shard).map(f)
    }

    /// Adds a replica unless the shard already has one.
    pub(crate) fn add(&self, shard: &Arc<Shard>) {
        self.shards.rcu(|replicas| {
            let mut replicas = BTreeMap::clone(replicas);
            replicas
                .entry(shard.id)
                .or_insert_with(|| Arc::clone(shard));
            replicas
        });
    }

    pub(crate) fn remove(&self, shard: ShardId) -> Option<Arc<Shard>> {
        let previous = self.shards.rcu(|replicas| {
            let mut replicas = BTreeMap::clone(replicas);
            replicas.remove(&shard);
            replicas
        });
        previous.get(&shard).cloned()
    }
}
