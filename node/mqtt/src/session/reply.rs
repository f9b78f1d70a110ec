//! Sends acknowledgments in request order (MQTT-4.6.0-2, MQTT-4.6.0-3, MQTT-4.6.0-4).
//!
//! A shadow update or a message for a persistent session needs a commit, and other messages
//! complete immediately. All acknowledgments share one queue, so a fast one waits for a slow one
//! before it, without blocking the connection.

use std::{
    collections::VecDeque,
    num::NonZeroU16,
    task::{Context, Poll},
};

use tokio::time::Instant;
use umbel_core::topic::Filter;

use super::{Session, retry::Retry, send_packet};
use crate::{
    broker::{FilterResults, Outcome, Pending},
    close::{Close, CloseCause},
    outgoing::Outgoing,
    packet::{Ack, Packet, SubAck},
    reason::ReasonCode,
};

/// A queued acknowledgment and the work that it waits for.
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) kind: AckKind,
    pub(super) effect: Pending,
    pub(super) retry: Retry,
    /// Since when it has a place in the [window of shadow requests](super::congestion).
    paced_since: Option<Instant>,
}

/// The packet to acknowledge.
#[derive(Debug)]
pub(super) enum AckKind {
    /// A QoS 1 message of the client.
    PubAck(NonZeroU16),
    /// A QoS 2 message of the client.
    PubRec(NonZeroU16),
    /// A PUBREC of the client for the message of this sequence number.
    PubRel(NonZeroU16, u64),
    /// A PUBREL of the client.
    PubComp(NonZeroU16),
    /// A SUBSCRIBE. Its grants still depend on the limit and the commit.
    SubAck(Box<PendingSubAck>),
    /// An UNSUBSCRIBE, and which of the subscriptions existed.
    UnsubAck(Box<SubAck>, FilterResults),
    /// A complete packet that only waits for its place in the order.
    Ready(Box<Packet>),
}

/// A SUBACK whose subscriptions are being stored.
#[derive(Debug)]
pub(super) struct PendingSubAck {
    pub(super) ack: SubAck,
    /// The filters that were not refused at once.
    pub(super) granted: Vec<Filter>,
    /// Whether each of them was within the limit.
    pub(super) filter_results: FilterResults,
}

impl Session {
    /// Sends an acknowledgment immediately if the queue is empty and its work is done. Otherwise
    /// queues it.
    pub(super) fn reply(
        &mut self,
        kind: AckKind,
        effect: Pending,
        out: &mut Outgoing,
    ) -> Result<(), Close> {
        self.reply_with_retry(Retry::Never, kind, effect, out)
    }

    /// As [`Self::reply`], to a message that may have to be tried again.
    pub(super) fn reply_with_retry(
        &mut self,
        retry: Retry,
        kind: AckKind,
        effect: Pending,
        out: &mut Outgoing,
    ) -> Result<(), Close> {
        if self.replies.is_empty()
            && let Pending::Ready(outcome) = effect
            && (outcome.is_done() || retry.message().is_none())
        {
            return self.send_ack(kind, outcome, out);
        }

        let is_paced = matches!((&retry, &effect), (Retry::ByRouter, Pending::Waiting(_)));
        let paced_since = is_paced.then(|| self.congestion_window.begin());
        self.replies.push_back(Reply {
            kind,
            effect,
            retry,
            paced_since,
        });
        Ok(())
    }

    /// Sends a complete packet after the queued acknowledgments.
    pub(super) fn reply_with_packet(&mut self, packet: Packet, out: &mut Outgoing) {
        if self.replies.is_empty() {
            send_packet(&packet, out);
        } else {
            let kind = AckKind::Ready(Box::new(packet));
            self.replies.push_back(Reply {
                kind,
                effect: Pending::Ready(Outcome::Done),
                retry: Retry::Never,
                paced_since: None,
            });
        }
    }

