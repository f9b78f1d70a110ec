//! Sends messages to the client in order, within its receive window and the write buffer.

use std::{borrow::Cow, time::Duration};

use umbel_core::{message::Qos, policy::EndUserPolicy, streams::earliest_timestamp};

use super::{Session, alias::TopicEncoding, deltas::Delta};
use crate::{
    broker::{
        AckEffect, Lease, QueuedDelivery,
        diagnostics::{TraceEvent, TraceInput},
        metrics, packet_id,
    },
    close::Close,
    outgoing::{Delivery, Outgoing},
    packet::{Ack, Packet},
    reason::ReasonCode,
};

/// Topics shorter than this are not worth an alias: introducing one costs three bytes.
const ALIAS_TOPIC_BYTES_MIN: usize = 4;

enum Next {
    /// A message, and whether an earlier connection may have sent it.
    Message(QueuedDelivery, bool),
    /// Nothing in memory, but storage has more.
    PerhapsMore,
    Nothing,
}

impl Session {
    /// Sends queued messages until the window or `out` is full.
    pub(super) fn send_messages(&mut self, out: &mut Outgoing) -> Result<(), Close> {
        self.is_corked &= !self.replies.is_empty();
        while !out.is_full() && !self.is_corked && !self.awaits_recheck() {
            match self.next_message()? {
                Next::Message(next, _) if next.released => {
                    let pubrel = Ack::new(packet_id(next.sequence), ReasonCode::Success);
                    super::send_packet(&Packet::PubRel(pubrel), out);
                },
                Next::Message(next, was_sent) => self.send(&next, was_sent, out)?,
                Next::PerhapsMore if self.refill() => {},
                Next::PerhapsMore | Next::Nothing => return Ok(()),
            }
        }
        Ok(())
    }

    fn next_message(&self) -> Result<Next, Close> {
        let mut state = self.state()?;
        let may_refill = state.needs_refill || state.has_pending_retained();
        let without_message = if may_refill {
            Next::PerhapsMore
        } else {
            Next::Nothing
        };
        // A mutable access would update the shard's summary.
        if !state.has_outbound() {
            return Ok(without_message);
        }

        if let Some(outbound) = state.outbound_if_any()
            && let Some(next) = outbound.next(usize::from(self.window))
        {
            let was_sent = next.qos > Qos::AtMostOnce && outbound.was_sent(next.sequence);
            let backups = outbound.take_returned();
            self.mailbox.update_busy(&state);
            drop(state);
            self.connections.routing.release_backups(backups);
            return Ok(Next::Message(next, was_sent));
        }

        state.shrink_if_idle();
        Ok(without_message)
    }

    /// Reads more messages from storage, on the connection's task. A remote owner does its own
    /// reading.
    fn refill(&self) -> bool {
        if !self.mailbox.is_proxy() {
            return self.connections.sessions.refill(&self.mailbox, self.epoch);
        }

        let session_mailbox = {
            let Ok(mut state) = self.state() else {
                return false;
            };
            state.needs_refill = false;
            state
                .link
                .as_ref()
                .and_then(|link| link.local_session().cloned())
        };
        let Some(session_mailbox) = session_mailbox else {
            return false;
        };

        let has_more = self
            .connections
            .sessions
            .refill(&session_mailbox, self.epoch);
        if has_more {
            self.connections.sessions.feed(&session_mailbox);
        }
        has_more
    }

