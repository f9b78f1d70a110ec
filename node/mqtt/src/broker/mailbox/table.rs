//! Mailboxes by their clients.

use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use parking_lot::{Mutex, MutexGuard};
use umbel_core::ids::{ClientId, ShardId};

use super::Mailbox;

/// Locks the table is spread over. Unrelated to shards: two clients of one shard need not wait for each other.
const STRIPES: u16 = 64;

type Stripe = BTreeMap<ClientId, Arc<Mailbox>>;

/// See the module.
#[derive(Debug)]
pub(crate) struct Mailboxes {
    stripes: Box<[Mutex<Stripe>]>,
    count: AtomicUsize,
    /// How many of them are windows.
    windows: AtomicUsize,
}

impl Default for Mailboxes {
    fn default() -> Self {
        let stripes = (0..STRIPES).map(|_| Mutex::default()).collect();
        Self {
            stripes,
            count: AtomicUsize::new(0),
            windows: AtomicUsize::new(0),
        }
    }
}

/// One stripe, locked: whoever decides which session a client has holds this.
pub(crate) struct Locked<'a> {
    stripe: MutexGuard<'a, Stripe>,
    table: &'a Mailboxes,
}

impl Mailboxes {
    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// The session of a client.
    pub(crate) fn get(&self, client: &ClientId) -> Option<Arc<Mailbox>> {
        self.stripe(client).lock().get(client).cloned()
    }

    /// Locks the place of a client.
    pub(crate) fn lock(&self, client: &ClientId) -> Locked<'_> {
        Locked {
            stripe: self.stripe(client).lock(),
            table: self,
        }
    }

    /// Up to `limit` sessions after a client id, in the order of their ids.
    pub(crate) fn page(&self, after: Option<&ClientId>, limit: usize) -> Vec<Arc<Mailbox>> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut page = Vec::new();
        for stripe in &self.stripes {
            let stripe = stripe.lock();
            let found = stripe
                .range::<ClientId, _>((from, Bound::Unbounded))
                .take(limit);
            page.extend(found.map(|(_, mailbox)| Arc::clone(mailbox)));
        }
        page.sort_unstable_by(|one, other| one.client().cmp(other.client()));
        page.truncate(limit);
        page
    }

    /// Looks at every session, stripe by stripe.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&Arc<Mailbox>)) {
        for stripe in &self.stripes {
            stripe.lock().values().for_each(&mut visit);
        }
    }

    /// Looks at every window of a durable session. Costs nothing where there is none, however many clients there are.
    pub(crate) fn for_each_window(&self, mut visit: impl FnMut(&Arc<Mailbox>)) {
        if self.windows.load(Ordering::Acquire) > 0 {
            self.for_each(|mailbox| {
                if mailbox.is_window() {
                    visit(mailbox);
                }
            });
        }
    }

    fn stripe(&self, client: &ClientId) -> &Mutex<Stripe> {
        let index = usize::from(ShardId::of(client.as_str(), STRIPES).0);
        self.stripes.get(index).unwrap_or_else(|| {
            unreachable!("a hash modulo {STRIPES} is below {STRIPES}") // the number of stripes is a constant
        })
    }
}

impl Locked<'_> {
    /// The session of the client this was locked for.
    pub(crate) fn get(&self, client: &ClientId) -> Option<&Arc<Mailbox>> {
        self.stripe.get(client)
    }

    /// Puts a session in the place of the one before.
    pub(crate) fn insert(&mut self, mailbox: Arc<Mailbox>) {
        let Mailboxes { count, windows, .. } = self.table;
        windows.fetch_add(mailbox.is_window().into(), Ordering::AcqRel);
        match self.stripe.insert(mailbox.client().clone(), mailbox) {
            Some(before) => windows.fetch_sub(before.is_window().into(), Ordering::AcqRel),
            None => count.fetch_add(1, Ordering::Relaxed),
        };
    }

    /// Removes the session of a client.
    pub(crate) fn remove(&mut self, client: &ClientId) -> Option<Arc<Mailbox>> {
        let removed = self.stripe.remove(client)?;
        let Mailboxes { count, windows, .. } = self.table;
        count.fetch_sub(1, Ordering::Relaxed);
        windows.fetch_sub(removed.is_window().into(), Ordering::AcqRel);
        Some(removed)
    }
}
