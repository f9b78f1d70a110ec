//! Change notifications for devices and apps.

use serde::{Deserialize, Serialize};
use umbel_actors::{FleetEvent, FleetEventKind, changes::LogMark};
use umbel_core::changes::{self, ChangeRecord};
use utoipa::ToSchema;

use crate::{
    devices::{CLASSIC, State, presence as presence_name},
    time::Moment,
};

/// A change event of a device or an app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Event {
    /// An increasing sequence number, with gaps after a restart. Each node has its own sequence, so the same event has a
    /// different number on another node. With `resume`, a replayed event can repeat a number.
    pub sequence: u64,
    /// The time of the event.
    pub at: Moment,
    /// The ID of the device or app.
    pub client: String,
    /// The change.
    #[serde(flatten)]
    pub change: Change,
    #[serde(skip)]
    pub(super) mark: Option<LogMark>,
}

impl Event {
    pub(super) fn from_record(record: &ChangeRecord, sequence: u64) -> Option<Self> {
        let change = match &record.change {
            changes::Change::Shadow { kind, stored } => Change::Shadow {
                shadow: kind.name().unwrap_or(CLASSIC).to_owned(),
                version: stored.version,
                deleted: stored.document.is_none(),
            },
            changes::Change::Presence {
                presence,
                reason,
                epoch,
                is_flapping,
            } => Change::Presence {
                state: (*presence).into(),
                reason: Some(reason.as_str().to_owned()),
                epoch: epoch.0,
                flapping: *is_flapping,
            },
            changes::Change::Attributes { revision, .. } => Change::Attributes {
                revision: *revision,
            },
            changes::Change::Deleted { .. } => Change::Deleted,
            changes::Change::LeftScope => return None,
        };

        Some(Self {
            sequence,
            at: record.at.into(),
            client: record.client.to_string(),
            change,
            mark: None,
        })
    }
}

impl From<&FleetEvent> for Event {
    fn from(event: &FleetEvent) -> Self {
        let change = match &event.kind {
            FleetEventKind::Presence {
                presence,
                reason,
                epoch,
                flapping,
            } => Change::Presence {
                // The set of names is fixed, so the fallback is unreachable.
                state: presence_name(presence).map_or(State::Stale, State::from),
                reason: Some((*reason).to_owned()),
                epoch: *epoch,
                flapping: *flapping,
            },
            FleetEventKind::Shadow {
                name,
                version,
                deleted,
            } => Change::Shadow {
                shadow: name.clone().unwrap_or_else(|| CLASSIC.to_owned()),
                version: *version,
                deleted: *deleted,
            },
            FleetEventKind::Attributes { version } => Change::Attributes { revision: *version },
            FleetEventKind::Expiring {
                certificate,
                ends_at,
            } => Change::Expiring {
                certificate: certificate.to_string(),
                ends_at: (*ends_at).into(),
            },
            FleetEventKind::Execution {
                name,
                is_rollout,
                status,
                reason,
                ..
            } => Change::Execution {
                rollout: is_rollout.then(|| name.clone()),
                command: (!is_rollout).then(|| name.clone()),
                status: (*status).to_owned(),
                reason: reason.clone(),
            },
            FleetEventKind::Event { id, name } => Change::Event {
                id: id.to_string(),
                name: name.clone(),
            },
            FleetEventKind::Deleted => Change::Deleted,
            FleetEventKind::Quarantined => Change::Quarantined,
            FleetEventKind::Released => Change::Released,
        };

        Self {
            sequence: event.seq,
            mark: event.log_mark,
            at: event.at.into(),
            client: event.device.as_str().to_owned(),
            change,
        }
    }
}

/// The change that an event reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Change {
    /// The presence changed.
    Presence {
        /// The new state.
        state: State,
        /// The reason.
        reason: Option<String>,
        /// The epoch of the connection.
        epoch: u64,
        /// Whether the device recently lost its connection too often.
        flapping: bool,
    },
    /// A shadow changed.
    Shadow {
        /// The shadow name, or `$classic` for the classic shadow.
        shadow: String,
        /// The shadow version.
        version: u64,
        /// Whether the shadow was deleted.
        deleted: bool,
    },
    /// The attributes of the device changed.
    Attributes {
        /// The new revision.
        revision: u64,
    },
    /// A certificate of the device expires within 30 days, or within 7 days.
    Expiring {
        /// The certificate ID.
        certificate: String,
        /// The expiry time.
        ends_at: Moment,
    },
    /// The status of an execution on the device changed.
    Execution {
        /// The rollout, if the execution belongs to one.
        rollout: Option<String>,
        /// The command ID, if the execution has no rollout.
        command: Option<String>,
        /// The new status.
        status: String,
        /// The reason.
        reason: Option<String>,
    },
    /// The device reported an event. The details are at `/api/v1/devices/{id}/events/{event}`.
    Event {
        /// The event ID that the device assigned.
        id: String,
        /// The event kind.
        name: String,
    },
    /// The device was deleted.
    Deleted,
    /// The device was quarantined because its actor failed too often.
    Quarantined,
    /// The device was released from quarantine.
    Released,
}

/// The names of [`Change`].
pub const CHANGES: [&str; 9] = [
    "presence",
    "shadow",
    "attributes",
    "expiring",
    "execution",
    "event",
    "deleted",
    "quarantined",
    "released",
];

impl Change {
    /// The SSE event name.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Presence { .. } => "presence",
            Self::Shadow { .. } => "shadow",
            Self::Attributes { .. } => "attributes",
            Self::Expiring { .. } => "expiring",
            Self::Execution { .. } => "execution",
            Self::Event { .. } => "event",
            Self::Deleted => "deleted",
            Self::Quarantined => "quarantined",
            Self::Released => "released",
        }
    }
}
