//! Extends the grace period of a failed gateway's clients while the cluster turns connects away.
//!
//! A node often rejects a client before it knows the client's ID. So it notifies all owners that it
//! rejects connects, and every grace period starts again after the clients' backoff.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tracing::debug;
use umbel_core::{ids::NodeId, time::Tick};

use crate::{
    fleet::LocalFleet,
    model::Refused,
    router::Inner,
    rpc::{Rpc, route::Route},
    tasks::{Next, Task, TaskHandle},
};

/// A client is offline after this many grace periods, however long the overload lasts.
const GRACE_PERIODS_MAX: u32 = 10;
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);

/// The last time at which any node rejected a connect for lack of capacity.
#[derive(Debug, Default)]
pub(crate) struct LastRejection(Mutex<Option<Tick>>);

impl LastRejection {
    fn record(&self, now: Tick) {
        *self.0.lock() = Some(now);
    }

    /// Returns the time that is left to a client whose first grace period has ended.
    pub(crate) fn remaining_grace(
        &self,
        grace_period: Duration,
        lost_for: Duration,
        now: Tick,
    ) -> Option<Duration> {
        let rejected_at = (*self.0.lock())?;
        let since_rejection = now - rejected_at;
        // With exponential backoff, a client pauses for about as long as it has been trying.
        let backoff = lost_for.saturating_sub(since_rejection);
        let remaining = (grace_period + backoff).saturating_sub(since_rejection);
        let bound = grace_period.saturating_mul(GRACE_PERIODS_MAX);
        let remaining = remaining.min(bound.saturating_sub(lost_for));
        (!remaining.is_zero()).then_some(remaining)
    }
}

/// Reports that the sender has rejected a connect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRejection;

impl Rpc for RecordRejection {
    type Reply = ();

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let common = &fleet.common;
        common.last_rejection.record(common.clock.tick());
        Ok(())
    }
}

pub(super) fn spawn_notices(inner: Arc<Inner>) -> TaskHandle {
    let rejections = inner.fleet.common.config.shedder.connect_rejections();
    let task = Task::new("rejection_notices").delayed().on(rejections);
    task.spawn(inner, |inner| {
        Box::pin(async {
            notify_owners(inner);
            sleep(NOTICE_INTERVAL).await;
            Ok(Next::Scheduled)
        })
    })
}

fn notify_owners(inner: &Inner) {
    let common = &inner.fleet.common;
    common.last_rejection.record(common.clock.tick());

    let mut owners = BTreeSet::new();
    for shard in inner.fleet.shards.iter() {
        if let Route::Remote(owner) = inner.find_route(shard)
            && owners.insert(owner.node)
            && let Err(error) = inner.notify(owner.node, RecordRejection)
        {
            debug!(%error, "cannot report rejected connects");
        }
    }
}
