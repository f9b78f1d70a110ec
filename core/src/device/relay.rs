//! Presence of a device whose messages another client publishes. That client is its *relay*.
//!
//! The record stores the last announcement and the connection that relayed it. The shard owner
//! compares that connection with the relay's own record, so a new owner needs no other state.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    Announcement, Change, DeviceRecord, DisconnectReason, Evidence, Heartbeat, Kind, Link,
    Presence, Reason, Reply, announcement,
    machine::{InputContext, RecordUpdate, reply_only},
};
use crate::{
    ids::{ClientId, SessionEpoch},
    message::Message,
};

/// Prefix of the publisher of messages that an MQTT bridge receives. No device ID can have it.
pub const BRIDGE_PUBLISHER_PREFIX: &str = "$bridge/";

/// Linked sites of older releases could not read a new reason.
const LOST: Reason = Reason::Disconnected(DisconnectReason::ConnectionLost);

/// A relaying connection. Part of the storage and wire formats.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Relay {
    pub client: ClientId,
    /// `None` for a bridge of this cluster to another broker.
    pub epoch: Option<SessionEpoch>,
}

impl Relay {
    /// Returns `None` for a message without a connection, such as an HTTP publish.
    pub fn of(message: &Message) -> Option<Self> {
        let client = message.publisher.clone()?;
        let epoch = message.publisher_epoch();
        (epoch.is_some() || client.as_str().starts_with(BRIDGE_PUBLISHER_PREFIX))
            .then_some(Self { client, epoch })
    }
}

/// The meaning of a relayed message for presence. Part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Signal {
    /// Any message that is no announcement. It ends `offline` only if the profile has no `online`.
    Activity {
        ends_offline: bool,
    },
    Online {
        is_retained: bool,
    },
    Offline,
    /// Like `Offline`, but registers no device: the relay deleted its retained announcement.
    Cleared,
    /// A will that announces `offline`.
    Will,
}

/// Part of the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayedMessage {
    pub relay: Option<Relay>,
    pub signal: Signal,
    /// The heartbeat timeout of the profile.
    pub timeout: Option<Duration>,
    /// The publisher, for lifecycle events.
    pub principal: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Announced {
    Nothing,
    Online,
    /// A relay does not repeat a retained `online` after a reconnect, because the broker still has it.
    Retained,
    Offline,
}

/// The basis of a relayed presence. Stored as JSON in a hidden tag, since 0.4.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayState {
    /// `None` if the presence depends on no connection.
    pub relay: Option<Relay>,
    announced: Announced,
    /// Copied from the profile, which a starting node may load after its shards.
    timeout: Option<Duration>,
}

impl RelayState {
    /// The default applies only if nothing else can end the presence.
    pub(super) fn heartbeat_timeout(&self, default: Duration) -> Option<Duration> {
        let is_unbounded = self.relay.is_none() && self.announced == Announced::Nothing;
        let fallback = is_unbounded.then_some(default);
        self.timeout.or(fallback)
    }

    fn has_client_of(&self, message: &RelayedMessage) -> bool {
        let relays = self.relay.as_ref().zip(message.relay.as_ref());
        relays.is_some_and(|(stored, sender)| stored.client == sender.client)
    }

    /// Whether the message comes from a connection that the stored one has replaced.
    fn supersedes(&self, message: &RelayedMessage) -> bool {
        if self.has_client_of(message) {
            message.relay < self.relay
        } else {
            message.signal == Signal::Will && self.relay.is_some()
        }
    }
}

/// The current connection of a relay's client ID. Part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RelayStatus {
    Up(Option<SessionEpoch>),
    /// The relay's gateway is down, and its grace period is running.
    Stale,
    Down(Reason),
}

impl RelayStatus {
    pub const GONE: Self = Self::Down(LOST);

