//! Operations of the AWS data plane, for a caller with a policy or an API token.
//!
//! [`DataPlane`] does not expose the services, so a handler can run only an authorized operation.

use std::sync::Arc;

use umbel_actors::{NamedPage, Refused, ports::Clock};
use umbel_core::{
    access::{AccessScope, Verb},
    escalation::equivalent_permission,
    ids::{ClientId, DeviceId, ShadowName},
    message::Message,
    policy::{Action, client_may_publish},
    shadow::{self, Reply, ShadowKind},
};
use umbel_mqtt::broker::{Kick, PublishError, RetainedPage, RetainedUnavailable, SubscriptionView};

use super::{
    PolicyCaller, Principal,
    permissions::require_in_scope,
    topics::{authorize_topics, publish_on_authorized_topic},
};
use crate::{
    Services,
    clients::Client,
    error::{Kind, ServiceError},
    rollouts::ExecutionTarget,
};

/// The source of a caller's permissions.
#[derive(Clone)]
pub enum Credential {
    Policy(PolicyCaller),
    Token(Principal),
}

/// The data plane for one caller.
#[derive(Clone)]
pub struct DataPlane {
    services: Arc<Services>,
    credential: Credential,
}

/// An operation that needs one policy action on one resource.
pub trait Operation {
    const ACTION: Action;

    /// A thing, a client ID or a topic, depending on the action.
    fn resource(&self) -> &str;
}

/// Proof that the caller may run an operation. A handler obtains it before it parses the options,
/// so that 403 takes precedence over 400.
pub struct Authorized<'a, T> {
    data_plane: &'a DataPlane,
    operation: T,
}

impl DataPlane {
    pub const fn new(services: Arc<Services>, credential: Credential) -> Self {
        Self {
            services,
            credential,
        }
    }

    pub fn clock(&self) -> &dyn Clock {
        self.services.clock.as_ref()
    }

    pub async fn authorize<T: Operation>(
        &self,
        operation: T,
    ) -> Result<Authorized<'_, T>, ServiceError> {
        self.check(T::ACTION, operation.resource()).await?;
        Ok(Authorized {
            data_plane: self,
            operation,
        })
    }

    pub async fn authorize_publish(
        &self,
        topic: &str,
        retain: bool,
    ) -> Result<Authorized<'_, Publish>, ServiceError> {
        require(client_may_publish(topic))?;
        match &self.credential {
            Credential::Policy(caller) => require(caller.policy.may_publish(topic, retain))?,
            Credential::Token(principal) => {
                authorize_topics(&self.services, principal, topic, Verb::Write).await?;
            },
        }

        let topic = topic.to_owned();
        Ok(Authorized {
            data_plane: self,
            operation: Publish { topic, retain },
        })
    }

    pub async fn authorize_jobs(
        &self,
        action: Action,
        thing: &DeviceId,
    ) -> Result<ExecutionTarget, ServiceError> {
        self.check(action, thing.as_str()).await?;
        Ok(ExecutionTarget::new(&self.services, thing.clone().into()))
    }

    /// Runs a shadow request. The outer error is a failed authorization.
    pub async fn shadow(
        &self,
        thing: &DeviceId,
        request: shadow::Request,
    ) -> Result<Result<Reply, Refused>, ServiceError> {
        let action = match request.verb {
            shadow::Verb::Get => Action::GetThingShadow,
            shadow::Verb::Update => Action::UpdateThingShadow,
            shadow::Verb::Delete => Action::DeleteThingShadow,
        };
        let name = match &request.shadow {
            ShadowKind::Classic => None,
            ShadowKind::Named(name) => Some(name),
        };
        match &self.credential {
            Credential::Policy(caller) => {
                require(caller.policy.allows_shadow(action, thing, name))?;
            },
            Credential::Token(_) => self.check(action, thing.as_str()).await?,
        }

        Ok(self.services.devices.shadow(thing, request).await)
    }

    async fn check(&self, action: Action, resource: &str) -> Result<(), ServiceError> {
        let principal = match &self.credential {
            Credential::Policy(caller) => return require(caller.policy.allows(action, resource)),
            Credential::Token(principal) => principal,
        };
        if action == Action::GetRetainedMessage {
            return authorize_topics(&self.services, principal, resource, Verb::Read).await;
        }

        let (area, verb) = equivalent_permission(action).ok_or_else(forbidden)?;
        if let AccessScope::Devices(scope) = principal.require(area, verb)?.0 {
            require(action != Action::ListRetainedMessages)?;
            require_in_scope(&self.services, &scope, resource, verb, false).await?;
        }
        Ok(())
    }
}

