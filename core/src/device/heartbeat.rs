//! Heartbeats: how a device is online that holds no connection.
//!
//! It says now and then that it is there, over HTTP as a rule. Only the first word and the silence after the last one change
//! its record; whoever owns the record notes what comes between, and looks when nothing came for
//! [`Rules::silence_max`]. Laws, each with a test: *as long as a connection is open, or may be, it alone decides*, *a
//! silence is told once*.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    Change, DeviceRecord, DisconnectReason, Evidence, Kind, Link, Presence, Reason, Reply, Rules,
    events::{self, Subject},
    machine::{Scene, Turn, answer},
};
use crate::{ids::SessionEpoch, time::Timestamp};

/// A device that misses so many heartbeats is offline.
pub const MISSED_HEARTBEATS: u32 = 3;

/// A word of a device that it is there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// Who says it, for watchers.
    pub principal: String,
    /// From where.
    pub ip: String,
    /// What they are to the device.
    pub speaker: Speaker,
}

/// Who says that a device is there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Speaker {
    /// Somebody who may speak for devices, if they are known.
    #[default]
    Other,
    /// Somebody who says that they are the device, where nobody asks for a proof.
    Claim,
    /// The device itself, by a certificate that names it.
    Itself,
}

/// How often devices without a connection say that they are there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatRule {
    /// Time between two heartbeats.
    pub every: Duration,
    /// The same for devices of some types.
    pub by_type: Arc<BTreeMap<String, Duration>>,
}

impl Default for HeartbeatRule {
    fn default() -> Self {
        Self {
            every: Duration::from_secs(30),
            by_type: Arc::default(),
        }
    }
}

impl DeviceRecord {
    /// Whether the device is online by its heartbeats alone.
    pub fn is_heard_only(&self) -> bool {
        self.presence == Presence::Online
            && self.evidence != Evidence::Site
            && !self.may_be_connected()
    }

    /// Whether a connection of it is open, or was lost with its gateway and may come back.
    pub(super) fn may_be_connected(&self) -> bool {
        let link = self.session.as_ref().map(|session| session.link);
        matches!(link, Some(Link::Up | Link::Lost { .. }))
    }
}

impl Rules {
    /// How long a device may be silent that is online by its heartbeats; `None` if a connection tells, or it is not online.
    pub fn silence_max(&self, record: &DeviceRecord) -> Option<Duration> {
        if !record.is_heard_only() {
            return None;
        }
        let rule = &self.heartbeats;
        let of_type = record.attributes.device_type.as_ref();
        let of_type = of_type.and_then(|of_type| rule.by_type.get(of_type));
        Some(of_type.copied().unwrap_or(rule.every) * MISSED_HEARTBEATS)
    }
}

/// A device is heard outside of any connection.
pub(super) fn heard(scene: Scene<'_>, heartbeat: &Heartbeat) -> Change {
    let speaker = heartbeat.speaker;
    let may_be_new = speaker != Speaker::Other && scene.client.as_device().is_some();
    let mut turn = match scene.turn() {
        Some(turn) => turn,
        None if may_be_new => scene.fresh(Kind::Device),
        None => return answer(Reply::NotFound),
    };
    if turn.record.kind == Kind::App {
        if speaker != Speaker::Itself {
            return answer(Reply::NotFound);
        }
        // The name is an app's as long as a session of it is left.
        if turn.record.session.is_some() {
            return answer(Reply::NotListed);
        }
        turn.record.kind = Kind::Device;
    }
    if !turn.rules.admission.admits(&turn.record) {
        return answer(Reply::NotListed);
    }
    if turn.record.may_be_connected() || turn.record.presence == Presence::Online {
        return answer(Reply::Done);
    }
    turn.come(heartbeat);
    turn.finish(Some(Reply::Done))
}

impl<'a> Turn<'a> {
    fn come(&mut self, heartbeat: &Heartbeat) {
        let reason = if self.record.reason == Reason::HeartbeatLate {
            Reason::HeardAgain
        } else {
            Reason::Connected
        };
        self.presence(Presence::Online, reason, Evidence::Traffic);
        self.record.unproven &= heartbeat.speaker != Speaker::Itself;
        self.record.last_seen = Some(self.now);
        let version_number = self.next_version_number();
        self.keep();
        let subject = Subject {
            principal: &heartbeat.principal,
            ..self.stay()
        };
        let event = events::came(subject, &heartbeat.ip, version_number, self.now);
        self.announce(event);
    }

    /// Nothing was heard of a device for as long as it may be silent. `seen` is when it was last heard.
    pub(super) fn fall_silent(&mut self, seen: Option<Timestamp>) {
        if !self.record.is_heard_only() {
            return;
        }
        self.leave(DisconnectReason::KeepAliveTimeout);
        self.record.last_seen = self.record.last_seen.max(seen);
        self.record.flaps.count(self.now, &self.rules.flapping);
        self.presence(Presence::Offline, Reason::HeartbeatLate, Evidence::Silence);
        self.keep();
    }

    /// Tells watchers that a device is gone which was there by its heartbeats. AWS has no other word for silence than that of
    /// a connection.
    pub(super) fn leave(&mut self, reason: DisconnectReason) {
        let until = self.now + self.rules.remember;
        let number = self.record.version_number.get_or_insert_default();
        number.until = Some(until);
        let number = number.value;
        let event = events::disconnected(self.stay(), number, reason, self.now);
        self.announce(event);
    }

    /// The time in which a device is there by its heartbeats, as watchers know it: epochs are for connections, so its
    /// beginning names it.
    fn stay(&self) -> Subject<'a> {
        Subject {
            client: self.client,
            kind: Kind::Device,
            epoch: SessionEpoch(self.record.since.millis()),
            principal: "",
        }
    }
}
