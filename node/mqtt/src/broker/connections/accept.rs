//! Dispatches a client's publish: shadow requests go to the fleet, and every message goes to its
//! subscribers.

use std::{num::NonZeroU16, sync::Arc, time::Duration};

use super::Connections;
use crate::{
    authenticate::ANONYMOUS,
    broker::{
        common::Common,
        diagnostics::{TraceEvent, TraceInput},
        fleet::FleetError,
        mailbox::{Inbound, Mailbox},
        reject::Rejection,
        retry::RetryPolicy,
        settled::Settled,
        ticket::{Completer, Outcome, Pending, start, start_settled},
    },
    packet::Publish,
    reason::ReasonCode,
};
use umbel_actors::{PublishAdmission, PublishTurn, Refused, caller};
use umbel_core::{
    changes::{self, AuthorKind, LoggedMessage},
    ids::{ClientId, DeviceId, SessionEpoch},
    message::{Message, Qos},
    shadow::{Origin, Request},
    streams::Author,
    topic::aws::{self, AwsTopic},
};

impl Connections {
    /// Runs admission control. `waited` is the time that the client has spent in it lately.
    pub(crate) fn admit(
        self: &Arc<Self>,
        client: &ClientId,
        publish: &Publish,
        waited: Duration,
    ) -> PublishTurn {
        let rules = self.common.extensions.rules.get();
        let rule_backlog =
            rules.and_then(|rules| rules.backlog(client, &publish.topic, publish.payload.len()));
        let broadcast_backlog = self.routing.broadcasts.backlog(client);
        if rule_backlog.is_none() && broadcast_backlog.is_none() {
            return self.admit_to_cluster(client, &publish.topic, publish.qos, waited);
        }

        let connections = Arc::clone(self);
        let client = client.clone();
        let topic = publish.topic.clone();
        let qos = publish.qos;
        PublishTurn::Later(Box::pin(async move {
            if let Some(rule_backlog) = rule_backlog {
                rule_backlog.await;
            }
            if let Some(broadcast_backlog) = broadcast_backlog {
                broadcast_backlog.outcome().await;
            }
            match connections.admit_to_cluster(&client, &topic, qos, waited) {
                PublishTurn::Now(admission) => admission,
                PublishTurn::Later(pending_admission) => pending_admission.await,
            }
        }))
    }

    fn admit_to_cluster(
        &self,
        client: &ClientId,
        topic: &str,
        qos: Qos,
        waited: Duration,
    ) -> PublishTurn {
        match (aws::parse(topic), self.common.fleet()) {
            (Some(AwsTopic::Shadow(topic)), Some(fleet)) if topic.request().is_some() => {
                fleet.admit_shadow(client, &topic.device, waited)
            },
            _ if qos > Qos::AtMostOnce => self.backpressure.admit(),
            _ => PublishTurn::Now(PublishAdmission::default()),
        }
    }