    pub fn of(record: &DeviceRecord) -> Self {
        match record.session.as_ref().map(|session| session.link) {
            Some(Link::Up) => Self::Up(Some(record.epoch)),
            Some(Link::Lost { .. }) => Self::Stale,
            _ if record.presence == Presence::Offline => Self::Down(record.reason),
            Some(Link::Down { .. }) | None => Self::GONE,
        }
    }
}

/// A presence that a relay's status can change. Devices with equal watches share one check.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RelayWatch {
    pub relay: Relay,
    /// A later connection of the relay continues the announcement.
    resumes: bool,
    presence: Presence,
}

impl RelayWatch {
    /// Returns the presence that follows from `status`, if it is another one.
    pub fn transition(&self, status: RelayStatus) -> Option<(Presence, Reason)> {
        let (presence, reason) = match status {
            RelayStatus::Up(epoch) if self.resumes || epoch == self.relay.epoch => {
                (Presence::Online, Reason::HeardAgain)
            },
            RelayStatus::Up(_) => (Presence::Offline, LOST),
            RelayStatus::Stale if self.presence == Presence::Offline => return None,
            RelayStatus::Stale => (Presence::Stale, Reason::GatewayLost),
            RelayStatus::Down(reason) => (Presence::Offline, reason),
        };
        (presence != self.presence).then_some((presence, reason))
    }
}

impl DeviceRecord {
    pub fn relay_watch(&self) -> Option<RelayWatch> {
        let state = self.attributes.relayed.as_ref()?;
        let relay = state.relay.clone()?;
        let resumes = state.announced == Announced::Retained || relay.epoch.is_none();

        let is_final = self.presence == Presence::Offline
            && (!resumes
                || state.announced == Announced::Offline
                || self.reason == Reason::HeartbeatLate);
        (!is_final).then_some(RelayWatch {
            relay,
            resumes,
            presence: self.presence,
        })
    }

    /// Whether a `connected` event without a connection still lacks its `disconnected`.
    pub(super) fn has_open_period(&self) -> bool {
        self.is_online_by_heartbeat()
            || self.presence == Presence::Stale && self.attributes.relayed.is_some()
    }
}

pub(super) fn on_message(context: InputContext<'_>, message: &RelayedMessage) -> Change {
    let mut update = match context.begin() {
        Some(update) if update.record.kind == Kind::App => return reply_only(Reply::NotFound),
        Some(update) => update,
        None if matches!(message.signal, Signal::Cleared | Signal::Will) => {
            return reply_only(Reply::Done);
        },
        None => context.begin_new(Kind::Device),
    };
    if !context.rules.admission.admits(&update.record) {
        return reply_only(Reply::NotListed);
    }

    if update.record.may_be_connected() {
        let is_online = match message.signal {
            Signal::Online { .. } => true,
            Signal::Offline | Signal::Cleared => false,
            Signal::Activity { .. } | Signal::Will => return reply_only(Reply::Done),
        };
        let through = None;
        return announcement::on_announcement(context, Announcement { is_online, through });
    }

    if let Some(state) = next_state(&update.record, message) {
        update.adopt_relay_state(state, message);
    }
    update.finish(Some(Reply::Done))
}

/// Returns `None` if the message has no effect.
fn next_state(record: &DeviceRecord, message: &RelayedMessage) -> Option<RelayState> {
    let stored = record.attributes.relayed.as_deref();
    let is_at_site = record.presence == Presence::Online && record.evidence == Evidence::Site;
    if is_at_site || stored.is_some_and(|stored| stored.supersedes(message)) {
        return None;
    }

    let before = stored.map_or(Announced::Nothing, |stored| stored.announced);
    let is_same_client = stored.is_some_and(|stored| stored.has_client_of(message));
    let is_still_retained = is_same_client && before == Announced::Retained;
    let is_online = record.presence == Presence::Online;
    let mut relay = message.relay.clone();
    let announced = match message.signal {
        Signal::Offline | Signal::Cleared | Signal::Will => Announced::Offline,
        Signal::Online { is_retained } if is_retained || is_still_retained => Announced::Retained,
        Signal::Online { .. } => Announced::Online,
        Signal::Activity {
            ends_offline: false,
        } if before == Announced::Offline => return None,
        // A tool that publishes once must not take the device offline when it disconnects.
        Signal::Activity { .. } if is_still_retained || is_online && !is_same_client => {
            relay.clone_from(&stored?.relay);
            before
        },
        Signal::Activity { .. }
            if relay.is_some() && matches!(before, Announced::Online | Announced::Retained) =>
        {
            Announced::Online
        },
        Signal::Activity { .. } => {
            // A device with a heartbeat may use a new connection for each message.
            relay = relay.filter(|_| message.timeout.is_none());
            Announced::Nothing
        },
    };
    Some(RelayState {
        relay,
        announced,
        timeout: message.timeout,
    })
}

