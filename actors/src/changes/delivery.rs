//! Feeds sinks and rules from the log, at least once.
//!
//! A consumer has a row and a task in a shard only while it has a backlog there. The row commits
//! with the first message, so the next owner finds every backlog.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use tokio::{
    task::yield_now,
    time::{Instant, sleep, timeout},
};
use umbel_core::{
    changes::{Consumer, RecordId},
    ids::Term,
    message::Message,
    supervision::restarting,
};
use umbel_storage::{Table, Write};

use super::rows::{self, Scanner};
use crate::{fleet::LocalFleet, model::Refused, ports::BoxFuture, shard::Shard};

/// A new owner repeats the confirmed messages of about this period.
const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(250);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Log bytes per batch. Small enough to read on an async worker.
const BATCH_BYTES: u64 = 128 << 10;
/// Further batches share one confirmation.
const UNCONFIRMED_MAX: usize = 64;

/// Returns `true` once a batch and all earlier ones no longer depend on this node.
pub type Confirmation = Box<dyn Fn() -> bool + Send + Sync>;

/// The sinks and rules of this node.
pub trait Consumers: Send + Sync + 'static {
    /// Called for each message of each change, so it must be cheap.
    fn matching(&self, topic: &str) -> Vec<Consumer>;

    /// Whether the catalog is current, so that an unknown consumer is a deleted one.
    fn is_ready(&self) -> bool;

    /// Resolves when the consumer has taken the messages, in order.
    fn deliver<'a>(
        &'a self,
        consumer: &'a Consumer,
        messages: Vec<(RecordId, Message)>,
    ) -> BoxFuture<'a, Confirmation>;

    /// Counts messages that left the log before the consumer had read them.
    fn record_loss(&self, consumer: &Consumer, messages: u64);
}

/// A consumer's offsets in one shard.
#[derive(Clone, Copy)]
pub(super) struct Backlog {
    pub(super) confirmed: u64,
    /// Messages up to here were read, or counted as lost.
    pub(super) taken: u64,
    /// No later record names the consumer.
    pub(super) end: u64,
    has_task: bool,
}

impl Backlog {
    pub(super) const fn new(start: u64, end: u64) -> Self {
        Self {
            confirmed: start,
            taken: start,
            end,
            has_task: false,
        }
    }

    /// Idempotent.
    pub(super) fn start_delivery(&mut self, shard: &Arc<Shard>, term: Term, consumer: &Consumer) {
        if std::mem::replace(&mut self.has_task, true) {
            return;
        }
        let delivery = Delivery {
            shard: Arc::clone(shard),
            term,
            consumer: consumer.clone(),
        };
        tokio::spawn(restarting("change_delivery", sleep, move || {
            delivery.clone().run()
        }));
    }
}

#[derive(Clone)]
struct Delivery {
    shard: Arc<Shard>,
    term: Term,
    consumer: Consumer,
}

/// A batch that the consumer has taken.
struct Unconfirmed {
    start: u64,
    is_confirmed: Confirmation,
}

