//! The entry point of a message into the cluster. Streams and sinks see it here once, before
//! subscribers do.

use std::sync::Arc;

use umbel_actors::{Refused, Urgency, Writes};
use umbel_core::{
    message::{Message, Qos},
    streams::{Author, join_spools, parse_basic_ingest},
    topic::allows_retained,
};

use super::Routing;
use crate::broker::{
    extensions::RuleEffects,
    retry::RetryPolicy,
    settled::{RetryContext, Settled},
    ticket::{Outcome, Pending, Ticket, start_settled},
};

/// The outcome of a message in streams, sinks and rules.
struct TapResult {
    stored: Pending,
    is_matched: bool,
    is_consumed: bool,
}

impl Routing {
    /// Routes a message of the cluster, or a will.
    pub(crate) fn route(
        self: &Arc<Self>,
        mut message: Message,
        retry_policy: RetryPolicy,
    ) -> Pending {
        self.common.extensions.fill_notification(&mut message);
        self.route_from(message, Author::Unverified, retry_policy, Urgency::Now)
    }

    fn apply_rules(&self, message: &Message, author: Author<'_>, tapped: &mut TapResult) {
        let rules = self.common.extensions.rules.get();
        let Some(RuleEffects {
            is_matched,
            is_consumed,
            pending,
        }) = rules.and_then(|rules| rules.apply(message, author))
        else {
            return;
        };

        tapped.is_matched |= is_matched;
        tapped.is_consumed |= is_consumed;
        if pending.is_empty() {
            return;
        }

        let completion = start_settled(Box::pin(async {
            let mut settled = Settled::DONE;
            for actions in pending {
                settled = settled.and(actions.await);
            }
            // A quota of a rule's target is not the publisher's quota.
            if !settled.outcome.is_done() {
                settled.outcome = Outcome::Unavailable;
            }
            settled
        }));

        if message.qos > Qos::AtMostOnce && !matches!(author, Author::Unverified) {
            tapped.stored = std::mem::replace(&mut tapped.stored, NOTHING).and(completion);
        }
    }

    /// Stores the state of a message again, after the retry of an earlier one has overwritten it.
    pub(crate) fn rewrite_state(self: &Arc<Self>, context: RetryContext<'_>) -> Pending {
        let message = context.message;
        let profile_write = if message.qos == Qos::AtLeastOnce {
            retry_profile(context)
        } else {
            NOTHING
        };
        if !message.retain || !allows_retained(&message.topic) {
            return profile_write;
        }
        profile_write.and(self.route_to_subscribers(message.clone(), RetryPolicy::RetainOnly))
    }

    /// Completes when the message is in history and spools, a profile's result is committed, and
    /// [its subscribers](Self::route_to_subscribers) have it.
    pub(crate) fn route_from(
        self: &Arc<Self>,
        mut message: Message,
        author: Author<'_>,
        retry_policy: RetryPolicy,
        urgency: Urgency,
    ) -> Pending {
        let Some(fleet) = self.common.fleet() else {
            return self.route_to_subscribers(message, retry_policy);
        };
        let is_awaited = message.qos > Qos::AtMostOnce;
        let outcome = fleet.tap(&message, author, urgency);
        let writes = is_awaited.then_some(outcome.writes);
        let mut tapped = TapResult {
            stored: writes.map_or(NOTHING, |writes| wait_until_stored(writes, author)),
            is_matched: outcome.is_matched,
            is_consumed: outcome.is_consumed,
        };

        self.apply_rules(&message, author, &mut tapped);
        if parse_basic_ingest(&message.topic).is_some()
            && !std::mem::replace(&mut tapped.is_matched, true)
        {
            // As on AWS, clients cannot discover which rules exist.
            metrics::counter!(umbel_actors::metrics::STREAM_UNKNOWN_RULE).increment(1);
        }

        // Queues do not account for the memory of a cause.
        message.cause = None;
        let tap_result = match (tapped.stored, outcome.committed.filter(|_| is_awaited)) {
            (stored, Some(committed)) => start_settled(Box::pin(async move {
                settle_profile(committed.await).and(stored.settled().await)
            })),
            (Pending::Ready(Outcome::NoMatch), None) if tapped.is_matched => {
                Pending::Ready(Outcome::Done)
            },
            (Pending::Ready(Outcome::NoMatch), None) => {
                return self.route_to_subscribers(message, retry_policy);
            },
            (stored, None) => stored,
        };

        if tapped.is_consumed {
            return tap_result;
        }
        match (self.route_to_subscribers(message, retry_policy), tap_result) {
            (routed @ Pending::Waiting(_), Pending::Ready(tap_outcome)) => {
                routed.map_outcome(move |routed| routed.and(tap_outcome))
            },
            (routed, tap_result) => routed.and(tap_result),
        }
    }
}

/// The message has no writes to wait for.
const NOTHING: Pending = Pending::Ready(Outcome::NoMatch);

fn wait_until_stored(writes: Writes, author: Author<'_>) -> Pending {
    let history = writes
        .history_receipt
        .map(Ticket::History)
        .map_or(NOTHING, Pending::Waiting);
    if writes.spooled.is_empty() {
        // The usual case for telemetry needs no task.
        return history;
    }
    // Nobody sends a will or a message of the cluster again, so a failed write is only counted.
    let can_be_resent = !matches!(author, Author::Unverified);
    let spooled = join_spools(writes.spooled);
    start_settled(Box::pin(async move {
        let stored = Settled::from_spools(spooled.await).and(history.settled().await);
        if can_be_resent { stored } else { Settled::DONE }
    }))
}

fn settle_profile(committed: Result<(), Refused>) -> Settled {
    let outcome = match committed {
        Ok(()) => Outcome::Done,
        Err(Refused::Overloaded | Refused::TooManyInFlight | Refused::StorageFull) => {
            Outcome::QuotaExceeded
        },
        Err(_) => Outcome::Unavailable,
    };
    Settled::with_retry(outcome, retry_profile).writing_state()
}

fn retry_profile(context: RetryContext<'_>) -> Pending {
    let fleet = context.common.fleet();
    let committed = fleet.and_then(|fleet| fleet.interpret_again(context.message, context.author));
    committed.map_or(NOTHING, |committed| {
        start_settled(Box::pin(async { settle_profile(committed.await) }))
    })
}
