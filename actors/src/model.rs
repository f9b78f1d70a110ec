//! Result and error types of the fleet.
//!
//! They are also sent between nodes ([`crate::rpc`]), so variants and fields may only be appended.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use umbel_core::{
    access::Selector,
    audit::{AuditId, Entry},
    certificates::{Certificate, CertificateConflict, CertificateId},
    device::{DeviceRecord, Presence},
    ids::{ClientId, DeviceId, ShadowName, ShardId},
    index::Tally,
    query::{Field, FieldValues, Query, QueryableDevice, Value},
    time::Timestamp,
};
use umbel_storage::ledger::ProposeError;

/// A rejected request. Unless the variant states otherwise, nothing was changed or published.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Error, Serialize, Deserialize, strum::IntoStaticStr,
)]
#[strum(serialize_all = "snake_case")]
pub enum Refused {
    /// The shard or the node is overloaded, or the limit on active actors is reached. Retry later.
    #[error("the node is busy")]
    Overloaded,
    /// The device has too many requests that are not answered yet (429).
    #[error("the device has too many requests in flight")]
    TooManyInFlight,
    /// This node does not own the device's shard (any more).
    #[error("this node does not own the device")]
    NotOwner,
    /// The disk is full. Reads still work.
    #[error("the disk is full")]
    StorageFull,
    /// The device's actor failed repeatedly and needs an operator, or its shard is damaged.
    #[error("the device is quarantined")]
    Quarantined,
    /// The device's actor failed and has not been restarted yet. If the request was being worked on, its
    /// outcome is unknown: it happened once or not at all.
    #[error("the device's actor failed and is restarting")]
    Restarting,
    /// The node is shutting down.
    #[error("the node is stopping")]
    Stopping,
    /// Only registered devices are admitted and this one is not, or an app used a client ID that is
    /// not its own.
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
    /// The shard owner is unreachable because the shard is moving or has no quorum. Retryable.
    #[error(
        "the shard owner is unreachable: the shard is moving, or quorum is lost. Retry, or run `umbel ctl status`"
    )]
    Unavailable,
    /// A newer connection of the client took over. Since 0.2, and only returned for requests that
    /// identify their connection.
    #[error("a newer connection of the client took over")]
    Superseded,
    /// History or a sink's spool did not confirm a report. Never sent between nodes.
    #[error("the report could not be written to history or to a sink's spool")]
    NotStored,
    /// The owner has no room for a new persistent session. Since 0.4.
    #[error("mqtt.sessions_max is reached")]
    SessionLimit,
}

impl Refused {
    /// Every reason, in the order of their labels.
    pub const ALL: [Self; 15] = [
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
        Self::NotStored,
        Self::SessionLimit,
    ];

    /// Returns `true` if a retry on this node can succeed without operator action.
    pub const fn is_transient(self) -> bool {
        match self {
            Self::Overloaded
            | Self::TooManyInFlight
            | Self::StorageFull
            | Self::Restarting
            | Self::Unreadable
            | Self::NotStored
            | Self::Unknown => true,
            Self::NotOwner
            | Self::Quarantined
            | Self::Stopping
            | Self::NotListed
            | Self::TooLarge
            | Self::Unavailable
            | Self::SessionLimit
            | Self::Superseded => false,
        }
    }

    /// The reason as a metric label.
    pub fn label(self) -> &'static str {
        self.into()
    }
}

impl From<ProposeError> for Refused {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotOwner => Self::NotOwner,
            ProposeError::Busy => Self::Overloaded,
            ProposeError::StorageFull => Self::StorageFull,
            ProposeError::Quarantined => Self::Quarantined,
            ProposeError::TooLarge => Self::TooLarge,
            ProposeError::Unknown => Self::Unknown,
        }
    }
}

/// A failed edit of a device record.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum EditError {
    #[error(transparent)]
    Refused(#[from] Refused),
    /// There is no such device.
    #[error("there is no such device")]
    NotFound,
    /// There is such a device already.
    #[error("the device already exists")]
    Exists,
    /// The revision differs from the one that the caller expected.
    #[error("the record has revision {revision}")]
    PreconditionFailed {
        /// The current revision.
        revision: u64,
    },
    /// The attributes are not acceptable.
    #[error("{0}")]
    Invalid(String),
    /// Since 0.5.
    #[error(transparent)]
    Customer(umbel_core::device::CustomerError),
}

/// A device or application as it is now.
#[derive(Clone, Debug, PartialEq)]
pub struct DeviceView {
    pub id: ClientId,
    pub record: Arc<DeviceRecord>,
    /// Time of the last known activity.
    pub last_seen: Option<Timestamp>,
    pub flapping: bool,
}