impl Delivery {
    async fn run(self) {
        let unloaded = async {
            while !self.shard.common.is_stopping() && self.shard.loaded_term() == Some(self.term) {
                sleep(CHECKPOINT_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = self.deliver_all() => {},
            () = unloaded => {
                self.update(|backlog| backlog.has_task = false);
            },
        }
    }

    /// Returns the new state, or `None` in a later term.
    fn update(&self, change: impl FnOnce(&mut Backlog)) -> Option<Backlog> {
        let mut tail = self.shard.changes.tail.lock();
        tail.term.filter(|term| *term == self.term)?;
        let backlog = tail.backlogs.get_mut(&self.consumer)?;
        change(backlog);
        Some(*backlog)
    }

    async fn deliver_all(&self) {
        // An earlier task may have ended in the middle of a batch.
        let Some(first) = self.update(|backlog| backlog.taken = backlog.confirmed) else {
            return;
        };
        let mut saved = first.confirmed;
        let mut saved_at = Instant::now();
        let mut unconfirmed = VecDeque::new();

        loop {
            let committed = self.shard.changes.committed.notified();
            // A failed read is logged, and a lapsed lease can return.
            let has_advanced = self.deliver_batch(&mut unconfirmed).await == Ok(true);
            while unconfirmed
                .front()
                .is_some_and(|batch| (batch.is_confirmed)())
            {
                unconfirmed.pop_front();
            }
            let oldest = unconfirmed.front().map(|batch| batch.start);
            let Some(backlog) =
                self.update(|backlog| backlog.confirmed = oldest.unwrap_or(backlog.taken))
            else {
                return;
            };

            let is_outdated = backlog.confirmed != saved || backlog.confirmed >= backlog.end;
            if is_outdated && saved_at.elapsed() >= CHECKPOINT_INTERVAL {
                match self.checkpoint().await {
                    Ok(true) => return,
                    Ok(false) => saved = backlog.confirmed,
                    Err(why) => {
                        tracing::debug!(error = %why, "cannot save a position in the change log");
                    },
                }
                saved_at = Instant::now();
            }

            if has_advanced {
                yield_now().await;
            } else {
                let _elapsed = timeout(CHECKPOINT_INTERVAL, committed).await;
            }
        }
    }

    /// Returns `false` if there was nothing to read.
    async fn deliver_batch(
        &self,
        unconfirmed: &mut VecDeque<Unconfirmed>,
    ) -> Result<bool, Refused> {
        let consumers = self.shard.common.change_consumers.get();
        let Some(consumers) = consumers.filter(|consumers| consumers.is_ready()) else {
            return Ok(false);
        };
        let backlog = self.update(|_| ()).ok_or(Refused::NotOwner)?;
        if backlog.taken >= backlog.end {
            return Ok(false);
        }

        let start = backlog.taken;
        let (end, mut messages) = self.read(start)?;
        self.update(|backlog| {
            // Retention may have counted some as lost during the read.
            messages.retain(|(id, _)| id.offset > backlog.taken);
            backlog.taken = backlog.taken.max(end);
        });

        if !messages.is_empty() {
            let is_confirmed = consumers.deliver(&self.consumer, messages).await;
            let merged = (unconfirmed.len() >= UNCONFIRMED_MAX).then(|| unconfirmed.pop_back());
            unconfirmed.push_back(Unconfirmed {
                start: merged.flatten().map_or(start, |batch| batch.start),
                is_confirmed,
            });
        }
        Ok(end > start)
    }

    /// Returns the end of the next batch, and its messages for this consumer.
    fn read(&self, start: u64) -> Result<(u64, Vec<(RecordId, Message)>), Refused> {
        let log = self.shard.tail(self.term)?.identity.id;
        let mut scanner = Scanner::new(self.shard.rows(), start);
        let mut end = start;
        let mut messages = Vec::new();
        while end - start < BATCH_BYTES
            && let Some((record_end, record)) = scanner.next_record()?
        {
            end = record_end;
            for (offset, message) in (end - record.messages.len() as u64..).zip(record.messages) {
                if message.consumers.contains(&self.consumer) {
                    messages.push((RecordId { log, offset }, message.into_message(record.at)));
                }
            }
        }
        self.shard.ensure_owned(self.term)?;
        Ok((end, messages))
    }

    /// Stores the confirmed offset. Returns `true` if the backlog has ended.
    async fn checkpoint(&self) -> Result<bool, Refused> {
        let shard = &self.shard;
        let key = rows::consumer_key(&self.consumer)?;
        shard.ensure_owned(self.term)?;

        // The lock orders this write with those of appends, which store the row again.
        let (receipt, confirmed) = {
            let tail = shard.tail(self.term)?;
            let backlog = tail.backlogs.get(&self.consumer).ok_or(Refused::NotOwner)?;
            let write = if backlog.confirmed >= backlog.end {
                Write::delete(Table::Change, key)
            } else {
                rows::put(&key, &backlog.confirmed)?
            };
            (
                shard
                    .common
                    .ledger
                    .propose(shard.id, self.term, vec![write]),
                backlog.confirmed,
            )
        };
        receipt.await?;

        let mut tail = shard.tail(self.term)?;
        let backlog = tail.backlogs.get(&self.consumer);
        let has_ended = backlog.is_none_or(|backlog| confirmed >= backlog.end);
        if has_ended {
            tail.backlogs.remove(&self.consumer);
        }
        Ok(has_ended)
    }
}

impl LocalFleet {
    /// Only the first call has an effect. Until then, sinks and rules get changes from the broker.
    pub fn attach_change_consumers(&self, consumers: Arc<dyn Consumers>) {
        self.common.change_consumers.get_or_init(|| consumers);
    }

    /// Waits until sinks and rules have confirmed all changes, so that no other owner repeats them.
    pub async fn drain_changes(&self, limit: Duration) {
        let deadline = Instant::now() + limit;
        let has_backlog =
            |shard: &Arc<Shard>| shard.is_owned() && !shard.changes.tail.lock().backlogs.is_empty();
        while self.shards.iter().any(has_backlog) && Instant::now() < deadline {
            sleep(DRAIN_POLL_INTERVAL).await;
        }
    }
}