    /// Sends the completed acknowledgments at the front of the queue.
    pub(super) fn send_replies(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Outgoing,
    ) -> Result<(), Close> {
        loop {
            // Poll even while the socket is blocked, or a client that does not read would keep a permit.
            match self.poll_retry(cx) {
                Poll::Pending => return Ok(()),
                Poll::Ready(result) => result?,
            }

            let Some(first) = self.replies.front().filter(|_| !out.is_full()) else {
                break;
            };
            let Poll::Ready(outcome) = first.effect.poll(cx) else {
                return Ok(());
            };
            let Some(reply) = self.replies.pop_front() else {
                return Ok(());
            };

            if self.schedule_retry(&reply, outcome) {
                self.replies.push_front(reply);
                continue;
            }
            if let Some(since) = reply.paced_since {
                self.congestion_window.end(since);
            }
            self.send_ack(reply.kind, outcome, out)?;
        }

        if self.replies.is_empty() && self.replies.capacity() > 0 {
            self.replies = VecDeque::new(); // an idle connection keeps no buffer
        }
        Ok(())
    }

    fn send_ack(
        &mut self,
        kind: AckKind,
        outcome: Outcome,
        out: &mut Outgoing,
    ) -> Result<(), Close> {
        self.is_corked = false;

        let packet = match kind {
            AckKind::PubAck(id) => Packet::PubAck(Ack::new(id, self.publish_ack_reason(outcome)?)),
            AckKind::PubRec(id) => Packet::PubRec(Ack::new(id, self.publish_ack_reason(outcome)?)),
            AckKind::PubRel(id, sequence) => {
                if !outcome.is_done() {
                    return Err(storage_failure_close(outcome)); // PUBREC comes again on the next connection
                }
                if let Some(outbound) = self.state()?.outbound_if_any() {
                    outbound.release(sequence);
                }
                Packet::PubRel(Ack::new(id, ReasonCode::Success))
            },
            AckKind::PubComp(id) => {
                if !outcome.is_done() {
                    return Err(storage_failure_close(outcome)); // PUBREL comes again on the next connection
                }
                Packet::PubComp(Ack::new(id, ReasonCode::Success))
            },
            AckKind::SubAck(subscribing) => {
                Packet::SubAck(Box::new(self.build_suback(*subscribing, outcome)))
            },
            AckKind::UnsubAck(mut ack, existed) => {
                if !outcome.is_done() && !self.speaks_v5() {
                    return Err(storage_failure_close(outcome)); // An MQTT 3.1.1 UNSUBACK cannot report a failure.
                }
                apply_filter_results(&mut ack, existed.get(), ReasonCode::NoSubscriptionExisted);
                let failure =
                    (!outcome.is_done()).then_some(ReasonCode::ImplementationSpecificError);
                refuse_granted(&mut ack, failure);
                Packet::UnsubAck(ack)
            },
            AckKind::Ready(packet) => *packet,
        };

        send_packet(&packet, out);
        Ok(())
    }

    /// Completes a SUBACK with the per-filter results and the commit outcome.
    fn build_suback(&self, subscribing: PendingSubAck, outcome: Outcome) -> SubAck {
        let PendingSubAck {
            mut ack,
            granted,
            filter_results,
        } = subscribing;

        if self.requested_filters.is_none() {
            apply_filter_results(&mut ack, filter_results.get(), ReasonCode::QuotaExceeded);
        } else if filter_results
            .get()
            .is_some_and(|results| results.contains(&false))
        {
            // The results belong to the narrowed filters.
            refuse_granted(&mut ack, Some(ReasonCode::QuotaExceeded));
        }
        let reason = failure_reason_code(outcome);
        refuse_granted(&mut ack, reason);

        if let Some(reason) = reason {
            let first_filter = granted.first().map_or("", Filter::as_str);
            self.rejected("subscribe", reason, first_filter, "it could not be stored");
        } else {
            let filter_results = filter_results.get().map_or_default(Vec::as_slice);
            let refused = granted
                .iter()
                .zip(filter_results)
                .filter(|(_, is_accepted)| !**is_accepted);
            for (filter, _) in refused {
                let detail = "mqtt.subscriptions_max is reached";
                self.rejected(
                    "subscribe",
                    ReasonCode::QuotaExceeded,
                    filter.as_str(),
                    detail,
                );
            }
        }
        ack
    }

