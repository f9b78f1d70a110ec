//! Commits a batch to a quorum.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use openraft::{
    LeaderId,
    error::{ClientWriteError, RaftError},
};
use tokio::time::{Instant, timeout};
use umbel_storage::{ProposeError, simulation::Bug};

use super::Group;
use crate::raft::types::{Payload, Verdict};

/// Commit timeout while followers respond but store nothing, as with full disks. Matches the time
/// that a client waits for a shadow update.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(8);

/// A batch that timed out: its leader, its log index, and the error for later proposals until it
/// commits.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimedOutBatch {
    leader: LeaderId<u64>,
    index: u64,
    error: ProposeError,
}

impl Group {
    /// Commits and applies a batch. Calls are serialized, so batches never queue in openraft.
    ///
    /// Returns [`ProposeError::Unknown`] instead of hanging if the lease expires, if a quorum has
    /// no disk space, or after [`COMMIT_TIMEOUT`]. In the last two cases, later calls return
    /// [`ProposeError::StorageFull`] or [`ProposeError::Busy`] until the batch commits.
    pub(crate) async fn commit(&self, batch: Bytes) -> Result<(), ProposeError> {
        let _write_guard = self.write_lock.lock().await;
        if self.fenced.load(Ordering::Acquire) {
            return Err(ProposeError::NotOwner);
        }
        if let Some(error) = self.overdue() {
            return Err(error);
        }
        // Fail early if another batch or group already found the disks full.
        if self.quorum_was_full() && self.quorum_is_full().await {
            return Err(ProposeError::StorageFull);
        }

        let truncations_before = self.common.truncations.load(Ordering::Acquire);
        let mut write = std::pin::pin!(self.raft.client_write(Payload(batch)));
        let started_at = Instant::now();
        let mut lease_lost_at: Option<Instant> = None;
        let mut next_check_at = started_at + self.config.election_max;

        let outcome = loop {
            if let Ok(outcome) = timeout(self.config.heartbeat, &mut write).await {
                break outcome;
            }
            if cfg!(feature = "plant-ack-alone") || Bug::EarlyAcknowledgement.is_planted() {
                // Planted bug: acknowledges before a quorum has the entry.
                return Ok(());
            }

            if let Some(leader) = self.leased_leader() {
                lease_lost_at = None;
                if Instant::now() < next_check_at {
                    continue;
                }
                next_check_at = Instant::now() + self.config.election_max;
                if self.quorum_is_full().await {
                    self.mark_overdue(leader, ProposeError::StorageFull);
                    return Err(ProposeError::Unknown);
                }
                if started_at.elapsed() >= COMMIT_TIMEOUT && self.has_other_voters() {
                    self.mark_overdue(leader, ProposeError::Busy);
                    return Err(ProposeError::Unknown);
                }
            } else if lease_lost_at.get_or_insert_with(Instant::now).elapsed()
                >= self.config.heartbeat
            {
                return Err(ProposeError::Unknown);
            }
        };

        match outcome {
            Ok(response) => match response.data {
                Verdict::Applied => Ok(()),
                Verdict::Fenced => Err(ProposeError::NotOwner),
            },
            // openraft returns this error both for an entry that was never appended and for one
            // that the next leader truncated. A truncated entry can survive on another node and
            // still commit.
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))
                if self.common.truncations.load(Ordering::Acquire) == truncations_before =>
            {
                Err(ProposeError::NotOwner)
            },
            Err(RaftError::APIError(_)) => Err(ProposeError::Unknown),
            Err(RaftError::Fatal(_)) => {
                self.quarantine_if_stopped();
                Err(ProposeError::Unknown)
            },
        }
    }

    /// Returns `true` while writes are rejected because no quorum stores them.
    pub(crate) fn refuses_writes(&self) -> bool {
        self.overdue().is_some() || self.quorum_was_full()
    }

    fn has_other_voters(&self) -> bool {
        let server_metrics = self.server_metrics.borrow();
        server_metrics
            .membership_config
            .membership()
            .voter_ids()
            .nth(1)
            .is_some()
    }

    /// Returns `true` if the last known disk states leave no quorum with free space.
    fn quorum_was_full(&self) -> bool {
        // Fast path, because this runs before every batch.
        let Some(mux) = self.mux.as_ref().filter(|mux| mux.any_peer_full()) else {
            return false;
        };
        let Some(members) = self.members() else {
            return false;
        };
        let full_voters = members.voters.iter().filter(|voter| mux.was_full(**voter));
        is_below_quorum(
            members.voters.len() - full_voters.count(),
            members.voters.len(),
        )
    }

    /// Polls the voters and returns `true` if full disks prevent a quorum.
    async fn quorum_is_full(&self) -> bool {
        let (Some(mux), Some(members)) = (&self.mux, self.members()) else {
            return false;
        };
        let voters_with_space = self.voters_with_space(&members.voters).await;
        let is_full = members.voters.iter().any(|voter| mux.was_full(*voter));
        is_full && is_below_quorum(voters_with_space.len() + 1, members.voters.len())
    }

    fn mark_overdue(&self, leader: LeaderId<u64>, error: ProposeError) {
        tracing::warn!(
            shard = %self.id,
            why = %error,
            "a quorum of replicas does not store writes: the shard rejects writes until they recover"
        );
        let index = self.last_log().unwrap_or_default();
        *self.overdue_batch.lock() = Some(TimedOutBatch {
            leader,
            index,
            error,
        });
    }

    /// Returns the error for new proposals while a timed-out batch is uncommitted. A batch of an
    /// earlier leadership is ignored, because its entry may be gone.
    fn overdue(&self) -> Option<ProposeError> {
        let mut overdue = self.overdue_batch.lock();
        let applied_index = self.machine.progress().applied_index;
        let is_pending = |batch: &TimedOutBatch| {
            batch.index > applied_index && self.leased_leader() == Some(batch.leader)
        };
        *overdue = overdue.filter(is_pending);
        overdue.map(|batch| batch.error)
    }
}

const fn is_below_quorum(available_voters: usize, voter_count: usize) -> bool {
    available_voters * 2 <= voter_count
}
