//! Finds the connections that depend on a policy, a CA or another shared resource.
//!
//! Connections with the same dependencies form a cohort. A change marks the cohort as stale, in constant time. Each member reads
//! that mark before it handles a packet, is reauthorized, and joins a new cohort. Idle members are woken in batches.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    ops::Bound,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use tokio::task::coop::consume_budget;

use crate::broker::{Broker, Mailbox};

/// Sorted results of [`Authenticator::dependencies`](crate::authenticate::Authenticator::dependencies).
type Dependencies = Arc<[u64]>;

/// A cohort takes these locks when it is dropped, so never drop one while holding them.
#[derive(Default)]
pub(crate) struct Cohorts {
    index: Mutex<CohortIndex>,
    /// Stale cohorts, and the next slot to wake in each.
    stale: Mutex<VecDeque<(Weak<Cohort>, usize)>>,
}

#[derive(Default)]
struct CohortIndex {
    newest: BTreeMap<Dependencies, Weak<Cohort>>,
    by_dependency: BTreeSet<(u64, Dependencies)>,
}

struct Cohort {
    cohorts: Arc<Cohorts>,
    dependencies: Dependencies,
    is_stale: AtomicBool,
    members: Mutex<Members>,
}

#[derive(Default)]
struct Members {
    slots: Vec<Option<Arc<Mailbox>>>,
    free_slots: Vec<usize>,
}

/// Keeps a connection in its cohort until it is dropped.
pub(crate) struct Membership {
    cohort: Arc<Cohort>,
    slot: usize,
}

impl Cohorts {
    pub(crate) fn join(
        self: &Arc<Self>,
        mailbox: &Arc<Mailbox>,
        mut dependencies: Vec<u64>,
    ) -> Membership {
        dependencies.sort_unstable();
        dependencies.dedup();
        let cohort = self.current(&dependencies);

        let mut members = cohort.members.lock();
        let slot = members.free_slots.pop().unwrap_or(members.slots.len());
        let member = Some(Arc::clone(mailbox));
        if let Some(free_slot) = members.slots.get_mut(slot) {
            *free_slot = member;
        } else {
            members.slots.push(member);
        }
        drop(members);
        Membership { cohort, slot }
    }

    /// Returns a cohort that is not stale.
    fn current(self: &Arc<Self>, dependencies: &[u64]) -> Arc<Cohort> {
        let mut index = self.index.lock();
        let existing = index.newest.get(dependencies).and_then(Weak::upgrade);
        if let Some(cohort) = &existing
            && !cohort.is_stale.load(Ordering::Acquire)
        {
            return Arc::clone(cohort);
        }

        let key = Dependencies::from(dependencies);
        let cohort = Arc::new(Cohort {
            cohorts: Arc::clone(self),
            dependencies: Arc::clone(&key),
            is_stale: AtomicBool::new(false),
            members: Mutex::default(),
        });
        index.by_dependency.extend(
            dependencies
                .iter()
                .map(|dependency| (*dependency, Arc::clone(&key))),
        );
        index.newest.insert(key, Arc::downgrade(&cohort));
        drop(index);
        cohort
    }

    /// Returns the next cohort with the dependency in `cursor`, and advances the cursor.
    fn next_dependent(&self, cursor: &mut (u64, Dependencies)) -> Option<Weak<Cohort>> {
        let index = self.index.lock();
        let mut next_entries = index
            .by_dependency
            .range((Bound::Excluded(cursor.clone()), Bound::Unbounded));
        let (_, key) = next_entries
            .next()
            .filter(|(dependency, _)| *dependency == cursor.0)?;
        cursor.1 = Arc::clone(key);
        index.newest.get(key).cloned()
    }
}

impl Broker {
    /// Has each connection with this dependency reauthorized before its next packet. See also [`Self::wake_invalidated`].
    pub async fn invalidate(&self, dependency: u64) {
        let cohorts = &self.connections.cohorts;
        let mut cursor = (dependency, Dependencies::default());
        while let Some(dependent) = cohorts.next_dependent(&mut cursor) {
            if dependent
                .upgrade()
                .is_some_and(|cohort| !cohort.is_stale.swap(true, Ordering::AcqRel))
            {
                cohorts.stale.lock().push_back((dependent, 0));
            }
            consume_budget().await;
        }
    }

    /// Wakes up to `limit` invalidated connections, and returns whether more may be left. Cohorts take turns, so that a large one
    /// does not delay a small one.
    pub fn wake_invalidated(&self, mut limit: usize) -> bool {
        let stale = &self.connections.cohorts.stale;
        while limit > 0 {
            let Some((weak_cohort, first_slot)) = stale.lock().pop_front() else {
                return false;
            };
            let Some(cohort) = weak_cohort.upgrade() else {
                continue;
            };

            let members = cohort.members.lock();
            let slots = members.slots.iter().enumerate().skip(first_slot);
            let batch: Vec<_> = slots
                .filter_map(|(slot, member)| Some((slot, member.clone()?)))
                .take(limit)
                .collect();
            drop(members);

            for (_, mailbox) in &batch {
                mailbox.request_reauthorization();
            }
            limit -= batch.len();
            if let Some((last_slot, _)) = batch.last().filter(|_| limit == 0) {
                stale.lock().push_back((weak_cohort, last_slot + 1));
            }
        }
        true
    }

    #[cfg(test)]
    pub(crate) fn has_cohorts(&self) -> bool {
        let index = self.connections.cohorts.index.lock();
        !index.newest.is_empty() || !index.by_dependency.is_empty()
    }
}

impl Membership {
    pub(crate) fn is_stale(&self) -> bool {
        self.cohort.is_stale.load(Ordering::Acquire)
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        let mut members = self.cohort.members.lock();
        if let Some(member) = members.slots.get_mut(self.slot) {
            *member = None;
        }
        members.free_slots.push(self.slot);
    }
}

impl Drop for Cohort {
    fn drop(&mut self) {
        let mut index = self.cohorts.index.lock();
        let newest = index.newest.get(&self.dependencies);
        if newest.is_some_and(|newest| newest.strong_count() > 0) {
            return;
        }
        index.newest.remove(&self.dependencies);
        for dependency in &*self.dependencies {
            index
                .by_dependency
                .remove(&(*dependency, Arc::clone(&self.dependencies)));
        }
    }
}

impl fmt::Debug for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Membership")
    }
}
