//! Serialized read-modify-write of rows that no device actor owns.
//!
//! A proposal can still commit after its outcome was reported as unknown, or after its caller was cancelled. Until then the
//! stored rows are stale. The next writer therefore commits a barrier before it reads: the log is ordered, so the earlier
//! proposal is then either applied or lost.

use tokio::sync::{Mutex, MutexGuard, Semaphore};
use umbel_core::ids::Term;
use umbel_storage::{
    ledger::ProposeError,
    table::{Table, Write},
};

use super::Shard;
use crate::model::Refused;

/// The write lock on one feature's rows in one shard, with a cache `C` that lasts for one term.
///
/// Take a value out of the cache before a commit and put it back afterwards. A failure or a cancellation then leaves no
/// stale value behind.
#[derive(Default)]
pub(crate) struct ShardWriter<C = ()> {
    state: Mutex<State<C>>,
    queue_permits: Option<Semaphore>,
}

#[derive(Default)]
struct State<C> {
    term: Option<Term>,
    /// A proposal of `term` may still commit.
    is_in_doubt: bool,
    cache: C,
}

impl<C: Default> ShardWriter<C> {
    /// Rejects callers with [`Refused::Overloaded`] while `limit` others wait for the lock.
    pub(crate) fn with_queue_limit(limit: usize) -> Self {
        Self {
            state: Mutex::default(),
            queue_permits: Some(Semaphore::new(limit)),
        }
    }

    /// Takes the lock in FIFO order. On return, the rows include every earlier write that will ever commit.
    pub(crate) async fn lock<'a>(&'a self, shard: &'a Shard) -> Result<WriteGuard<'a, C>, Refused> {
        let mut guard = self.lock_cache(shard).await?;
        guard.resolve_in_doubt().await?;
        Ok(guard)
    }

    /// Takes the lock without a barrier, so that cached values stay readable while the shard rejects writes. Call
    /// [`WriteGuard::resolve_in_doubt`] after a cache miss.
    pub(crate) async fn lock_cache<'a>(
        &'a self,
        shard: &'a Shard,
    ) -> Result<WriteGuard<'a, C>, Refused> {
        let permit = self
            .queue_permits
            .as_ref()
            .map(Semaphore::try_acquire)
            .transpose();
        let _permit = permit.map_err(|_full| Refused::Overloaded)?;

        let mut state = self.state.lock().await;
        let term = shard.term()?;
        if state.term != Some(term) {
            // A term starts only after all commits of earlier terms are applied.
            *state = State {
                term: Some(term),
                ..State::default()
            };
        }
        Ok(WriteGuard { shard, term, state })
    }

    /// Frees the cache, unless it is in use.
    pub(crate) fn clear_cache(&self) {
        if let Ok(mut state) = self.state.try_lock() {
            state.cache = C::default();
        }
    }
}

/// Exclusive access to the rows of a [`ShardWriter`], in the term in which it was locked.
pub(crate) struct WriteGuard<'a, C = ()> {
    shard: &'a Shard,
    term: Term,
    state: MutexGuard<'a, State<C>>,
}

impl<C> WriteGuard<'_, C> {
    pub(crate) fn cache(&mut self) -> &mut C {
        &mut self.state.cache
    }

    /// Fails if this node no longer owns the shard. A read is valid only if this succeeds after it.
    pub(crate) fn ensure_term(&self) -> Result<(), Refused> {
        self.shard.ensure_term(self.term)
    }

    /// Commits all writes or none. Without writes, only checks the term. Cancellation-safe.
    pub(crate) async fn commit(&mut self, writes: Vec<Write>) -> Result<(), Refused> {
        if writes.is_empty() {
            return self.ensure_term();
        }
        // The flag stays set if the caller is cancelled.
        let was_in_doubt = std::mem::replace(&mut self.state.is_in_doubt, true);
        let ledger = &self.shard.common.ledger;
        let outcome = ledger.propose(self.shard.id, self.term, writes).await;
        self.state.is_in_doubt =
            outcome.is_err_and(|error| was_in_doubt || error == ProposeError::Unknown);
        Ok(outcome?)
    }

    /// Commits a barrier if an earlier proposal may still commit.
    pub(crate) async fn resolve_in_doubt(&mut self) -> Result<(), Refused> {
        if self.state.is_in_doubt {
            // No row has this key.
            self.commit(vec![Write::delete(Table::Device, [0])]).await?;
        }
        Ok(())
    }
}