    /// Returns the reason code for PUBACK or PUBREC. MQTT 3.x cannot report a failure, so the
    /// connection is closed and the client resends the message.
    fn publish_ack_reason(&mut self, outcome: Outcome) -> Result<ReasonCode, Close> {
        if let Some(reason) = failure_reason_code(outcome) {
            let detail = match outcome {
                Outcome::QuotaExceeded => "a quota of retained or queued messages is exceeded",
                Outcome::TooLarge => "too large to store",
                Outcome::Done | Outcome::NoMatch | Outcome::Unavailable => {
                    "it could not be stored now"
                },
            };
            self.rejected("publish", reason, "", detail);
            self.is_reason_recorded = true;
        }

        if !outcome.is_done() && !self.speaks_v5() {
            return Err(storage_failure_close(outcome));
        }
        Ok(publish_reason_code(outcome, || {
            self.connections.routing.sees_all_subscriptions()
        }))
    }
}

/// Maps an outcome to a PUBACK or PUBREC reason code.
fn publish_reason_code(
    outcome: Outcome,
    sees_all_subscriptions: impl FnOnce() -> bool,
) -> ReasonCode {
    if outcome == Outcome::NoMatch && sees_all_subscriptions() {
        return ReasonCode::NoMatchingSubscribers;
    }
    // A partitioned node cannot know that there are no subscribers.
    failure_reason_code(outcome).unwrap_or(ReasonCode::Success)
}

/// Applies the results to the filters that passed validation. Failed ones get the code `failure`.
fn apply_filter_results(ack: &mut SubAck, filter_results: Option<&Vec<bool>>, failure: ReasonCode) {
    let Some(filter_results) = filter_results else {
        return;
    };
    let undecided = ack.reasons.iter_mut().filter(|reason| !reason.is_error());
    for (reason, is_success) in undecided.zip(filter_results) {
        if !is_success {
            *reason = failure;
        }
    }
}

/// Turns all grants into errors after a failed commit.
fn refuse_granted(ack: &mut SubAck, reason: Option<ReasonCode>) {
    let Some(reason) = reason else { return };
    for granted in ack.reasons.iter_mut().filter(|granted| !granted.is_error()) {
        *granted = reason;
    }
}

/// Maps a failure to a reason code. "Server unavailable" is allowed only in CONNACK.
const fn failure_reason_code(outcome: Outcome) -> Option<ReasonCode> {
    match outcome {
        Outcome::Done | Outcome::NoMatch => None,
        Outcome::QuotaExceeded | Outcome::TooLarge => Some(ReasonCode::QuotaExceeded),
        Outcome::Unavailable => Some(ReasonCode::ImplementationSpecificError),
    }
}

fn storage_failure_close(outcome: Outcome) -> Close {
    match outcome {
        Outcome::TooLarge => {
            Close::with_reason(ReasonCode::QuotaExceeded, CloseCause::QuotaExceeded)
        },
        Outcome::QuotaExceeded => {
            Close::for_resend(ReasonCode::QuotaExceeded, CloseCause::QuotaExceeded)
        },
        Outcome::Done | Outcome::NoMatch | Outcome::Unavailable => {
            Close::for_resend(ReasonCode::ServerBusy, CloseCause::ServerBusy)
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::PacketKind;

    #[test]
    fn every_outcome_has_a_code_that_its_packet_knows() {
        let outcomes = [
            Outcome::Done,
            Outcome::NoMatch,
            Outcome::QuotaExceeded,
            Outcome::TooLarge,
            Outcome::Unavailable,
        ];
        for outcome in outcomes {
            for sees_everybody in [false, true] {
                let code = publish_reason_code(outcome, || sees_everybody);
                let fits =
                    [PacketKind::PubAck, PacketKind::PubRec].map(|kind| code.is_allowed_in(kind));
                assert_eq!(fits, [true, true], "{outcome:?}: {code:?}");
                assert_eq!(code.is_error(), !outcome.is_done(), "{outcome:?}: {code:?}");
            }
            let code = failure_reason_code(outcome);
            assert!(
                code.is_none_or(|code| code.is_allowed_in(PacketKind::SubAck)),
                "{outcome:?}"
            );
        }
    }
}
