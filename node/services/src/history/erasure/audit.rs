//! Removes erased shadow values from the stored audit entries. Any shard can hold any entry, so one
//! pass reads all of them, and covers all erasures from before its start.

use std::time::Duration;

use tokio::time::Instant;
use umbel_core::{audit::AuditId, ids::ShardId};

use super::{Erasures, task::end_of_pause};

/// A run of the task starts no page after this time.
const RUN_BUDGET: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct AuditRedaction {
    /// The position of the last finished pass.
    reached: u64,
    /// The position of the current pass.
    target: u64,
    /// The unfinished shards of the current pass, with their cursors.
    remaining: Vec<(ShardId, Option<AuditId>)>,
    paused_until: Option<Instant>,
}

impl AuditRedaction {
    /// Returns the position up to which no entry has erased values.
    pub(super) async fn run(&mut self, erasures: &Erasures) -> u64 {
        let began = Instant::now();
        if self.remaining.is_empty() {
            self.target = erasures.log().progress().recorded;
            if self.target <= self.reached || self.paused_until.is_some_and(|until| began < until) {
                return self.reached;
            }
            let shards = (0..erasures.cluster.0.control_plane.map().shard_count()).map(ShardId);
            self.remaining.extend(shards.map(|shard| (shard, None)));
        }

        while began.elapsed() < RUN_BUDGET
            && let Some((shard, before)) = self.remaining.pop()
        {
            match erasures
                .fleet
                .redact_audit(shard, self.target, before)
                .await
            {
                Ok(None) => {},
                Ok(next) => self.remaining.push((shard, next)),
                Err(error) => {
                    // The task fails when the erasure is overdue. Other shards go first in the next run.
                    tracing::debug!(%shard, %error, "cannot redact the audit log");
                    self.remaining.insert(0, (shard, before));
                    break;
                },
            }
        }

        if self.remaining.is_empty() {
            self.reached = self.target;
            self.paused_until = Some(end_of_pause(began, Duration::ZERO));
        }
        self.reached
    }
}
