//! Recovers durable sessions, their queues and retained messages from storage.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::{StreamExt as _, stream};
use umbel_core::{
    ids::{ClientId, SessionEpoch, ShardId, Term},
    time::Timestamp,
    topic::Filter,
};
use umbel_storage::{Pairs, ReadError, Table, record};

use super::Sessions;
use crate::broker::{
    delivery::{Delivery, cost},
    fleet::SessionLookup,
    mailbox::{Inbound, Mailbox},
    metrics::{self, DropReason},
    outbound::Outbound,
    receipts::ReceiptRow,
    rows,
};

/// Rows read at a time.
const PAGE: usize = 1_000;
/// Maximum number of concurrent policy lookups for stored wills.
const WILL_CHECK_CONCURRENCY: usize = 32;

/// Statistics of a broker recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Persistent sessions.
    pub sessions: usize,
    pub subscriptions: usize,
    /// Queued messages.
    pub queued: usize,
    pub retained: usize,
    /// Rows that do not decode, and tables that cannot be read.
    pub unreadable: usize,
}

/// Summary of one client's stored queue.
#[derive(Debug, Default)]
struct Queue {
    /// Sequence number and size of each row.
    rows: Vec<(u64, usize)>,
    /// The shared subscriptions by which some rows came.
    groups: BTreeSet<Arc<Filter>>,
    first_expiry: Option<Timestamp>,
}

/// Summary of a shard's stored queues.
#[derive(Debug, Default)]
pub(crate) struct Queues {
    rows: BTreeMap<ClientId, Queue>,
    receipts: Vec<ReceiptRow>,
    unreadable: usize,
    /// The table could be read to its end.
    pub(crate) is_whole: bool,
    /// The previous owner's generation. See [`super::durable`].
    pub(crate) generation: u64,
    /// The highest sequence number.
    pub(crate) highest: u64,
}

impl Sessions {
    /// See [`Broker::recover`](crate::broker::Broker::recover).
    pub(crate) fn recover(self: &Arc<Self>) -> Recovered {
        let mut found = Recovered::default();
        for shard in (0..self.common.ledger.shards()).map(ShardId) {
            let queues = self.read_queues(shard);
            self.recover_shard(shard, Term::default(), queues, &mut found);
        }
        found.sessions = self.homes.len();
        tracing::info!(
            sessions = found.sessions,
            subscriptions = found.subscriptions,
            queued = found.queued,
            retained = found.retained,
            unreadable = found.unreadable,
            "sessions and retained messages recovered"
        );
        found
    }

    /// See [`Broker::end_orphans`](crate::broker::Broker::end_orphans).
    pub(crate) fn end_orphans(
        self: &Arc<Self>,
        is_known: impl Fn(&ClientId) -> Option<bool>,
    ) -> usize {
        let mut recovered: Vec<_> = self
            .homes
            .iter()
            .map(|home| home.client().clone())
            .collect();
        recovered.retain(|client| is_known(client) == Some(false));
        for client in &recovered {
            self.end_durable(client, SessionEpoch::default());
        }
        if !recovered.is_empty() {
            tracing::warn!(
                sessions = recovered.len(),
                "removed the stored data of ended sessions"
            );
        }
        recovered.len()
    }

    /// Loads the sessions and retained messages of a shard whose queues were already read.
    pub(crate) fn recover_shard(
        self: &Arc<Self>,
        shard: ShardId,
        term: Term,
        queues: Queues,
        found: &mut Recovered,
    ) {
        found.unreadable += queues.unreadable;
        self.common.receipts.load(shard, term, queues.receipts);
        let floor = self.homes.floor(shard);
        let window = usize::from(self.common.config.inflight_max);
        let mut members = Vec::new();
        for (client, queue) in queues.rows {
            found.queued += queue.rows.len();
            let home = self.get_or_create_session(&client, shard, term);
            let mut state = home.lock();
            let mut outbound = Outbound::recovered(&queue.rows, window, floor);
            outbound.set_first_expiry(queue.first_expiry);
            outbound.set_has_shared(!queue.groups.is_empty());
            state.restore(outbound);
            drop(state);
            if !queue.groups.is_empty() {
                members.push((home, queue.groups));
            }
        }
        self.recover_inbound(shard, term, found);
        // Subscriptions come last, because they start the delivery of messages.
        self.recover_subscriptions(shard, term, found);
        for (home, groups) in members {
            let is_member = {
                let state = home.lock();
                groups.iter().all(|filter| state.is_subscribed(filter))
            };
            if !is_member {
                self.redistribute_orphaned_rows(&home);
            }
        }
        self.recover_retained(shard, found);
    }

