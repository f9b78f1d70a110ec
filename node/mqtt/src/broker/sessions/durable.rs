//! Writes and deletes the rows of durable sessions.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use umbel_core::{
    ids::{ShardId, Term},
    message::Qos,
};
use umbel_storage::{Operation, ProposeError, Receipt, Table, Write};

use super::{Sessions, redistribute::Leftover, transfer::ReassignmentPermit};
use crate::broker::{
    batch::Row,
    mailbox::Mailbox,
    metrics::{self, DropReason, DuplicateCause},
    receipts::ReceiptKey,
    rows,
    ticket::{Outcome, Pending, start},
};

/// Maximum number of deletions per proposal, which keeps the log entry far below its limit.
const DELETIONS_MAX: usize = 5_000;

/// Delay before rejected deletions are retried.
const DELETE_RETRY: Duration = Duration::from_secs(1);

impl Sessions {
    /// Proposes writes in the term in which the shard's sessions were loaded. A session from an old
    /// term must not write, even if this node regained the shard, because the reloaded sessions
    /// would not know its rows.
    pub(crate) fn propose(&self, shard: ShardId, term: Term, mut writes: Vec<Write>) -> Receipt {
        self.deletions.prepend_in_doubt(term, &mut writes);
        let generation = self.durable.unwritten_generation(shard);
        writes.extend(generation.map(rows::generation));

        let term = if self.durable.is_following() {
            Some(term)
        } else {
            self.common.ledger.term(shard)
        };
        match term {
            Some(term) => self.common.ledger.propose(shard, term, writes),
            None => Receipt::ready(Err(ProposeError::NotOwner)),
        }
    }

    /// Returns whether the shard is still in the term in which the session was loaded.
    pub(super) fn may_write(&self, session: &Mailbox) -> bool {
        !self.durable.is_following()
            || self.common.ledger.term(session.shard()) == Some(session.term())
    }

    /// Returns whether the session's rows have another owner. A lapsed lease or a failed transfer can
    /// return in the same term.
    pub(super) fn has_lost_shard(&self, session: &Mailbox) -> bool {
        !self.may_write(session) && self.loaded_term(session.shard()) != session.term()
    }

    /// Proposes writes of a session.
    pub(crate) fn propose_for(&self, session: &Mailbox, writes: Vec<Write>) -> Receipt {
        self.propose(session.shard(), session.term(), writes)
    }

    /// Proposes writes of a session. Completes when they are committed.
    pub(crate) fn write(&self, session: &Mailbox, writes: Vec<Write>) -> Pending {
        let receipt = self.propose_for(session, writes);
        start(Box::pin(async move {
            match receipt.await {
                // The gateway retries this outcome. A busy shard recovers soon, unlike a full disk.
                Err(ProposeError::Busy) => Outcome::Unavailable,
                result => result.into(),
            }
        }))
    }

    /// See [`Queues::settle`](crate::broker::batch::Queues::settle).
    pub(super) fn settle(
        &self,
        rows: Vec<Row>,
        receipt: Option<ReceiptKey>,
        outcome: Result<(), ProposeError>,
    ) {
        // After an owner change, the gateway retries and reports a final failure.
        if !matches!(
            outcome,
            Ok(()) | Err(ProposeError::NotOwner | ProposeError::Unknown)
        ) {
            metrics::dropped(DropReason::NotStored, rows.len());
        }

        for row in rows {
            let shared_qos = row.shared_delivery.as_ref().map(|delivery| delivery.qos);
            let is_live = row.mailbox.settle(row.sequence, row.cost_bytes, outcome);
            if outcome == Err(ProposeError::Unknown) {
                // The sender retries with a new row, so delete this one and its receipt in case they
                // commit. This also applies if the session has ended.
                let key = row_id(&row.mailbox, row.sequence);
                self.deletions.in_doubt.lock().insert(key, receipt);
                self.delete_soon(&row.mailbox, row.sequence);
            }

            let mut flags = Pending::Ready(Outcome::Done);
            if is_live {
                self.feed(&row.mailbox);
            } else if outcome.is_ok() {
                // The session ended between the offer and the commit, so its deletion missed this
                // row.
                if let Some(delivery) = row.shared_delivery.filter(|_| row.mailbox.is_terminated())
                {
                    flags = self.flag_and_redistribute(vec![Leftover::with_row(
                        *delivery,
                        &row.mailbox,
                        row.sequence,
                    )]);
                } else {
                    self.delete_soon(&row.mailbox, row.sequence);
                }
            }
            if shared_qos.is_some() {
                self.leftovers.release_row(row.mailbox.client());
            }
            if shared_qos == Some(Qos::ExactlyOnce) {
                let mailbox = row.mailbox;
                drop(flags.map_outcome(move |flag_outcome| {
                    mailbox.remove_unsettled_row();
                    flag_outcome
                }));
            }
        }
    }

