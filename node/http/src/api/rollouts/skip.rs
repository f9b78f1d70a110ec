//! Cancels the executions that wait for absent devices, so that a rollout can continue.

use futures_util::future::try_join_all;
use umbel_actors::rollouts::{ExecutionScope, Listing};
use umbel_core::rollouts::{
    Rollout,
    execution::{ABSENT, Request, Status},
};

use super::{super::Context, LOOKUP_CONCURRENCY};
use crate::problem::Problem;

/// Cancels the released executions whose device is offline or has never connected. Idempotent.
pub(super) async fn cancel_absent(context: &Context, rollout: &Rollout) -> Result<(), Problem> {
    let executions = context.services.fleet.executions()?;
    let mut listing = Listing {
        of: ExecutionScope::Rollout(rollout.id()),
        statuses: vec![Status::Queued, Status::Sent],
        command: None,
        among: None,
        after: None,
        limit: 8 * LOOKUP_CONCURRENCY,
    };
    loop {
        let page = executions.list(listing.clone()).await?;
        let absent = page
            .executions
            .iter()
            .filter(|one| one.code.as_deref() == Some(ABSENT));
        let canceled = absent.map(|one| {
            let request = Request::Cancel {
                source: one.key.source.clone(),
                force: false,
                expected_version: Some(one.version),
                details: None,
            };
            executions.request(&one.key.device, request)
        });
        let canceled: Vec<_> = canceled.collect();
        // The shard owner correctly rejects the cancellation if the device has started since.
        drop(try_join_all(canceled).await?);
        listing.after = page.next;
        if listing.after.is_none() {
            return Ok(());
        }
    }
}
