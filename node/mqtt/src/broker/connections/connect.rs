//! Opens and closes connections. Of two connections of one client, the higher epoch wins regardless
//! of task order.

use std::sync::Arc;

use rand::RngExt;
use umbel_actors::{caller, ports::BoxFuture};
use umbel_core::{
    device::{self, Kind, events},
    extensions::Extensions,
    ids::{ClientId, SessionEpoch},
    message::Message,
    topic::{Filter, Limits, aws::LifecycleEvent},
};

use super::{
    Connections,
    admission::SESSION_LIMIT_REACHED,
    window::{AttachError, ProxyLink},
};
use crate::{
    authenticate::{Denied, Identity},
    broker::{
        fleet::{ConnectionEnd, FleetError, Opened},
        mailbox::{ConnectionInfo, Eviction, Mailbox, Role},
        metrics,
        peers::home::PacketLimit,
        reject::Rejection,
        retry::RetryPolicy,
    },
    close::{Close, CloseCause},
    packet::{ConnAck, Connect},
    peer::Peer,
    reason::{ProtocolVersion, ReasonCode},
    session::{Session, SessionParts},
};

pub(crate) const CLIENT_ID_IN_USE: &str =
    "the client ID belongs to a device or to the session of another client: use another ID";

/// Number of random characters in an assigned client ID.
const ASSIGNED_CHARACTERS: usize = 20;

/// Range of the suggested retry delay. It outlasts an election and most of a reconnect storm.
const RETRY_SECONDS: std::ops::RangeInclusive<u32> = 2..=10;

/// Negotiated session expiry and keep-alive, in seconds.
pub(super) struct NegotiatedSettings {
    pub(super) expiry_seconds: u32,
    keep_alive_seconds: u16,
}

impl Connections {
    /// See [`Broker::assign_client_id`](crate::broker::Broker::assign_client_id).
    pub(crate) fn assign_client_id() -> String {
        let letters = rand::rng()
            .sample_iter(rand::distr::Alphanumeric)
            .take(ASSIGNED_CHARACTERS);
        format!("auto.{}", letters.map(char::from).collect::<String>())
    }

