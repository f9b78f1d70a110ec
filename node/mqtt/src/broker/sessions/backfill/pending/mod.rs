//! Backfill state of a session: pending subscriptions, read cursors and deduplication.
//!
//! This is a pure state machine.

use std::{collections::VecDeque, mem, sync::Arc};

use umbel_core::{
    ids::{ClientId, NodeId, ShardId},
    message::Message,
    topic::Filter,
};

use super::latest::Latest;
use crate::broker::{
    delivery::Delivery,
    mailbox::{Options, State},
    peers::routes::RetainedPage,
    ticket::Pending,
};

#[derive(Debug, Default)]
pub(crate) struct Backfill {
    /// Subscriptions that some node may not know yet. Reading earlier could miss that node's
    /// messages.
    unpropagated: Vec<Cursor>,
    /// Subscriptions whose retained messages are still to be read, in the order they were made.
    cursors: VecDeque<Cursor>,
    /// Changes when the current read is abandoned, so that its page is ignored.
    read_id: u64,
    step: Step,
    latest: Latest,
    /// A task that expires backfilled entries is running.
    has_expiry_task: bool,
}

/// The backfill progress of one subscription.
#[derive(Clone, Debug)]
struct Cursor {
    filter: Filter,
    options: Options,
    /// The subscription's position on the session's logical clock.
    start_position: u64,
    /// Shards that are still to be read; `None`: all of them.
    shard_cursors: Option<VecDeque<ShardCursor>>,
}

/// Shards that share a read position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ShardCursor {
    pub(super) shards: Vec<ShardId>,
    /// The last topic read.
    pub(super) after: Option<String>,
}

#[derive(Debug, Default)]
enum Step {
    #[default]
    Idle,
    Reading,
    /// Messages to queue as capacity allows.
    Page(VecDeque<Arc<Message>>),
}

pub(super) enum Next {
    Nothing,
    Enqueue,
    Read {
        cursor: ShardCursor,
        filter: Filter,
        serial: u64,
    },
}

impl Backfill {
    /// Registers a new or repeated subscription and returns its position. Its backfill starts from
    /// the beginning once it is [activated](Self::activate).
    pub(crate) fn register(&mut self, filter: Filter, options: Options) -> u64 {
        self.remove(&filter);
        let start_position = self.latest.next_position();
        self.unpropagated.push(Cursor {
            filter,
            options,
            start_position,
            shard_cursors: None,
        });
        start_position
    }

    /// Activates the subscriptions at these positions, which every node now knows.
    fn activate(&mut self, positions: &[u64]) {
        let is_due = |cursor: &mut Cursor| positions.contains(&cursor.start_position);
        self.cursors
            .extend(self.unpropagated.extract_if(.., is_due));
    }

    /// Cancels the backfill of a subscription.
    pub(crate) fn remove(&mut self, filter: &Filter) {
        let front = self.cursors.front();
        if front.is_some_and(|front| front.filter == *filter) {
            self.drop_page();
        }
        self.cursors.retain(|cursor| cursor.filter != *filter);
        self.unpropagated.retain(|cursor| cursor.filter != *filter);
    }

    /// Returns whether there are messages to read or queue.
    pub(crate) fn is_due(&self) -> bool {
        !self.cursors.is_empty()
    }

    fn is_finished(&self) -> bool {
        self.cursors.is_empty() && self.unpropagated.is_empty()
    }

    fn drop_page(&mut self) {
        self.read_id += 1;
        self.step = Step::Idle;
    }

    /// Returns the next action. A read covers the first remaining shards that share an owner.
    pub(super) fn next(
        &mut self,
        shard_count: u16,
        owner_of: impl Fn(ShardId) -> Option<NodeId>,
    ) -> Next {
        match self.step {
            Step::Reading => return Next::Nothing,
            Step::Page(_) => return Next::Enqueue,
            Step::Idle => {},
        }
        let Some(cursor) = self.cursors.front_mut() else {
            return Next::Nothing;
        };

        let filter = cursor.filter.clone();
        let shard_cursors = cursor.shard_cursors.get_or_insert_with(|| {
            let target_shards = if filter.has_wildcards() {
                (0..shard_count).map(ShardId).collect()
            } else {
                vec![ShardId::for_key(filter.pattern(), shard_count)]
            };
            let shard_cursor = ShardCursor {
                shards: target_shards,
                after: None,
            };
            VecDeque::from([shard_cursor])
        });
        let Some(mut shard_cursor) = shard_cursors.pop_front() else {
            self.cursors.pop_front();
            return Next::Nothing;
        };

        let first_owner = shard_cursor
            .shards
            .first()
            .and_then(|shard| owner_of(*shard));
        let (same_owner, other_shards) = shard_cursor
            .shards
            .into_iter()
            .partition(|shard| owner_of(*shard) == first_owner);
        let other_shards: Vec<_> = other_shards;
        if !other_shards.is_empty() {
            shard_cursors.push_front(ShardCursor {
                shards: other_shards,
                after: shard_cursor.after.clone(),
            });
        }

        shard_cursor.shards = same_owner;
        shard_cursors.push_front(shard_cursor.clone());
        self.step = Step::Reading;
        Next::Read {
            cursor: shard_cursor,
            filter,
            serial: self.read_id,
        }
    }

