//! A message on its way to everybody who gets it.

use std::sync::Arc;

use umbel_core::{
    cluster::Release,
    message::{Message, Qos},
    topic::keeps_retained,
};
use umbel_storage::Refusal;

use super::{
    Routing,
    retained_quota::{Full, holder},
    router::{Receiver, Scope},
};
use crate::broker::{
    batch::Batch,
    delivery::Delivery,
    retry::Patience,
    ticket::{Outcome, Pending, start},
};

impl Routing {
    /// Routes a message. Done when it is committed for every durable session that gets it and, if it is to be
    /// retained, in its topic's shard, and handed to the queue of every other receiver.
    ///
    /// Without a durable receiver this touches no log, starts no task and is done when it returns. Two messages of one
    /// caller reach each receiver in the order of the calls.
    pub(super) fn route_to_subscribers(
        self: &Arc<Self>,
        message: Message,
        patience: Patience,
    ) -> Pending {
        let message = match self.hold_back(message, patience) {
            Ok(pending) => return pending,
            Err(message) => message,
        };
        // retained before the receivers are looked up: who subscribes meanwhile gets it by the one or the other
        let retained = if message.retain && keeps_retained(&message.topic) {
            match self.retain(&message, patience) {
                Ok(pending) => self.or_elsewhere(pending, &message, patience),
                Err(_full) if is_said_once(&message, patience) => {
                    self.common.cannot_keep(&message);
                    Pending::Ready(Outcome::QuotaExceeded)
                },
                Err(_full) => return Pending::Ready(Outcome::QuotaExceeded),
            }
        } else {
            Pending::Ready(Outcome::NoMatch)
        };
        self.route_on(message, patience, retained)
    }

    /// A topic whose shard moved on while its message was being kept: what nobody says again follows it.
    fn or_elsewhere(
        self: &Arc<Self>,
        kept: Pending,
        message: &Message,
        patience: Patience,
    ) -> Pending {
        let is_kept = matches!(&kept, Pending::Ready(outcome) if outcome.is_done());
        if is_kept || patience != Patience::WhileBusy || self.common.is_alone() {
            return kept;
        }
        let (routing, message) = (Arc::clone(self), message.clone());
        start(Box::pin(async move {
            match kept.outcome().await {
                Outcome::Unavailable => routing.keep_there(message, patience).await,
                outcome @ (Outcome::Done
                | Outcome::NoMatch
                | Outcome::QuotaExceeded
                | Outcome::TooLarge) => outcome,
            }
        }))
    }

    /// Routes a message of which this became as a retained one.
    pub(super) fn route_on(
        self: &Arc<Self>,
        message: Message,
        patience: Patience,
        retained: Pending,
    ) -> Pending {
        if !self.common.is_alone() {
            return self.route_far(message, patience, retained);
        }
        let mut shared = Vec::new();
        let publisher = message.publisher.as_ref();
        let receivers = self
            .router
            .receivers(&message.topic, publisher, &Scope::ALL, |group| {
                shared.push(group.clone());
            });
        if receivers.is_empty() && shared.is_empty() {
            return match retained {
                Pending::Ready(Outcome::Done) => Pending::Ready(Outcome::NoMatch),
                other @ (Pending::Ready(_) | Pending::Waiting(_)) => other,
            };
        }
        let message = Arc::new(message);
        let mut batch = self.batch(patience);
        let matched = if receivers.is_empty() {
            Outcome::NoMatch
        } else {
            Outcome::Done
        };
        for receiver in receivers {
            self.give(&message, receiver, &mut batch);
        }
        let committed = if batch.is_empty() {
            Pending::Ready(matched)
        } else {
            batch.commit()
        };
        let shared = self.share(&message, shared, patience, matched);
        committed.and(shared).and(retained)
    }

    /// Takes a message to sessions of this node.
    pub(super) fn batch(&self, patience: Patience) -> Batch {
        Batch::new(self.queues.upgrade(), patience)
    }

    /// A message to one receiver: into its queue, or into the batch of rows to be committed.
    pub(super) fn give(&self, message: &Arc<Message>, receiver: Receiver, batch: &mut Batch) {
        let mailbox = Arc::clone(&receiver.mailbox);
        let delivery = self.delivery_for(message, receiver);
        batch.give(&mailbox, delivery, &self.common);
    }

    /// A message as one receiver gets it.
    pub(super) fn delivery_for(&self, message: &Arc<Message>, receiver: Receiver) -> Delivery {
        // nodes of the first release do not read rows that name their group
        let keeps_share =
            !receiver.mailbox.is_home() || self.common.nodes.oldest_release() >= Release::V0_2;
        Delivery {
            sequence: 0,
            message: Arc::clone(message),
            qos: message.qos.min(receiver.qos),
            retain: message.retain && receiver.retain_as_published,
            subscription_ids: receiver.ids,
            released: false,
            share: receiver
                .share
                .filter(|_| keeps_share)
                .map(|filter| Box::new(filter.into())),
        }
    }

    pub(super) fn retain(
        self: &Arc<Self>,
        message: &Message,
        patience: Patience,
    ) -> Result<Pending, Full> {
        let mut change = self.retained.change(message).inspect_err(|full| {
            if let (Full::Client(quota, limit), Some(client)) = (*full, holder(message)) {
                self.common
                    .quota_exceeded(&client, &message.topic, quota, limit);
            }
        })?;
        let again = (patience == Patience::WhileBusy).then(|| message.clone());
        let routing = Arc::clone(self);
        Ok(start(Box::pin(async move {
            let mut tries = Patience::tries();
            loop {
                let (receipt, topic, version) = change.into_parts();
                let outcome = receipt.await;
                if outcome.is_ok() {
                    routing.retained.settle(&topic, version);
                    return Outcome::Done;
                }
                routing.retained.undo(&topic, version);
                let again = again
                    .as_ref()
                    .filter(|_| outcome == Err(Refusal::Busy) && tries.next().is_some());
                let Some(message) = again else {
                    return Outcome::from(outcome);
                };
                Patience::pause().await;
                // A will that waits must not replace what its device has said since it is back.
                if routing.retained.is_replaced(&topic, version) {
                    return Outcome::Done;
                }
                change = match routing.retained.change(message) {
                    Ok(change) => change,
                    Err(_full) => return Outcome::QuotaExceeded,
                };
            }
        })))
    }
}

/// Whether nobody will publish this again. It reaches subscribers also if there is no room to keep it for later ones.
pub(crate) fn is_said_once(message: &Message, patience: Patience) -> bool {
    message.qos == Qos::AtMostOnce || patience == Patience::WhileBusy
}
