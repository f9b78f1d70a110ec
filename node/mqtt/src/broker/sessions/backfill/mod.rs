//! Delivers retained messages to a new subscription.
//!
//! A filter may match more retained messages than a queue holds. They are read in pages as the
//! client consumes them, so subscribing to `#` costs a cursor instead of a full copy. Each page is
//! read from the owner of its shards.
//!
//! # Deduplication
//! A message with RETAIN can reach a new subscription live or through the backfill. The session
//! therefore tracks the latest message of each topic since it subscribed ([`latest`]):
//! * A backfilled message is skipped unless it was accepted later than that message.
//! * A live message is skipped if the backfill already delivered it.
//!
//! Each message thus arrives once, and an older state of a topic never follows a newer one. Beyond
//! the tracking limit a message may arrive twice, but still never out of order. The accept time
//! comes from the publisher's node, so clock skew decides the order of concurrent writes through
//! two nodes.

mod latest;
mod pending;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::time;
use umbel_core::{
    ids::SessionEpoch,
    message::{Message, Qos},
    topic::Filter,
};

pub(crate) use self::pending::Backfill;
use self::pending::{Next, ShardCursor};
use super::Sessions;
use crate::broker::{
    delivery::Delivery,
    mailbox::{EnqueueResult, Mailbox, Options},
    peers::routes::RetainedPageRequest,
    retry::RetryPolicy,
    ticket::{Pending, Ticket},
};

/// Retained messages read for one client at a time.
const PAGE: usize = 32;

/// Retry delay for an unresponsive or missing owner.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Upper bound on the delay of a live delivery: the timeout for a shard without an owner, plus a
/// margin.
const LIVE_DELAY_MAX: Duration = Duration::from_secs(10);

impl Sessions {
    /// Queues as many pending retained messages as fit. Returns false if none are ready. The
    /// session is woken when some are.
    pub(crate) fn backfill(self: &Arc<Self>, mailbox: &Arc<Mailbox>, epoch: SessionEpoch) -> bool {
        let next = {
            let Some(mut state) = mailbox.lock_as(epoch) else {
                return false;
            };
            if state.backlog().1 > 0 {
                return false;
            }
            let owner_of = |shard| self.common.nodes.owner(shard).map(|owner| owner.node);
            let shard_count = self.common.ledger.shards();
            state.with_backfill(|backfill| backfill.next(shard_count, owner_of))
        };

        match next {
            None | Some(Next::Nothing) => false,
            Some(Next::Enqueue) => self.enqueue_retained_page(mailbox),
            Some(Next::Read {
                cursor,
                filter,
                serial: read_id,
            }) => self.read_page(mailbox, cursor, &filter, read_id),
        }
    }

    /// Starts reading a page. Returns true if it is available immediately.
    fn read_page(
        self: &Arc<Self>,
        mailbox: &Arc<Mailbox>,
        cursor: ShardCursor,
        filter: &Filter,
        read_id: u64,
    ) -> bool {
        let request = RetainedPageRequest {
            filter: filter.as_str().to_owned(),
            shards: cursor.shards.clone(),
            after: cursor.after,
            limit: PAGE,
            committed_only: false,
        };

        let owner = cursor
            .shards
            .first()
            .and_then(|shard| self.common.nodes.owner(*shard));
        let node = owner.map(|owner| owner.node);
        if node == Some(self.common.nodes.me()) {
            let page = self.routing.retained_page(&request);
            if page.unserved_shards.is_empty() {
                return mailbox
                    .lock()
                    .with_backfill(|backfill| backfill.on_page(read_id, Some(page)))
                    .is_some();
            }
        }

        let response = node.map(|node| self.routing.look_up_retained(node, request));
        let sessions = Arc::downgrade(self);
        let mailbox = Arc::clone(mailbox);
        tokio::spawn(async move {
            let page = match response {
                Some(response) => response.await,
                None => None,
            };
            let is_stuck = page
                .as_ref()
                .is_none_or(|page| !page.unserved_shards.is_empty());
            if is_stuck {
                time::sleep(RETRY_DELAY).await;
            }

            let Some(sessions) = sessions.upgrade() else {
                return;
            };
            // Applies to whichever connection is current now.
            let mut state = mailbox.lock();
            state.with_backfill(|backfill| backfill.on_page(read_id, page));
            drop(state);
            sessions.resume_delivery(&mailbox);
        });
        false
    }

    /// Queues messages from the current page. Returns true if there may be more to queue or read.
    fn enqueue_retained_page(&self, mailbox: &Arc<Mailbox>) -> bool {
        let mut batch = self.batch(RetryPolicy::Never);
        // A live duplicate of one of these messages waits for this commit.
        let (completer, ticket) = Ticket::pair();
        let commit = Pending::Waiting(ticket);

        let mut has_progressed = false;
        let should_continue = loop {
            match self.enqueue_retained(mailbox, &commit) {
                BackfillStep::Queued(result, delivery) => {
                    batch.record_offer(mailbox, &result, *delivery);
                    has_progressed = true;
                },
                // Continue after the client has consumed these.
                BackfillStep::QueueFull => break has_progressed,
                BackfillStep::EndOfPage => break true,
            }
        };

        drop(batch.commit().map_outcome(move |outcome| {
            completer.complete(outcome);
            outcome
        }));

        let mut state = mailbox.lock();
        let should_start_expiry = state.with_backfill(Backfill::claim_expiry_task);
        drop(state);
        if should_start_expiry == Some(true) {
            tokio::spawn(expire_backfilled(Arc::downgrade(mailbox)));
        }
        should_continue
    }

    /// Queues one message under a single lock, so that live deliveries cannot interleave.
    fn enqueue_retained(&self, mailbox: &Mailbox, commit: &Pending) -> BackfillStep {
        let mut state = mailbox.lock();
        let next = state.with_backfill(|backfill| backfill.take(mailbox.client()));
        let Some((message, options)) = next.flatten().filter(|_| !state.ended) else {
            return BackfillStep::EndOfPage;
        };

        let delivery = retained_delivery(message, options);
        if !mailbox.has_capacity(&mut state, &delivery, &self.common.queue_limits) {
            state.with_backfill(|backfill| backfill.put_back(delivery.message));
            return BackfillStep::QueueFull;
        }
        let mut queued = delivery.clone();
        if queued.qos == Qos::AtMostOnce && mailbox.is_durable() {
            // The gateway would otherwise treat the copy as the repetition of a downgraded message.
            Arc::make_mut(&mut queued.message).qos = Qos::AtMostOnce;
        }
        let result = mailbox.enqueue(&mut state, queued, &self.common);
        let is_recent = delivery.message.received_at + LIVE_DELAY_MAX > self.common.now();
        if is_recent && result.is_accepted() {
            state.with_backfill(|backfill| backfill.record_backfilled(&delivery, commit));
        }
        BackfillStep::Queued(result, Box::new(delivery))
    }
}

/// The result of queuing the next retained message of a page.
enum BackfillStep {
    Queued(EnqueueResult, Box<Delivery>),
    QueueFull,
    EndOfPage,
}

/// Drops the deduplication state of backfilled messages once no live duplicate can arrive.
async fn expire_backfilled(mailbox: Weak<Mailbox>) {
    loop {
        time::sleep(LIVE_DELAY_MAX).await;
        let Some(mailbox) = mailbox.upgrade() else {
            return;
        };
        let is_finished = mailbox.lock().with_backfill(Backfill::expire_backfilled);
        if is_finished.unwrap_or(true) {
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
