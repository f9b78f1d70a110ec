//! Cluster-wide routing.
//!
//! Each node advertises its sessions' filters to every other node ([`local`], [`advertise`]) and
//! stores theirs ([`table`]). A publish is sent once to each node that may have a subscriber
//! ([`forward`]). Failed deliveries are retried at the shard's next owner, or when an unreachable
//! node returns ([`deferred`]).
//!
//! # Ordering
//! Messages of one caller reach each receiver in call order, because they are enqueued locally or
//! on the link before the call returns. While a message for a shard or an unreachable node is
//! retried, later ones queue behind it. One exception remains: a message that fails at an unready
//! owner or on a broken link may be overtaken by one sent a moment later.
//!
//! A broadcast, and a message behind it, can fail long after a shard has moved. Later messages for
//! that shard queue until the former owner has responded or is unreachable.
//!
//! # Duplicates
//! A retry carries the same message ID, and the owner remembers recent IDs per shard in memory.
//! After a move or a partial failure, [receipts](crate::broker::receipts) name the sessions to skip.

mod advertise;
mod dedup;
mod deferred;
mod forward;
mod lanes;
mod local;
mod lookups;
mod ownership;
mod progress;
mod retain;
mod serve;
mod settle;
mod table;
#[cfg(test)]
mod tests;
mod will_order;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::sync::{Notify, watch};
use umbel_core::ids::{NodeId, ShardId, Term};
use umbel_storage::Boot;

pub(in crate::broker) use self::{forward::FORWARD_TIMEOUT, lanes::Envelope, table::RemoteMatches};
use super::Routing;
use crate::broker::{
    common::Common,
    peers::routes::{Dest, MessageId},
    retry::RetryPolicy,
};

/// Maximum number of remote filters. A destination that would exceed it gets every message.
const ENTRIES_MAX: usize = 4_000_000;

/// The shards whose durable sessions are fully loaded on this node, with their terms.
pub(crate) type LoadedShards = BTreeMap<ShardId, Term>;

pub(crate) struct Routes {
    node_id: NodeId,
    boot: Boot,
    local_filters: Mutex<local::LocalFilters>,
    /// The latest version of `local`.
    filters_version: watch::Sender<u64>,
    table: RwLock<table::RouteTable>,
    /// Signaled when the table gets stale entries.
    sweep_trigger: Arc<Notify>,
    /// The latest version that each peer has acknowledged.
    acked_versions: watch::Sender<BTreeMap<NodeId, u64>>,
    /// Copy-on-write, so that callers can keep a consistent snapshot.
    loaded_shards: RwLock<Arc<LoadedShards>>,
    retry_queues: lanes::RetryQueues,
    pub(super) recent_deliveries: dedup::RecentDeliveries,
    recent_relays: dedup::RecentRelays,
    topic_queues: retain::TopicQueues,
    retained_lookups: lookups::RetainedLookups,
    deliveries_in_progress: progress::DeliveriesInProgress,
    will_holds: will_order::WillHolds,
    message_counter: AtomicU64,
    /// The routing table has been complete at least once.
    was_complete: AtomicBool,
    /// Every live node and every shard owner is reachable.
    can_reach_all: AtomicBool,
}

impl Routes {
    pub(super) fn new(common: &Common) -> Self {
        let node_id = common.nodes.me();
        let boot = common.nodes.boot();
        let is_standalone = common.is_standalone();
        // A standalone node never receives advertisements.
        let shard_count = if is_standalone {
            0
        } else {
            common.ledger.shards()
        };
        let mut local_filters = local::LocalFilters::default();
        local_filters.claim(Dest::Node(node_id), Term::default());

        Self {
            node_id,
            boot,
            filters_version: watch::Sender::new(local_filters.version()),
            local_filters: Mutex::new(local_filters),
            table: RwLock::new(table::RouteTable::new(node_id, shard_count, ENTRIES_MAX)),
            acked_versions: watch::Sender::default(),
            loaded_shards: RwLock::default(),
            retry_queues: lanes::RetryQueues::default(),
            recent_deliveries: dedup::RecentDeliveries::default(),
            recent_relays: dedup::RecentRelays::default(),
            topic_queues: retain::TopicQueues::default(),
            retained_lookups: lookups::RetainedLookups::default(),
            deliveries_in_progress: progress::DeliveriesInProgress::default(),
            will_holds: Mutex::default(),
            sweep_trigger: Arc::default(),
            message_counter: AtomicU64::new(0),
            was_complete: AtomicBool::new(false),
            can_reach_all: AtomicBool::new(is_standalone),
        }
    }

    /// Allocates a message ID.
    pub(super) fn next_message_id(&self, retry_policy: RetryPolicy) -> MessageId {
        MessageId {
            boot: self.boot,
            count: self.message_counter.fetch_add(2, Ordering::Relaxed)
                + u64::from(retry_policy == RetryPolicy::NeverLegacyClient),
        }
    }

    /// Changes the local subscriptions and wakes the advertisers. Returns the new version.
    fn change_local_filters(&self, change: impl FnOnce(&mut local::LocalFilters)) -> u64 {
        let mut local_filters = self.local_filters.lock();
        change(&mut local_filters);
        let version = local_filters.version();
        drop(local_filters);
        self.filters_version.send_if_modified(|published_version| {
            let is_newer = *published_version < version;
            *published_version = version.max(*published_version);
            is_newer
        });
        version
    }

    /// Changes the table, and starts a sweep if that leaves stale entries.
    fn change_table<R>(&self, change: impl FnOnce(&mut table::RouteTable) -> R) -> R {
        let mut table = self.table.write();
        let is_sweeping = table.has_stale();
        let result = change(&mut table);
        if table.has_stale() && !is_sweeping {
            self.sweep_trigger.notify_one();
        }
        result
    }

    /// Returns whether the shard's durable sessions are loaded on this node.
    fn is_loaded(&self, shard: ShardId) -> bool {
        self.loaded_shards.read().contains_key(&shard)
    }

    /// Returns the table of remote subscriptions.
    pub(super) fn table(&self) -> RwLockReadGuard<'_, table::RouteTable> {
        self.table.read()
    }

    /// Returns a snapshot of the loaded shards.
    pub(super) fn loaded_shards(&self) -> Arc<LoadedShards> {
        Arc::clone(&self.loaded_shards.read())
    }
}

impl Routing {
    /// Returns whether the shard's durable sessions were loaded in its current term. A node that
    /// regains a shard lacks the intervening subscriptions until it reloads them.
    pub(super) fn is_served(&self, loaded_shards: &LoadedShards, shard: ShardId) -> bool {
        let term = self.common.ledger.term(shard);
        term.is_some()
            && (self.common.is_standalone() || loaded_shards.get(&shard) == term.as_ref())
    }
}
