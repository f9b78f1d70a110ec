//! Feeds sinks and rules from the log, at least once.
//!
//! A consumer has a row and a task in a shard only while it has a backlog there. The row commits
//! with the first message, so the next owner finds every backlog.
//!
//! The next owner cannot know whether the previous spool has survived, so it repeats the spooled
//! messages. It first waits for its own spool to drain, so that copies do not accumulate there.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::{
    task::yield_now,
    time::{Instant, sleep, timeout},
};
use umbel_core::{
    changes::{ChangeRecord, Consumer, LoggedMessage, RecordId},
    device::DeviceRecord,
    ids::{ClientId, Term},
    message::Message,
    supervision::restarting,
};
use umbel_storage::{Table, Write};

use super::rows::{self, Checkpoint, Scanner};
use crate::{fleet::LocalFleet, model::Refused, ports::BoxFuture, shard::Shard};

/// Each append stores the checkpoint. After this time without one, it gets its own commit.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Log bytes per batch. Small enough to read on an async worker.
const BATCH_BYTES: u64 = 128 << 10;

/// Returns `true` once some work is complete. Dropping it may cancel the work.
pub type Confirmation = Box<dyn Fn() -> bool + Send + Sync>;

/// The sinks and rules of this node.
pub trait Consumers: Send + Sync + 'static {
    /// Called for each message of each change, so it must be cheap.
    fn matching(&self, topic: &str) -> Vec<Consumer>;

    /// Whether the catalog is current, so that an unknown consumer is a deleted one.
    fn is_ready(&self) -> bool;

    /// Resolves when the consumer has taken the messages, in order. The result confirms that they
    /// are spooled and that their rules have finished. The consumer limits its unfinished messages.
    fn deliver<'a>(
        &'a self,
        consumer: &'a Consumer,
        messages: Vec<(RecordId, Message)>,
    ) -> BoxFuture<'a, Confirmation>;

    /// Like [`Self::deliver`], for finished messages whose spool may be lost.
    fn repeat<'a>(
        &'a self,
        consumer: &'a Consumer,
        messages: Vec<(RecordId, Message)>,
    ) -> BoxFuture<'a, Confirmation> {
        self.deliver(consumer, messages)
    }

    /// Confirms that the records now in the consumer's spools have left them.
    fn spool_check(&self, _consumer: &Consumer) -> Confirmation {
        Box::new(|| true)
    }

    /// Counts messages that left the log before the consumer had read them.
    fn record_loss(&self, consumer: &Consumer, message_count: u64);

    /// Counts a rule's shadow request that a contract has rejected.
    fn record_rejection(&self, _rule: &str, _device: &ClientId, _error: &str) {}

    /// Builds the registry events of an edit. `types` comes from the request's context.
    fn registry_events(
        &self,
        _types: u8,
        _device: &ClientId,
        _before: Option<&DeviceRecord>,
        _after: Option<&DeviceRecord>,
    ) -> Vec<Message> {
        Vec::new()
    }
}

/// A consumer's offsets in one shard.
#[derive(Clone, Copy)]
pub(super) struct Backlog {
    pub(super) checkpoint: Checkpoint,
    pub(super) saved_at: Instant,
    /// Messages up to here were passed to the consumer, or counted as lost.
    pub(super) dispatched_offset: u64,
    /// No later record names the consumer.
    pub(super) end_offset: u64,
    has_task: bool,
    is_draining: bool,
}