    fn recover_subscriptions(self: &Arc<Self>, shard: ShardId, term: Term, found: &mut Recovered) {
        let mut subscriptions = 0;
        self.each_row(
            shard,
            Table::Subscription,
            &mut found.unreadable,
            |key, value| {
                let Some((client, rest)) = rows::split(key) else {
                    return false;
                };
                let filter = std::str::from_utf8(rest).ok().and_then(|text| {
                    Filter::parse(text, &umbel_core::topic::Limits::default()).ok()
                });
                let (Some(filter), Ok(options)) = (filter, rows::decode_subscription(value)) else {
                    return false;
                };
                let home = self.get_or_create_session(&client, shard, term);
                home.lock().subscribe(&filter, options);
                self.routing.add_subscription(&filter, &home, options);
                subscriptions += 1;
                true
            },
        );
        found.subscriptions += subscriptions;
    }

    /// Scans the queues of a shard.
    pub(crate) fn read_queues(&self, shard: ShardId) -> Queues {
        let mut queues = Queues::default();
        let (mut rows, mut generation, mut highest) = (BTreeMap::new(), 0, 0);
        let generation_key = rows::generation_key();
        let unreadable = &mut queues.unreadable;
        let is_whole = self.each_row(shard, Table::Queue, unreadable, |key, value| {
            if key == generation_key {
                generation = rows::decode_generation(value).unwrap_or_default();
                return generation > 0;
            }
            if let Some(receipt) = rows::decode_receipt(key, value) {
                queues.receipts.push(receipt);
                return true;
            }
            let place =
                rows::split(key).and_then(|(client, rest)| Some((client, rows::sequence(rest)?)));
            let Some((client, sequence)) = place else {
                return false;
            };
            highest = highest.max(sequence);
            // An undecodable row still reserves its sequence number.
            let row = rows::decode_queued(sequence, value);
            let size = row.as_ref().map_or(value.len(), |row| cost(&row.message));
            let queue: &mut Queue = rows.entry(client).or_default();
            queue.rows.push((sequence, size));
            if let Ok(row) = &row {
                let group = row.share.as_ref().map(|share| Arc::clone(&share.filter));
                queue.groups.extend(group);
                let expiry = [queue.first_expiry, row.message.expires_at];
                queue.first_expiry = expiry.into_iter().flatten().min();
            }
            row.is_ok()
        });
        Queues {
            rows,
            is_whole,
            generation,
            highest,
            ..queues
        }
    }

    fn recover_inbound(self: &Arc<Self>, shard: ShardId, term: Term, found: &mut Recovered) {
        self.each_row(shard, Table::Inbound, &mut found.unreadable, |key, _| {
            let place =
                rows::split(key).and_then(|(client, rest)| Some((client, rows::identifier(rest)?)));
            let Some((client, id)) = place else {
                return false;
            };
            self.get_or_create_session(&client, shard, term)
                .lock()
                .inbound
                .insert(id, Inbound::Received);
            true
        });
    }

    fn recover_retained(self: &Arc<Self>, shard: ShardId, found: &mut Recovered) {
        let (mut retained, now) = (0, self.common.now());
        self.each_row(shard, Table::Retained, &mut found.unreadable, |_, value| {
            let Ok(message) = rows::decode_retained(value) else {
                return false;
            };
            retained += usize::from(self.routing.retained.restore(&message, now));
            true
        });
        found.retained += retained;
    }

    /// Returns the session that a row belongs to, and creates it if necessary.
    fn get_or_create_session(&self, client: &ClientId, shard: ShardId, term: Term) -> Arc<Mailbox> {
        let mut place = self.homes.lock(client);
        if let Some(known) = place.get(client) {
            if known.term() == term {
                return Arc::clone(known);
            }
            // A stale session, inserted after the sessions of its term were unloaded.
            let old = Arc::clone(known);
            let ended = old.end(None);
            self.routing
                .remove_subscriptions(&ended.subscriptions, &old);
        }
        let floor = self.homes.floor(shard);
        let home = Arc::new(Mailbox::durable(
            client.clone(),
            self.common.summaries.of(shard),
            term,
            SessionEpoch::default(),
            floor,
        ));
        place.insert(Arc::clone(&home));
        home
    }

