//! Events: what happened to devices and applications.

use serde::{Deserialize, Serialize};
use umbel_actors::{FleetEvent, FleetEventKind};
use utoipa::ToSchema;

use super::{
    device::{State, presence as of_name},
    shadow::CLASSIC,
};
use crate::time::Moment;

/// Something that happened to a device or application.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Event {
    /// Rises from event to event; with gaps after a restart. Counts on the node that is asked: on another node the same
    /// event has another number.
    pub sequence: u64,
    /// When it happened.
    pub at: Moment,
    /// The device or application.
    pub client: String,
    /// The type of event.
    #[serde(flatten)]
    pub change: Change,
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
                // Words are fixed, so an unknown one cannot come.
                state: of_name(presence).map_or(State::Stale, State::from),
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
            at: event.at.into(),
            client: event.device.as_str().to_owned(),
            change,
        }
    }
}

/// What changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Change {
    /// Presence.
    Presence {
        /// The new state.
        state: State,
        /// The reason.
        reason: Option<String>,
        /// Of which connection.
        epoch: u64,
        /// Whether the device recently lost its connection too often.
        flapping: bool,
    },
    /// A shadow.
    Shadow {
        /// Its name, `$classic` for the classic one.
        shadow: String,
        /// Its version.
        version: u64,
        /// Whether it was deleted.
        deleted: bool,
    },
    /// What people say about the device.
    Attributes {
        /// The new revision.
        revision: u64,
    },
    /// A certificate of the device ends within 30 days, or within 7.
    Expiring {
        /// Its id.
        certificate: String,
        /// The expiry time.
        ends_at: Moment,
    },
    /// An execution on the device has another status.
    Execution {
        /// The rollout, if the execution belongs to one.
        rollout: Option<String>,
        /// Else the id of its command.
        command: Option<String>,
        /// The status.
        status: String,
        /// The reason.
        reason: Option<String>,
    },
    /// The device reported an event: `/api/v1/devices/{id}/events/{event}` has the rest.
    Event {
        /// The event ID that the device assigned.
        id: String,
        /// Its kind.
        name: String,
    },
    /// The device was deleted.
    Deleted,
    /// The device's actor failed too often.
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
