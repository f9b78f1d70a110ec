//! What a client's message does: requests to shadows go to the fleet, and every message goes to its subscribers.

use std::{num::NonZeroU16, sync::Arc};

use super::Connections;
use crate::{
    broker::{
        common::Common,
        fleet::FleetError,
        mailbox::{Inbound, Mailbox},
        reject::Rejection,
        retry::Patience,
        routing::Attempt,
        ticket::{Outcome, Pending, Settler, start},
    },
    reason::ReasonCode,
};
use umbel_core::{
    ids::{ClientId, DeviceId, SessionEpoch},
    message::Message,
    shadow::{Origin, Request},
    topic::aws::{self, AwsTopic},
};

impl Connections {
    /// A message of a client, its rights judged. As AWS does, a request to a shadow is also seen by those who subscribe
    /// to its topic. A client that `is_patient` rather waits for its acknowledgement than loses its connection.
    pub(crate) fn accept(
        self: &Arc<Self>,
        message: Message,
        attempt: Attempt<'_>,
        is_patient: bool,
    ) -> Pending {
        if let Some(asked) = self.provision(&message) {
            return asked;
        }
        let request = shadow_request(&message);
        let patience = if is_patient {
            Patience::Untold
        } else {
            Patience::Never
        };
        let Some((device, request)) = request else {
            let executed = self.execute(&message);
            let routed = self.routing.route_from(message, attempt, patience);
            return match executed {
                Some(executed) => routed.and(executed),
                None => routed,
            };
        };
        let asked = Asked {
            client: message.publisher.clone(),
            topic: message.topic.clone(),
        };
        let routed = self.routing.route_from(message, attempt, patience);
        routed.and(self.ask(device, request, is_patient, asked))
    }

    fn ask(
        self: &Arc<Self>,
        device: DeviceId,
        request: Request,
        is_patient: bool,
        message: Asked,
    ) -> Pending {
        let Some(fleet) = self.common.fleet() else {
            return Pending::Ready(Outcome::Unavailable);
        };
        let asked = fleet.shadow(device, request, is_patient);
        let common = Arc::clone(&self.common);
        start(Box::pin(async move {
            match asked.await {
                Ok(()) => Outcome::Done,
                Err(FleetError::Rejected(why)) => {
                    // its acknowledgement says that all is well, and many clients listen to nothing else
                    message.rejected(&common, &why.to_string());
                    Outcome::Done
                },
                Err(FleetError::Busy) => Outcome::QuotaExceeded,
                Err(FleetError::NotListed | FleetError::Superseded | FleetError::Unavailable) => {
                    Outcome::Unavailable
                },
            }
        }))
    }

    /// When the effect of a QoS 2 message is done, remembers its identifier, durably if the session is durable, and then
    /// says so. The effect is committed first: a crash between the two repeats it, one before it would lose it.
    pub(crate) fn remember_identifier(
        self: &Arc<Self>,
        mailbox: &Arc<Mailbox>,
        epoch: SessionEpoch,
        id: NonZeroU16,
        effect: Pending,
        settler: Settler,
    ) {
        let connections = Arc::clone(self);
        let mailbox = Arc::clone(mailbox);
        drop(start(Box::pin(async move {
            let mut outcome = effect.outcome().await;
            if outcome.is_done() && mailbox.is_window() {
                let remembered = connections.ask_remember(&mailbox, epoch, id).await;
                if !remembered.is_done() {
                    outcome = remembered;
                }
            }
            // first: whoever took the session over holds a ticket, and this entry stands for the ticket
            settler.settle(outcome);
            let mut state = mailbox.lock();
            drop(state.inbound(id));
            state.tidy();
            drop(state);
            outcome
        })));
    }

    /// The home of a window of this node learns what is under way, for the next connection of the client.
    pub(crate) fn receiving(mailbox: &Mailbox, id: NonZeroU16, effect: &Pending) {
        let home = mailbox
            .lock()
            .link
            .as_ref()
            .and_then(|link| link.here().cloned());
        if let Some(home) = home {
            let entry = Inbound::Committing(effect.clone());
            home.lock().inbound.insert(id, entry);
        }
    }
}

/// Who asked a shadow for something, and where.
struct Asked {
    client: Option<ClientId>,
    topic: String,
}

impl Asked {
    fn rejected(&self, common: &Common, detail: &str) {
        if let Some(client) = &self.client {
            let rejection = Rejection {
                request: "shadow",
                reason: ReasonCode::QuotaExceeded,
                topic: &self.topic,
                detail,
            };
            common.rejected(client, rejection);
        }
    }
}

fn shadow_request(message: &Message) -> Option<(DeviceId, Request)> {
    let AwsTopic::Shadow(topic) = aws::parse(&message.topic)? else {
        return None;
    };
    let verb = topic.request()?;
    let client = message.publisher.clone()?; // what the cluster says asks nothing of a shadow
    let origin = match message.came_through() {
        Some(epoch) => Origin::Connection { client, epoch },
        None => Origin::Mqtt { client },
    };
    let request = Request {
        shadow: topic.shadow,
        verb,
        payload: message.payload.clone(),
        origin,
    };
    Some((topic.device, request))
}