    /// Deletes the rows of an ended session. The fleet does this too, but this deletion also covers
    /// rows that were in flight then.
    pub(crate) fn purge(&self, mailbox: &Mailbox) {
        let prefix = rows::client_prefix(mailbox.client());
        let writes = [Table::Subscription, Table::Queue, Table::Inbound]
            .map(|table| Write::delete_prefix(table, prefix.clone()));

        let receipt = self.propose_for(mailbox, writes.into());
        if tokio::runtime::Handle::try_current().is_ok() {
            let cleanup = start(Box::pin(async move { Outcome::from(receipt.await) }));
            self.cleanups.add(mailbox.client(), cleanup);
        }
    }
}

/// Acknowledged rows that are deleted in batches. A crash before the deletion causes a duplicate
/// for QoS 1, which is allowed, and none for a released QoS 2 row.
#[derive(Debug, Default)]
pub(crate) struct Deletions {
    waiting: Mutex<Vec<(Arc<Mailbox>, u64)>>,
    scheduled: AtomicBool,
    /// Those of the rows whose write had an unknown outcome, with their receipt.
    in_doubt: Mutex<BTreeMap<RowId, Option<ReceiptKey>>>,
    /// Those of the rows whose message another member has.
    reassigned: Mutex<BTreeMap<RowId, ReassignmentPermit>>,
}

/// The term in which a row was written, and its key.
type RowId = (Term, Vec<u8>);

fn row_id(mailbox: &Mailbox, sequence: u64) -> RowId {
    (mailbox.term(), rows::queue_key(mailbox.client(), sequence))
}

impl Deletions {
    /// Deletes a session's in-doubt rows together with its next row, which may be their retry.
    /// Otherwise the next owner could load both, and deliver a QoS 2 message twice.
    ///
    /// Also deletes the receipt of each in-doubt row that is deleted. Otherwise the next owner would
    /// skip the retry.
    fn prepend_in_doubt(&self, term: Term, writes: &mut Vec<Write>) {
        let in_doubt = self.in_doubt.lock();
        if in_doubt.is_empty() {
            return;
        }

        let mut keys = BTreeSet::new();
        for write in writes.iter() {
            if write.table == Table::Queue
                && matches!(write.operation, Operation::Put(_))
                && let Some((session_prefix, _sequence)) = write.key.split_last_chunk::<8>()
            {
                let earlier_deletions =
                    in_doubt.range((term, session_prefix.to_vec())..(term, write.key.clone()));
                keys.extend(earlier_deletions.map(|((_, key), _)| key.clone()));
            }
        }
        let keys = keys.into_iter().take(DELETIONS_MAX);
        writes.splice(..0, keys.map(|key| Write::delete(Table::Queue, key)));

        let mut receipt_slots = BTreeSet::new();
        for write in writes.iter() {
            if write.table == Table::Queue && !matches!(write.operation, Operation::Put(_)) {
                let deleted = in_doubt
                    .range((term, write.key.clone())..)
                    .take_while(|((_, key), _)| key.starts_with(&write.key));
                let receipts = deleted.filter_map(|(_, receipt)| *receipt);
                receipt_slots.extend(receipts.map(|(_, slot)| slot));
            }
        }
        let receipts = receipt_slots.into_iter().map(rows::receipt_key);
        writes.splice(..0, receipts.map(|key| Write::delete(Table::Queue, key)));
    }

