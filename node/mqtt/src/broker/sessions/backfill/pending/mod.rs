//! Which retained messages are owed to a session, how far they were read, and which are left out.
//!
//! Pure: no clock, no task, no link.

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

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Backfill {
    /// Subscriptions that some node may not know of yet: what is read too early may miss what that node sends elsewhere.
    expected: Vec<Cursor>,
    /// Subscriptions whose retained messages are still to be read, in the order they were made.
    cursors: VecDeque<Cursor>,
    /// Tells a page of the first cursor as it is now from one of a cursor that is gone.
    serial: u64,
    step: Step,
    latest: Latest,
    /// Somebody lets go of the copies that are awaited.
    is_waiting: bool,
}

/// How far the retained messages of one subscription were read.
#[derive(Clone, Debug)]
struct Cursor {
    filter: Filter,
    options: Options,
    /// Its place among what came to the session.
    since: u64,
    /// Shards that are still to be read; `None`: all of them.
    legs: Option<VecDeque<Leg>>,
}

/// Some shards, read so far alike.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Leg {
    pub(super) shards: Vec<ShardId>,
    /// Behind this topic.
    pub(super) after: Option<String>,
}

#[derive(Debug, Default)]
enum Step {
    /// Nothing is on its way.
    #[default]
    Idle,
    /// Somebody reads.
    Reading,
    /// These are handed over as there is room.
    Page(VecDeque<Arc<Message>>),
}

/// What is to be done next.
pub(super) enum Next {
    Nothing,
    HandOver,
    Read {
        leg: Leg,
        filter: Filter,
        serial: u64,
    },
}

impl Backfill {
    /// A subscription is made, or made again: its retained messages are owed from the beginning, once they are
    /// [due](Self::are_due). Gives its place.
    pub(crate) fn expect(&mut self, filter: Filter, options: Options) -> u64 {
        self.remove(&filter);
        let since = self.latest.next_place();
        self.expected.push(Cursor {
            filter,
            options,
            since,
            legs: None,
        });
        since
    }

    /// Every node knows of the subscriptions of these places, if they are still there.
    fn are_due(&mut self, places: &[u64]) {
        let is_due = |cursor: &mut Cursor| places.contains(&cursor.since);
        self.cursors.extend(self.expected.extract_if(.., is_due));
    }

    /// The subscription is gone.
    pub(crate) fn remove(&mut self, filter: &Filter) {
        let front = self.cursors.front();
        if front.is_some_and(|front| front.filter == *filter) {
            self.drop_page();
        }
        self.cursors.retain(|cursor| cursor.filter != *filter);
        self.expected.retain(|cursor| cursor.filter != *filter);
    }

    /// Whether there is something to read or to hand over.
    pub(crate) fn is_due(&self) -> bool {
        !self.cursors.is_empty()
    }

    fn is_over(&self) -> bool {
        self.cursors.is_empty() && self.expected.is_empty()
    }

    fn drop_page(&mut self) {
        self.serial += 1;
        self.step = Step::Idle;
    }

    /// Where to read next: the first shards left, as far as one node owns them.
    pub(super) fn next(&mut self, shards: u16, owner: impl Fn(ShardId) -> Option<NodeId>) -> Next {
        match self.step {
            Step::Reading => return Next::Nothing,
            Step::Page(_) => return Next::HandOver,
            Step::Idle => {},
        }
        let Some(cursor) = self.cursors.front_mut() else {
            return Next::Nothing;
        };
        let filter = cursor.filter.clone();
        let legs = cursor.legs.get_or_insert_with(|| {
            let all = if filter.has_wildcards() {
                (0..shards).map(ShardId).collect()
            } else {
                vec![ShardId::of(filter.pattern(), shards)]
            };
            let leg = Leg {
                shards: all,
                after: None,
            };
            VecDeque::from([leg])
        });
        let Some(mut leg) = legs.pop_front() else {
            self.cursors.pop_front();
            return Next::Nothing;
        };
        let first = leg.shards.first().and_then(|shard| owner(*shard));
        let (mine, others) = leg
            .shards
            .into_iter()
            .partition(|shard| owner(*shard) == first);
        let others: Vec<_> = others;
        if !others.is_empty() {
            legs.push_front(Leg {
                shards: others,
                after: leg.after.clone(),
            });
        }
        leg.shards = mine;
        legs.push_front(leg.clone());
        self.step = Step::Reading;
        Next::Read {
            leg,
            filter,
            serial: self.serial,
        }
    }

