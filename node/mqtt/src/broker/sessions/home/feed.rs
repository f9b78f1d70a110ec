//! Pushes messages from a durable session to its proxy, in order and within the in-flight window.

use std::sync::Arc;

use umbel_core::{
    ids::{NodeId, SessionEpoch},
    share::should_reassign,
};

use super::{AttachedProxy, ProxyLocation};
use crate::broker::{
    delivery::{Delivery, cost},
    mailbox::{EnqueueResult, Mailbox, State},
    metrics::{self, DropReason},
    peers::home::{ConnectionRef, Push, PushedMessage, SessionNotification},
    sessions::{Sessions, redistribute::Leftover},
};

/// Size of one push to another node.
const PUSH_BYTES: usize = 256 * 1024;

impl Sessions {
    /// See [`Queues::offer`](crate::broker::batch::Queues::offer).
    pub(in crate::broker) fn offer_to(
        &self,
        mailbox: &Arc<Mailbox>,
        delivery: &Delivery,
    ) -> EnqueueResult {
        let mut delivered = mailbox.deliver(delivery.clone(), &self.common);
        if matches!(delivered, EnqueueResult::Full) && self.evict_expired(mailbox) {
            delivered = mailbox.deliver(delivery.clone(), &self.common);
        }
        // After a shard move, a session drops QoS 0 messages until its proxy has attached.
        let awaits_proxy = matches!(delivered, EnqueueResult::Absent)
            && mailbox.epoch() == SessionEpoch::default();
        if awaits_proxy || matches!(delivered, EnqueueResult::Full) {
            self.common
                .resends
                .add_lost(mailbox.client(), &delivery.message);
        }
        if let EnqueueResult::Queued { dropped, expired } = delivered {
            let (client, topic) = (mailbox.client(), &delivery.message.topic);
            self.common.record_queue_overflow(client, topic, dropped);
            metrics::dropped(DropReason::Expired, expired);
            if mailbox.is_durable() {
                self.feed(mailbox);
            }
        }
        delivered
    }

    /// Resumes delivery after retained messages were read or a row was committed.
    pub(crate) fn resume_delivery(&self, mailbox: &Arc<Mailbox>) {
        if mailbox.is_durable() {
            self.feed(mailbox);
        } else {
            mailbox.lock().wake();
        }
    }

    /// Pushes as many messages as the in-flight window allows.
    pub(crate) fn feed(&self, home: &Arc<Mailbox>) {
        let mut state = home.lock();
        let is_far = self.push(home, &mut state);
        home.update_busy(&state);
        // A local proxy reads storage itself, on its connection's task.
        let must_read = is_far && !state.reading && state.wants_refill(&self.common.bounds);
        state.reading |= must_read;
        drop(state);
        if must_read && let Some(sessions) = self.this.upgrade() {
            let home = Arc::clone(home);
            tokio::spawn(async move { sessions.read_for(&home).await });
        }
    }

    /// Reads from storage for a remote proxy until nothing is left or the queue is full.
    async fn read_for(self: Arc<Self>, home: &Arc<Mailbox>) {
        loop {
            let is_there = {
                let mut state = home.lock();
                let goes_on = state.gateway.is_some() && !state.ended;
                state.reading = goes_on;
                goes_on
            };
            if !is_there || !self.refill(home, home.epoch()) {
                break;
            }
            self.push(home, &mut home.lock());
            tokio::task::yield_now().await;
        }
        home.lock().reading = false;
    }

    /// See [`Self::feed`]. Returns true if the proxy is remote.
    fn push(&self, home: &Arc<Mailbox>, state: &mut State) -> bool {
        let Some(mut gateway) = state.gateway.take() else {
            return false;
        };
        let goes_on = match gateway.sink.clone() {
            ProxyLocation::Local(window) => {
                if let Some(window) = window.upgrade() {
                    self.push_local(&window, home, state, &mut gateway);
                }
                Ok(false)
            },
            ProxyLocation::Remote(node) => self
                .push_remote(node, home, state, &mut gateway)
                .map(|()| true),
        };
        if let Ok(is_far) = goes_on {
            state.gateway = Some(gateway);
            return is_far;
        }
        // Messages that count as sent may be lost. The gateway finds out at its next
        // reconciliation.
        let lost = home.detach_proxy(state, None);
        metrics::dropped(DropReason::ConnectionEnded, lost);
        false
    }