fn require(is_allowed: bool) -> Result<(), ServiceError> {
    is_allowed.then_some(()).ok_or_else(forbidden)
}

fn forbidden() -> ServiceError {
    ServiceError::new(Kind::Forbidden).with_detail("Forbidden")
}

pub struct Publish {
    topic: String,
    retain: bool,
}

impl Authorized<'_, Publish> {
    /// Publishes with the authorized topic and retain flag. The payload can report values only for
    /// the caller's devices.
    pub async fn execute(
        self,
        mut message: Message,
    ) -> Result<Result<(), PublishError>, ServiceError> {
        message.topic = self.operation.topic;
        message.retain = self.operation.retain;

        let services = &self.data_plane.services;
        match &self.data_plane.credential {
            Credential::Policy(caller) => Ok(services.clients.publish_as(message, caller).await),
            Credential::Token(principal) => {
                publish_on_authorized_topic(services, principal, message).await
            },
        }
    }
}

pub struct ListNamedShadows(pub DeviceId);

impl Operation for ListNamedShadows {
    const ACTION: Action = Action::ListNamedShadowsForThing;

    fn resource(&self) -> &str {
        self.0.as_str()
    }
}

impl Authorized<'_, ListNamedShadows> {
    pub async fn execute(
        self,
        after: Option<ShadowName>,
        limit: usize,
    ) -> Result<NamedPage, Refused> {
        let devices = &self.data_plane.services.devices;
        devices.named_shadows(&self.operation.0, after, limit).await
    }
}

pub struct GetRetained(pub String);

impl Operation for GetRetained {
    const ACTION: Action = Action::GetRetainedMessage;

    fn resource(&self) -> &str {
        self.0.as_str()
    }
}

impl Authorized<'_, GetRetained> {
    pub async fn execute(self) -> Result<Option<Message>, RetainedUnavailable> {
        let broker = &self.data_plane.services.broker;
        broker.retained_get(&self.operation.0).await
    }
}

pub struct ListRetained;

impl Operation for ListRetained {
    const ACTION: Action = Action::ListRetainedMessages;

    fn resource(&self) -> &'static str {
        ""
    }
}

impl Authorized<'_, ListRetained> {
    pub async fn execute(
        self,
        after: Option<&str>,
        limit: usize,
    ) -> Result<RetainedPage, RetainedUnavailable> {
        self.data_plane
            .services
            .broker
            .retained_list(after, limit)
            .await
    }
}

pub struct GetConnection(pub ClientId);

impl Operation for GetConnection {
    const ACTION: Action = Action::GetConnection;

    fn resource(&self) -> &str {
        self.0.as_str()
    }
}

impl Authorized<'_, GetConnection> {
    pub async fn execute(self) -> Result<Option<Client>, Refused> {
        self.data_plane
            .services
            .clients
            .get(&self.operation.0)
            .await
    }
}

pub struct DeleteConnection(pub ClientId);

impl Operation for DeleteConnection {
    const ACTION: Action = Action::DeleteConnection;

    fn resource(&self) -> &str {
        self.0.as_str()
    }
}

impl Authorized<'_, DeleteConnection> {
    /// Returns `false` if no node has the client.
    pub async fn execute(self, options: Kick) -> bool {
        let clients = &self.data_plane.services.clients;
        clients.kick(&self.operation.0, options).await
    }
}

pub struct ListSubscriptions(pub ClientId);

impl Operation for ListSubscriptions {
    const ACTION: Action = Action::ListSubscriptions;

    fn resource(&self) -> &str {
        self.0.as_str()
    }
}

impl Authorized<'_, ListSubscriptions> {
    /// Returns `None` if the client has no session.
    pub async fn execute(self) -> Option<Vec<SubscriptionView>> {
        let clients = &self.data_plane.services.clients;
        clients.subscriptions(&self.operation.0).await
    }
}

pub struct SendDirectMessage(pub ClientId);

impl Operation for SendDirectMessage {
    const ACTION: Action = Action::SendDirectMessage;

    fn resource(&self) -> &str {
        self.0.as_str()
    }
}

impl Authorized<'_, SendDirectMessage> {
    /// Returns `false` if the client is not connected.
    pub async fn execute(self, message: Message) -> bool {
        let clients = &self.data_plane.services.clients;
        clients.send_direct(&self.operation.0, message).await
    }
}
