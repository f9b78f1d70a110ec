//! Opening and ending connections. Of two connections of one client the higher epoch wins, whatever the order in which
//! their tasks get here.

use std::sync::Arc;

use rand::Rng;
use umbel_actors::ports::BoxFuture;
use umbel_core::{
    device::{self, Kind, events},
    ids::{ClientId, SessionEpoch},
    message::Message,
    topic::{Filter, Limits, aws::LifecycleEvent},
};

use super::{
    Connections,
    window::{Link, NoHome},
};
use crate::{
    authenticate::{Denied, Identity},
    broker::{
        fleet::{End, FleetError, Opened},
        mailbox::{Connection, Eviction, Mailbox, Role},
        metrics,
        reject::Rejection,
        retry::Patience,
    },
    close::{Close, CloseCause},
    packet::{ConnAck, Connect},
    peer::Peer,
    reason::{ProtocolVersion, ReasonCode},
    session::{Parts, Session},
};

/// Characters of an assigned client id behind its prefix.
const ASSIGNED_CHARACTERS: usize = 20;

/// When a client may try again that came at a bad moment: an election is over by then, and most of a crowd.
const RETRY_SECONDS: std::ops::RangeInclusive<u32> = 2..=10;

/// What a client gets.
struct Terms {
    expiry: u32,
    keep_alive: u16,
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
        connect: Connect,
        identity: Identity,
        peer: Peer,
    ) -> Result<(Session, ConnAck), ConnAck> {
        if let Err((reason, topic, detail)) = self.check(&connect, &identity) {
            let rejection = Rejection {
                request: "connect",
                reason,
                topic,
                detail,
            };
            // who may not connect under this name has not proved that it is its own: its record is not for them to write
            if identity.policy.may_connect(&identity.client) {
                self.common.rejected(&identity.client, rejection);
            } else {
                metrics::rejected(rejection.request, reason);
            }
            if reason == ReasonCode::NotAuthorized {
                let (client, principal) = (&identity.client, &identity.principal);
                self.announce_refusal(client, identity.kind, principal, &peer);
            }
            let about = if topic.is_empty() { "" } else { ": " };
            return Err(ConnAck {
                reason_string: Some(format!("{detail}{about}{topic}")),
                ..ConnAck::refused(reason)
            });
        }
        let connections = Arc::clone(self);
        let opening = tokio::spawn(async move { connections.open(connect, identity, peer).await });
        let opened = opening.await.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot open a session");
            Err(ReasonCode::UnspecifiedError)
        });
        opened.map_err(refusal)
    }

    /// See [`Broker::deny`](crate::broker::Broker::deny).
    pub(crate) fn deny(self: &Arc<Self>, denied: &Denied, peer: &Peer) {
        metrics::refused("connect");
        self.announce_refusal(&denied.client, denied.kind, &denied.principal, peer);
    }

    /// Tells watchers that a client was refused for want of rights.
    pub(crate) fn announce_refusal(
        self: &Arc<Self>,
        client: &ClientId,
        kind: Kind,
        principal: &str,
        peer: &Peer,
    ) {
        let topic = LifecycleEvent::ConnectFailed.topic(client);
        if !topic.is_some_and(|topic| self.routing.is_wanted(&topic)) {
            return;
        }
        let now = self.common.now();
        // no epoch was given: the time tells attempts apart
        let epoch = SessionEpoch(now.millis());
        let subject = events::Subject {
            client,
            kind,
            epoch,
            principal,
        };
        let address = peer.address.ip().to_string();
        if let Some(message) = events::connect_failed(subject, &address, now) {
            drop(self.routing.route(message, Patience::Never));
        }
    }

    async fn open(
        self: Arc<Self>,
        connect: Connect,
        identity: Identity,
        peer: Peer,
    ) -> Result<(Session, ConnAck), ReasonCode> {
        let terms = self.terms(&connect);
        let client = identity.client.clone();
        let fleet = self.common.fleet().ok_or(ReasonCode::ServerUnavailable)?;
        let request = self.request(&connect, &identity, &peer, &terms);
        let opened = match fleet.connect(client.clone(), request).await {
            Ok(opened) => opened,
            Err(FleetError::Superseded) => Opened::SUPERSEDED,
            Err(error) => return Err(reason_of(error)),
        };
        let window = connect
            .receive_maximum
            .get()
            .min(self.common.config.inflight_max.max(1));
        let connection = Connection {
            kind: identity.kind,
            protocol: connect.version.level(),
            clean_start: connect.clean_start,
            expiry_seconds: terms.expiry,
            keep_alive_seconds: terms.keep_alive,
            address: peer.address,
            target: peer.target,
            listener: peer.listener.clone(),
            principal: Arc::from(identity.principal.as_str()),
            since: self.common.now(),
            window,
        };
        let link = (terms.expiry > 0 || opened.session_present).then(|| {
            Box::new(Link::new(
                self.common.nodes.me(),
                !opened.session_present,
                window,
            ))
        });
        let is_durable = link.is_some();
        let mailbox = self.take_over(&client, &opened, link, connection);
        let answer = self.answer(&connect, &identity, &terms, opened.session_present);
        let session = Session::new(Parts {
            broker: Arc::clone(&self),
            mailbox: Arc::clone(&mailbox),
            epoch: opened.epoch,
            policy: identity.policy,
            pulse: opened.pulse,
            version: connect.version,
            is_bridge: connect.is_bridge,
            window,
            alias_max: connect
                .topic_alias_maximum
                .min(self.common.config.topic_alias_out_max),
            expiry: terms.expiry,
            // by the clock that the certificate was judged by
            until: identity
                .until
                .map(|until| self.common.clock.tick() + until.since(self.common.clock.wall())),
        });
        let attached = if is_durable {
            self.attach_first(&mailbox, opened.epoch).await
        } else {
            Ok(())
        };
        if attached == Err(NoHome::Stale) {
            // accepted, and taken over by a newer connection before its client heard of it: as if it had been told in time
            mailbox.evict(opened.epoch, Eviction::TAKEN_OVER);
        } else if let Err(why) = attached {
            // nobody was told that this connection was accepted: it ends without a word
            session.close(Close::silent(CloseCause::Refused)).await;
            return Err(match why {
                NoHome::Unavailable | NoHome::Stale => ReasonCode::ServerUnavailable,
                NoHome::Full => ReasonCode::QuotaExceeded,
            });
        }
        Ok((session, answer))
    }

    fn terms(&self, connect: &Connect) -> Terms {
        let longest = self.expiry_max();
        let expiry = match connect.version {
            ProtocolVersion::V5 => connect.session_expiry.unwrap_or(0).min(longest),
            ProtocolVersion::V31 | ProtocolVersion::V311 if connect.clean_start => 0,
            ProtocolVersion::V31 | ProtocolVersion::V311 => longest,
        };
        let keep_alive_max = self.common.config.keep_alive_max;
        let longest = u16::try_from(keep_alive_max.as_secs()).unwrap_or(u16::MAX);
        let keep_alive = match connect.keep_alive {
            seconds if keep_alive_max.is_zero() => seconds,
            0 => longest.max(1),
            seconds => seconds.min(longest.max(1)),
        };
        Terms { expiry, keep_alive }
    }

    /// Longest life of a session without a connection, in seconds.
    pub(crate) fn expiry_max(&self) -> u32 {
        u32::try_from(self.common.config.session_expiry_max.as_secs()).unwrap_or(u32::MAX)
    }

    fn request(
        &self,
        connect: &Connect,
        identity: &Identity,
        peer: &Peer,
        terms: &Terms,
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
            },
            delay: will.delay,
            expiry: will.message_expiry,
        });
        device::Connect {
            kind: identity.kind,
            protocol: connect.version.level(),
            clean_start: connect.clean_start,
            expiry: terms.expiry,
            keep_alive: terms.keep_alive,
            will,
            principal: identity.principal.clone(),
            ip: peer.address.ip().to_string(),
            listener: match identity.profile.as_ref().filter(|by| by.is_shared) {
                Some(by) => format!("{}{}{}", peer.listener, device::SHARED_MARK, by.name),
                None => peer.listener.to_string(),
            },
            gateway: self.common.nodes.me(),
            gateway_boot: self.common.nodes.boot().0,
        }
    }

    /// What a connection has that a newer one took over before its client was told that it is accepted: its session ends when
    /// it looks.
    fn superseded(&self, client: &ClientId, epoch: SessionEpoch) -> Mailbox {
        let shard = self.common.shard_of(client);
        let mailbox = Mailbox::connected(client.clone(), shard, Role::Clean, epoch);
        mailbox.end(Some(SessionEpoch(epoch.0 + 1)));
        mailbox
    }

    /// Makes the connection the one that speaks for the client on this node, unless a newer one does already: then this one
    /// is over when its session looks. A session with a `link` has its home elsewhere, or in the other table.
    fn take_over(
        self: &Arc<Self>,
        client: &ClientId,
        opened: &Opened,
        link: Option<Box<Link>>,
        connection: Connection,
    ) -> Arc<Mailbox> {
        let epoch = opened.epoch;
        if epoch == Opened::SUPERSEDED.epoch {
            return Arc::new(self.superseded(client, epoch));
        }
        if !opened.session_present {
            // the fleet has ended it, and says so; if that comes late, nothing of it is met here
            self.sessions
                .end_home(client, SessionEpoch(epoch.0.saturating_sub(1)));
        }
        let mut place = self.connected.lock(client);
        if let Some(known) = place.get(client) {
            let mut state = known.lock();
            if known.epoch() > epoch {
                return Arc::new(self.superseded(client, epoch));
            }
            if state.connection.is_some() {
                metrics::taken_over();
            }
            let goes_on = opened.session_present && known.is_window() && link.is_some();
            if goes_on && !state.ended {
                // its QoS 2 messages that are under way are the new connection's
                known.attach(&mut state, epoch, Box::new(connection));
                state.link = link;
                drop(state);
                return Arc::clone(known);
            }
            drop(state);
            let known = Arc::clone(known);
            self.sessions.dispose(&known, Some(epoch));
        }
        let shard = self.common.shard_of(client);
        let role = if link.is_some() {
            Role::Window
        } else {
            Role::Clean
        };
        let mailbox = Arc::new(Mailbox::connected(client.clone(), shard, role, epoch));
        {
            let mut state = mailbox.lock();
            mailbox.attach(&mut state, epoch, Box::new(connection));
            state.link = link;
        }
        place.insert(Arc::clone(&mailbox));
        mailbox
    }

    fn answer(
        &self,
        connect: &Connect,
        identity: &Identity,
        terms: &Terms,
        session_present: bool,
    ) -> ConnAck {
        let (client, policy) = (&identity.client, &identity.policy);
        let is_nameless = connect.client_id.is_empty();
        let prefix = self.common.config.response_prefix.as_ref();
        ConnAck {
            session_expiry: (connect.session_expiry.unwrap_or(0) != terms.expiry
                && connect.version == ProtocolVersion::V5)
                .then_some(terms.expiry),
            receive_maximum: std::num::NonZeroU16::new(self.common.config.receive_maximum),
            maximum_qos: self.common.config.maximum_qos,
            maximum_packet_size: Some(self.common.config.packet_bytes_max),
            assigned_client_id: is_nameless.then(|| client.as_str().to_owned()),
            topic_alias_maximum: self.common.config.topic_alias_max,
            server_keep_alive: (connect.keep_alive != terms.keep_alive).then_some(terms.keep_alive),
            // a topic that the client may not use would only mislead it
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

    /// The connection of this epoch is gone. False if another speaks for the client by now: nobody need be told.
    pub(crate) fn disconnect(
        self: &Arc<Self>,
        mailbox: &Arc<Mailbox>,
        epoch: SessionEpoch,
    ) -> bool {
        let mut place = self.connected.lock(mailbox.client());
        let Some(mut left) = mailbox.detach(epoch) else {
            return false;
        };
        let is_mine = place
            .get(mailbox.client())
            .is_some_and(|known| Arc::ptr_eq(known, mailbox));
        if is_mine {
            place.remove(mailbox.client());
        }
        self.sessions.dispose(mailbox, None);
        drop(place);
        // its subscriptions are gone: another member gets them
        self.sessions.leave(std::mem::take(&mut left.leavings));
        self.close_link(mailbox, epoch, &mut left);
        true
    }

    /// Tells the fleet that a connection ended.
    pub(crate) fn fleet_disconnect(
        &self,
        client: ClientId,
        epoch: SessionEpoch,
        end: End,
    ) -> BoxFuture<'static, ()> {
        match self.common.fleet() {
            Some(fleet) => fleet.disconnect(client, epoch, end),
            None => Box::pin(std::future::ready(())),
        }
    }

    /// Tells the fleet that a connection was sent away and its client will come back.
    pub(crate) fn fleet_moved(
        &self,
        client: ClientId,
        epoch: SessionEpoch,
    ) -> BoxFuture<'static, ()> {
        match self.common.fleet() {
            Some(fleet) => fleet.moved(client, epoch),
            None => Box::pin(std::future::ready(())),
        }
    }

    /// The session of this epoch, or an older one, is over.
    pub(crate) fn end(self: &Arc<Self>, client: &ClientId, epoch: SessionEpoch) {
        self.sessions.end_home(client, epoch);
        let mut place = self.connected.lock(client);
        if place
            .get(client)
            .is_some_and(|mailbox| mailbox.epoch() <= epoch)
            && let Some(mailbox) = place.remove(client)
        {
            self.sessions.dispose(&mailbox, None);
        }
    }
}

/// What a client is told that gets no session. Who may try again is told when, each another time: MQTT has a code for
/// "busy", but no field for how long.
fn refusal(reason: ReasonCode) -> ConnAck {
    let mut answer = ConnAck::refused(reason);
    if matches!(
        reason,
        ReasonCode::ServerBusy | ReasonCode::ServerUnavailable
    ) {
        let seconds = rand::rng().random_range(RETRY_SECONDS);
        answer.reason_string = Some(format!("try again in {seconds} s"));
    } else if reason == ReasonCode::NotAuthorized {
        answer.reason_string = Some("the device is not listed".to_owned());
    }
    answer
}

const fn reason_of(error: FleetError) -> ReasonCode {
    match error {
        FleetError::NotListed => ReasonCode::NotAuthorized,
        FleetError::Busy => ReasonCode::ServerBusy,
        FleetError::Rejected(_) | FleetError::Superseded | FleetError::Unavailable => {
            ReasonCode::ServerUnavailable
        },
    }
}