    /// Returns the row's receipt if the row was in doubt.
    fn finish(&self, mailbox: &Mailbox, sequence: u64, is_deleted: bool) -> Option<ReceiptKey> {
        let mut reassigned = self.reassigned.lock();
        if !reassigned.is_empty() && reassigned.remove(&row_id(mailbox, sequence)).is_some() {
            metrics::possible_duplicates(DuplicateCause::OwnerChanged, usize::from(!is_deleted));
        }
        drop(reassigned);

        let mut in_doubt = self.in_doubt.lock();
        if in_doubt.is_empty() {
            return None;
        }
        in_doubt.remove(&row_id(mailbox, sequence))?
    }
}

impl Sessions {
    /// Schedules the deletion of an acknowledged row.
    pub(crate) fn delete_soon(&self, mailbox: &Arc<Mailbox>, sequence: u64) {
        self.deletions
            .waiting
            .lock()
            .push((Arc::clone(mailbox), sequence));
        self.schedule_deletions(self.common.config.delete_delay);
    }

    /// Like [`Self::delete_soon`], and keeps the permit until the deletion commits.
    pub(super) fn delete_reassigned(
        &self,
        mailbox: &Arc<Mailbox>,
        sequence: u64,
        permit: ReassignmentPermit,
    ) {
        let key = row_id(mailbox, sequence);
        self.deletions.reassigned.lock().insert(key, permit);
        self.delete_soon(mailbox, sequence);
    }

    fn schedule_deletions(&self, delay: Duration) {
        if self.deletions.scheduled.swap(true, Ordering::AcqRel) {
            return;
        }
        let Some(sessions) = self.weak_self.upgrade() else {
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
        self.finish_redistribution().await;
        self.delete_now().await;
    }

    /// Deletes all scheduled rows.
    pub(crate) async fn delete_now(&self) {
        let mut waiting = mem::take(&mut *self.deletions.waiting.lock());
        let owner = |mailbox: &Mailbox| (mailbox.shard(), mailbox.term());
        waiting.sort_by_key(|(mailbox, _)| owner(mailbox));

        let mut proposals = Vec::new();
        let by_shard = waiting.chunk_by(|a, b| owner(&a.0) == owner(&b.0));
        for rows in by_shard.flat_map(|rows| rows.chunks(DELETIONS_MAX)) {
            let Some((mailbox, _)) = rows.first() else {
                continue;
            };
            let writes = rows.iter().map(|(mailbox, sequence)| {
                Write::delete(Table::Queue, rows::queue_key(mailbox.client(), *sequence))
            });
            proposals.push((rows, self.propose_for(mailbox, writes.collect())));
        }

        let mut retries = Vec::new();
        for (rows, receipt) in proposals {
            if receipt.await.is_ok() {
                for (mailbox, sequence) in rows {
                    if let Some(receipt) = self.deletions.finish(mailbox, *sequence, true) {
                        let receipts = &self.common.receipts;
                        receipts.confirm_deletion(mailbox.shard(), mailbox.term(), receipt);
                    }

                    let mut state = mailbox.lock();
                    let mut is_blocked = false;
                    if let Some(outbound) = state.outbound_if_any() {
                        outbound.end_delete(*sequence);
                        is_blocked = outbound.waits_for_identifier();
                    }
                    state.shrink_if_idle();
                    drop(state);
                    if is_blocked {
                        self.feed(mailbox);
                    }
                }
            } else {
                // Retry for ended sessions too, because the next owner would treat the rows as
                // queued messages.
                for (owner, sequence) in rows {
                    if self.has_lost_shard(owner) {
                        self.deletions.finish(owner, *sequence, false);
                    } else {
                        retries.push((Arc::clone(owner), *sequence));
                    }
                }
            }
        }

        if !retries.is_empty() {
            self.deletions.waiting.lock().append(&mut retries);
            self.schedule_deletions(DELETE_RETRY);
        }
    }
}
