//! Device timeline events and their storage encoding.

use serde::{Deserialize, Serialize};
use umbel_core::{
    device::{DeviceRecord, Presence},
    time::Timestamp,
};

use crate::codec::varint::{Reader, VarintWrite as _};

/// Category of a timeline entry. The discriminants are persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Kind {
    /// The device's presence changed.
    Presence = 0,
    /// The desired or reported configuration changed.
    Configuration = 1,
    /// A command, job or rollout made progress.
    Execution = 2,
    /// An error occurred.
    Error = 3,
    /// The device was registered, updated or deleted.
    Registry = 4,
    /// A stream derived an event from a message of the device.
    Event = 5,
}

impl Kind {
    /// All kinds, in discriminant order.
    pub const ALL: [Self; 6] = [
        Self::Presence,
        Self::Configuration,
        Self::Execution,
        Self::Error,
        Self::Registry,
        Self::Event,
    ];

    /// Returns the name used in the API.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// A device's presence at some time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresenceSnapshot {
    pub state: Presence,
    /// Reason for the state, as the API spells it.
    pub reason: String,
    /// Time at which the state began.
    pub since: Timestamp,
}

impl From<&DeviceRecord> for PresenceSnapshot {
    fn from(record: &DeviceRecord) -> Self {
        Self {
            state: record.presence,
            reason: record.reason.as_str().to_owned(),
            since: record.since,
        }
    }
}

/// An event in a device's timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// A presence change. `before` of the first change after a given time is the state at that
    /// time, however long ago that state began.
    Presence {
        /// `None` if the device is new.
        before: Option<PresenceSnapshot>,
        /// `None` if the device was deleted.
        after: Option<PresenceSnapshot>,
    },
    /// Any other event.
    Note {
        kind: Kind,
        /// A human-readable line.
        summary: String,
        /// A machine-readable JSON object.
        details: String,
    },
}

/// First byte of a stored event.
const PRESENCE: u64 = 0;
const NOTE: u64 = 1;

impl Event {
    /// Returns the timeline category.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Presence {
                after: Some(after), ..
            } if after.state != Presence::Never => Kind::Presence,
            Self::Presence { .. } => Kind::Registry,
            Self::Note { kind, .. } => *kind,
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Presence { before, after } => {
                out.put_unsigned(PRESENCE);
                encode_presence(before.as_ref(), out);
                encode_presence(after.as_ref(), out);
            },
            Self::Note {
                kind,
                summary,
                details,
            } => {
                out.put_unsigned(NOTE);
                out.put_unsigned(*kind as u64);
                out.put_bytes(summary.as_bytes());
                out.put_bytes(details.as_bytes());
            },
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        match reader.unsigned()? {
            PRESENCE => {
                let mut read_snapshot = || match reader.size()? {
                    0 => Some(None),
                    state_code => Some(Some(PresenceSnapshot {
                        state: *STATES.get(state_code - 1)?,
                        reason: reader.text()?.to_owned(),
                        since: Timestamp::from_millis(reader.unsigned()?),
                    })),
                };
                Some(Self::Presence {
                    before: read_snapshot()?,
                    after: read_snapshot()?,
                })
            },
            NOTE => Some(Self::Note {
                kind: *Kind::ALL.get(reader.size()?)?,
                summary: reader.text()?.to_owned(),
                details: reader.text()?.to_owned(),
            }),
            _ => None,
        }
    }
}

/// Presence states in the order of their stored numbers, starting at 1.
pub(crate) const STATES: [Presence; 4] = [
    Presence::Never,
    Presence::Online,
    Presence::Stale,
    Presence::Offline,
];

fn encode_presence(snapshot: Option<&PresenceSnapshot>, out: &mut Vec<u8>) {
    let Some(snapshot) = snapshot else {
        return out.put_unsigned(0);
    };
    out.put_unsigned(match snapshot.state {
        Presence::Never => 1,
        Presence::Online => 2,
        Presence::Stale => 3,
        Presence::Offline => 4,
    });
    out.put_bytes(snapshot.reason.as_bytes());
    out.put_unsigned(snapshot.since.millis());
}
