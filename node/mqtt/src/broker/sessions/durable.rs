//! Rows on their way to storage.

use std::{
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use umbel_core::ids::{ShardId, Term};
use umbel_storage::{Receipt, Refusal, Table, Write};

use super::{Sessions, redistribute::Leftover};
use crate::broker::{
    batch::Row,
    mailbox::Mailbox,
    metrics::{self, Drop},
    rows,
    ticket::{Outcome, Pending, start},
};

/// Most rows deleted by one proposal: a log entry of that many keys stays far below its limit.
const DELETIONS_MAX: usize = 5_000;

/// How long deletions wait that were refused.
const DELETE_RETRY: Duration = Duration::from_secs(1);

impl Sessions {
    /// Proposes writes to a shard of this node, in the term in which it took the homes of the shard up. A home of a term
    /// that is over writes no more, also if the shard came back meanwhile: the next homes do not know its rows.
    pub(crate) fn propose(&self, shard: ShardId, term: Term, mut writes: Vec<Write>) -> Receipt {
        let generation = self.homes.unwritten_generation(shard);
        writes.extend(generation.map(rows::generation));
        let term = if self.homes.is_following() {
            Some(term)
        } else {
            self.common.ledger.term(shard)
        };
        match term {
            Some(term) => self.common.ledger.propose(shard, term, writes),
            None => Receipt::ready(Err(Refusal::NotOwner)),
        }
    }

    /// Whether this node still has the shard in the term in which it took this home up.
    pub(super) fn may_write(&self, home: &Mailbox) -> bool {
        !self.homes.is_following() || self.common.ledger.term(home.shard()) == Some(home.term())
    }

    /// Proposes writes of a home.
    pub(crate) fn propose_for(&self, home: &Mailbox, writes: Vec<Write>) -> Receipt {
        self.propose(home.shard(), home.term(), writes)
    }

    /// Proposes writes of a home; done when they are committed.
    pub(crate) fn write(&self, home: &Mailbox, writes: Vec<Write>) -> Pending {
        let receipt = self.propose_for(home, writes);
        start(Box::pin(async move { Outcome::from(receipt.await) }))
    }

    /// See [`Queues::settle`](crate::broker::batch::Queues::settle).
    pub(super) fn settle(&self, rows: Vec<Row>, outcome: Result<(), Refusal>) {
        if outcome.is_err() {
            metrics::dropped(Drop::NotStored, rows.len());
        }
        for row in rows {
            let is_known = row.mailbox.settle(row.sequence, row.cost, outcome);
            if is_known {
                self.feed(&row.mailbox);
                if outcome == Err(Refusal::Unknown) {
                    // whoever sent it sends it again, as another row: should this one come to be, it goes
                    self.delete_soon(&row.mailbox, row.sequence);
                }
            } else if outcome.is_ok() {
                // the session ended between the offer and the commit: its rows were deleted before this one came
                if let Some(delivery) = row.shared.filter(|_| row.mailbox.is_over()) {
                    self.leave_to_others(vec![Leftover::of(*delivery, &row.mailbox, row.sequence)]);
                } else {
                    self.delete_soon(&row.mailbox, row.sequence);
                }
            }
        }
    }

    /// Removes what a session that ended left in storage. The fleet did so too; rows that were on their way then come
    /// before this in the log.
    pub(crate) fn purge(&self, mailbox: &Mailbox) {
        let prefix = rows::prefix(mailbox.client());
        let writes = [Table::Subscription, Table::Queue, Table::Inbound]
            .map(|table| Write::delete_prefix(table, prefix.clone()));
        let receipt = self.propose_for(mailbox, writes.into());
        if tokio::runtime::Handle::try_current().is_ok() {
            let cleared = start(Box::pin(async move { Outcome::from(receipt.await) }));
            self.clearing.add(mailbox.client(), cleared);
        }
    }
}

/// Acknowledged rows that wait to be deleted together. Losing them in a crash costs a duplicate, which QoS 1 allows and
/// which a released QoS 2 row does not cause.
#[derive(Debug, Default)]
pub(crate) struct Deletions {
    waiting: Mutex<Vec<(Arc<Mailbox>, u64)>>,
    scheduled: AtomicBool,
}

impl Sessions {
    /// A row is acknowledged: it will be deleted soon.
    pub(crate) fn delete_soon(&self, mailbox: &Arc<Mailbox>, sequence: u64) {
        self.deletions
            .waiting
            .lock()
            .push((Arc::clone(mailbox), sequence));
        self.schedule_deletions(self.common.config.delete_delay);
    }

    fn schedule_deletions(&self, delay: Duration) {
        if self.deletions.scheduled.swap(true, Ordering::AcqRel) {
            return;
        }
        let Some(sessions) = self.this.upgrade() else {
            return;
        };
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            sessions.deletions.scheduled.store(false, Ordering::Release);
            sessions.delete_now().await;
        });
    }

    /// See [`Broker::finish`](crate::broker::Broker::finish).
    pub(crate) async fn finish(&self) {
        self.finish_passing_on().await;
        self.delete_now().await;
    }

    /// Deletes the acknowledged rows that wait.
    pub(crate) async fn delete_now(&self) {
        let mut waiting = mem::take(&mut *self.deletions.waiting.lock());
        let home = |mailbox: &Mailbox| (mailbox.shard(), mailbox.term());
        waiting.sort_by_key(|(mailbox, _)| home(mailbox));
        let mut proposals = Vec::new();
        let by_shard = waiting.chunk_by(|one, other| home(&one.0) == home(&other.0));
        for rows in by_shard.flat_map(|rows| rows.chunks(DELETIONS_MAX)) {
            let Some((mailbox, _)) = rows.first() else {
                continue;
            };
            let writes = rows.iter().map(|(mailbox, sequence)| {
                Write::delete(Table::Queue, rows::queue_key(mailbox.client(), *sequence))
            });
            proposals.push((rows, self.propose_for(mailbox, writes.collect())));
        }
        let mut refused = Vec::new();
        for (rows, receipt) in proposals {
            if receipt.await.is_ok() {
                for (mailbox, sequence) in rows {
                    let mut state = mailbox.lock();
                    let mut is_waited_for = false;
                    if let Some(outbound) = state.outbound_if_any() {
                        outbound.end_delete(*sequence);
                        is_waited_for = outbound.waits_for_identifier();
                    }
                    state.tidy();
                    drop(state);
                    if is_waited_for {
                        self.feed(mailbox);
                    }
                }
            } else {
                // also rows of sessions that are over: the next owner would take them for messages that wait
                refused.extend(
                    rows.iter()
                        .filter(|(home, _)| self.may_write(home))
                        .cloned(),
                );
            }
        }
        if !refused.is_empty() {
            self.deletions.waiting.lock().append(&mut refused);
            self.schedule_deletions(DELETE_RETRY);
        }
    }
}
