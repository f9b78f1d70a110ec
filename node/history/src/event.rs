//! What happened to a device, and how it is stored.

use serde::{Deserialize, Serialize};
use umbel_core::{
    device::{DeviceRecord, Presence},
    time::Timestamp,
};

use crate::codec::varint::{Put as _, Reader};

/// What an entry of a timeline is about. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Kind {
    /// It came or went.
    Presence = 0,
    /// It was told to run another configuration, or says that it does.
    Configuration = 1,
    /// A command, job or rollout got on.
    Execution = 2,
    /// Something went wrong.
    Error = 3,
    /// It was registered, described anew or deleted.
    Registry = 4,
    /// A stream made an event of one of its messages.
    Event = 5,
}

impl Kind {
    /// Every one.
    pub const ALL: [Self; 6] = [
        Self::Presence,
        Self::Configuration,
        Self::Execution,
        Self::Error,
        Self::Registry,
        Self::Event,
    ];

    /// The word for people and interfaces.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// A device's presence at some time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// Whether it was there.
    pub state: Presence,
    /// Why, in the words of the API.
    pub reason: String,
    /// Since when it had this state.
    pub since: Timestamp,
}

impl From<&DeviceRecord> for Standing {
    fn from(record: &DeviceRecord) -> Self {
        Self {
            state: record.presence,
            reason: record.reason.as_str().to_owned(),
            since: record.since,
        }
    }
}

/// Something that happened to a device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// Its presence changed. With `before`, the first change after some time tells how it was at that time, however long ago
    /// that began.
    Presence {
        /// `None`: the device is new.
        before: Option<Standing>,
        /// `None`: it was deleted.
        after: Option<Standing>,
    },
    /// Anything else.
    Note {
        /// What it is about.
        kind: Kind,
        /// One line for people.
        summary: String,
        /// A JSON object for programs.
        details: String,
    },
}

/// First byte of a stored event.
const PRESENCE: u64 = 0;
const NOTE: u64 = 1;

impl Event {
    /// What it is about.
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
                encode_standing(before.as_ref(), out);
                encode_standing(after.as_ref(), out);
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
                let mut standing = || match reader.size()? {
                    0 => Some(None),
                    number => Some(Some(Standing {
                        state: *STATES.get(number - 1)?,
                        reason: reader.text()?.to_owned(),
                        since: Timestamp::from_millis(reader.unsigned()?),
                    })),
                };
                Some(Self::Presence {
                    before: standing()?,
                    after: standing()?,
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

/// In the order of their stored numbers, from 1.
const STATES: [Presence; 4] = [
    Presence::Never,
    Presence::Online,
    Presence::Stale,
    Presence::Offline,
];

fn encode_standing(standing: Option<&Standing>, out: &mut Vec<u8>) {
    let Some(standing) = standing else {
        return out.put_unsigned(0);
    };
    out.put_unsigned(match standing.state {
        Presence::Never => 1,
        Presence::Online => 2,
        Presence::Stale => 3,
        Presence::Offline => 4,
    });
    out.put_bytes(standing.reason.as_bytes());
    out.put_unsigned(standing.since.millis());
}