    /// Scans the client records to reauthorize stored wills and to load durable sessions without
    /// rows. A session without subscriptions or messages exists only in its client's record. Reads
    /// the disk. Call after the fleet has recovered and the shard is served.
    pub(crate) fn adopt_sessions(self: &Arc<Self>, shard: ShardId) {
        let Some(fleet) = self.common.fleet() else {
            return;
        };
        let (mut rowless, mut unreadable, mut unjudged) = (Vec::new(), 0, Vec::new());
        self.each_row(shard, Table::Device, &mut unreadable, |key, value| {
            let client = std::str::from_utf8(key).ok();
            let client = client.and_then(|text| ClientId::parse(text).ok());
            let (Some(client), Ok(record)) = (client, record::decode_device(value)) else {
                return true; // The fleet reports unreadable records.
            };
            unjudged.extend(self.reauthorize_wills(&client, &record));
            if record.session.is_some_and(|session| session.durable)
                && self.homes.get(&client).is_none()
            {
                rowless.push(client);
            }
            true
        });
        if !unjudged.is_empty() {
            let judging =
                stream::iter(unjudged).for_each_concurrent(WILL_CHECK_CONCURRENCY, |one| one);
            drop(tokio::spawn(judging));
        }
        for client in rowless {
            let mut place = self.homes.lock(&client);
            // The session may have ended since the scan. If it ends later, this mailbox is removed
            // with it.
            let is_one = place.get(&client).is_none()
                && self.is_shard_ready(shard)
                && fleet.lookup_session(&client) == SessionLookup::Session;
            if is_one {
                let (term, floor) = (self.loaded_term(shard), self.homes.floor(shard));
                let epoch = SessionEpoch::default();
                place.insert(Arc::new(Mailbox::durable(
                    client,
                    self.common.summaries.of(shard),
                    term,
                    epoch,
                    floor,
                )));
            }
        }
    }

    fn each_row(
        &self,
        shard: ShardId,
        table: Table,
        unreadable: &mut usize,
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> bool {
        let mut after: Option<Vec<u8>> = None;
        loop {
            let page = self.page_of(shard, table, after.as_deref());
            let page = match page {
                Ok(page) => page,
                Err(error) => {
                    *unreadable += 1;
                    tracing::error!(%shard, ?table, %error, "cannot read a table");
                    return false;
                },
            };
            for (key, value) in &page {
                if !visit(key, value) {
                    *unreadable += 1;
                    tracing::warn!(%shard, ?table, "cannot decode a row");
                }
            }
            if page.len() < PAGE {
                return true;
            }
            after = page.into_iter().next_back().map(|(key, _)| key);
        }
    }

    fn page_of(
        &self,
        shard: ShardId,
        table: Table,
        after: Option<&[u8]>,
    ) -> Result<Pairs, ReadError> {
        self.common.ledger.scan(shard, table, &[], after, PAGE)
    }

    /// Reads up to `limit` queued messages after a sequence number. Also returns whether they are
    /// the last.
    pub(crate) fn read_queue(
        &self,
        mailbox: &Mailbox,
        after: u64,
        limit: usize,
    ) -> (Vec<Delivery>, bool) {
        let prefix = rows::prefix(mailbox.client());
        let after = rows::queue_key(mailbox.client(), after);
        let page =
            self.common
                .ledger
                .scan(mailbox.shard(), Table::Queue, &prefix, Some(&after), limit);
        let page = match page {
            Ok(page) => page,
            Err(error) => {
                tracing::warn!(%error, "cannot read queued messages");
                return (Vec::new(), false);
            },
        };
        let is_last = page.len() < limit;
        let queued = page.into_iter().filter_map(|(key, value)| {
            let (_, rest) = rows::split(&key)?;
            rows::decode_queued(rows::sequence(rest)?, &value)
                .inspect_err(|error| {
                    metrics::dropped(DropReason::Unreadable, 1);
                    tracing::warn!(%error, "cannot decode a queued message");
                })
                .ok()
        });
        (queued.collect(), is_last)
    }
}
