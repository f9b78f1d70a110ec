//! Keeps a stage from being overfilled by a release that is missing from the counts.

use umbel_core::ids::Term;

use super::client::Executions;
use crate::model::Refused;

/// Tracks whether a release of one rollout may still be in progress: one that timed out, or one of an
/// earlier driver. The driver must not give its share of the stage to other shards.
#[derive(Debug, Default)]
pub struct ReleaseFence {
    /// The driver's term, if all releases so far have completed.
    settled_term: Option<Term>,
}

impl ReleaseFence {
    /// Returns `true` if the counts that the caller has read include every release. Otherwise waits for
    /// the open ones, and the caller must read the counts again.
    pub async fn check(
        &mut self,
        executions: &Executions,
        rollout_id: u64,
    ) -> Result<bool, Refused> {
        let term = executions.driver_term()?;
        if self.settled_term == Some(term) {
            return Ok(true);
        }

        // An owner commits its requests in order.
        let shards = executions.0.local().shards.iter();
        let quotas: Vec<_> = shards.map(|shard| (shard.id, 0)).collect();
        executions.release(rollout_id, &quotas).await?;
        self.settled_term = Some(term);
        Ok(false)
    }

    /// Records the result of a release. Returns whether it succeeded.
    pub const fn record(&mut self, result: Result<(), Refused>) -> bool {
        if result.is_err() {
            self.settled_term = None;
        }
        result.is_ok()
    }
}
