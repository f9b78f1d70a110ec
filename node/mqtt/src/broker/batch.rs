//! One message on its way into the queues of this node's sessions, and the rows that are committed for it.

use std::{mem, sync::Arc};

use umbel_core::ids::{ShardId, Term};
use umbel_storage::{Receipt, Refusal, Table, Write};

use super::{
    common::Common,
    delivery::Delivery,
    mailbox::{Delivered, Mailbox},
    retry::Patience,
    rows,
    ticket::{Outcome, Pending, start},
};

/// Bytes of rows proposed together. A log entry may have 4 MiB; a fan-out to many sessions is cut well below it.
const PROPOSAL_BYTES_MAX: usize = 1024 * 1024;

/// The queues of this node's sessions, as those see them who have messages for them.
pub(crate) trait Queues: Send + Sync + 'static {
    /// Takes a message for one session, if there is room.
    fn offer(&self, mailbox: &Arc<Mailbox>, delivery: &Delivery) -> Delivered;

    /// Proposes rows in the term in which this node took the shard's durable sessions up.
    fn propose(&self, shard: ShardId, term: Term, writes: Vec<Write>) -> Receipt;

    /// These rows are committed, or will never be, or nobody knows.
    fn settle(&self, rows: Vec<Row>, outcome: Result<(), Refusal>);
}

/// A queued message of one session, by the number of its row.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) sequence: u64,
    pub(crate) cost: usize,
    /// The message, if it came by a shared subscription: another member gets it if the session ends meanwhile.
    pub(crate) shared: Option<Box<Delivery>>,
}

#[derive(Debug)]
struct Group {
    shard: ShardId,
    term: Term,
    bytes: usize,
    writes: Vec<Write>,
    rows: Vec<Row>,
}

/// The rows of one message for all durable sessions that get it, by shard. At most one group of a shard waits for its
/// proposal: however many sessions there are, only what storage lets wait is in memory.
pub(crate) struct Batch {
    /// `None` while the node stops: nobody is there any more.
    queues: Option<Arc<dyn Queues>>,
    patience: Patience,
    groups: Vec<Group>,
    proposed: Vec<(ShardId, Pending)>,
}

impl Batch {
    /// Nothing yet.
    pub(crate) const fn new(queues: Option<Arc<dyn Queues>>, patience: Patience) -> Self {
        Self {
            queues,
            patience,
            groups: Vec::new(),
            proposed: Vec::new(),
        }
    }

    /// Whether there is nothing to commit.
    pub(crate) const fn is_empty(&self) -> bool {
        self.groups.is_empty() && self.proposed.is_empty()
    }

    /// Hands a message to a session: into its queue, or into the rows to be committed. The caller sees to one that finds no
    /// room.
    pub(crate) fn offer(&mut self, mailbox: &Arc<Mailbox>, delivery: Delivery) -> Delivered {
        let Some(queues) = &self.queues else {
            return Delivered::Absent;
        };
        let delivered = queues.offer(mailbox, &delivery);
        self.took(mailbox, &delivered, delivery);
        delivered
    }

    /// This became of a message: if it is to have a row, the row is committed with the others.
    pub(crate) fn took(
        &mut self,
        mailbox: &Arc<Mailbox>,
        delivered: &Delivered,
        delivery: Delivery,
    ) {
        match delivered {
            Delivered::ToStore { sequence, cost } => {
                self.add(mailbox, (*sequence, *cost), delivery);
            },
            Delivered::Known(kept) if mailbox.is_home() => {
                self.proposed.push((mailbox.shard(), kept.clone()));
            },
            Delivered::Known(_)
            | Delivered::Queued { .. }
            | Delivered::Full
            | Delivered::Absent => {},
        }
    }

    /// As [`Self::offer`]; operators are told of a message that finds no room.
    pub(crate) fn give(&mut self, mailbox: &Arc<Mailbox>, delivery: Delivery, common: &Common) {
        let message = Arc::clone(&delivery.message);
        if matches!(self.offer(mailbox, delivery), Delivered::Full) {
            common.queue_is_full(mailbox.client(), &message.topic, 1);
        }
    }

    fn add(&mut self, mailbox: &Arc<Mailbox>, (sequence, cost): (u64, usize), delivery: Delivery) {
        let (shard, term) = (mailbox.shard(), mailbox.term());
        let row = rows::encode_queued(&delivery);
        let bytes = row.len();
        let write = Write::put(
            Table::Queue,
            rows::queue_key(mailbox.client(), sequence),
            row,
        );
        let row = Row {
            mailbox: Arc::clone(mailbox),
            sequence,
            cost,
            shared: delivery.share.is_some().then(|| Box::new(delivery)),
        };
        let known = self
            .groups
            .iter()
            .position(|group| (group.shard, group.term) == (shard, term));
        let is_full = |index: &usize| {
            self.groups
                .get(*index)
                .is_some_and(|group| group.bytes + bytes > PROPOSAL_BYTES_MAX)
        };
        if let Some(index) = known.filter(is_full) {
            let group = self.groups.swap_remove(index);
            self.propose(group);
        } else if let Some(group) = known.and_then(|index| self.groups.get_mut(index)) {
            group.bytes += bytes;
            group.writes.push(write);
            group.rows.push(row);
            return;
        }
        self.groups.push(Group {
            shard,
            term,
            bytes,
            writes: vec![write],
            rows: vec![row],
        });
    }

    /// Proposes what is left; done when all rows are committed and their sessions know.
    pub(crate) fn commit(self) -> Pending {
        let each = self.commit_each().into_iter();
        each.fold(Pending::Ready(Outcome::Done), |done, (_, next)| {
            done.and(next)
        })
    }

    /// As [`Self::commit`], shard by shard; one with many rows may come more than once.
    pub(crate) fn commit_each(mut self) -> Vec<(ShardId, Pending)> {
        for group in mem::take(&mut self.groups) {
            self.propose(group);
        }
        self.proposed
    }

    fn propose(&mut self, group: Group) {
        let Some(queues) = self.queues.clone() else {
            return;
        };
        let Group {
            shard,
            term,
            writes,
            rows,
            ..
        } = group;
        let again = (self.patience == Patience::WhileBusy).then(|| writes.clone());
        let receipt = queues.propose(shard, term, writes);
        let committed = start(Box::pin(async move {
            let mut outcome = receipt.await;
            if let Some(writes) = again {
                let mut tries = Patience::tries();
                while outcome == Err(Refusal::Busy) && tries.next().is_some() {
                    Patience::pause().await;
                    outcome = queues.propose(shard, term, writes.clone()).await;
                }
            }
            queues.settle(rows, outcome);
            Outcome::from(outcome)
        }));
        self.proposed.push((shard, committed));
    }
}