    /// Handles an authorized publish. As on AWS, subscribers of a shadow request's topic also
    /// receive it. With `with_retries`, a late acknowledgment is preferred to a disconnect.
    pub(crate) fn accept(
        self: &Arc<Self>,
        message: Message,
        author: Author<'_>,
        with_retries: bool,
        admission: PublishAdmission,
    ) -> Pending {
        if let Some(publish_request) = self
            .provision(&message)
            .or_else(|| self.handle_claim_code(&message))
        {
            return publish_request;
        }

        let request = shadow_request(&message);
        let retry_policy = match (with_retries, author) {
            (true, Author::Trusted) => RetryPolicy::Bridge,
            (true, _) => RetryPolicy::NeverLegacyClient,
            (false, _) => RetryPolicy::Never,
        };
        let Some((device, request)) = request else {
            self.common.extensions.stream_file(&message);
            let execution = self.handle_execution_message(&message);
            let routing = self
                .routing
                .route_from(message, author, retry_policy, admission.urgency);
            let pending = match execution {
                Some(execution) => routing.and(execution),
                None => routing,
            };
            return pending.hold_admission(admission);
        };

        let caller = self.app_author(&message, author, &device);
        let publish_request = ShadowRequestSource::of(&message, caller.clone());
        // Only the router retries a rule's request. A later retry could overwrite a newer state.
        let is_rule = matches!(author, Author::Rule(..));
        let with_retries = with_retries || is_rule;
        let routing = if caller
            .as_ref()
            .is_some_and(|caller| caller.kind == AuthorKind::Customer)
        {
            // Rules and back ends would read `reported` from a request that the shard owner rejects.
            Pending::Ready(Outcome::Done)
        } else {
            self.routing
                .route_from(message, author, retry_policy, admission.urgency)
        };
        if admission.is_rejected {
            self.reject_shadow_request(&device, &request, &publish_request);
            return routing
                .hold_admission(admission)
                .and(Pending::Ready(Outcome::Done));
        }

        let execution = self.send_shadow_request(device, request, with_retries, publish_request);
        let connections = Arc::clone(self);
        start_settled(Box::pin(async move {
            let outcome = execution.await;
            // Release the permit first, so that a stalled subscriber does not shrink the window.
            drop(admission);
            let shadow_result = if is_rule {
                Settled::new(outcome)
            } else {
                connections.settle_shadow_request(outcome, caller)
            };
            routing.settled().await.and(shadow_result)
        }))
    }

    /// Names who has authenticated an app's connection. The shard owner would know only its client ID.
    fn app_author(
        &self,
        message: &Message,
        author: Author<'_>,
        device: &DeviceId,
    ) -> Option<changes::Author> {
        let Author::Client(policy) = author else {
            return None;
        };
        if let Some(end_user) = policy.end_user() {
            return Some(changes::Author::new(
                AuthorKind::Customer,
                end_user.customer.as_str(),
            ));
        }

        let client = message.publisher.as_ref();
        let client = client.filter(|client| {
            client.as_str() != device.as_str() && self.common.nodes.is_upgraded()
        })?;
        let mailbox = self.connected.get(client)?;
        let principal = Arc::clone(
            &mailbox
                .lock_as(message.publisher_epoch()?)?
                .connection
                .as_ref()?
                .principal,
        );
        let is_known = ![ANONYMOUS, client.as_str()].contains(&&*principal);
        is_known.then(|| changes::Author {
            principal: Some(principal),
            ..changes::Author::new(AuthorKind::App, client.as_str())
        })
    }

    /// A request with an unknown outcome has no retry, because it must not be applied twice.
    fn settle_shadow_request(
        self: Arc<Self>,
        outcome: Outcome,
        caller: Option<changes::Author>,
    ) -> Settled {
        if outcome != Outcome::QuotaExceeded {
            return Settled::new(outcome);
        }
        Settled::with_retry(outcome, move |context| {
            let Some((device, request)) = shadow_request(context.message) else {
                return Pending::Ready(outcome);
            };
            let source = ShadowRequestSource::of(context.message, caller.clone());
            let execution = self.send_shadow_request(device, request, false, source);
            start_settled(Box::pin(async move {
                self.settle_shadow_request(execution.await, caller)
            }))
        })
    }

    /// Leaves `last_error` unchanged, because that write would add to the overload.
    fn reject_shadow_request(
        &self,
        device: &DeviceId,
        request: &Request,
        source: &ShadowRequestSource,
    ) {
        self.meters().shadows_rejected.increment(1);
        if let Some(client) = &source.client {
            self.common.tracer.record(client.as_str(), || {
                TraceInput::new(
                    TraceEvent::Refused,
                    &source.topic,
                    "shadow: the cluster is overloaded".to_owned(),
                )
            });
            let fleet = self.common.fleet();
            if let Some(response) = fleet.and_then(|fleet| fleet.reject_shadow(device, request)) {
                self.send_response(client, response);
            }
        }
    }

