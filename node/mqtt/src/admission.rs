//! Authenticates a client and opens its session in the broker.

use std::{
    fmt,
    sync::Arc,
    task::{Context, Poll},
};

use umbel_actors::ports::BoxFuture;
use umbel_core::{
    device::Kind,
    overload::{Cause, Load},
    time::Tick,
};

use crate::{
    authenticate::{
        AuthError, Authenticator, ConnectedClient, Credentials, Identity, Reauthorization,
    },
    broker::{
        Broker, CLIENT_ID_IN_USE, OpenConnection,
        diagnostics::{TraceEvent, TraceInput},
    },
    close::{Close, CloseCause},
    driver::{Admission, ConnectRejection, SessionDriver},
    outgoing::Outgoing,
    packet::{ConnAck, Connect, Packet},
    peer::{ListenerId, Peer, UpgradeRequest},
    reason::ReasonCode,
    session::Session,
};

/// Prefix of the client IDs that are reserved for the server.
const RESERVED_PREFIX: char = '$';

/// Authenticates each client before it reaches the broker.
pub struct BrokerAdmission {
    broker: Arc<Broker>,
    authenticator: Arc<dyn Authenticator>,
}

impl BrokerAdmission {
    pub fn new(broker: Arc<Broker>, authenticator: Arc<dyn Authenticator>) -> Self {
        Self {
            broker,
            authenticator,
        }
    }

    /// Runs [`Self::admit`] and records the attempt and its result in the client's trace.
    async fn admit_traced(
        &self,
        connect: Box<Connect>,
        peer: Peer,
    ) -> Result<(Session, ConnAck), ConnectRejection> {
        let tracer = self.broker.tracer();
        let client_id = connect.client_id.clone();
        let address = peer.address;
        let listener = peer.listener.clone();
        tracer.record(&client_id, || {
            let session = if connect.clean_start { "clean" } else { "persistent" };
            let level = connect.version.level();
            let keep_alive = connect.keep_alive;
            let detail = format!("from {address} at listener {listener}, protocol level {level}, {session} session, keep-alive {keep_alive} s");
            TraceInput::new(TraceEvent::Connect, "", detail)
        });

        let result = self.admit(connect, peer).await;
        match &result {
            // The certificate may have changed the client ID.
            Ok((session, ack)) => tracer.record(session.client().as_str(), || {
                let session = if ack.session_present {
                    "resumed"
                } else {
                    "new"
                };
                TraceInput::new(TraceEvent::Connected, "", format!("{session} session"))
            }),
            Err(rejection) => tracer.record(&client_id, || {
                let cause = rejection
                    .cause()
                    .map_or_else(String::new, |cause| format!(": {cause}"));
                TraceInput::new(
                    TraceEvent::Refused,
                    "",
                    format!("connect: {}{cause}", rejection.ack.reason.label()),
                )
            }),
        }
        result
    }

