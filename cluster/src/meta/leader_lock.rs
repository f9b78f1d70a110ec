//! Serializes read-modify-write decisions on the meta leader.

use tokio::sync::{Mutex, MutexGuard};
use umbel_core::ids::{ShardId, Term};
use umbel_storage::{ProposeError, Write, crash};

use super::{groups::Groups, messages::MetaResponse, rows};

/// Lock that serializes one kind of decisions.
#[derive(Default)]
pub(super) struct DecisionLock(Mutex<InDoubt>);

/// Set while the last proposal may still be in flight, because it was canceled or its outcome is
/// unknown. The term can survive a brief quorum loss.
#[derive(Default)]
struct InDoubt(bool);

/// Exclusive access for one decision. All earlier commits are applied locally.
pub(super) struct DecisionGuard<'a> {
    groups: &'a dyn Groups,
    term: Term,
    in_doubt: MutexGuard<'a, InDoubt>,
}

impl DecisionLock {
    /// Acquires the lock if this node leads. Otherwise returns a leader hint.
    ///
    /// All earlier commits are applied and no other decision runs, so the state that is read is the
    /// state that is changed. The term fences against a successor.
    pub(super) async fn acquire<'a>(
        &'a self,
        groups: &'a dyn Groups,
    ) -> Result<DecisionGuard<'a>, MetaResponse> {
        let in_doubt = self.0.lock().await;
        let Some(term) = groups.term(ShardId::META) else {
            return Err(MetaResponse::NotLeader(groups.leader(ShardId::META)));
        };

        let mut guard = DecisionGuard {
            groups,
            term,
            in_doubt,
        };
        if guard.in_doubt.0 {
            // Flush any in-doubt proposal with a barrier before reading the state.
            guard.propose(vec![rows::barrier()]).await?;
        }
        Ok(guard)
    }
}

impl DecisionGuard<'_> {
    /// Proposes writes. They are in doubt until the outcome is known, including when this future is
    /// dropped.
    pub(super) async fn propose(&mut self, writes: Vec<Write>) -> Result<(), MetaResponse> {
        self.in_doubt.0 = true;
        crash::point("meta.before");
        let outcome = self.groups.propose(ShardId::META, self.term, writes).await;
        crash::point("meta.after");
        self.in_doubt.0 = outcome == Err(ProposeError::Unknown);

        outcome.map_err(|error| match error {
            ProposeError::NotOwner => MetaResponse::NotLeader(self.groups.leader(ShardId::META)),
            ProposeError::Unknown => MetaResponse::Unknown,
            ProposeError::Busy
            | ProposeError::StorageFull
            | ProposeError::TooLarge
            | ProposeError::Quarantined => MetaResponse::Failed(error.to_string()),
        })
    }

    /// Returns `response` only if this node still leads in the same term, which validates the reads
    /// behind it.
    pub(super) fn if_still_leader(&self, response: MetaResponse) -> MetaResponse {
        self.ensure_term()
            .map_or_else(|rejection| rejection, |()| response)
    }

    /// Checks that this node still leads in the same term.
    pub(super) fn ensure_term(&self) -> Result<(), MetaResponse> {
        if self.groups.term(ShardId::META) == Some(self.term) {
            Ok(())
        } else {
            Err(MetaResponse::NotLeader(None))
        }
    }
}
