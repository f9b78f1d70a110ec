//! The table of durable sessions and the load state of each shard.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use umbel_core::ids::{ClientId, ShardId, Term};

use crate::broker::{
    mailbox::{Mailbox, Mailboxes, StripeGuard},
    sessions::Sessions,
};

/// Bits of a sequence number below its generation.
const GENERATION_SHIFT: u32 = 32;
/// Threads that load shards at once. A failover brings many shards, and a thread for each would take
/// the CPU from the connections.
const SCANS_MAX: usize = 2;
/// Limit of the sessions that are served before their shard is loaded. Further ones wait for it.
const EXPECTED_SESSIONS_MAX: usize = 65_536;

/// The load state of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Readiness {
    /// Not owned, or not loaded yet.
    #[default]
    Absent,
    /// The generation of this term is being committed.
    Recovering(Term),
    /// The sessions are being loaded in this term. Those of connecting clients are served.
    Loading(Term),
    /// The sessions are loaded in this term.
    Ready(Term),
}

#[derive(Debug, Default)]
struct Shard {
    readiness: Readiness,
    /// The term in which the sessions without rows were loaded too.
    adopted_term: Option<Term>,
    /// The lowest sequence number for a new session.
    sequence_floor: u64,
    /// The clients that have connected while the shard was not ready.
    expected_clients: BTreeSet<ClientId>,
    /// The clients whose rows were loaded, while the shard is loading.
    loaded_clients: BTreeSet<ClientId>,
    generation: u64,
    /// The current generation, until its row is known to be committed.
    unwritten_generation: Option<u64>,
}

impl Shard {
    fn begin_generation(&mut self, generation: u64) {
        self.sequence_floor = self.sequence_floor.max(generation << GENERATION_SHIFT);
        self.generation = generation;
        self.unwritten_generation = Some(generation);
    }
}

#[derive(Debug)]
pub(crate) struct DurableSessions {
    table: Mailboxes,
    /// Shard ownership can change. False on a standalone node.
    is_clustered: AtomicBool,
    shards: Box<[Mutex<Shard>]>,
    /// Serializes the loads and unloads of a shard across terms.
    load_locks: Box<[tokio::sync::Mutex<()>]>,
    scan_permits: Semaphore,
}

