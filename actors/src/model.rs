//! Values that the fleet tells: what is known of devices, and why something was not done.
//!
//! They also travel between nodes ([`crate::rpc`]), so a variant or field is only ever added at the end.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use umbel_core::{
    access::Selector,
    audit::{Entry, Stamp},
    certificates::{Certificate, CertificateId, Conflict},
    device::{DeviceRecord, Presence},
    ids::{ClientId, DeviceId, ShadowName, ShardId},
    index::Tally,
    query::{Facts, Field, Known, Query, Value},
    time::Timestamp,
};
use umbel_storage::ledger::Refusal;

/// A refusal. Unless the variant says otherwise nothing was changed and nothing was told to anybody.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Error, Serialize, Deserialize, strum::IntoStaticStr,
)]
#[strum(serialize_all = "snake_case")]
pub enum Refused {
    /// The shard, the node, or the bound on awake actors is full: try again later.
    #[error("the node is busy")]
    Overloaded,
    /// The device has too many requests that are not answered yet (429).
    #[error("the device has too many requests in flight")]
    TooManyInFlight,
    /// This node does not own the device's shard (any more).
    #[error("this node does not own the device")]
    NotOwner,
    /// The disk is full; reads go on.
    #[error("the disk is full")]
    StorageFull,
    /// The device's actor failed again and again and waits for an operator, or its shard is damaged.
    #[error("the device is quarantined")]
    Quarantined,
    /// The device's actor failed and has not been restarted yet. If the request was being worked on, its
    /// outcome is unknown: it happened once or not at all.
    #[error("the device's actor failed and is restarting")]
    Restarting,
    /// The node stops.
    #[error("the node is stopping")]
    Stopping,
    /// Only listed devices are admitted, and this one is not listed; or an app asks for a name that is not its own.
    #[error("the client cannot use this name, or the device is not registered")]
    NotListed,
    /// A read of the stored state failed.
    #[error("the stored state cannot be read")]
    Unreadable,
    /// The outcome of a write is unknown: it happened once or not at all.
    #[error("the outcome is unknown")]
    Unknown,
    /// The change is larger than a log entry may be. Not worth a retry.
    #[error("the change is too large")]
    TooLarge,
    /// Nobody who owns the device can be reached: it moves, or there is no quorum. Worth a retry.
    #[error("the shard owner is unreachable: the shard is moving, or quorum is lost")]
    Unavailable,
    /// A newer connection of the client took over the one through which this came. Since 0.2, and only told to those who name
    /// the connection.
    #[error("a newer connection of the client took over")]
    Superseded,
}

impl Refused {
    /// Every reason, in the order of their labels.
    pub const ALL: [Self; 13] = [
        Self::Overloaded,
        Self::TooManyInFlight,
        Self::NotOwner,
        Self::StorageFull,
        Self::Quarantined,
        Self::Restarting,
        Self::Stopping,
        Self::NotListed,
        Self::Unreadable,
        Self::Unknown,
        Self::TooLarge,
        Self::Unavailable,
        Self::Superseded,
    ];

    /// Whether the same command may be taken a little later, on this node, without an operator.
    pub const fn passes(self) -> bool {
        match self {
            Self::Overloaded
            | Self::TooManyInFlight
            | Self::StorageFull
            | Self::Restarting
            | Self::Unreadable
            | Self::Unknown => true,
            Self::NotOwner
            | Self::Quarantined
            | Self::Stopping
            | Self::NotListed
            | Self::TooLarge
            | Self::Unavailable
            | Self::Superseded => false,
        }
    }

    /// The reason as a metric label.
    pub fn label(self) -> &'static str {
        self.into()
    }
}

impl From<Refusal> for Refused {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NotOwner => Self::NotOwner,
            Refusal::Busy => Self::Overloaded,
            Refusal::StorageFull => Self::StorageFull,
            Refusal::Quarantined => Self::Quarantined,
            Refusal::TooLarge => Self::TooLarge,
            Refusal::Unknown => Self::Unknown,
        }
    }
}

/// Why a change of what is said of a device did not happen.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum EditError {
    /// The fleet refused to work on it.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// There is no such device.
    #[error("there is no such device")]
    NotFound,
    /// There is such a device already.
    #[error("the device already exists")]
    Exists,
    /// The record is not the one the caller has seen.
    #[error("the record has revision {revision}")]
    PreconditionFailed {
        /// The revision it has.
        revision: u64,
    },
    /// The attributes are not acceptable.
    #[error("{0}")]
    Invalid(String),
}

/// A device or application as it is now.
#[derive(Clone, Debug, PartialEq)]
pub struct DeviceView {
    /// Which.
    pub id: ClientId,
    /// What is known of it.
    pub record: Arc<DeviceRecord>,
    /// The last sign of life, as far as it is known.
    pub last_seen: Option<Timestamp>,
    /// Whether it comes and goes too often.
    pub flapping: bool,
}