impl Backlog {
    pub(super) fn new(confirmed: u64, finished: u64, end_offset: u64) -> Self {
        Self {
            checkpoint: Checkpoint {
                confirmed,
                finished,
            },
            saved_at: Instant::now(),
            dispatched_offset: finished,
            end_offset,
            is_draining: false,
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

/// An offset that waits for a confirmation.
struct UnconfirmedOffset {
    offset: u64,
    is_done: Confirmation,
}

/// The state of one delivery task.
#[derive(Default)]
struct Progress {
    /// The starts of the unfinished batches.
    in_flight: Vec<UnconfirmedOffset>,
    /// The next confirmed offset.
    spooled: Option<UnconfirmedOffset>,
    /// The start of the messages to repeat, once the spool has drained.
    repeat: Option<UnconfirmedOffset>,
}

struct Batch {
    end_offset: u64,
    messages: Vec<(RecordId, Message)>,
    unreadable_count: u64,
}

impl Delivery {
    async fn run(self) {
        let unloaded = async {
            while !self.shard.common.is_stopping() && self.shard.loaded_term() == Some(self.term) {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = self.deliver_all() => {},
            () = unloaded => {
                self.update_backlog(|backlog| backlog.has_task = false);
            },
        }
    }

    /// Returns the new state, or `None` in a later term.
    fn update_backlog(&self, change: impl FnOnce(&mut Backlog)) -> Option<Backlog> {
        let mut tail = self.shard.changes.tail.lock();
        tail.term.filter(|term| *term == self.term)?;
        let backlog = tail.backlogs.get_mut(&self.consumer)?;
        change(backlog);
        Some(*backlog)
    }

    fn ready_consumers(&self) -> Option<&dyn Consumers> {
        let consumers = self.shard.common.change_consumers.get()?;
        consumers.is_ready().then_some(consumers.as_ref())
    }

    async fn deliver_all(&self) {
        // An earlier task may have ended in the middle of a batch.
        let Some(initial_backlog) =
            self.update_backlog(|backlog| backlog.dispatched_offset = backlog.checkpoint.finished)
        else {
            return;
        };
        let mut saved_checkpoint = initial_backlog.checkpoint;
        let mut state = None;

        loop {
            let committed = self.shard.changes.committed.notified();
            let Some(consumers) = self.ready_consumers() else {
                sleep(POLL_INTERVAL).await;
                continue;
            };

            let progress = state.get_or_insert_with(|| Progress {
                repeat: (saved_checkpoint.confirmed < saved_checkpoint.finished).then(|| {
                    UnconfirmedOffset {
                        offset: saved_checkpoint.confirmed,
                        is_done: consumers.spool_check(&self.consumer),
                    }
                }),
                ..Progress::default()
            });

            // A failed read is logged, and a lapsed lease can return.
            let has_advanced = self.deliver_batch(consumers, progress).await == Ok(true);
            let Some(backlog) = self.advance(consumers, progress) else {
                return;
            };

            let is_outdated = backlog.checkpoint != saved_checkpoint
                || saved_checkpoint.confirmed >= backlog.end_offset;
            let is_due = backlog.is_draining || backlog.saved_at.elapsed() >= CHECKPOINT_INTERVAL;
            if is_outdated && is_due {
                match self.checkpoint().await {
                    Ok(true) => return,
                    Ok(false) => saved_checkpoint = backlog.checkpoint,
                    Err(error) => {
                        tracing::debug!(error = %error, "cannot save a position in the change log");
                    },
                }
                self.update_backlog(|backlog| backlog.saved_at = Instant::now());
            }

            if has_advanced {
                yield_now().await;
            } else {
                let _elapsed = timeout(POLL_INTERVAL, committed).await;
            }
        }
    }

    /// Moves the checkpoint past the completed work.
    fn advance(&self, consumers: &dyn Consumers, progress: &mut Progress) -> Option<Backlog> {
        let Backlog {
            mut checkpoint,
            dispatched_offset: dispatched,
            ..
        } = self.update_backlog(|_| ())?;
        progress.in_flight.retain(|batch| !(batch.is_done)());
        let in_flight_offsets = progress.in_flight.iter().map(|batch| batch.offset);
        let finished_offset = in_flight_offsets.fold(dispatched, u64::min);
        checkpoint.finished = checkpoint.finished.max(finished_offset);

        let confirmable_offset = progress
            .repeat
            .as_ref()
            .map_or(finished_offset, |repeat| repeat.offset.min(finished_offset));
        while checkpoint.confirmed < confirmable_offset {
            let spooled = progress.spooled.get_or_insert_with(|| UnconfirmedOffset {
                offset: confirmable_offset,
                is_done: consumers.spool_check(&self.consumer),
            });
            if !(spooled.is_done)() {
                break;
            }
            checkpoint.confirmed = spooled.offset;
            progress.spooled = None;
        }

        self.update_backlog(|backlog| backlog.checkpoint = checkpoint)
    }

    /// Returns `false` if there was nothing to read.
    async fn deliver_batch(
        &self,
        consumers: &dyn Consumers,
        progress: &mut Progress,
    ) -> Result<bool, Refused> {
        let backlog = self.update_backlog(|_| ()).ok_or(Refused::NotOwner)?;

        // The repeat includes the messages of this term, so that the newest state arrives last.
        if let Some(repeat) = progress.repeat.as_mut().filter(|repeat| (repeat.is_done)()) {
            let offset = repeat.offset;
            let batch = self.read_batch(offset, backlog.dispatched_offset)?;
            repeat.offset = batch.end_offset;
            if batch.end_offset == offset {
                progress.repeat = None;
            } else {
                let is_done = consumers.repeat(&self.consumer, batch.messages).await;
                progress
                    .in_flight
                    .push(UnconfirmedOffset { offset, is_done });
            }
            return Ok(true);
        }

        if backlog.dispatched_offset >= backlog.end_offset {
            return Ok(false);
        }

        let offset = backlog.dispatched_offset;
        let Batch {
            end_offset: end,
            messages,
            unreadable_count: unreadable,
        } = self.read_batch(offset, u64::MAX)?;
        if !messages.is_empty() {
            let is_done = consumers.deliver(&self.consumer, messages).await;
            progress
                .in_flight
                .push(UnconfirmedOffset { offset, is_done });
        }

        // Until here, retention counts the batch as lost, because a stalled consumer may never take it.
        self.update_backlog(|backlog| {
            backlog.dispatched_offset = backlog.dispatched_offset.max(end);
        });
        self.shard
            .common
            .record_log_loss(&self.consumer, unreadable);
        Ok(end > offset)
    }

    /// Reads this consumer's messages from the next records that end at or before `end_max`.
    fn read_batch(&self, start_offset: u64, end_max: u64) -> Result<Batch, Refused> {
        let identity = self.shard.tail(self.term)?.identity;
        let mut scanner = Scanner::new(self.shard.rows(), start_offset);
        let mut batch = Batch {
            end_offset: start_offset,
            messages: Vec::new(),
            unreadable_count: 0,
        };

        while batch.end_offset - start_offset < BATCH_BYTES
            && let Some((end, bytes)) = scanner.next_encoded()?
            && end <= end_max
        {
            batch.end_offset = end;
            let Ok(record) = rows::decode::<ChangeRecord>(self.shard.rows(), &bytes) else {
                batch.unreadable_count += 1;
                continue;
            };

            let log_id = if end <= identity.previous_end {
                identity.previous_id
            } else {
                identity.id
            };
            let mut offset =
                end.saturating_sub(record.messages.len() as u64 * LoggedMessage::SPACING);
            for message in record.messages {
                if message
                    .consumers
                    .iter()
                    .any(|consumer| *consumer.reader() == self.consumer)
                {
                    batch.messages.push((
                        RecordId {
                            log: log_id,
                            offset,
                        },
                        message.into_message(record.at),
                    ));
                }
                offset += LoggedMessage::SPACING;
            }
        }

        self.shard.ensure_owned(self.term)?;
        Ok(batch)
    }

    /// Stores the offsets. Returns `true` if the backlog has ended.
    async fn checkpoint(&self) -> Result<bool, Refused> {
        let shard = &self.shard;
        let key = rows::consumer_key(&self.consumer)?;
        shard.ensure_owned(self.term)?;

        // The lock orders this write with those of appends, which store the row again.
        let (receipt, confirmed_offset) = {
            let tail = shard.tail(self.term)?;
            let backlog = tail.backlogs.get(&self.consumer).ok_or(Refused::NotOwner)?;
            let write = if backlog.checkpoint.confirmed >= backlog.end_offset {
                Write::delete(Table::Change, key)
            } else {
                rows::put(&key, &backlog.checkpoint)?
            };

            (
                shard
                    .common
                    .ledger
                    .propose(shard.id, self.term, vec![write]),
                backlog.checkpoint.confirmed,
            )
        };
        receipt.await?;

        let mut tail = shard.tail(self.term)?;
        let backlog = tail.backlogs.get(&self.consumer);
        let has_ended = backlog.is_none_or(|backlog| confirmed_offset >= backlog.end_offset);
        if has_ended {
            tail.backlogs.remove(&self.consumer);
        }
        Ok(has_ended)
    }
}

impl LocalFleet {
    /// Keeps the messages of all changes for the rules, until the consumers are attached.
    pub fn expect_change_consumers(&self) {
        self.common
            .expects_change_consumers
            .store(true, Ordering::Release);
    }

    /// Only the first call has an effect. Until then, sinks and rules get changes from the broker.
    pub fn attach_change_consumers(&self, consumers: Arc<dyn Consumers>) {
        self.common.change_consumers.get_or_init(|| consumers);
    }

    pub fn has_change_consumers(&self) -> bool {
        self.common.change_consumers.get().is_some()
    }

    /// Waits until sinks and rules have confirmed all changes, so that no other owner repeats them.
    pub async fn drain_changes(&self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            let mut has_backlog = false;
            for shard in self.shards.iter().filter(|shard| shard.is_owned()) {
                let mut tail = shard.changes.tail.lock();
                for backlog in tail.backlogs.values_mut() {
                    backlog.is_draining = true;
                    has_backlog = true;
                }
            }

            if !has_backlog {
                return;
            }
            sleep(DRAIN_POLL_INTERVAL).await;
        }
    }
}