    /// See [`Broker::connect`](crate::broker::Broker::connect).
    pub(crate) async fn connect(
        self: &Arc<Self>,
        connect: Box<Connect>,
        identity: Box<Identity>,
        peer: Peer,
    ) -> Result<(Session, ConnAck), ConnAck> {
        if let Err((reason, topic, detail)) = self.check(&connect, &identity) {
            let rejection = Rejection {
                request: "connect",
                reason,
                topic,
                detail,
            };
            // A client that may not use this ID must not be able to write to its record.
            if identity.policy.may_connect(&identity.client) {
                self.common.rejected(&identity.client, rejection);
            } else {
                metrics::rejected(rejection.request, reason);
            }

            if reason == ReasonCode::NotAuthorized {
                let client = &identity.client;
                let principal = &identity.principal;
                self.announce_refusal(client, identity.kind, principal, &peer);
            }
            let separator = if topic.is_empty() { "" } else { ": " };
            return Err(ConnAck {
                reason_string: Some(format!("{detail}{separator}{topic}")),
                ..ConnAck::refused(reason)
            });
        }

        let open_task = Box::pin(Arc::clone(self).open(connect, identity, peer));
        let open_task = tokio::spawn(caller::with_departure(caller::departure(), open_task));
        let opened = open_task.await.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot open a session");
            Err(ReasonCode::UnspecifiedError)
        });
        opened.map_err(build_rejection)
    }

    /// See [`Broker::deny`](crate::broker::Broker::deny).
    pub(crate) fn deny(self: &Arc<Self>, denied: &Denied, peer: &Peer) {
        metrics::count_denied("connect");
        self.announce_refusal(&denied.client, denied.kind, &denied.principal, peer);
    }

    /// Publishes the lifecycle event for an unauthorized connect.
    pub(crate) fn announce_refusal(
        self: &Arc<Self>,
        client: &ClientId,
        kind: Kind,
        principal: &str,
        peer: &Peer,
    ) {
        let topic = LifecycleEvent::ConnectFailed.topic(client);
        if !topic.is_some_and(|topic| self.routing.has_subscribers(&topic)) {
            return;
        }

        let now = self.common.now();
        // No epoch was assigned, so the time distinguishes attempts.
        let epoch = SessionEpoch(now.millis());
        let subject = events::Subject {
            client,
            kind,
            epoch,
            principal,
        };
        let address = peer.address.ip().to_string();
        if let Some(message) = events::connect_failed(subject, &address, now) {
            drop(self.routing.route(message, RetryPolicy::Never));
        }
    }

    async fn open(
        self: Arc<Self>,
        connect: Box<Connect>,
        identity: Box<Identity>,
        peer: Peer,
    ) -> Result<(Session, ConnAck), ReasonCode> {
        let settings = self.negotiate(&connect);
        let client = identity.client.clone();
        let fleet = self.common.fleet().ok_or(ReasonCode::ServerUnavailable)?;
        let request = self.build_connect_request(&connect, &identity, &peer, &settings);
        let opened = match fleet.connect(client.clone(), request).await {
            Ok(opened) => opened,
            // Otherwise the session may exist, and a CONNACK that denies it makes the client discard its state.
            Err(FleetError::Superseded) if connect.clean_start => Opened::SUPERSEDED,
            Err(error) => return Err(connack_reason(error)),
        };

        let connection = self.connection_info(&connect, &identity, &peer, &settings);
        let window = connection.window;
        let link = (settings.expiry_seconds > 0 || opened.session_present).then(|| {
            Box::new(ProxyLink::new(
                self.common.nodes.me(),
                !opened.session_present,
                window,
            ))
        });
        let is_durable = link.is_some();
        let mailbox = self.take_over(&identity, &opened, link, connection);

        let connack = self.build_connack(&connect, &identity, &settings, opened.session_present);
        let session = Session::new(SessionParts {
            connections: Arc::clone(&self),
            mailbox: Arc::clone(&mailbox),
            epoch: opened.epoch,
            policy: identity.policy,
            activity_hook: opened.activity_hook,
            version: connect.version,
            is_bridge: connect.is_bridge,
            orders_will: connect.will.is_some() && !self.common.is_standalone(),
            window,
            alias_max: connect
                .topic_alias_maximum
                .min(self.common.config.topic_alias_out_max),
            expiry_seconds: settings.expiry_seconds,
            // Use the clock that validated the certificate.
            authorized_until: identity.expires_at.map(|expires_at| {
                self.common.clock.tick() + expires_at.since(self.common.clock.wall())
            }),
        });

        let attached = if is_durable {
            self.attach_first(&mailbox, opened.epoch).await
        } else {
            Ok(())
        };
        if attached == Err(AttachError::Stale) {
            // Taken over before CONNACK. Behave as if the CONNACK had been sent first.
            mailbox.evict(opened.epoch, Eviction::TAKEN_OVER);
        } else if attached.is_err() {
            // No CONNACK was sent, so close without a DISCONNECT.
            session.close(Close::silent(CloseCause::Refused)).await;
            return Err(ReasonCode::ServerUnavailable);
        }
        Ok((session, connack))
    }

    fn connection_info(
        &self,
        connect: &Connect,
        identity: &Identity,
        peer: &Peer,
        settings: &NegotiatedSettings,
    ) -> ConnectionInfo {
        let inflight_max = self.common.config.inflight_max.max(1);
        ConnectionInfo {
            kind: identity.kind,
            protocol: connect.version.level(),
            clean_start: connect.clean_start,
            expiry_seconds: settings.expiry_seconds,
            keep_alive_seconds: settings.keep_alive_seconds,
            address: peer.address,
            certificates: peer.certificates.clone(),
            server_address: peer.server_address,
            listener: peer.listener.clone(),
            principal: Arc::from(identity.principal.as_str()),
            device: identity.device.clone(),
            is_attached: identity.is_attached,
            _index_entry: self.index.insert(identity),
            connected_at: self.common.now(),
            window: connect.receive_maximum.get().min(inflight_max),
            packet_limit: connect.maximum_packet_size.map(|bytes_max| PacketLimit {
                bytes_max,
                has_aliases: connect.topic_alias_maximum > 0,
            }),
        }
    }

    pub(super) fn negotiate(&self, connect: &Connect) -> NegotiatedSettings {
        let max_seconds = self.expiry_max();
        let expiry_seconds = match connect.version {
            ProtocolVersion::V31 | ProtocolVersion::V311 if !connect.clean_start => max_seconds,
            ProtocolVersion::V31 | ProtocolVersion::V311 | ProtocolVersion::V5 => {
                connect.session_expiry.unwrap_or(0).min(max_seconds)
            },
        };

        let keep_alive_max = self.common.config.keep_alive_max;
        let max_seconds = u16::try_from(keep_alive_max.as_secs()).unwrap_or(u16::MAX);
        let keep_alive_seconds = match connect.keep_alive {
            seconds if keep_alive_max.is_zero() => seconds,
            0 => max_seconds.max(1),
            seconds => seconds.min(max_seconds.max(1)),
        };
        NegotiatedSettings {
            expiry_seconds,
            keep_alive_seconds,
        }
    }

    /// Returns the maximum session expiry in seconds.
    pub(crate) fn expiry_max(&self) -> u32 {
        u32::try_from(self.common.config.session_expiry_max.as_secs()).unwrap_or(u32::MAX)
    }

    fn build_connect_request(
        &self,
        connect: &Connect,
        identity: &Identity,
        peer: &Peer,
        settings: &NegotiatedSettings,
    ) -> device::Connect {
        let will = connect.will.as_ref().map(|will| device::Will {
            message: Message {
                topic: will.topic.clone(),
                payload: will.payload.clone(),
                qos: will.qos,
                retain: will.retain,
                publisher: Some(identity.client.clone()),
                received_at: self.common.now(),
                expires_at: None,
                properties: will.properties.clone(),
                epoch: SessionEpoch::default(),
                cause: None,
                is_logged: false,
                extensions: Extensions::NONE,
            },
            delay_seconds: will.delay_seconds,
            expiry_seconds: will.message_expiry,
        });

        let (listener, claim) = match &identity.profile {
            Some(profile) if profile.is_shared => {
                let separator = device::PROFILE_SEPARATOR;
                let listener = format!("{}{separator}{}", peer.listener, profile.name);
                (listener, device::IdClaim::Listener)
            },
            _ => (peer.listener.to_string(), identity.claim.clone()),
        };

        device::Connect {
            kind: identity.kind,
            protocol: connect.version.level(),
            clean_start: connect.clean_start,
            session_expiry: settings.expiry_seconds,
            keep_alive: settings.keep_alive_seconds,
            will,
            principal: identity.principal.clone(),
            ip: peer.address.ip().to_string(),
            listener,
            claim,
            extensions: Extensions::NONE,
            gateway: self.common.nodes.me(),
            gateway_boot: self.common.nodes.boot().0,
        }
    }

    /// Builds an ended mailbox for a connection that was taken over before its CONNACK. The session
    /// closes on its first poll.
    fn superseded_mailbox(&self, client: &ClientId, epoch: SessionEpoch) -> Mailbox {
        let summary = self.common.summaries.of(self.common.shard_of(client));
        let mailbox = Mailbox::connected(client.clone(), summary, Role::Clean, epoch);
        mailbox.end(Some(SessionEpoch(epoch.0 + 1)));
        mailbox
    }

    /// Makes this the client's current connection on this node. If a newer one exists, this session
    /// closes on its first poll. With a `link`, the mailbox is the proxy of a durable session.
    fn take_over(
        self: &Arc<Self>,
        identity: &Identity,
        opened: &Opened,
        link: Option<Box<ProxyLink>>,
        connection: ConnectionInfo,
    ) -> Arc<Mailbox> {
        let client = &identity.client;
        let epoch = opened.epoch;
        if epoch == Opened::SUPERSEDED.epoch {
            return Arc::new(self.superseded_mailbox(client, epoch));
        }
        if !opened.session_present {
            // The fleet's notification that the old session ended may arrive late, so end it now.
            self.sessions
                .end_durable(client, SessionEpoch(epoch.0.saturating_sub(1)));
        }

        let mut mailboxes = self.connected.lock(client);
        if let Some(existing) = mailboxes.get(client) {
            let mut state = existing.lock();
            if existing.epoch() > epoch {
                return Arc::new(self.superseded_mailbox(client, epoch));
            }
            if state.connection.is_some() {
                metrics::taken_over();
            }

            let is_resumed = opened.session_present && existing.is_proxy() && link.is_some();
            if is_resumed && !state.ended {
                // The new connection inherits the in-flight QoS 2 messages, unless a connection in between
                // may have released their identifiers.
                if existing.epoch().0 + 1 < epoch.0 {
                    state.inbound.clear();
                }
                existing.attach(&mut state, epoch, Box::new(connection));
                state.link = link;
                state.policy = Some(Arc::clone(&identity.policy));
                drop(state);
                return Arc::clone(existing);
            }

            drop(state);
            let existing = Arc::clone(existing);
            self.sessions.dispose(&existing, Some(epoch));
        }

        let summary = self.common.summaries.of(self.common.shard_of(client));
        let role = if link.is_some() {
            Role::Proxy
        } else {
            Role::Clean
        };
        let mailbox = Arc::new(Mailbox::connected(client.clone(), summary, role, epoch));

        {
            let mut state = mailbox.lock();
            mailbox.attach(&mut state, epoch, Box::new(connection));
            state.link = link;
            state.policy = Some(Arc::clone(&identity.policy));
        }
        mailboxes.insert(Arc::clone(&mailbox));
        mailbox
    }

    fn build_connack(
        &self,
        connect: &Connect,
        identity: &Identity,
        settings: &NegotiatedSettings,
        session_present: bool,
    ) -> ConnAck {
        let client = &identity.client;
        let policy = &identity.policy;
        let has_empty_id = connect.client_id.is_empty();
        let prefix = self.common.config.response_prefix.as_ref();

        ConnAck {
            session_expiry: (connect.session_expiry.unwrap_or(0) != settings.expiry_seconds
                && connect.version == ProtocolVersion::V5)
                .then_some(settings.expiry_seconds),
            receive_maximum: std::num::NonZeroU16::new(self.common.config.receive_maximum),
            maximum_qos: self.common.config.maximum_qos,
            maximum_packet_size: Some(self.common.config.packet_bytes_max),
            assigned_client_id: has_empty_id.then(|| client.as_str().to_owned()),
            topic_alias_maximum: self.common.config.topic_alias_max,
            server_keep_alive: (connect.keep_alive != settings.keep_alive_seconds)
                .then_some(settings.keep_alive_seconds),
            // Do not advertise a topic that the client may not subscribe to.
            response_information: prefix
                .filter(|_| connect.request_response_information)
                .map(|prefix| format!("{prefix}/{client}"))
                .filter(|topic| {
                    Filter::parse(topic, &Limits::default()).is_ok_and(|filter| {
                        !filter.has_wildcards() && policy.may_subscribe(&filter)
                    })
                }),
            ..ConnAck::accepted(session_present)
        }
    }

    /// Removes the connection of this epoch. Returns false if it was superseded, in which case no
    /// notification is needed.
    pub(crate) fn disconnect(
        self: &Arc<Self>,
        mailbox: &Arc<Mailbox>,
        epoch: SessionEpoch,
    ) -> bool {
        let mut mailboxes = self.connected.lock(mailbox.client());
        let Some(mut detached) = mailbox.detach(epoch) else {
            return false;
        };

        let is_current = mailboxes
            .get(mailbox.client())
            .is_some_and(|existing| Arc::ptr_eq(existing, mailbox));
        if is_current {
            mailboxes.remove(mailbox.client());
        }
        self.sessions.dispose(mailbox, None);
        drop(mailboxes);

        // The subscriptions are gone, so other group members get the shared messages.
        self.sessions
            .handle_undelivered(std::mem::take(&mut detached.undelivered));
        self.close_link(mailbox, epoch, &mut detached);
        true
    }

    /// Notifies the fleet of a disconnect.
    pub(crate) fn fleet_disconnect(
        &self,
        client: ClientId,
        epoch: SessionEpoch,
        end: ConnectionEnd,
    ) -> BoxFuture<'static, ()> {
        match self.common.fleet() {
            Some(fleet) => fleet.disconnect(client, epoch, end),
            None => Box::pin(std::future::ready(())),
        }
    }

    /// Notifies the fleet that a connection was drained and its client will reconnect.
    pub(crate) fn report_move_to_fleet(
        &self,
        client: ClientId,
        epoch: SessionEpoch,
    ) -> BoxFuture<'static, ()> {
        match self.common.fleet() {
            Some(fleet) => fleet.moved(client, epoch),
            None => Box::pin(std::future::ready(())),
        }
    }

    /// Ends the session of this or an older epoch.
    pub(crate) fn end_client_session(self: &Arc<Self>, client: &ClientId, epoch: SessionEpoch) {
        self.sessions.end_durable(client, epoch);
        let mut mailboxes = self.connected.lock(client);
        if mailboxes
            .get(client)
            .is_some_and(|mailbox| mailbox.epoch() <= epoch)
            && let Some(mailbox) = mailboxes.remove(client)
        {
            self.sessions.dispose(&mailbox, None);
        }
    }
}

/// Builds a rejecting CONNACK. Retryable errors get a random delay in the reason string, because
/// MQTT has no retry-after field.
fn build_rejection(reason: ReasonCode) -> ConnAck {
    let mut connack = ConnAck::refused(reason);
    if matches!(
        reason,
        ReasonCode::ServerBusy | ReasonCode::ServerUnavailable
    ) {
        let retry_seconds = rand::rng().random_range(RETRY_SECONDS);
        connack.reason_string = Some(format!("try again in {retry_seconds} s"));
    } else if reason == ReasonCode::QuotaExceeded {
        connack.reason_string = Some(SESSION_LIMIT_REACHED.to_owned());
    } else if reason == ReasonCode::NotAuthorized {
        connack.reason_string = Some(CLIENT_ID_IN_USE.to_owned());
    }
    connack
}

const fn connack_reason(error: FleetError) -> ReasonCode {
    match error {
        FleetError::NotListed => ReasonCode::NotAuthorized,
        FleetError::SessionLimit => ReasonCode::QuotaExceeded,
        FleetError::Busy => ReasonCode::ServerBusy,
        FleetError::Rejected(_) | FleetError::Superseded | FleetError::Unavailable => {
            ReasonCode::ServerUnavailable
        },
    }
}
