//! A lock-striped map from client ID to mailbox.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use parking_lot::{Mutex, MutexGuard};
use umbel_core::ids::{ClientId, ShardId};

use super::Mailbox;

/// Minimum number of lock stripes. The number is a multiple of the shards, so that each stripe
/// holds clients of one shard.
const STRIPES_MIN: u16 = 64;
/// Mailboxes that an iterator reads under one lock.
const PAGE: usize = 128;

type Stripe = BTreeMap<ClientId, Arc<Mailbox>>;

#[derive(Debug)]
pub(crate) struct Mailboxes {
    stripes: Box<[Mutex<Stripe>]>,
    count: AtomicUsize,
    shard_count: u16,
}

/// A locked stripe. Hold it while deciding which session a client has.
pub(crate) struct StripeGuard<'a> {
    stripe: MutexGuard<'a, Stripe>,
    table: &'a Mailboxes,
}

impl Mailboxes {
    pub(crate) fn new(shard_count: u16) -> Self {
        let shard_count = shard_count.max(1);
        Self {
            stripes: (0..STRIPES_MIN.next_multiple_of(shard_count))
                .map(|_| Mutex::default())
                .collect(),
            count: AtomicUsize::new(0),
            shard_count,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    pub(crate) fn get(&self, client: &ClientId) -> Option<Arc<Mailbox>> {
        self.stripe(client).lock().get(client).cloned()
    }

    /// Locks the stripe of a client.
    pub(crate) fn lock(&self, client: &ClientId) -> StripeGuard<'_> {
        StripeGuard {
            stripe: self.stripe(client).lock(),
            table: self,
        }
    }

    /// Up to `limit` sessions after a client id, in the order of their ids.
    pub(crate) fn page(&self, after: Option<&ClientId>, limit: usize) -> Vec<Arc<Mailbox>> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut page = BTreeMap::new();
        for stripe in &self.stripes {
            let stripe = stripe.lock();
            for (client, mailbox) in stripe.range::<ClientId, _>((from, Bound::Unbounded)) {
                page.insert(client.clone(), Arc::clone(mailbox));
                if page.len() > limit && page.pop_last().is_some_and(|(last, _)| last == *client) {
                    break;
                }
            }
        }
        page.into_values().collect()
    }

    /// Visits every session without yielding. See [`Self::iter`].
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&Arc<Mailbox>)) {
        for mailbox in self.iter() {
            visit(&mailbox);
        }
    }

    /// Iterates without holding a lock between items, so the caller can yield. Sessions that are
    /// added or removed meanwhile may or may not appear.
    pub(crate) fn iter(&self) -> Scan<'_> {
        self.scan(0, 1)
    }

    /// Like [`Self::iter`], for the clients of one shard.
    pub(crate) fn scan_shard(&self, shard: ShardId) -> Scan<'_> {
        self.scan(shard.0, self.shard_count)
    }

    fn scan(&self, first_stripe: u16, step: u16) -> Scan<'_> {
        Scan {
            table: self,
            stripe_index: first_stripe.into(),
            step: step.into(),
            after: Bound::Unbounded,
            page: VecDeque::new(),
        }
    }

    fn stripe(&self, client: &ClientId) -> &Mutex<Stripe> {
        let stripe_count = STRIPES_MIN.next_multiple_of(self.shard_count);
        let index = usize::from(ShardId::for_key(client.as_str(), stripe_count).0);
        self.stripes
            .get(index)
            .unwrap_or_else(|| unreachable!("a hash modulo {stripe_count} is below {stripe_count}"))
    }
}

impl StripeGuard<'_> {
    /// The session of the client this was locked for.
    pub(crate) fn get(&self, client: &ClientId) -> Option<&Arc<Mailbox>> {
        self.stripe.get(client)
    }

    /// Inserts or replaces a session.
    pub(crate) fn insert(&mut self, mailbox: Arc<Mailbox>) {
        if self
            .stripe
            .insert(mailbox.client().clone(), mailbox)
            .is_none()
        {
            self.table.count.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn remove(&mut self, client: &ClientId) -> Option<Arc<Mailbox>> {
        let removed = self.stripe.remove(client)?;
        self.table.count.fetch_sub(1, Ordering::Relaxed);
        Some(removed)
    }
}

/// See [`Mailboxes::iter`].
pub(crate) struct Scan<'a> {
    table: &'a Mailboxes,
    stripe_index: usize,
    step: usize,
    after: Bound<ClientId>,
    page: VecDeque<Arc<Mailbox>>,
}

impl Iterator for Scan<'_> {
    type Item = Arc<Mailbox>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.page.is_empty() {
            let stripe = self.table.stripes.get(self.stripe_index)?.lock();
            let rest = stripe.range::<ClientId, _>((self.after.as_ref(), Bound::Unbounded));
            self.page
                .extend(rest.take(PAGE).map(|(_, mailbox)| Arc::clone(mailbox)));
            if let Some(last) = self.page.get(PAGE - 1) {
                self.after = Bound::Excluded(last.client().clone());
            } else {
                self.after = Bound::Unbounded;
                self.stripe_index += self.step;
            }
        }
        self.page.pop_front()
    }
}