    async fn admit(
        &self,
        mut connect: Box<Connect>,
        peer: Peer,
    ) -> Result<(Session, ConnAck), ConnectRejection> {
        let is_id_assigned = connect.client_id.is_empty();
        if is_id_assigned {
            connect.client_id = Broker::assign_client_id();
        } else if connect.client_id.starts_with(RESERVED_PREFIX) {
            // Such a client could impersonate the HTTP API, which publishes as `$http`.
            let message = "client ids that begin with `$` are reserved for the server";
            return Err(reject_with(ReasonCode::ClientIdentifierNotValid, message).into());
        }

        let change_count = self.authenticator.change_count();
        let client_credentials = credentials(&connect, &peer, is_id_assigned);
        // Each nested future would otherwise hold its own copy of the identity.
        let identified = self
            .authenticator
            .identify(client_credentials)
            .await
            .map(Box::new);
        if let Err(AuthError::Denied(denied)) = &identified
            && let Some(device) = self
                .authenticator
                .rejected_device(client_credentials, denied)
                .await
        {
            self.broker.connect_rejected(&device.into(), &denied.reason);
        }

        let identity = identified.map_err(|error| {
            if let AuthError::Denied(denied) | AuthError::Pending(denied) = &error {
                self.broker.deny(denied, &peer);
            }
            let is_silent = matches!(error, AuthError::Pending(_));
            // The other errors add nothing to their reason code.
            let has_reason_string = is_silent
                || matches!(
                    error,
                    AuthError::Denied(_) | AuthError::Throttled(_) | AuthError::ClientId
                );
            let ack = ConnAck {
                reason_string: has_reason_string.then(|| error.to_string()),
                ..ConnAck::refused(error.reason())
            };
            ConnectRejection {
                ack,
                is_silent,
                explanation: error.explanation().map(Box::from),
            }
        })?;

        let is_renamed = identity.client.as_str() != connect.client_id;
        if identity.policy.end_user().is_some() {
            // Its internal ID is the same on each connect.
            if credentials(&connect, &peer, is_id_assigned).is_persistent {
                let may_resume = self.authenticator.may_resume(&identity).await;
                let may_resume = may_resume.map_err(|error| {
                    self.authenticator
                        .on_connect_finished(&identity.client, &identity.principal);
                    reject_with(error.reason(), &error.to_string())
                })?;
                if !may_resume {
                    connect.clean_start = true;
                    if connect.version < crate::reason::ProtocolVersion::V5 {
                        connect.session_expiry = Some(umbel_core::device::NEVER_EXPIRES);
                    }
                }
            }
        } else if is_renamed && identity.kind == Kind::App {
            // The new ID is internal, because MQTT 5 clients disconnect if the server assigns an ID
            // other than their own. Such a session is never resumed.
            connect.clean_start = true;
            connect.session_expiry = None;
        }
        // A profile device keeps its own spelling of its ID.
        if is_id_assigned
            || is_renamed && identity.kind == Kind::Device && identity.profile.is_none()
        {
            // An empty ID makes the broker return the assigned ID in CONNACK.
            connect.client_id = String::new();
        }

        self.open_session(connect, identity, peer, change_count)
            .await
    }

    /// `change_count` is the authenticator's count from before the authentication.
    async fn open_session(
        &self,
        connect: Box<Connect>,
        identity: Box<Identity>,
        peer: Peer,
        change_count: u64,
    ) -> Result<(Session, ConnAck), ConnectRejection> {
        let principal = identity.principal.clone();
        let device = identity.device.clone();
        let own_device = device.clone().filter(|_| identity.kind == Kind::Device);
        let device_profile = own_device.clone().zip(identity.profile.clone());
        let client = identity.client.clone();
        let dependencies = self.authenticator.dependencies(ConnectedClient {
            listener: &peer.listener,
            certificates: peer.certificates.as_deref(),
            client: &client,
            principal: &principal,
            device: device.as_ref(),
            is_attached: identity.is_attached,
            address: peer.address.ip(),
            policy: &identity.policy,
        });

        let opened = self.broker.connect(connect, identity, peer).await;
        self.authenticator.on_connect_finished(&client, &principal);
        let mut opened = match opened {
            Ok(opened) => opened,
            Err(mut ack) => {
                // The shard owner has one reply for both causes.
                if ack.reason_string.as_deref() == Some(CLIENT_ID_IN_USE)
                    && let Some(device) = &own_device
                    && self.authenticator.is_unlisted(device).await
                {
                    ack.reason_string = Some("the device is not listed".to_owned());
                }
                return Err(ack.into());
            },
        };

        // Revocation closes only open connections, so check again now that this one is open.
        if self.authenticator.is_revoked(&principal) {
            let reason = ReasonCode::NotAuthorized;
            let cause = CloseCause::Refused;
            opened.0.close(Close::with_reason(reason, cause)).await;
            let message = "the client's credentials were revoked while it connected";
            return Err(reject_with(reason, message).into());
        }

        opened.0.set_dependencies(dependencies);
        let has_missed_change = self.authenticator.change_count() != change_count;
        if has_missed_change {
            self.authenticator.recheck(&principal, device.as_ref());
        }
        if has_missed_change || self.authenticator.has_new_policies(&principal) {
            opened.0.request_reauthorization();
        }

        if let Some((device, profile)) = &device_profile {
            self.authenticator
                .on_profile_connected(device, profile)
                .await;
        }
        Ok(opened)
    }
}

fn credentials<'a>(connect: &'a Connect, peer: &'a Peer, is_id_assigned: bool) -> Credentials<'a> {
    Credentials {
        listener: &peer.listener,
        address: peer.address.ip(),
        certificates: peer.certificates.as_deref(),
        username: connect.username.as_deref(),
        password: connect.password.as_deref(),
        client_id: &connect.client_id,
        is_id_assigned,
        upgrade: peer.upgrade.as_deref(),
        is_persistent: !connect.clean_start
            || connect.session_expiry.is_some_and(|seconds| seconds > 0),
        will_topic: connect.will.as_ref().map(|will| will.topic.as_str()),
    }
}

