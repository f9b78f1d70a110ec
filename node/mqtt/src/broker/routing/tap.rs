//! Where a message enters the cluster: streams and sinks see it here, once, before its subscribers do.

use std::sync::Arc;

use umbel_core::{
    message::{Message, Qos},
    stream::Author,
};

use super::Routing;
use crate::broker::{
    patience::Patience,
    ticket::{Outcome, Pending, start},
};

/// Whether a message is new to this node.
#[derive(Clone, Copy)]
pub(crate) enum Attempt<'a> {
    /// It is, and this is who stands behind it.
    First(Author<'a>),
    /// Some subscriber could not take it before. Streams and sinks have it.
    Again,
}

impl Routing {
    /// Routes a message of the cluster, or a will.
    pub(crate) fn route(self: &Arc<Self>, message: Message, patience: Patience) -> Pending {
        self.route_from(message, Attempt::First(Author::Unproven), patience)
    }

    /// Done when it is in the spools of its sinks, and [its subscribers](Self::route_to_subscribers) have it.
    pub(crate) fn route_from(
        self: &Arc<Self>,
        message: Message,
        attempt: Attempt<'_>,
        patience: Patience,
    ) -> Pending {
        let (Attempt::First(author), Some(fleet)) = (attempt, self.common.fleet()) else {
            return self.route_to_subscribers(message, patience);
        };
        let tapped = fleet.tap(&message, author);
        let is_awaited = !tapped.spooled.is_empty() && message.qos > Qos::AtMostOnce;
        let spooled = if is_awaited {
            start(Box::pin(async move {
                for spooled in tapped.spooled {
                    spooled.await;
                }
                Outcome::Done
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