    /// Takes the next message to push. Shared messages that the client may not receive go to other members. They were queued
    /// while its policy was different or unknown.
    fn next_permitted(
        &self,
        home: &Arc<Mailbox>,
        state: &mut State,
        window: usize,
    ) -> Option<Delivery> {
        let mut denied = Vec::new();
        let next = loop {
            let Some(next) = state
                .outbound_if_any()?
                .next_within(window, self.common.bounds.window_bytes)
            else {
                break None;
            };
            let sequence = next.sequence;
            let is_for_others = next.share.is_some()
                && !next.released
                && state.denies(&next.message.topic)
                && should_reassign(next.qos, state.outbound().was_sent(sequence));
            if !is_for_others {
                break Some(Delivery {
                    share: None,
                    ..next
                });
            }
            state.outbound().reassign_inflight(sequence);
            denied.push(Leftover::with_row(next, home, sequence));
        };
        self.redistribute(denied);
        next
    }

    fn push_local(
        &self,
        window: &Mailbox,
        home: &Arc<Mailbox>,
        state: &mut State,
        gateway: &mut AttachedProxy,
    ) {
        let Some(mut there) = window.lock_as(home.epoch()) else {
            return;
        };
        let Some(link) = there
            .link
            .as_mut()
            .filter(|link| link.generation == gateway.generation)
        else {
            return;
        };
        let mut times = link.push_times;
        let mut dropped = 0;
        if let Some(outbound) = state.outbound_if_any() {
            let sent = outbound.sent();
            link.sent = Some(sent);
            while let Some(next) = self.next_permitted(home, state, gateway.window) {
                let taker = there.outbound();
                taker.set_sent(sent);
                if self.common.record_push(
                    home.client(),
                    home.epoch(),
                    gateway.generation,
                    &mut times,
                    &next,
                ) {
                    dropped += taker.accept_pushed(next, &self.common.bounds);
                }
                taker.report_evicted(window.client(), &self.common.resends);
                gateway.pushed += 1;
            }
        }
        if let Some(link) = &mut there.link {
            link.push_times = times;
        }
        state.shrink_if_idle();
        there.hungry |= state.wants_refill(&self.common.bounds);
        if there.hungry || there.outbound_if_any().is_some() {
            there.wake();
        }
        drop(there);
        metrics::dropped(DropReason::QueueFull, dropped);
    }

    fn push_remote(
        &self,
        node: NodeId,
        home: &Arc<Mailbox>,
        state: &mut State,
        gateway: &mut AttachedProxy,
    ) -> Result<(), ()> {
        loop {
            let (mut items, mut bytes) = (Vec::new(), 0);
            while bytes < PUSH_BYTES
                && let Some(next) = self.next_permitted(home, state, gateway.window)
            {
                bytes += cost(&next.message);
                items.push(PushedMessage::from(next));
            }
            if items.is_empty() {
                state.shrink_if_idle();
                return Ok(());
            }
            let count = items.len() as u64;
            let push = Push {
                speaker: ConnectionRef {
                    client: home.client().clone(),
                    epoch: home.epoch(),
                },
                generation: gateway.generation,
                before: gateway.pushed,
                sent: state.outbound().sent(),
                items,
            };
            self.notify_peer(node, SessionNotification::Push(Box::new(push)))
                .map_err(|error| tracing::debug!(%error, "the gateway is unreachable"))?;
            gateway.pushed += count;
        }
    }

    /// Refills a client's queue: first stored rows, then retained messages for new subscriptions.
    /// Returns false if nothing is available now.
    pub(crate) fn refill(self: &Arc<Self>, mailbox: &Arc<Mailbox>, epoch: SessionEpoch) -> bool {
        self.page_in(mailbox, epoch) || self.backfill(mailbox, epoch)
    }

    fn page_in(&self, mailbox: &Mailbox, epoch: SessionEpoch) -> bool {
        let request = mailbox.lock_as(epoch).and_then(|mut state| {
            state.gateway.as_ref()?; // Clean sessions have no rows, and offline sessions read none.
            state
                .outbound_if_any()
                .and_then(|outbound| outbound.wants_page(&self.common.bounds))
        });
        let Some(request) = request else { return false };
        let (rows, is_last) = self.read_queue(mailbox, request.after, request.limit);
        let Some(mut state) = mailbox
            .lock_as(epoch)
            .filter(|state| state.gateway.is_some())
        else {
            return false;
        };
        let outbound = state.outbound();
        let before = outbound.loaded();
        outbound.page_in(&request, rows, is_last, &self.common.bounds);
        outbound.loaded() > before
    }
}

impl From<Delivery> for PushedMessage {
    fn from(delivery: Delivery) -> Self {
        Self {
            sequence: delivery.sequence,
            message: delivery.message,
            qos: delivery.qos,
            retain: delivery.retain,
            subscription_ids: delivery.subscription_ids,
            released: delivery.released,
        }
    }
}

impl From<PushedMessage> for Delivery {
    fn from(item: PushedMessage) -> Self {
        Self {
            sequence: item.sequence,
            message: item.message,
            qos: item.qos,
            retain: item.retain,
            subscription_ids: item.subscription_ids,
            released: item.released,
            share: None, // The durable session has the row.
        }
    }
}