    fn send(
        &mut self,
        queued: &QueuedDelivery,
        dup: bool,
        out: &mut Outgoing,
    ) -> Result<(), Close> {
        let message = queued.message.as_ref();
        let now = self.connections.common.current_moment();
        // A message whose delivery has started is resent even after its expiry (MQTT-3.3.2-5).
        let is_expired = !dup && now.has_expired(message);
        if is_expired {
            return self.skip(queued, metrics::DropReason::Expired);
        }
        // Authorize at delivery, so that a revoked permission takes effect (T8, T9).
        let is_hidden = |policy: &EndUserPolicy| {
            policy.hides(message, queued.retain, earliest_timestamp(message))
        };
        if !self.policy.may_receive(&message.topic) || self.policy.end_user().is_some_and(is_hidden)
        {
            return self.skip_denied(queued);
        }

        let delta = Delta::parse(self.client(), message).filter(|_| queued.share.is_none());
        if let (Some(delta), Some(sent_deltas)) = (&delta, &self.sent_deltas)
            && sent_deltas.covers(delta)
        {
            return self.finish_unsent(queued);
        }
        let Some(message) = self.connections.common.extensions.for_delivery(message) else {
            return self.skip(queued, metrics::DropReason::Withdrawn);
        };

        let redacted = self
            .policy
            .end_user()
            .and_then(|_| EndUserPolicy::redact(&message));
        let message = redacted.map_or(message, Cow::Owned);

        let alias_usage = self.alias_usage(&message.topic);
        let (topic_alias, alias_is_known) = match alias_usage {
            TopicEncoding::Full => (None, false),
            TopicEncoding::Introduce(alias) => (Some(alias), false),
            TopicEncoding::Known(alias) => (Some(alias), true),
        };
        let delivery = Delivery {
            packet_id: (queued.qos > Qos::AtMostOnce).then(|| packet_id(queued.sequence)),
            qos: queued.qos,
            dup,
            retain: queued.retain,
            message_expiry: now.remaining_lifetime(&message).map(seconds),
            topic_alias,
            alias_is_known,
            subscription_ids: &queued.subscription_ids,
        };
        if out.deliver(&message, &delivery).is_err() {
            return self.skip(queued, metrics::DropReason::TooLarge);
        }

        if let Some(delta) = delta {
            self.sent_deltas.get_or_insert_default().insert(delta);
        }
        if let TopicEncoding::Introduce(alias) = alias_usage {
            self.aliases
                .get_or_insert_default()
                .insert_outbound(&message.topic, alias);
        }

        self.connections.meters().sent(queued.qos);
        self.trace(|| {
            TraceInput::message(
                TraceEvent::Deliver,
                &message.topic,
                queued.qos,
                queued.retain,
                &message.payload,
            )
        });
        Ok(())
    }

    /// Passes a shared message on to another member. For a durable session, its owner does that.
    fn skip_denied(&self, queued: &QueuedDelivery) -> Result<(), Close> {
        if queued.qos > Qos::AtMostOnce
            && self
                .connections
                .return_denied(&self.mailbox, self.epoch, queued.sequence)
        {
            self.trace_drop(queued, metrics::DropReason::NotAuthorized);
            return self.remove_inflight(queued).map(|_effect| ());
        }

        if queued.lease().is_some_and(Lease::give_back) {
            return self.finish_unsent(queued);
        }

        let mut redelivery = queued.clone();
        let Some(share) = redelivery
            .share
            .as_mut()
            .filter(|_| !self.mailbox.is_proxy())
        else {
            return self.skip(queued, metrics::DropReason::NotAuthorized);
        };
        share.backup = None;
        share.lease = None;
        self.finish_unsent(queued)?;
        self.connections.sessions.redistribute(vec![redelivery]);
        Ok(())
    }

    /// A message that is not sent counts as delivered (MQTT-3.1.2-25).
    fn skip(&self, queued: &QueuedDelivery, reason: metrics::DropReason) -> Result<(), Close> {
        metrics::dropped(reason, 1);
        self.trace_drop(queued, reason);
        self.finish_unsent(queued)
    }

    fn trace_drop(&self, queued: &QueuedDelivery, reason: metrics::DropReason) {
        self.trace(|| {
            TraceInput::new(
                TraceEvent::Dropped,
                &queued.message.topic,
                reason.label().replace('_', " "),
            )
        });
    }

    fn finish_unsent(&self, queued: &QueuedDelivery) -> Result<(), Close> {
        if queued.qos > Qos::AtMostOnce
            && let AckEffect::Finished(sequence) = self.remove_inflight(queued)?
            && self.mailbox.is_proxy()
        {
            self.connections
                .forward_ack(&self.mailbox, self.epoch, sequence);
        }
        Ok(())
    }

    fn remove_inflight(&self, queued: &QueuedDelivery) -> Result<AckEffect, Close> {
        let mut state = self.state()?;
        let Some(outbound) = state.outbound_if_any() else {
            return Ok(AckEffect::Unknown);
        };
        let effect = outbound.finish(packet_id(queued.sequence), queued.qos);
        let backups = outbound.take_returned();
        self.mailbox.update_busy(&state);
        drop(state);

        self.connections.routing.release_backups(backups);
        Ok(effect)
    }

    fn alias_usage(&self, topic: &str) -> TopicEncoding {
        if self.alias_max == 0 || topic.len() < ALIAS_TOPIC_BYTES_MIN {
            return TopicEncoding::Full;
        }
        match &self.aliases {
            Some(aliases) => aliases.name(topic, self.alias_max),
            None => super::alias::Aliases::default().name(topic, self.alias_max),
        }
    }
}

/// Converts the remaining lifetime to seconds, rounded up (MQTT-3.3.2-6).
fn seconds(remaining: Duration) -> u32 {
    let seconds = remaining.as_millis().div_ceil(1000).max(1);
    u32::try_from(seconds).unwrap_or(u32::MAX)
}