    /// Handles the result of a read. `None` means that the owner did not respond.
    pub(super) fn on_page(&mut self, read_id: u64, page: Option<RetainedPage>) {
        if self.read_id != read_id {
            return;
        }
        self.step = Step::Idle;
        let shard_cursors = self
            .cursors
            .front_mut()
            .and_then(|cursor| cursor.shard_cursors.as_mut());
        let (Some(shard_cursors), Some(page)) = (shard_cursors, page) else {
            return;
        };

        if let Some(mut shard_cursor) = shard_cursors.pop_front() {
            if !page.unserved_shards.is_empty() {
                shard_cursor
                    .shards
                    .retain(|shard| !page.unserved_shards.contains(shard));
                // Retry these last, when they have a new owner.
                shard_cursors.push_back(ShardCursor {
                    shards: page.unserved_shards,
                    after: shard_cursor.after.clone(),
                });
            }
            if page.next.is_some() && !shard_cursor.shards.is_empty() {
                shard_cursor.after = page.next;
                shard_cursors.push_front(shard_cursor);
            }
        }

        self.step = Step::Page(page.messages.into_iter().map(Arc::new).collect());
    }

    /// Pops the page's next deliverable message, with the subscription's options.
    pub(super) fn take(&mut self, client: &ClientId) -> Option<(Arc<Message>, Options)> {
        let (Step::Page(page), Some(cursor)) = (&mut self.step, self.cursors.front()) else {
            return None;
        };
        let options = cursor.options;
        let start_position = cursor.start_position;
        while let Some(message) = page.pop_front() {
            let is_echo = options.no_local && message.publisher.as_ref() == Some(client);
            if !is_echo && !self.latest.covers(&message, start_position) {
                return Some((message, options));
            }
        }

        self.step = Step::Idle;
        if cursor
            .shard_cursors
            .as_ref()
            .is_some_and(VecDeque::is_empty)
        {
            self.cursors.pop_front();
        }
        None
    }

    /// Puts back a message that did not fit in the queue.
    pub(super) fn put_back(&mut self, message: Arc<Message>) {
        if let Step::Page(page) = &mut self.step {
            page.push_front(message);
        }
    }

    /// Records a backfilled message that may also arrive live. `commit` is the outcome of storing
    /// it.
    pub(super) fn record_backfilled(&mut self, retained: &Delivery, commit: &Pending) {
        self.latest.record_backfilled(retained, commit);
    }

    /// If a live message was already backfilled, returns the outcome of storing that copy.
    fn take_duplicate(&mut self, delivery: &Delivery) -> Option<Pending> {
        self.latest.take_duplicate(delivery)
    }

    /// Records a live message with the retain flag.
    fn record_live(&mut self, message: &Message) {
        let topic = &message.topic;
        let received_at = message.received_at;
        if self.is_finished() {
            return self.latest.forget(topic);
        }
        if self.latest.record_live(topic, received_at) {
            return;
        }

        // At the topic limit, filter the current page one last time and repeat any read in
        // progress.
        match (&mut self.step, self.cursors.front()) {
            (Step::Page(page), Some(cursor)) => {
                page.retain(|message| !self.latest.covers(message, cursor.start_position));
            },
            (Step::Reading, _) => self.drop_page(),
            (Step::Page(_) | Step::Idle, _) => {},
        }
        self.latest.clear();
        self.latest.record_live(topic, received_at);
    }

    /// Returns true if the caller must start the task that expires backfilled entries.
    pub(super) fn claim_expiry_task(&mut self) -> bool {
        !self.latest.is_empty() && !mem::replace(&mut self.has_expiry_task, true)
    }

    /// Runs one expiry round. Returns true if no entries remain.
    pub(super) fn expire_backfilled(&mut self) -> bool {
        self.latest.expire_backfilled();
        self.has_expiry_task = !self.latest.is_empty();
        !self.has_expiry_task
    }
}

impl State {
    /// Updates the backfill state, and frees it when it is empty.
    pub(super) fn with_backfill<R>(
        &mut self,
        change: impl FnOnce(&mut Backfill) -> R,
    ) -> Option<R> {
        let backfill = self.backfill.as_deref_mut()?;
        let result = change(backfill);
        if backfill.is_finished() {
            backfill.latest.drop_live_entries();
            if backfill.latest.is_empty() {
                self.backfill = None;
            }
        }
        Some(result)
    }

    /// Starts the backfill of the subscriptions at these positions.
    pub(crate) fn activate_backfill(&mut self, positions: &[u64]) {
        self.with_backfill(|backfill| backfill.activate(positions));
    }

    /// See [`Backfill::take_duplicate`].
    pub(crate) fn take_backfill_duplicate(&mut self, delivery: &Delivery) -> Option<Pending> {
        if !delivery.message.retain || delivery.share.is_some() {
            return None;
        }
        self.with_backfill(|backfill| backfill.take_duplicate(delivery))
            .flatten()
    }

    /// Records a live message, which may be newer than the topic's retained one.
    pub(crate) fn record_live(&mut self, message: &Message) {
        if message.retain {
            self.with_backfill(|backfill| backfill.record_live(message));
        }
    }
}

#[cfg(test)]
mod tests;
