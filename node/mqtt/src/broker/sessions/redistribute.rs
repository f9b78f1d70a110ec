//! What members of shared groups had not acknowledged when their sessions ended: other members get it.
//!
//! What a session had only in memory waits in memory. The rows of a durable session stay where they are until another member
//! has the message, so that a crash loses none of them: the next owner of the shard finds rows of a session that is over, and
//! does the same.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{self, Instant};
use umbel_core::{ids::ClientId, share};
use umbel_storage::{Table, Write};

use super::Sessions;
use crate::broker::{
    delivery::{Delivery, Share, cost},
    mailbox::Mailbox,
    metrics::{self, Drop},
    outbound::RowsLeft,
    rows,
    ticket::{Outcome, Pending, Ticket, start},
};

/// How long a message waits for a group without members: a worker that restarts is back by then.
const ORPHANED_MAX: Duration = Duration::from_secs(30);

/// Rows of an ended session that are read at a time.
const PAGE: usize = 256;

/// Between two looks for a member that has room.
const PAUSE: Duration = Duration::from_millis(250);

/// Most bytes of messages that wait in memory for another member. Each was in a queue before, so this is rarely more than
/// a few of those.
const BYTES_MAX: usize = 64 * 1024 * 1024;

/// How long a node that stops looks for members on others.
const STOPS_WITHIN: Duration = Duration::from_secs(3);

/// A row that is not for its client any more.
#[derive(Clone, Debug)]
struct Row {
    home: Arc<Mailbox>,
    sequence: u64,
}

/// A message that waits for another member.
#[derive(Clone, Debug)]
pub(crate) struct Leftover {
    delivery: Delivery,
    /// Its row, if it has one: it stays until another member has the message.
    row: Option<Row>,
}

impl Leftover {
    /// A message that has a row.
    pub(crate) fn of(delivery: Delivery, home: &Arc<Mailbox>, sequence: u64) -> Self {
        let row = Row {
            home: Arc::clone(home),
            sequence,
        };
        Self {
            delivery,
            row: Some(row),
        }
    }
}

impl From<Delivery> for Leftover {
    fn from(delivery: Delivery) -> Self {
        Self {
            delivery,
            row: None,
        }
    }
}

/// How much waits for another member.
#[derive(Debug, Default)]
pub(crate) struct Leftovers {
    messages: AtomicUsize,
    bytes: AtomicUsize,
    is_stopping: AtomicBool,
    /// Whose rows wait, and how many; those that are being looked through count as one.
    rows: Mutex<BTreeMap<ClientId, usize>>,
}

impl Leftovers {
    /// Whether rows of an earlier session of a client wait for other members, or may.
    pub(super) fn has_rows_of(&self, client: &ClientId) -> bool {
        self.rows.lock().contains_key(client)
    }

    fn hold_row(&self, client: &ClientId) {
        *self.rows.lock().entry(client.clone()).or_default() += 1;
    }

    fn let_row_go(&self, client: &ClientId) {
        let mut rows = self.rows.lock();
        if let Some(count) = rows.get_mut(client) {
            *count -= 1;
            if *count == 0 {
                rows.remove(client);
            }
        }
    }

    /// How many messages wait.
    pub(crate) fn len(&self) -> usize {
        self.messages.load(Ordering::Relaxed)
    }

    fn add(&self, Leftover { delivery, row }: &Leftover) -> bool {
        let size = cost(&delivery.message);
        if self.bytes.fetch_add(size, Ordering::Relaxed) + size > BYTES_MAX {
            self.bytes.fetch_sub(size, Ordering::Relaxed);
            return false;
        }
        self.messages.fetch_add(1, Ordering::Relaxed);
        if let Some(row) = row {
            self.hold_row(row.home.client());
        }
        true
    }