impl RecordUpdate<'_> {
    fn adopt_relay_state(&mut self, state: RelayState, message: &RelayedMessage) {
        let is_return = matches!(message.signal, Signal::Activity { .. })
            && (self.record.attributes.relayed.is_some()
                || self.record.reason == Reason::HeartbeatLate);
        match message.signal {
            Signal::Will => self.end_relayed(LOST, Evidence::ConnectionClosed),
            // A relay announces `offline` when it cannot reach the device.
            Signal::Offline | Signal::Cleared => self.end_relayed(LOST, Evidence::Farewell),
            Signal::Activity { .. } | Signal::Online { .. } => {
                let reason = if is_return {
                    Reason::HeardAgain
                } else {
                    Reason::Connected
                };
                self.begin_relayed(reason, &message.principal);
            },
        }

        if self.record.attributes.relayed.as_deref() != Some(&state) {
            self.record.attributes.relayed = Some(Box::new(state));
            self.mark_durable();
        }
    }

    /// Ignores a check that began before the device's last change.
    pub(super) fn on_relay_status(&mut self, watch: &RelayWatch, status: RelayStatus) {
        if self.record.relay_watch().as_ref() != Some(watch) {
            return;
        }
        match watch.transition(status) {
            Some((Presence::Online, reason)) => {
                // The relay is back, but the device has sent nothing.
                let last_seen = self.record.last_seen;
                self.begin_relayed(reason, watch.relay.client.as_str());
                self.record.last_seen = last_seen;
            },
            Some((Presence::Stale, reason)) => {
                self.continue_period(Presence::Stale, reason, Evidence::GatewayGone);
            },
            Some((_, Reason::GatewayLost)) => {
                self.end_relayed(Reason::GatewayLost, Evidence::GatewayGone);
            },
            Some((_, reason)) => self.end_relayed(reason, Evidence::ConnectionClosed),
            None => {},
        }
    }

    /// Keeps `since`, which identifies the period in its lifecycle events.
    fn continue_period(&mut self, presence: Presence, reason: Reason, evidence: Evidence) {
        let since = self.record.since;
        self.set_presence(presence, reason, evidence);
        self.record.since = since;
        self.mark_durable();
    }

    fn begin_relayed(&mut self, reason: Reason, principal: &str) {
        if !self.record.has_open_period() {
            self.go_online(&Heartbeat {
                principal: principal.to_owned(),
                ..Heartbeat::default()
            });
            self.record.reason = reason;
        } else if self.record.presence == Presence::Stale {
            self.continue_period(Presence::Online, Reason::HeardAgain, Evidence::Traffic);
        }
    }

    fn end_relayed(&mut self, reason: Reason, evidence: Evidence) {
        if self.record.presence == Presence::Offline {
            return;
        }
        if self.record.has_open_period() {
            let cause = if let Reason::Disconnected(cause) = reason {
                cause
            } else {
                DisconnectReason::ConnectionLost
            };
            self.publish_heartbeat_end(cause);
            if cause.is_unintended() {
                self.record.flaps.count(self.now, &self.rules.flapping);
            }
        }

        self.set_presence(Presence::Offline, reason, evidence);
        self.mark_durable();
    }
}
