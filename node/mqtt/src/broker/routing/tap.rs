//! Where a message enters the cluster: streams and sinks see it here, once, before its subscribers do.

use std::sync::Arc;

use umbel_actors::{Committed, Refused, Tapped};
use umbel_core::{
    message::{Message, Qos},
    streams::Author,
};

use super::Routing;
use crate::broker::{
    retry::Patience,
    ticket::{Outcome, Pending, start},
};

/// Whether a message is new to this node.
#[derive(Clone, Copy)]
pub(crate) enum Attempt<'a> {
    /// It is, and this is who stands behind it.
    First(Author<'a>),
    /// A subscriber or an owner could not take it before. Streams and sinks have it.
    Again(Author<'a>),
}

impl Routing {
    /// Routes a message of the cluster, or a will.
    pub(crate) fn route(self: &Arc<Self>, message: Message, patience: Patience) -> Pending {
        self.route_from(message, Attempt::First(Author::Unproven), patience)
    }

    /// Done when it is in the spools of its sinks, what a profile makes of it is committed, and [its subscribers](Self::route_to_subscribers) have it.
    pub(crate) fn route_from(
        self: &Arc<Self>,
        message: Message,
        attempt: Attempt<'_>,
        patience: Patience,
    ) -> Pending {
        let tapped = match (attempt, self.common.fleet()) {
            (Attempt::First(author), Some(fleet)) => fleet.tap(&message, author),
            (Attempt::Again(author), Some(fleet)) => Tapped {
                committed: fleet.interpret_again(&message, author),
                ..Tapped::default()
            },
            (_, None) => Tapped::default(),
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