    fn remove(&self, Leftover { delivery, row }: &Leftover) {
        if let Some(row) = row {
            self.let_row_go(row.home.client());
        }
        self.bytes
            .fetch_sub(cost(&delivery.message), Ordering::Relaxed);
        self.messages.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
impl Leftovers {
    /// Leaves no room.
    pub(crate) fn fill(&self) {
        self.bytes.fetch_add(BYTES_MAX, Ordering::Relaxed);
    }
}

impl Sessions {
    /// Looks for members that take what an ended one left. May be called under any lock: nothing is done before this
    /// returns.
    pub(crate) fn leave_to_others<T: Into<Leftover>>(&self, left: Vec<T>) {
        if left.is_empty() {
            return;
        }
        let left = left.into_iter().map(Into::into);
        let (left, gone): (Vec<Leftover>, Vec<_>) = left.partition(|one| self.leftovers.add(one));
        metrics::dropped(Drop::QueueFull, gone.len());
        let lenders = gone
            .into_iter()
            .filter_map(|one| one.delivery.share?.lender);
        self.routing.give_back(lenders.collect());
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            metrics::dropped(Drop::ConnectionEnded, left.len());
            return; // the process ends
        };
        // a group without room holds up no other
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for one in left {
            let share = one.delivery.share.as_ref();
            let group = share.map(|share| share.filter.as_str().to_owned());
            groups.entry(group).or_default().push(one);
        }
        for left in groups.into_values() {
            runtime.spawn(pass_on(Weak::clone(&self.this), left));
        }
    }

    /// What waits for another member has to be taken before this node stops.
    pub(crate) async fn finish_passing_on(&self) {
        self.leftovers.is_stopping.store(true, Ordering::Release);
        let until = Instant::now() + STOPS_WITHIN;
        let is_done = || self.leftovers.len() == 0 && self.routing.lent.is_settled();
        while !is_done() && Instant::now() < until {
            time::sleep(Duration::from_millis(10)).await;
        }
        if self.leftovers.len() > 0 {
            tracing::warn!(
                messages = self.leftovers.len(),
                "the node stopped before a shared subscription member accepted these messages"
            );
        }
    }

    /// `None`: it has to be tried again.
    async fn pass_on_one(&self, one: &Leftover, orphaned: &mut Option<Instant>) -> Option<Outcome> {
        let delivery = &one.delivery;
        if self.common.moment().is_after(&delivery.message) {
            metrics::dropped(Drop::Expired, 1);
            return Some(Outcome::NoMatch);
        }
        let filter = &delivery.share.as_ref()?.filter;
        let outcome = self.routing.find_another(&delivery.message, filter).await;
        let is_stopping = self.leftovers.is_stopping.load(Ordering::Acquire);
        match outcome {
            Outcome::NoMatch => {
                // one clock for all that waits for the group, as long as it has no member
                let since = orphaned.get_or_insert_with(Instant::now);
                if !is_stopping && since.elapsed() <= ORPHANED_MAX {
                    return None;
                }
                metrics::dropped(Drop::ConnectionEnded, 1);
                Some(Outcome::NoMatch)
            },
            Outcome::Done => {
                *orphaned = None;
                Some(Outcome::Done)
            },
            Outcome::QuotaExceeded | Outcome::TooLarge | Outcome::Unavailable => {
                *orphaned = None;
                None
            },
        }
    }

    /// The rows of a durable session that is over: those of shared groups wait for another member, the others go. Reads the
    /// disk; numbers of rows are never given out twice, so a session that begins meanwhile is not touched.
    pub(crate) fn leave_rows(self: &Arc<Self>, home: Arc<Mailbox>, rows: RowsLeft) {
        let writes = [Table::Subscription, Table::Inbound]
            .map(|table| Write::delete_prefix(table, rows::prefix(home.client())));
        let receipt = self.propose_for(&home, writes.into());
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return; // the next owner of the shard finds them
        };
        let cleared = start(Box::pin(async move { Outcome::from(receipt.await) }));
        let (settler, ticket) = Ticket::pair();
        self.clearing
            .add(home.client(), cleared.and(Pending::Waiting(ticket)));
        self.leftovers.hold_row(home.client());
        let sessions = Arc::clone(self);
        drop(runtime.spawn_blocking(move || {
            let gone = sessions.sort_rows(&home, &rows);
            sessions.leftovers.let_row_go(home.client());
            drop(gone.then(|outcome| {
                settler.settle(outcome);
                outcome
            }));
        }));
    }

