//! The ends of the shards' logs. All readers of a node share one request for them.

use std::{sync::Arc, time::Duration};

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use tokio::time::Instant;
use umbel_actors::{
    FleetRouter,
    changes::{ByShard, Start},
};
use umbel_core::changes::Position;

/// Every waiting reader drives the request, so a stalled reader blocks no other.
type Request = Shared<BoxFuture<'static, ByShard<Position>>>;

pub(crate) struct Heads {
    router: FleetRouter,
    latest: Mutex<Option<Sample>>,
}

struct Sample {
    requested_at: Instant,
    request: Request,
}

impl Heads {
    pub(super) fn new(router: FleetRouter) -> Arc<Self> {
        Arc::new(Self {
            router,
            latest: Mutex::new(None),
        })
    }

    /// Asks the owners only if the previous request is complete and older than `age_max`.
    pub(crate) fn get(&self, age_max: Duration) -> Request {
        let mut latest = self.latest.lock();
        if let Some(sample) = latest.as_ref()
            && (sample.request.peek().is_none() || sample.requested_at.elapsed() < age_max)
        {
            return sample.request.clone();
        }

        let router = self.router.clone();
        let request = async move { read_heads(&router).await }.boxed().shared();
        *latest = Some(Sample {
            requested_at: Instant::now(),
            request: request.clone(),
        });
        request
    }
}

/// Empty while the log is off.
pub(super) async fn read_heads(router: &FleetRouter) -> ByShard<Position> {
    match router.change_log() {
        Ok(log) => log.positions(Start::Now).await,
        Err(_off) => Vec::new(),
    }
}