fn connected_client<'a>(peer: &'a Peer, connection: &'a OpenConnection) -> ConnectedClient<'a> {
    ConnectedClient {
        listener: &peer.listener,
        certificates: peer.certificates.as_deref(),
        client: connection.client(),
        principal: &connection.principal,
        device: connection.device.as_ref(),
        is_attached: connection.is_attached,
        address: peer.address.ip(),
        policy: &connection.policy,
    }
}

fn reject_with(reason: ReasonCode, message: &str) -> ConnAck {
    ConnAck {
        reason_string: Some(message.to_owned()),
        ..ConnAck::refused(reason)
    }
}

impl fmt::Debug for BrokerAdmission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BrokerAdmission")
    }
}

impl Admission for BrokerAdmission {
    type Session = Session;

    fn check_upgrade(&self, listener: &ListenerId, request: &UpgradeRequest) -> Result<(), String> {
        self.authenticator.check_upgrade(listener, request)
    }

    fn sheds_connection(&self) -> bool {
        self.broker.shedder().rejects(Load::Connections)
    }

    fn has_backlog(&self) -> bool {
        self.broker.has_connect_backlog()
    }

    fn record_overload(&self, cause: Cause, count: u64) {
        self.broker.shedder().record(cause, count);
    }

    fn open(
        self: Arc<Self>,
        connect: Box<Connect>,
        peer: Peer,
    ) -> BoxFuture<'static, Result<(Session, ConnAck), ConnectRejection>> {
        Box::pin(async move { self.admit_traced(connect, peer).await })
    }

    fn reauthorize(&self, peer: &Peer, session: &mut Session) -> bool {
        // A session that was taken over is already closing.
        let Some(connection) = session.open_connection() else {
            return true;
        };
        let client = connected_client(peer, &connection);
        let change_count = self.authenticator.change_count();
        session.set_dependencies(self.authenticator.dependencies(client));
        if self.authenticator.change_count() != change_count {
            // The dependencies may be outdated already.
            session.request_reauthorization();
        }

        match self.authenticator.reauthorize(client) {
            Reauthorization::Unchanged => true,
            Reauthorization::NewPolicy(policy) => {
                let may_connect = policy.may_connect(session.client());
                if let Some(expires_at) = self.authenticator.expires_at(client) {
                    session.expire_by(expires_at);
                }
                session.set_policy(policy);
                may_connect
            },
            Reauthorization::Revoked => false,
        }
    }
}

impl SessionDriver for Session {
    fn handle(&mut self, packet: Packet, now: Tick, out: &mut Outgoing) -> Result<(), Close> {
        Self::handle(self, packet, now, out)
    }

    fn poll_output(
        &mut self,
        cx: &mut Context<'_>,
        now: Tick,
        out: &mut Outgoing,
    ) -> Poll<Result<(), Close>> {
        Self::poll_output(self, cx, now, out)
    }

    fn wants_input(&self) -> bool {
        Self::wants_input(self)
    }

    fn is_holding(&self) -> bool {
        Self::is_holding(self)
    }

    fn awaits_replies(&self) -> bool {
        Self::awaits_replies(self)
    }

    fn is_input_late(&self) -> bool {
        Self::is_input_late(self)
    }

    fn postpone_pings(&mut self, cx: &mut Context<'_>) {
        Self::postpone_pings(self, cx);
    }

    fn wants_pings(&self) -> bool {
        Self::wants_pings(self)
    }

    fn finish_input(&mut self) {
        Self::finish_input(self);
    }

    fn on_read(&mut self) {
        self.forget_confirmation();
    }

    fn on_input_drained(&mut self) {
        self.reset_shadow_wait();
    }

    fn client(&self) -> &str {
        Self::client(self).as_str()
    }

    fn authorized_until(&self) -> Option<Tick> {
        Self::authorized_until(self)
    }

    fn take_reauthorization_request(&self) -> bool {
        Self::take_reauthorization_request(self)
    }

    fn server_reference(&self) -> Option<String> {
        Self::server_reference(self)
    }

    fn close(self, close: Close) -> BoxFuture<'static, ()> {
        Box::pin(Self::close(self, close))
    }
}
