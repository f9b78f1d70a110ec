//! Fan-out of one message to this node's session queues, and the commit of its rows.

use std::{mem, sync::Arc};

use umbel_core::ids::{ShardId, Term};
use umbel_storage::{ProposeError, Receipt, Table, Write};

use super::{
    common::Common,
    delivery::Delivery,
    mailbox::{EnqueueResult, Mailbox},
    receipts::{DeliveryReceipt, Origin, ReceiptKey, ReceiptRow},
    retry::RetryPolicy,
    rows,
    ticket::{Outcome, Pending, start},
};

/// Maximum size of one proposal. A large fan-out is split well below the 4 MiB limit of a log
/// entry.
const PROPOSAL_BYTES_MAX: usize = 1024 * 1024;

/// The producer side of this node's session queues.
pub(crate) trait Queues: Send + Sync + 'static {
    /// Enqueues a message for one session, unless its queue is full.
    fn offer(&self, mailbox: &Arc<Mailbox>, delivery: &Delivery) -> EnqueueResult;

    /// Proposes rows in the term in which this node loaded the shard's durable sessions.
    fn propose(&self, shard: ShardId, term: Term, writes: Vec<Write>) -> Receipt;

    /// Reports the commit outcome of rows: committed, failed or unknown. `receipt` names
    /// the receipt in the same proposal.
    fn settle(
        &self,
        rows: Vec<Row>,
        receipt: Option<ReceiptKey>,
        outcome: Result<(), ProposeError>,
    );

    /// Returns whether the shard's sequence numbers are safe to use without a row.
    fn has_stored_generation(&self, shard: ShardId) -> bool;

    fn common(&self) -> &Common;
}

/// A queued message of one session, identified by its sequence number.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) sequence: u64,
    pub(crate) cost_bytes: usize,
    /// Set for a shared subscription, so that another member gets the message if the session ends
    /// meanwhile.
    pub(crate) shared_delivery: Option<Box<Delivery>>,
}

#[derive(Debug)]
struct Group {
    shard: ShardId,
    term: Term,
    bytes: usize,
    writes: Vec<Write>,
    rows: Vec<Row>,
}

/// The rows of one message for its durable sessions, grouped by shard. Each row has a copy of the
/// payload, so a large fan-out uses one batch per slice.
pub(crate) struct Batch {
    /// `None` during shutdown.
    queues: Option<Arc<dyn Queues>>,
    retry_policy: RetryPolicy,
    origin: Option<Origin>,
    /// The message needs several proposals in one shard.
    is_split: bool,
    groups: Vec<Group>,
    proposals: Vec<(ShardId, Pending)>,
}

impl Batch {
    pub(crate) const fn new(queues: Option<Arc<dyn Queues>>, retry_policy: RetryPolicy) -> Self {
        Self {
            queues,
            retry_policy,
            origin: None,
            is_split: false,
            groups: Vec::new(),
            proposals: Vec::new(),
        }
    }

    /// Records which sessions get the message, for its retries.
    pub(crate) const fn with_receipts(mut self, origin: Origin) -> Self {
        self.origin = Some(origin);
        self
    }

    /// Marks the batch as one of several slices of its message.
    pub(crate) const fn mark_split(&mut self) {
        self.is_split = true;
    }

    /// Offers a message to a session and collects its row, if it needs one. The caller handles a
    /// full queue.
    pub(crate) fn offer(&mut self, mailbox: &Arc<Mailbox>, delivery: Delivery) -> EnqueueResult {
        let Some(queues) = &self.queues else {
            return EnqueueResult::Absent;
        };
        let result = queues.offer(mailbox, &delivery);
        self.record_offer(mailbox, &result, delivery);
        result
    }

    /// Records the result of an offer, and adds the message's row if it needs one.
    pub(crate) fn record_offer(
        &mut self,
        mailbox: &Arc<Mailbox>,
        result: &EnqueueResult,
        delivery: Delivery,
    ) {
        match result {
            EnqueueResult::ToStore { sequence, cost } => {
                self.add(mailbox, *sequence, *cost, delivery);
            },
            EnqueueResult::Duplicate(pending) if mailbox.is_durable() => {
                self.proposals.push((mailbox.shard(), pending.clone()));
            },
            EnqueueResult::Duplicate(_)
            | EnqueueResult::Queued { .. }
            | EnqueueResult::Full
            | EnqueueResult::Absent => {},
        }
    }