impl DurableSessions {
    pub(crate) fn new(shard_count: u16) -> Self {
        Self {
            table: Mailboxes::new(shard_count),
            is_clustered: AtomicBool::new(false),
            shards: (0..shard_count).map(|_| Mutex::default()).collect(),
            load_locks: (0..shard_count)
                .map(|_| tokio::sync::Mutex::default())
                .collect(),
            scan_permits: Semaphore::new(SCANS_MAX),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    pub(crate) fn get(&self, client: &ClientId) -> Option<Arc<Mailbox>> {
        self.table.get(client)
    }

    /// Locks the client's stripe of the table.
    pub(crate) fn lock(&self, client: &ClientId) -> StripeGuard<'_> {
        self.table.lock(client)
    }

    /// See [`Mailboxes::page`].
    pub(crate) fn page(&self, after: Option<&ClientId>, limit: usize) -> Vec<Arc<Mailbox>> {
        self.table.page(after, limit)
    }

    /// See [`Mailboxes::iter`].
    pub(crate) fn iter(&self) -> impl Iterator<Item = Arc<Mailbox>> {
        self.table.iter()
    }

    pub(crate) fn of_shard(&self, shard: ShardId) -> impl Iterator<Item = Arc<Mailbox>> {
        self.table.scan_shard(shard)
    }

    /// Enables ownership tracking. Returns false if it was already enabled.
    pub(crate) fn begin_following(&self) -> bool {
        !self.is_clustered.swap(true, Ordering::AcqRel)
    }

    /// Returns whether shard ownership can change.
    pub(crate) fn is_following(&self) -> bool {
        self.is_clustered.load(Ordering::Acquire)
    }

    pub(super) fn readiness(&self, shard: ShardId) -> Readiness {
        self.shard(shard)
            .map_or(Readiness::Absent, |shard| shard.lock().readiness)
    }

    /// Compare-and-set of a shard's load state.
    pub(super) fn transition(&self, shard: ShardId, from: Readiness, to: Readiness) -> bool {
        let Some(shard) = self.shard(shard) else {
            return false;
        };
        let mut shard = shard.lock();
        let is_expected = shard.readiness == from;
        if is_expected {
            shard.readiness = to;
            shard.loaded_clients.clear();
            if matches!(to, Readiness::Ready(_) | Readiness::Absent) {
                shard.expected_clients.clear();
            }
        }
        is_expected
    }

    pub(crate) fn is_loading(&self, shard: ShardId) -> bool {
        matches!(self.readiness(shard), Readiness::Loading(_))
    }

    /// Returns the term of a loading shard that has not loaded the client's rows yet.
    pub(crate) fn awaits_load(&self, shard: ShardId, client: &ClientId) -> Option<Term> {
        let shard = self.shard(shard)?.lock();
        let Readiness::Loading(term) = shard.readiness else {
            return None;
        };
        (!shard.loaded_clients.contains(client)).then_some(term)
    }

    /// Returns `false` if the client's rows are already loaded, or the shard's load has ended. Call it
    /// under the client's lock.
    pub(crate) fn mark_loaded(&self, shard: ShardId, term: Term, client: &ClientId) -> bool {
        !self.is_following()
            || self.shard(shard).is_some_and(|shard| {
                let mut shard = shard.lock();
                shard.readiness == Readiness::Loading(term)
                    && shard.loaded_clients.insert(client.clone())
            })
    }

    pub(super) fn is_expected(&self, shard: ShardId, client: &ClientId) -> bool {
        self.shard(shard)
            .is_some_and(|shard| shard.lock().expected_clients.contains(client))
    }

    /// Returns the term in which the client's session is loaded and may be served.
    pub(super) fn serving_term(&self, shard: ShardId, client: &ClientId) -> Option<Term> {
        if !self.is_following() {
            return Some(Term::default());
        }
        let shard = self.shard(shard)?.lock();
        match shard.readiness {
            Readiness::Ready(term) => Some(term),
            Readiness::Loading(term) => (shard.expected_clients.contains(client)
                && shard.loaded_clients.contains(client))
            .then_some(term),
            Readiness::Absent | Readiness::Recovering(_) => None,
        }
    }

    pub(super) fn set_adopted(&self, shard: ShardId, term: Term) {
        if let Some(shard) = self.shard(shard) {
            let mut shard = shard.lock();
            shard.adopted_term = shard.adopted_term.max(Some(term));
        }
    }

    /// Acquires a shard's load lock.
    pub(super) async fn lock_for_load(
        &self,
        shard: ShardId,
    ) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        let load_lock = self.load_locks.get(usize::from(shard.0))?;
        Some(load_lock.lock().await)
    }

    /// Runs a scan of a shard on a blocking thread. Returns `None` if it panics.
    pub(super) async fn scan<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let _permit = self.scan_permits.acquire().await;
        umbel_storage::spawn_blocking(work).await.ok()
    }

    /// Returns the first sequence number for a new session.
    pub(crate) fn sequence_floor(&self, shard: ShardId) -> u64 {
        self.shard(shard)
            .map_or(1, |shard| shard.lock().sequence_floor.max(1))
    }

    /// Raises the first sequence number for new sessions.
    pub(crate) fn raise_floor(&self, shard: ShardId, floor: u64) {
        if let Some(shard) = self.shard(shard) {
            let mut shard = shard.lock();
            shard.sequence_floor = shard.sequence_floor.max(floor);
        }
    }

    /// Starts a generation. Its row is added to every write until it is committed.
    pub(super) fn begin_generation(&self, shard: ShardId, generation: u64) {
        if let Some(shard) = self.shard(shard) {
            shard.lock().begin_generation(generation);
        }
    }

    /// Starts another generation if an earlier owner's numbers have reached the current one.
    pub(crate) fn exceed_sequence(&self, shard: ShardId, sequence: u64) {
        if let Some(shard) = self.shard(shard).filter(|_| self.is_following()) {
            let mut shard = shard.lock();
            if sequence >> GENERATION_SHIFT >= shard.generation {
                shard.begin_generation((sequence >> GENERATION_SHIFT) + 1);
            }
        }
    }

    /// Returns the generation that the shard's next write must include.
    pub(crate) fn unwritten_generation(&self, shard: ShardId) -> Option<u64> {
        self.shard(shard)
            .and_then(|shard| shard.lock().unwritten_generation)
    }

    /// Records that a generation's row is committed.
    pub(super) fn generation_written(&self, shard: ShardId, generation: u64) {
        if let Some(shard) = self.shard(shard) {
            // A later term may have started another generation.
            shard
                .lock()
                .unwritten_generation
                .take_if(|current| *current == generation);
        }
    }

    fn shard(&self, shard: ShardId) -> Option<&Mutex<Shard>> {
        self.shards.get(usize::from(shard.0))
    }
}

