//! The way into the broker: a client is identified, then it gets its session.

use std::{
    fmt,
    sync::Arc,
    task::{Context, Poll},
};

use umbel_actors::ports::BoxFuture;
use umbel_core::{device::Kind, time::Tick};

use crate::{
    authenticate::{AuthError, Authenticator, Credentials, Known, Standing},
    broker::{
        Broker,
        diagnostics::{Seen, TraceEvent},
    },
    close::{Close, CloseCause},
    driver::{Admission, SessionDriver, TurnedAway},
    outgoing::Outgoing,
    packet::{ConnAck, Connect, Packet},
    peer::Peer,
    reason::ReasonCode,
    session::Session,
};

/// Client ids that begin like this are the server's own.
const RESERVED: char = '$';

/// Stands between the listeners and the broker, and asks everyone who they are.
pub struct BrokerAdmission {
    broker: Arc<Broker>,
    authenticator: Arc<dyn Authenticator>,
}

impl BrokerAdmission {
    /// In front of `broker`.
    pub fn new(broker: Arc<Broker>, authenticator: Arc<dyn Authenticator>) -> Self {
        Self {
            broker,
            authenticator,
        }
    }

    /// [`Self::admit`], with its beginning and its end in the trace of the client.
    async fn admit_traced(
        &self,
        connect: Connect,
        peer: Peer,
    ) -> Result<(Session, ConnAck), TurnedAway> {
        let (tracer, claimed) = (self.broker.tracer(), connect.client_id.clone());
        let (address, listener) = (peer.address, peer.listener.clone());
        tracer.note(&claimed, || {
            let session = if connect.clean_start { "clean" } else { "persistent" };
            let (level, keep_alive) = (connect.version.level(), connect.keep_alive);
            let detail = format!("from {address} at listener {listener}, protocol level {level}, {session} session, keep-alive {keep_alive} s");
            Seen::new(TraceEvent::Connect, "", detail)
        });
        let answer = self.admit(connect, peer).await;
        match &answer {
            // Its certificate may have given it another name.
            Ok((session, ack)) => tracer.note(session.client().as_str(), || {
                let session = if ack.session_present {
                    "resumed"
                } else {
                    "new"
                };
                Seen::new(TraceEvent::Connected, "", format!("{session} session"))
            }),
            Err(TurnedAway { ack, .. }) => tracer.note(&claimed, || {
                let words = ack
                    .reason_string
                    .as_ref()
                    .map_or_else(String::new, |words| format!(": {words}"));
                Seen::new(
                    TraceEvent::Refused,
                    "",
                    format!("connect: {}{words}", ack.reason.label()),
                )
            }),
        }
        answer
    }

    async fn admit(
        &self,
        mut connect: Connect,
        peer: Peer,
    ) -> Result<(Session, ConnAck), TurnedAway> {
        let is_assigned = connect.client_id.is_empty();
        if is_assigned {
            connect.client_id = Broker::assign_client_id();
        } else if connect.client_id.starts_with(RESERVED) {
            // such a client could pass for the HTTP edge, which publishes as `$http`
            let words = "client ids that begin with `$` are reserved for the server";
            return Err(refused(ReasonCode::ClientIdentifierNotValid, words).into());
        }
        let shown = Credentials {
            listener: &peer.listener,
            address: peer.address.ip(),
            certificates: peer.certificates.as_deref(),
            username: connect.username.as_deref(),
            password: connect.password.as_deref(),
            client_id: &connect.client_id,
            is_assigned,
        };
        let identified = self.authenticator.identify(shown).await;
        if let Err(AuthError::Denied(denied)) = &identified
            && let Some(device) = self.authenticator.rejected_device(shown, denied).await
        {
            self.broker.connect_rejected(&device.into(), &denied.why);
        }
        let identity = identified.map_err(|error| {
            if let AuthError::Denied(denied) | AuthError::Waiting(denied) = &error {
                self.broker.deny(denied, &peer);
            }
            let is_silent = matches!(error, AuthError::Waiting(_));
            // The others say no more than their reason code.
            let is_told = is_silent
                || matches!(
                    error,
                    AuthError::Denied(_) | AuthError::TooSoon(_) | AuthError::ClientId
                );
            let ack = ConnAck {
                reason_string: is_told.then(|| error.to_string()),
                ..ConnAck::refused(error.reason())
            };
            TurnedAway { ack, is_silent }
        })?;
        let is_renamed = identity.client.as_str() != connect.client_id;
        if is_renamed && identity.kind == Kind::App {
            // It is called so here only, and not told: clients of MQTT 5 end a connection that gives them another name than
            // their own. Nobody comes back for a session of such a name.
            connect.clean_start = true;
            connect.session_expiry = None;
        }
        // A device of a profile has its own spelling of its name, and keeps it.
        if is_assigned || is_renamed && identity.kind == Kind::Device && identity.profile.is_none()
        {
            // The broker tells the client what it is called when the packet names nobody.
            connect.client_id = String::new();
        }
        let principal = identity.principal.clone();
        let by_profile = identity.device.clone().zip(identity.profile.clone());
        let opened = self.broker.connect(connect, identity, peer).await?;
        // Who ends connections looks at those that are open: from here on this one is.
        if self.authenticator.is_revoked(&principal) {
            let (reason, cause) = (ReasonCode::NotAuthorized, CloseCause::Refused);
            opened.0.close(Close::because(reason, cause)).await;
            let words = "the client's credentials were revoked while it connected";
            return Err(refused(reason, words).into());
        }
        if self.authenticator.has_new_rules(&principal) {
            opened.0.summon();
        }
        if let Some((device, profile)) = &by_profile {
            self.authenticator.opened(device, profile).await;
        }
        Ok(opened)
    }
}

fn refused(reason: ReasonCode, words: &str) -> ConnAck {
    ConnAck {
        reason_string: Some(words.to_owned()),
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

    fn open(
        self: Arc<Self>,
        connect: Box<Connect>,
        peer: Peer,
    ) -> BoxFuture<'static, Result<(Session, ConnAck), TurnedAway>> {
        Box::pin(async move { self.admit_traced(*connect, peer).await })
    }

    fn judge_again(&self, peer: &Peer, session: &mut Session) -> bool {
        // Whoever was taken over ends by itself.
        let Some(principal) = session.principal() else {
            return true;
        };
        let known = Known {
            listener: &peer.listener,
            certificates: peer.certificates.as_deref(),
            client: session.client(),
            principal: &principal,
        };
        match self.authenticator.judge_again(known) {
            Standing::AsBefore => true,
            Standing::Under(policy) => {
                let may_stay = policy.may_connect(session.client());
                session.govern(policy);
                may_stay
            },
            Standing::Over => false,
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

    fn on_read(&mut self) {
        self.forget_confirmation();
    }

    fn client(&self) -> &str {
        Self::client(self).as_str()
    }

    fn authorized_until(&self) -> Option<Tick> {
        Self::authorized_until(self)
    }

    fn is_summoned(&self) -> bool {
        Self::is_summoned(self)
    }

    fn server_reference(&self) -> Option<String> {
        Self::server_reference(self)
    }

    fn close(self, close: Close) -> BoxFuture<'static, ()> {
        Box::pin(Self::close(self, close))
    }
}