    fn send_shadow_request(
        self: &Arc<Self>,
        device: DeviceId,
        request: Request,
        with_retries: bool,
        source: ShadowRequestSource,
    ) -> impl Future<Output = Outcome> + use<> {
        let send = || {
            self.common
                .fleet()
                .map(|fleet| fleet.shadow(device, request, with_retries))
        };
        let call = match source.author.clone() {
            Some(author) => caller::call_as(author, send),
            None => send(),
        };
        let common = Arc::clone(&self.common);

        async move {
            let Some(call) = call else {
                return Outcome::Unavailable;
            };
            match call.await {
                Ok(()) => Outcome::Done,
                Err(FleetError::Rejected(
                    Refused::TooManyInFlight | Refused::Overloaded | Refused::StorageFull,
                )) if source.is_retried => Outcome::QuotaExceeded,
                Err(FleetError::Rejected(reason)) => {
                    // Report to operators: the acknowledgment signals success, and many clients
                    // check nothing else.
                    source.rejected(&common, &reason.to_string());
                    Outcome::Done
                },
                Err(FleetError::Busy | FleetError::SessionLimit) => Outcome::QuotaExceeded,
                Err(FleetError::NotListed | FleetError::Superseded | FleetError::Unavailable) => {
                    Outcome::Unavailable
                },
            }
        }
    }

    /// After the effect of a QoS 2 message completes, records its packet identifier (durably for a
    /// durable session) and completes the ticket. The effect commits first, so a crash in between
    /// duplicates the message instead of losing it.
    pub(crate) fn remember_identifier(
        self: &Arc<Self>,
        mailbox: &Arc<Mailbox>,
        epoch: SessionEpoch,
        id: NonZeroU16,
        effect: Pending,
        completer: Completer,
    ) {
        let connections = Arc::clone(self);
        let mailbox = Arc::clone(mailbox);

        drop(start(Box::pin(async move {
            let mut settled = effect.settled().await;
            if settled.outcome.is_done() && mailbox.is_proxy() {
                let persisted = connections.persist_inbound_id(&mailbox, epoch, id).await;
                if !persisted.is_done() {
                    // Every retry records the identifier, so the effect has nothing left to do.
                    settled = Settled::with_retry(persisted, |_| Pending::Ready(Outcome::Done));
                }
            }

            // Complete first: a connection that took the session over holds a ticket, which this
            // entry represents.
            completer.settle(settled);
            let mut state = mailbox.lock();
            drop(state.inbound(id));
            state.shrink_if_idle();
            drop(state);
            Outcome::Done
        })));
    }

    /// Registers an in-flight QoS 2 message with a local durable session, for the client's next
    /// connection.
    pub(crate) fn track_inbound(mailbox: &Mailbox, id: NonZeroU16, effect: &Pending) {
        let session = mailbox
            .lock()
            .link
            .as_ref()
            .and_then(|link| link.local_session().cloned());
        if let Some(session) = session {
            let entry = Inbound::Committing(effect.clone());
            session.lock().inbound.insert(id, entry);
        }
    }
}

/// The sender and topic of a shadow request.
struct ShadowRequestSource {
    client: Option<ClientId>,
    topic: String,
    author: Option<changes::Author>,
    /// A rule made the request from a logged change, and retries a temporary rejection.
    is_retried: bool,
}

impl ShadowRequestSource {
    fn of(message: &Message, author: Option<changes::Author>) -> Self {
        let mut properties = message
            .properties
            .iter()
            .flat_map(|properties| &properties.user);
        Self {
            client: message.publisher.clone(),
            topic: message.topic.clone(),
            author,
            is_retried: message.cause.is_some()
                && properties.any(|(name, _)| name == LoggedMessage::ID_PROPERTY),
        }
    }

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
    let client = message.publisher.clone()?; // The cluster's own messages are not shadow requests.

    let origin = match (message.cause.clone(), message.publisher_epoch()) {
        (Some(cause), _) => Origin::Rule {
            client: Some(client),
            cause,
        },
        (None, Some(epoch)) => Origin::Connection { client, epoch },
        (None, None) => Origin::Mqtt { client },
    };

    let request = Request {
        shadow: topic.shadow,
        verb,
        payload: message.payload.clone(),
        origin,
    };
    Some((topic.device, request))
}