    /// Done when those that are for nobody are gone.
    fn sort_rows(&self, home: &Arc<Mailbox>, rows: &RowsLeft) -> Pending {
        let mut all_gone = Pending::Ready(Outcome::Done);
        let (shard, prefix) = (home.shard(), rows::prefix(home.client()));
        let mut after = rows::queue_key(home.client(), rows.base);
        loop {
            let page = self
                .common
                .ledger
                .scan(shard, Table::Queue, &prefix, Some(&after), PAGE);
            let Ok(page) = page else {
                return Pending::Ready(Outcome::Unavailable); // the next owner of the shard finds them
            };
            let Some((last, _)) = page.last() else {
                return all_gone;
            };
            after.clone_from(last);
            let is_last = page.len() < PAGE;
            let (mut left, mut gone) = (Vec::new(), Vec::new());
            for (key, value) in page {
                let Some(sequence) = rows::split(&key).and_then(|(_, rest)| rows::sequence(rest))
                else {
                    continue;
                };
                if sequence >= rows.next || rows.unsettled.contains(&sequence) {
                    continue; // of the next session, or seen to when it is committed
                }
                let delivery = rows::decode_queued(sequence, &value).ok();
                let was_sent = sequence <= rows.sent;
                let goes_on = |one: &Delivery| {
                    one.share.is_some() && !one.released && share::goes_on(one.qos, was_sent)
                };
                match delivery.filter(|_| !rows.deleting.contains(&sequence)) {
                    Some(delivery) if goes_on(&delivery) => {
                        left.push(Leftover::of(delivery, home, sequence));
                    },
                    unwanted => {
                        // a client that may have it does not acknowledge it any more, and nobody else may get it
                        let had_share = unwanted.is_some_and(|one| one.share.is_some());
                        metrics::dropped(Drop::ConnectionEnded, usize::from(had_share));
                        gone.push(Write::delete(Table::Queue, key));
                    },
                }
            }
            if !gone.is_empty() {
                all_gone = all_gone.and(self.write(home, gone));
            }
            self.leave_to_others(left);
            if is_last {
                return all_gone;
            }
        }
    }

    /// A session that was recovered is no member of the groups by which some of its rows came: an earlier session of the
    /// client was, and another member gets them. Before a window attaches.
    pub(crate) fn leave_rows_of_others(&self, home: &Arc<Mailbox>) {
        let (mut left, mut after) = (Vec::new(), 0);
        loop {
            let (page, is_last) = self.read_queue(home, after, PAGE);
            let Some(last) = page.last() else { break };
            after = last.sequence;
            let mut state = home.lock();
            for row in page {
                let is_own = |share: &Share| state.is_subscribed(&share.filter);
                if row.share.as_deref().is_none_or(is_own) {
                    continue;
                }
                let sequence = row.sequence;
                let outbound = state.outbound();
                let was_sent = outbound.was_sent(sequence);
                outbound.leave_out(sequence, cost(&row.message));
                if share::goes_on(row.qos, was_sent) {
                    left.push(Leftover::of(row, home, sequence));
                } else {
                    metrics::dropped(Drop::ConnectionEnded, 1);
                    self.delete_soon(home, sequence);
                }
            }
            drop(state);
            if is_last {
                break;
            }
        }
        self.leave_to_others(left);
    }
}

/// Looks for members of one group.
async fn pass_on(sessions: Weak<Sessions>, left: Vec<Leftover>) {
    let mut orphaned = None;
    for one in left {
        loop {
            let Some(sessions) = sessions.upgrade() else {
                return;
            };
            let is_mine = one
                .row
                .as_ref()
                .is_none_or(|row| sessions.may_write(&row.home));
            let outcome = if is_mine {
                sessions.pass_on_one(&one, &mut orphaned).await
            } else {
                Some(Outcome::Unavailable) // the next owner of the shard has it
            };
            if outcome.is_some() {
                sessions.leftovers.remove(&one);
                if let Some(row) = one.row.filter(|_| is_mine) {
                    sessions.delete_soon(&row.home, row.sequence);
                }
                let lender = one.delivery.share.and_then(|share| share.lender);
                sessions.routing.give_back(lender.into_iter().collect());
                break;
            }
            drop(sessions);
            time::sleep(PAUSE).await;
        }
    }
}
