//! Moves the filters of a shard between the local router and the routing table, in slices.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::task::yield_now;
use umbel_actors::tasks::{Next, Task};
use umbel_core::ids::{ShardId, Term};

use super::{Routing, local::Route};
use crate::broker::peers::routes::Dest;

/// Filters that are copied under one lock.
const FILTERS_PER_LOCK: usize = 512;
/// Pause between two slices of a sweep, in which publishers get the table's lock.
const SWEEP_PAUSE: Duration = Duration::from_millis(5);

impl Routing {
    pub(super) fn start_route_sweeps(&self) {
        let routing = Weak::clone(&self.weak_self);
        let sweep = move || {
            let Some(routing) = routing.upgrade() else {
                return Next::Stop;
            };
            let mut table = routing.routes.table.write();
            if !table.has_stale() {
                return Next::Scheduled;
            }
            table.sweep();
            Next::After(SWEEP_PAUSE)
        };

        Task::new("mqtt_route_sweep")
            .on(Arc::clone(&self.routes.sweep_trigger))
            .spawn_fn(sweep)
            .detach();
    }

    /// Records that all durable sessions of a shard are loaded in this term.
    pub(crate) fn shard_ready(&self, shard: ShardId, term: Term) {
        Arc::make_mut(&mut *self.routes.loaded_shards.write()).insert(shard, term);
        self.routes
            .change_table(|table| table.on_shard_gained(shard, term));
        self.routes
            .change_local_filters(|local| local.claim(Dest::Shard(shard), term));
    }

    /// Prepares to unload the durable sessions of a shard. Until a filter is in the table, a message
    /// finds the local session, fails to commit, and is retried at the next owner.
    pub(crate) async fn shard_lost(&self, shard: ShardId) {
        if !self.routes.is_loaded(shard) {
            return;
        }
        let dest = Dest::Shard(shard);
        self.routes
            .change_local_filters(|local| local.remove_claim(dest));
        let mut after = None;
        while let Some(last) = self.copy_to_table(shard, after.as_ref()) {
            after = Some(last);
            yield_now().await;
        }

        Arc::make_mut(&mut *self.routes.loaded_shards.write()).remove(&shard);
        self.routes.recent_deliveries.forget(dest);
        self.common.receipts.unload(shard);
        let mut after = String::new();
        while let Some(last) = self.retained.unload_shard(shard, &after) {
            after = last;
            yield_now().await;
        }
        tracing::debug!(%shard, "unloading sessions");
    }

    /// Copies one slice. Returns its last route if there may be more.
    fn copy_to_table(&self, shard: ShardId, after: Option<&Route>) -> Option<Route> {
        let local = self.routes.local_filters.lock();
        let routes = || local.filters_of(Dest::Shard(shard), after);
        self.routes
            .change_table(|table| table.on_shard_lost(shard, routes().take(FILTERS_PER_LOCK)));
        routes()
            .nth(FILTERS_PER_LOCK - 1)
            .map(|(last, _)| last.clone())
    }
}