    /// A page of the first leg came; `None`: nobody answered.
    pub(super) fn arrived(&mut self, serial: u64, page: Option<RetainedPage>) {
        if self.serial != serial {
            return;
        }
        self.step = Step::Idle;
        let legs = self
            .cursors
            .front_mut()
            .and_then(|cursor| cursor.legs.as_mut());
        let (Some(legs), Some(page)) = (legs, page) else {
            return;
        };
        if let Some(mut leg) = legs.pop_front() {
            if !page.refused.is_empty() {
                leg.shards.retain(|shard| !page.refused.contains(shard));
                // later: they have a new owner by then
                legs.push_back(Leg {
                    shards: page.refused,
                    after: leg.after.clone(),
                });
            }
            if page.next.is_some() && !leg.shards.is_empty() {
                leg.after = page.next;
                legs.push_front(leg);
            }
        }
        self.step = Step::Page(page.messages.into_iter().map(Arc::new).collect());
    }

    /// The next message of the page that the client is to have, and how. `None`: there is no other.
    pub(super) fn take(&mut self, client: &ClientId) -> Option<(Arc<Message>, Options)> {
        let (Step::Page(page), Some(cursor)) = (&mut self.step, self.cursors.front()) else {
            return None;
        };
        let (options, since) = (cursor.options, cursor.since);
        while let Some(message) = page.pop_front() {
            let is_own = options.no_local && message.publisher.as_ref() == Some(client);
            if !is_own && !self.latest.covers(&message, since) {
                return Some((message, options));
            }
        }
        self.step = Step::Idle;
        if cursor.legs.as_ref().is_some_and(VecDeque::is_empty) {
            self.cursors.pop_front();
        }
        None
    }

    /// There was no room for it.
    pub(super) fn put_back(&mut self, message: Arc<Message>) {
        if let Step::Page(page) = &mut self.step {
            page.push_front(message);
        }
    }

    /// The client is given a retained message that may be on its way by itself, too; `kept` says whether that lasts.
    pub(super) fn gave(&mut self, retained: &Delivery, kept: &Pending) {
        self.latest.gave(retained, kept);
    }

    /// Whether the client had this message as a retained one, so that it need not have it by itself; and whether that is
    /// kept.
    fn had_copy(&mut self, delivery: &Delivery) -> Option<Pending> {
        self.latest.had_copy(delivery)
    }

    /// A message that is retained, too, came by itself.
    fn came(&mut self, message: &Message) {
        let (topic, accepted) = (&message.topic, message.received_at);
        if self.is_over() {
            return self.latest.forget(topic);
        }
        if self.latest.came(topic, accepted) {
            return;
        }
        // what was read by now is compared for the last time, and what is being read is read again
        match (&mut self.step, self.cursors.front()) {
            (Step::Page(page), Some(cursor)) => {
                page.retain(|message| !self.latest.covers(message, cursor.since));
            },
            (Step::Reading, _) => self.drop_page(),
            (Step::Page(_) | Step::Idle, _) => {},
        }
        self.latest.clear();
        self.latest.came(topic, accepted);
    }

    /// True if nobody lets go of awaited copies yet, and somebody has to from now on.
    pub(super) fn begins_to_wait(&mut self) -> bool {
        !self.latest.is_empty() && !mem::replace(&mut self.is_waiting, true)
    }

    /// Some time has passed. True if there is nothing left to let go of.
    pub(super) fn forget_copies(&mut self) -> bool {
        self.latest.forget_copies();
        self.is_waiting = !self.latest.is_empty();
        !self.is_waiting
    }
}

impl State {
    /// Changes what is owed, and forgets it when nothing is.
    pub(super) fn with_backfill<R>(
        &mut self,
        change: impl FnOnce(&mut Backfill) -> R,
    ) -> Option<R> {
        let owed = self.backfill.as_deref_mut()?;
        let result = change(owed);
        if owed.is_over() {
            owed.latest.forget_others();
            if owed.latest.is_empty() {
                self.backfill = None;
            }
        }
        Some(result)
    }

    /// Retained messages of the subscriptions of these places may be read.
    pub(crate) fn owe(&mut self, places: &[u64]) {
        self.with_backfill(|owed| owed.are_due(places));
    }

    /// See [`Backfill::had_copy`].
    pub(crate) fn had_as_retained(&mut self, delivery: &Delivery) -> Option<Pending> {
        if !delivery.message.retain || delivery.share.is_some() {
            return None;
        }
        self.with_backfill(|owed| owed.had_copy(delivery)).flatten()
    }

    /// A message came by itself: what is retained of its topic may be older.
    pub(crate) fn note_latest(&mut self, message: &Message) {
        if message.retain {
            self.with_backfill(|owed| owed.came(message));
        }
    }
}

#[cfg(test)]
mod tests;
