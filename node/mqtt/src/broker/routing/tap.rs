//! The entry point of a message into the cluster. Streams and sinks see it here once, before
//! subscribers do.

use std::sync::Arc;

use umbel_actors::{Committed, Refused, TapOutcome};
use umbel_core::{
    message::{Message, Qos},
    streams::Author,
};

use super::Routing;
use crate::broker::{
    retry::RetryPolicy,
    ticket::{Outcome, Pending, start},
};

/// Distinguishes a new message from a retry.
#[derive(Clone, Copy)]
pub(crate) enum Attempt<'a> {
    First(Author<'a>),
    /// A subscriber or an owner rejected the message earlier. Streams and sinks already have it.
    Retry(Author<'a>),
}

impl Routing {
    /// Routes a message of the cluster, or a will.
    pub(crate) fn route(self: &Arc<Self>, message: Message, patience: RetryPolicy) -> Pending {
        self.route_from(message, Attempt::First(Author::Unverified), patience)
    }

    /// Completes when the message is in its sinks' spools, a profile's result is committed, and
    /// [its subscribers](Self::route_to_subscribers) have it.
    pub(crate) fn route_from(
        self: &Arc<Self>,
        message: Message,
        attempt: Attempt<'_>,
        patience: RetryPolicy,
    ) -> Pending {
        let tapped = match (attempt, self.common.fleet()) {
            (Attempt::First(author), Some(fleet)) => fleet.tap(&message, author),
            (Attempt::Retry(author), Some(fleet)) => TapOutcome {
                committed: fleet.interpret_again(&message, author),
                ..TapOutcome::default()
            },
            (_, None) => TapOutcome::default(),
        };
        let has_work = !tapped.spooled.is_empty() || tapped.committed.is_some();
        let is_awaited = has_work && message.qos > Qos::AtMostOnce;
        let spooled = if is_awaited {
            start(Box::pin(async move {
                for spooled in tapped.spooled {
                    spooled.await;
                }
                outcome_of(tapped.committed).await
            }))
        } else if tapped.is_taken {
            Pending::Ready(Outcome::Done)
        } else {
            return self.route_to_subscribers(message, patience);
        };
        if tapped.is_consumed {
            return spooled;
        }
        match (self.route_to_subscribers(message, patience), spooled) {
            (routed @ Pending::Waiting(_), Pending::Ready(done)) => {
                routed.then(move |routed| routed.and(done))
            },
            (routed, spooled) => routed.and(spooled),
        }
    }
}

async fn outcome_of(committed: Option<Committed>) -> Outcome {
    let Some(committed) = committed else {
        return Outcome::Done;
    };
    match committed.await {
        Ok(()) => Outcome::Done,
        Err(Refused::Overloaded | Refused::TooManyInFlight | Refused::StorageFull) => {
            Outcome::QuotaExceeded
        },
        Err(_) => Outcome::Unavailable,
    }
}