    /// Like [`Self::offer`], but reports a full queue to operators. Returns false if the session is absent.
    pub(crate) fn offer_or_report(
        &mut self,
        mailbox: &Arc<Mailbox>,
        delivery: Delivery,
        common: &Common,
    ) -> bool {
        let message = Arc::clone(&delivery.message);
        let result = self.offer(mailbox, delivery);
        if matches!(result, EnqueueResult::Full) {
            common.record_queue_overflow(mailbox.client(), &message.topic, 1);
        }
        !matches!(result, EnqueueResult::Absent)
    }

    fn add(
        &mut self,
        mailbox: &Arc<Mailbox>,
        sequence: u64,
        cost_bytes: usize,
        delivery: Delivery,
    ) {
        let shard = mailbox.shard();
        let term = mailbox.term();
        let row = rows::encode_queued(&delivery);
        let row_bytes = row.len();
        let write = Write::put(
            Table::Queue,
            rows::queue_key(mailbox.client(), sequence),
            row,
        );
        let row = Row {
            mailbox: Arc::clone(mailbox),
            sequence,
            cost_bytes,
            shared_delivery: delivery.share.is_some().then(|| Box::new(delivery)),
        };

        let group_index = self
            .groups
            .iter()
            .position(|group| (group.shard, group.term) == (shard, term));
        let is_full = |index: &usize| {
            self.groups
                .get(*index)
                .is_some_and(|group| group.bytes + row_bytes > PROPOSAL_BYTES_MAX)
        };
        if let Some(index) = group_index.filter(is_full) {
            let group = self.groups.swap_remove(index);
            self.is_split = true;
            self.propose(group);
        } else if let Some(group) = group_index.and_then(|index| self.groups.get_mut(index)) {
            group.bytes += row_bytes;
            group.writes.push(write);
            group.rows.push(row);
            return;
        }

        self.groups.push(Group {
            shard,
            term,
            bytes: row_bytes,
            writes: vec![write],
            rows: vec![row],
        });
    }

    /// Proposes the remaining rows. Completes when all rows are committed and their sessions are
    /// notified.
    pub(crate) fn commit(self) -> Pending {
        let proposals = self.commit_each().into_iter();
        proposals.fold(Pending::Ready(Outcome::Done), |combined, (_, next)| {
            combined.and(next)
        })
    }

    /// Like [`Self::commit`], with one result per proposal. A shard with many rows may appear more
    /// than once.
    pub(crate) fn commit_each(mut self) -> Vec<(ShardId, Pending)> {
        for group in mem::take(&mut self.groups) {
            self.propose(group);
        }
        self.proposals
    }

    fn add_receipt(&self, common: &Common, group: &mut Group) -> Option<ReceiptRow> {
        let origin = self.origin?;
        // A group's queue repeats its message after a restart, even on a standalone node.
        let is_stored = !common.is_standalone() || origin.is_from_group();
        // A receipt in memory helps only if a part of the shard's rows can fail.
        if !is_stored && !self.is_split {
            return None;
        }

        let clients = group.rows.iter().map(|row| row.mailbox.client());
        let receipt = DeliveryReceipt {
            origin,
            is_split: self.is_split,
            session_hashes: clients.map(|client| origin.session_hash(client)).collect(),
        };
        common
            .receipts
            .reserve(group.shard, group.term, receipt, |write| {
                group.writes.extend(is_stored.then_some(write));
            })
    }

    fn propose(&mut self, mut group: Group) {
        let Some(queues) = self.queues.clone() else {
            return;
        };
        let receipt = self.add_receipt(queues.common(), &mut group);
        let Group {
            shard,
            term,
            writes,
            rows,
            ..
        } = group;

        let retry_writes = self.retry_policy.retries().then(|| writes.clone());
        let proposal = queues.propose(shard, term, writes);
        let committed = start(Box::pin(async move {
            let mut outcome = proposal.await;
            if let Some(writes) = retry_writes {
                let mut attempts = RetryPolicy::attempts();
                while outcome == Err(ProposeError::Busy) && attempts.next().is_some() {
                    RetryPolicy::pause().await;
                    outcome = queues.propose(shard, term, writes.clone()).await;
                }
            }

            let receipt_key = receipt.as_ref().map(ReceiptRow::key);
            if let Some(receipt) = receipt {
                queues
                    .common()
                    .receipts
                    .settle(shard, term, receipt, outcome);
            }
            queues.settle(rows, receipt_key, outcome);
            Outcome::from(outcome)
        }));
        self.proposals.push((shard, committed));
    }
}
