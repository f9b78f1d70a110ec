//! Removes erased shadow values from the stored audit entries. Any shard can hold any entry, so one
//! pass reads all of them, and covers all erasures from before its start.

use std::time::Duration;

use tokio::time::Instant;
use umbel_core::{audit::AuditId, ids::ShardId};
use umbel_storage::Ledger as _;

use super::{Erasures, task::end_of_pause};

/// A run of the task starts no page after this time.
const RUN_BUDGET: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct AuditRedaction {
    /// The position of the last finished pass.
    completed_position: u64,
    /// The position of the current pass.
    target_position: u64,
    /// The unfinished shards of the current pass, with their cursors.
    remaining_shards: Vec<(ShardId, Option<AuditId>)>,
    paused_until: Option<Instant>,
}

impl AuditRedaction {
    /// Returns the position up to which no entry has erased values.
    pub(super) async fn run(&mut self, erasures: &Erasures) -> u64 {
        let started_at = Instant::now();
        if self.remaining_shards.is_empty() {
            self.target_position = erasures.log().progress().recorded;
            if self.target_position <= self.completed_position
                || self.paused_until.is_some_and(|until| started_at < until)
            {
                return self.completed_position;
            }
            let shards = (0..erasures.cluster.0.shards.shards()).map(ShardId);
            self.remaining_shards
                .extend(shards.map(|shard| (shard, None)));
        }

        while started_at.elapsed() < RUN_BUDGET
            && let Some((shard, cursor)) = self.remaining_shards.pop()
        {
            match erasures
                .fleet
                .redact_audit(shard, self.target_position, cursor)
                .await
            {
                Ok(None) => {},
                Ok(next) => self.remaining_shards.push((shard, next)),
                Err(error) => {
                    // The task fails when the erasure is overdue. Other shards go first in the next run.
                    tracing::debug!(%shard, %error, "cannot redact the audit log");
                    self.remaining_shards.insert(0, (shard, cursor));
                    break;
                },
            }
        }

        if self.remaining_shards.is_empty() {
            self.completed_position = self.target_position;
            self.paused_until = Some(end_of_pause(started_at, Duration::ZERO));
        }
        self.completed_position
    }
}