impl FieldValues for DeviceView {
    fn any(&self, field: &Field, predicate: &mut dyn FnMut(Value<'_>) -> bool) -> Option<bool> {
        let queryable = QueryableDevice {
            id: self.id.as_str(),
            record: &self.record,
            flapping: self.flapping,
        };
        queryable.any(field, predicate)
    }
}

/// Returns `true` if a device-scoped permission covers this device. Out-of-scope devices appear not
/// to exist.
pub fn visible(selector: &Selector, device: &DeviceView) -> bool {
    selector.matches(device)
}

/// Device list filter. An empty filter matches all devices. Conditions are combined with AND.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// Matches any of these states.
    pub presences: Vec<Presence>,
    pub flapping: Option<bool>,
    pub device_type: Option<String>,
    pub site: Option<String>,
    pub region: Option<String>,
    /// All of these tags, with these values.
    pub tags: Vec<(String, String)>,
    /// Sent separately on the wire, because release 0.1 does not support it.
    #[serde(skip)]
    pub query: Option<Query>,
}

impl Filter {
    /// Restricts the filter to a device scope.
    #[must_use]
    pub fn within_scope(self, selector: &Selector) -> Self {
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
    pub devices: Vec<DeviceView>,
    /// Pagination cursor, if there may be more.
    pub next: Option<DeviceId>,
}

/// Cluster-wide device counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterTally {
    pub tally: Tally,
    /// Unavailable shards, whose devices are not counted.
    pub missing: Vec<ShardId>,
}

/// Names of a device's shadows in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedPage {
    pub names: Vec<ShadowName>,
    /// Pagination cursor, if there are more.
    pub next: Option<ShadowName>,
}

/// Entries of the audit log in some shards, the latest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryPage {
    pub entries: Vec<Entry>,
    /// The earliest entry scanned, if there may be earlier ones.
    pub next: Option<AuditId>,
}

/// Entries of the audit log of the whole cluster, the latest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditPage {
    pub entries: Vec<Entry>,
    /// Pagination cursor, if there may be earlier entries.
    pub next: Option<AuditId>,
    /// Unavailable shards, whose entries are omitted.
    pub missing: Vec<ShardId>,
}

/// Certificates in the order of their ids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificatePage {
    pub certificates: Vec<Certificate>,
    /// Pagination cursor, if there may be more.
    pub next: Option<CertificateId>,
}

/// A failed change to a certificate record.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CertificateError {
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The change violates a rule. Nothing was changed.
    #[error(transparent)]
    Conflict(#[from] CertificateConflict),
}

/// A quarantined device, which an operator must release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quarantined {
    pub device: ClientId,
    pub since: Timestamp,
    /// Number of failures that led to the quarantine.
    pub failures: usize,
    /// The message of the last failure.
    pub message: String,
}

/// Client and actor counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    pub devices: ByPresence,
    /// Other clients.
    pub apps: ByPresence,
    /// Actors awake.
    pub awake: usize,
    /// Devices in quarantine.
    pub quarantined: usize,
}

/// Device counts by configuration sync state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigurationProgress {
    /// Devices that report the desired configuration.
    #[serde(rename = "following")]
    pub in_sync: u64,
    /// Devices that have not reported it yet.
    #[serde(rename = "waiting")]
    pub pending: u64,
    /// Devices skipped because another writer uses their configuration shadow.
    #[serde(rename = "left_alone")]
    pub unmanaged: u64,
    /// Devices to which their configuration cannot be applied. Their record holds the reason.
    #[serde(rename = "misfits")]
    pub incompatible: u64,
    /// Shards still being scanned, whose counts predate the last change.
    #[serde(rename = "shards_to_look_through")]
    pub unscanned_shards: u32,
    /// A sample of the devices in `misfits` and `left_alone`.
    pub stuck: Vec<DeviceId>,
}

impl ConfigurationProgress {
    /// Maximum length of `stuck`.
    pub(crate) const STUCK_MAX: usize = 20;
}

impl std::ops::AddAssign for ConfigurationProgress {
    fn add_assign(&mut self, other: Self) {
        self.in_sync += other.in_sync;
        self.pending += other.pending;
        self.unmanaged += other.unmanaged;
        self.incompatible += other.incompatible;
        self.unscanned_shards += other.unscanned_shards;
        self.stuck.extend(other.stuck);
        self.stuck.sort_unstable();
        self.stuck.truncate(Self::STUCK_MAX);
    }
}

/// Client counts by presence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ByPresence {
    /// Registered but never seen.
    pub never: u64,
    pub online: u64,
    /// The gateway is lost and the grace period is running.
    pub stale: u64,
    pub offline: u64,
}

impl ByPresence {
    pub(crate) fn count(&mut self, presence: Presence) {
        let counter = match presence {
            Presence::Never => &mut self.never,
            Presence::Online => &mut self.online,
            Presence::Stale => &mut self.stale,
            Presence::Offline => &mut self.offline,
        };
        *counter += 1;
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