impl Facts for DeviceView {
    fn any(&self, field: &Field, passes: &mut dyn FnMut(Value<'_>) -> bool) -> Option<bool> {
        let known = Known {
            id: self.id.as_str(),
            record: &self.record,
            flapping: self.flapping,
        };
        known.any(field, passes)
    }
}

/// Whether a right that is for some devices is for this one. To somebody without another right a device that is not is not
/// there at all.
pub fn visible(selector: &Selector, device: &DeviceView) -> bool {
    selector.matches(device)
}

/// Which devices to list. Empty means all; several conditions must all hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// One of these.
    pub presences: Vec<Presence>,
    /// Only those that come and go too often, or only those that do not.
    pub flapping: Option<bool>,
    /// This type.
    pub device_type: Option<String>,
    /// This site.
    pub site: Option<String>,
    /// This region.
    pub region: Option<String>,
    /// All of these tags, with these values.
    pub tags: Vec<(String, String)>,
    /// Those that a query wants. It travels beside the others: release 0.1 does not know it.
    #[serde(skip)]
    pub query: Option<Query>,
}

impl Filter {
    /// Only those that a right is for, too.
    #[must_use]
    pub fn among(self, selector: &Selector) -> Self {
        let query = match self.query {
            Some(query) => query.and(selector),
            None => selector.clone(),
        };
        Self {
            query: Some(query),
            ..self
        }
    }
}

/// Devices in id order.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Page {
    /// The devices.
    pub devices: Vec<DeviceView>,
    /// Where the next page begins (after it), if there may be more.
    pub next: Option<DeviceId>,
}

/// Numbers of devices of the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counted {
    /// The numbers.
    pub tally: Tally,
    /// Shards that nobody could read now: their devices are not counted.
    pub missing: Vec<ShardId>,
}

/// Names of a device's shadows in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedPage {
    /// The names.
    pub names: Vec<ShadowName>,
    /// Where the next page begins (after it), if there are more.
    pub next: Option<ShadowName>,
}

/// Entries of the audit log in some shards, the latest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryPage {
    /// The entries.
    pub entries: Vec<Entry>,
    /// The earliest that was looked at, if there may be more before it.
    pub next: Option<Stamp>,
}

/// Entries of the audit log of the whole cluster, the latest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditPage {
    /// The entries.
    pub entries: Vec<Entry>,
    /// Where the next page begins (before it), if there may be more.
    pub next: Option<Stamp>,
    /// Shards that nobody could read now: their entries are not among these.
    pub missing: Vec<ShardId>,
}

/// Certificates in the order of their ids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificatePage {
    /// The certificates.
    pub certificates: Vec<Certificate>,
    /// Where the next page begins (after it), if there may be more.
    pub next: Option<CertificateId>,
}

/// Why what is known of a certificate did not change.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CertificateError {
    /// The fleet refused to work on it.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// A rule forbids it: nothing was changed.
    #[error(transparent)]
    Conflict(#[from] Conflict),
}

/// A device that waits for an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quarantined {
    /// Which.
    pub device: ClientId,
    /// Since when.
    pub since: Timestamp,
    /// How many failures led to it.
    pub failures: usize,
    /// The last failure, in the program's words.
    pub message: String,
}

/// Numbers of the fleet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Devices.
    pub devices: ByPresence,
    /// Other clients.
    pub apps: ByPresence,
    /// Actors awake.
    pub awake: usize,
    /// Devices in quarantine.
    pub quarantined: usize,
}

/// How far devices are with their configurations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigurationProgress {
    /// They say that they run what they should.
    pub following: u64,
    /// They have not said so yet.
    pub waiting: u64,
    /// Somebody else uses the shadow that would carry it.
    pub left_alone: u64,
    /// They cannot have what is for them: their record says why.
    pub misfits: u64,
    /// Shards whose devices are still looked through: their numbers are from before the last change.
    pub shards_to_look_through: u32,
    /// Some of the misfits and of those that are left alone.
    pub stuck: Vec<DeviceId>,
}

impl ConfigurationProgress {
    /// Most devices that are named.
    pub(crate) const STUCK_MAX: usize = 20;
}

impl std::ops::AddAssign for ConfigurationProgress {
    fn add_assign(&mut self, other: Self) {
        self.following += other.following;
        self.waiting += other.waiting;
        self.left_alone += other.left_alone;
        self.misfits += other.misfits;
        self.shards_to_look_through += other.shards_to_look_through;
        self.stuck.extend(other.stuck);
        self.stuck.sort_unstable();
        self.stuck.truncate(Self::STUCK_MAX);
    }
}

/// Numbers by presence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ByPresence {
    /// Listed, and never seen.
    pub never: u64,
    /// Connected.
    pub online: u64,
    /// Its gateway is lost, and its grace is not over.
    pub stale: u64,
    /// Gone.
    pub offline: u64,
}

impl ByPresence {
    pub(crate) fn count(&mut self, presence: Presence) {
        let number = match presence {
            Presence::Never => &mut self.never,
            Presence::Online => &mut self.online,
            Presence::Stale => &mut self.stale,
            Presence::Offline => &mut self.offline,
        };
        *number += 1;
    }
}

impl std::ops::AddAssign for ByPresence {
    fn add_assign(&mut self, other: Self) {
        self.never += other.never;
        self.online += other.online;
        self.stale += other.stale;
        self.offline += other.offline;
    }
}