impl Sessions {
    /// Returns whether the shard's sessions are loaded in its current term.
    pub(crate) fn is_shard_ready(&self, shard: ShardId) -> bool {
        if !self.durable.is_following() {
            return true;
        }
        match self.durable.readiness(shard) {
            Readiness::Ready(term) => self.common.ledger.term(shard) == Some(term),
            Readiness::Absent | Readiness::Recovering(_) | Readiness::Loading(_) => false,
        }
    }

    /// Like [`Self::is_shard_ready`], for work that concerns only this client's session.
    pub(crate) fn is_session_ready(&self, client: &ClientId) -> bool {
        let shard = self.common.shard_of(client);
        let term = self.durable.serving_term(shard, client);
        !self.durable.is_following() || term.is_some() && term == self.common.ledger.term(shard)
    }

    /// See [`Outbox::expect_session`](umbel_actors::ports::Outbox::expect_session). The sessions of
    /// open connections wait for the shard, because loading them singly would delay it.
    pub(crate) fn expect_session(&self, client: &ClientId) {
        let shard = self.common.shard_of(client);
        if !self.is_shard_ready(shard)
            && let Some(shard) = self.durable.shard(shard)
        {
            let expected_clients = &mut shard.lock().expected_clients;
            if expected_clients.len() < EXPECTED_SESSIONS_MAX {
                expected_clients.insert(client.clone());
            }
        }
    }

    /// Lists the shards of which this node has every session, each with its term.
    pub(crate) fn complete_shards(&self) -> Vec<(ShardId, Term)> {
        let shards = (0..u16::MAX).map(ShardId).zip(&self.durable.shards);
        let complete = shards.filter_map(|(id, shard)| {
            let term = self.loaded_term(id);
            let is_adopted =
                !self.durable.is_following() || shard.lock().adopted_term == Some(term);
            (is_adopted && self.is_shard_ready(id)).then_some((id, term))
        });
        complete.collect()
    }

    /// Returns the term in which the shard's sessions were loaded.
    pub(crate) fn loaded_term(&self, shard: ShardId) -> Term {
        match self.durable.readiness(shard) {
            Readiness::Ready(term) | Readiness::Recovering(term) | Readiness::Loading(term) => term,
            Readiness::Absent => Term::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, time::Duration};

    use futures_util::FutureExt as _;
    use tokio::{sync::oneshot, time::timeout};

    use super::DurableSessions;

    #[tokio::test]
    async fn a_third_scan_waits_until_one_of_two_ends() {
        let sessions = DurableSessions::new(3);
        let (_end_first, first_end) = oneshot::channel::<()>();
        let (end_second, second_end) = oneshot::channel::<()>();
        let mut first = pin!(sessions.scan(move || first_end.blocking_recv()));
        let mut second = pin!(sessions.scan(move || second_end.blocking_recv()));
        assert_eq!(first.as_mut().now_or_never(), None);
        assert_eq!(second.as_mut().now_or_never(), None);

        let mut third = pin!(sessions.scan(|| 3));
        timeout(Duration::from_millis(100), third.as_mut())
            .await
            .expect_err("two scans are running");

        end_second.send(()).unwrap();
        assert_eq!(second.await, Some(Ok(())));
        assert_eq!(third.await, Some(3));
    }
}
