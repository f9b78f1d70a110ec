//! Retained messages for a new subscription.
//!
//! A filter may match more retained messages than a queue holds. They are read in pages as the client takes them, so
//! that subscribing to `#` costs the broker a cursor and not a copy of everything. Each page is read at the node that
//! owns the topics' shards.
//!
//! # The rule
//! A message that is published with RETAIN has two ways to a session that has just subscribed: by itself, and among the
//! retained ones. So the session remembers, of each topic, the latest message that it had since it subscribed ([`latest`]):
//! * what is read as retained is left out unless it was accepted later than that;
//! * what comes by itself is left out if it is that very message, and was read as retained.
//!
//! So each message comes once, and no older state of a topic follows a newer one. What is remembered is bounded: beyond it a
//! message may come twice, but still nothing older comes after it. *When* a message was accepted is what the clock of its
//! publisher's node said: where two nodes write to one topic, in the same moment and with clocks that disagree, the order is
//! theirs.

mod latest;
mod pending;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::time;
use umbel_core::{ids::SessionEpoch, message::Message, topic::Filter};

pub(crate) use self::pending::Backfill;
use self::pending::{Leg, Next};
use super::Sessions;
use crate::broker::{
    delivery::Delivery,
    mailbox::{Delivered, Mailbox, Options},
    peers::routes::PageAsk,
    retry::Patience,
    ticket::{Pending, Ticket},
};

/// Retained messages read for one client at a time.
const PAGE: usize = 32;

/// Before an owner that did not answer, or a shard without one, is asked again.
const AGAIN_AFTER: Duration = Duration::from_millis(200);

/// How long a message may be on its way by itself after it was accepted: as long as a shard without an owner is waited for,
/// and some more.
const ON_ITS_WAY_MAX: Duration = Duration::from_secs(10);

impl Sessions {
    /// Hands over retained messages of new subscriptions, as many as there is room for. False when there is nothing, or
    /// nothing yet: the session is called when there is.
    pub(crate) fn backfill(self: &Arc<Self>, mailbox: &Arc<Mailbox>, epoch: SessionEpoch) -> bool {
        let next = {
            let Some(mut state) = mailbox.lock_as(epoch) else {
                return false;
            };
            if state.backlog().1 > 0 {
                return false;
            }
            let owner = |shard| self.common.nodes.owner(shard).map(|owner| owner.node);
            let shards = self.common.ledger.shards();
            state.with_backfill(|owed| owed.next(shards, owner))
        };
        match next {
            None | Some(Next::Nothing) => false,
            Some(Next::HandOver) => self.hand_over_page(mailbox),
            Some(Next::Read {
                leg,
                filter,
                serial,
            }) => self.read_page(mailbox, (leg, &filter), serial),
        }
    }

    /// True if the page is there already.
    fn read_page(
        self: &Arc<Self>,
        mailbox: &Arc<Mailbox>,
        (leg, filter): (Leg, &Filter),
        serial: u64,
    ) -> bool {
        let asked = PageAsk {
            filter: filter.as_str().to_owned(),
            shards: leg.shards.clone(),
            after: leg.after,
            limit: PAGE,
            committed: false,
        };
        let owner = leg
            .shards
            .first()
            .and_then(|shard| self.common.nodes.owner(*shard));
        let node = owner.map(|owner| owner.node);
        if node == Some(self.common.nodes.me()) {
            let page = self.routing.retained_page(&asked);
            if page.refused.is_empty() {
                return mailbox
                    .lock()
                    .with_backfill(|owed| owed.arrived(serial, Some(page)))
                    .is_some();
            }
        }
        let answer = node.map(|node| self.routing.ask_page(node, asked));
        let (sessions, mailbox) = (Arc::downgrade(self), Arc::clone(mailbox));
        tokio::spawn(async move {
            let page = match answer {
                Some(answer) => answer.await,
                None => None,
            };
            let is_stuck = page.as_ref().is_none_or(|page| !page.refused.is_empty());
            if is_stuck {
                time::sleep(AGAIN_AFTER).await;
            }
            let Some(sessions) = sessions.upgrade() else {
                return;
            };
            // whichever connection speaks for the session by now
            let mut state = mailbox.lock();
            state.with_backfill(|owed| owed.arrived(serial, page));
            drop(state);
            sessions.look_again(&mailbox);
        });
        false
    }

    /// True if there may be more to hand over, or to read.
    fn hand_over_page(&self, mailbox: &Arc<Mailbox>) -> bool {
        let mut batch = self.batch(Patience::Never);
        // whoever brings one of these by itself meanwhile waits for this one's row
        let (settler, ticket) = Ticket::pair();
        let kept = Pending::Waiting(ticket);
        let mut is_progress = false;
        let goes_on = loop {
            match self.hand_over_one(mailbox, &kept) {
                HandedOver::Given(delivered, delivery) => {
                    batch.took(mailbox, &delivered, *delivery);
                    is_progress = true;
                },
                // the rest comes when the client took these
                HandedOver::NoRoom => break is_progress,
                HandedOver::Over => break true,
            }
        };
        drop(batch.commit().then(move |outcome| {
            settler.settle(outcome);
            outcome
        }));
        let mut state = mailbox.lock();
        let is_first = state.with_backfill(Backfill::begins_to_wait);
        drop(state);
        if is_first == Some(true) {
            tokio::spawn(forget_copies(Arc::downgrade(mailbox)));
        }
        goes_on
    }

    /// Under one lock: what comes by itself is before this or behind it.
    fn hand_over_one(&self, mailbox: &Mailbox, kept: &Pending) -> HandedOver {
        let mut state = mailbox.lock();
        let next = state.with_backfill(|owed| owed.take(mailbox.client()));
        let Some((message, options)) = next.flatten().filter(|_| !state.ended) else {
            return HandedOver::Over;
        };
        let delivery = retained_delivery(message, options);
        if !mailbox.has_room(&mut state, &delivery, &self.common.bounds) {
            state.with_backfill(|owed| owed.put_back(delivery.message));
            return HandedOver::NoRoom;
        }
        let delivered = mailbox.enqueue(&mut state, delivery.clone(), &self.common.bounds);
        let is_young = delivery.message.received_at + ON_ITS_WAY_MAX > self.common.now();
        if is_young && delivered.is_taken() {
            state.with_backfill(|owed| owed.gave(&delivery, kept));
        }
        HandedOver::Given(delivered, Box::new(delivery))
    }
}

/// What became of the next retained message of a page.
enum HandedOver {
    Given(Delivered, Box<Delivery>),
    /// It waits.
    NoRoom,
    /// There is none.
    Over,
}

/// Lets go of what a session remembers of messages that it was given as retained ones, when they cannot come any more.
async fn forget_copies(mailbox: Weak<Mailbox>) {
    loop {
        time::sleep(ON_ITS_WAY_MAX).await;
        let Some(mailbox) = mailbox.upgrade() else {
            return;
        };
        let is_over = mailbox.lock().with_backfill(Backfill::forget_copies);
        if is_over.unwrap_or(true) {
            return;
        }
    }
}

fn retained_delivery(message: Arc<Message>, options: Options) -> Delivery {
    Delivery {
        sequence: 0,
        qos: message.qos.min(options.qos),
        retain: true, // MQTT-3.3.1-8
        subscription_ids: options.id.into_iter().collect(),
        message,
        released: false,
        share: None,
    }
}
