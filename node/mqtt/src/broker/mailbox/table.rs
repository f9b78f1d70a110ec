//! A lock-striped map from client ID to mailbox.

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

/// Number of lock stripes. Independent of shards, so that clients of one shard need not contend.
const STRIPES: u16 = 64;

type Stripe = BTreeMap<ClientId, Arc<Mailbox>>;

#[derive(Debug)]
pub(crate) struct Mailboxes {
    stripes: Box<[Mutex<Stripe>]>,
    count: AtomicUsize,
    /// Number of proxies.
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

/// A locked stripe. Hold it while deciding which session a client has.
pub(crate) struct Locked<'a> {
    stripe: MutexGuard<'a, Stripe>,
    table: &'a Mailboxes,
}

impl Mailboxes {
    pub(crate) fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    pub(crate) fn get(&self, client: &ClientId) -> Option<Arc<Mailbox>> {
        self.stripe(client).lock().get(client).cloned()
    }

    /// Locks the stripe of a client.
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

    /// Visits every session, one stripe at a time.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&Arc<Mailbox>)) {
        for stripe in &self.stripes {
            stripe.lock().values().for_each(&mut visit);
        }
    }

    /// Visits every proxy. Skips the scan if there are none.
    pub(crate) fn for_each_proxy(&self, mut visit: impl FnMut(&Arc<Mailbox>)) {
        if self.windows.load(Ordering::Acquire) > 0 {
            self.for_each(|mailbox| {
                if mailbox.is_proxy() {
                    visit(mailbox);
                }
            });
        }
    }

    fn stripe(&self, client: &ClientId) -> &Mutex<Stripe> {
        let index = usize::from(ShardId::for_key(client.as_str(), STRIPES).0);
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

    /// Inserts or replaces a session.
    pub(crate) fn insert(&mut self, mailbox: Arc<Mailbox>) {
        let Mailboxes { count, windows, .. } = self.table;
        windows.fetch_add(mailbox.is_proxy().into(), Ordering::AcqRel);
        match self.stripe.insert(mailbox.client().clone(), mailbox) {
            Some(before) => windows.fetch_sub(before.is_proxy().into(), Ordering::AcqRel),
            None => count.fetch_add(1, Ordering::Relaxed),
        };
    }

    pub(crate) fn remove(&mut self, client: &ClientId) -> Option<Arc<Mailbox>> {
        let removed = self.stripe.remove(client)?;
        let Mailboxes { count, windows, .. } = self.table;
        count.fetch_sub(1, Ordering::Relaxed);
        windows.fetch_sub(removed.is_proxy().into(), Ordering::AcqRel);
        Some(removed)
    }
}
