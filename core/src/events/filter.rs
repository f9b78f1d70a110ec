//! Filtering and ordering of events.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use super::Event;
use crate::{
    ids::{DeviceId, EventId, PersonId},
    query::Query,
    time::Timestamp,
};

/// All given conditions must match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    pub device: Option<DeviceId>,
    pub id: Option<EventId>,
    pub person: Option<PersonId>,
    pub kind: Option<String>,
    /// Inclusive.
    pub since: Option<Timestamp>,
    /// Exclusive.
    pub until: Option<Timestamp>,
    /// Evaluated by the shard owners, not by [`Self::matches`].
    pub devices: Option<Query>,
}

impl Filter {
    /// Checks every condition except `devices`.
    pub fn matches(&self, event: &Event) -> bool {
        let part = &event.merged;
        let time = event.time();
        self.device
            .as_ref()
            .is_none_or(|device| *device == event.device)
            && self.id.as_ref().is_none_or(|id| *id == part.id)
            && (self.person.is_none() || self.person == part.person)
            && (self.kind.is_none() || self.kind == part.kind)
            && self.since.is_none_or(|since| time >= since)
            && self.until.is_none_or(|until| time < until)
    }
}

/// The cluster-wide sort key of an event. Later events are greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub time: Timestamp,
    /// The sequence number within the shard.
    pub number: u64,
    /// A hash of the device ID. It breaks ties between shards.
    #[serde(rename = "device")]
    device_hash: u32,
}

impl Position {
    pub fn from_event(event: &Event) -> Self {
        Self {
            time: event.time(),
            number: event.number,
            device_hash: crc32fast::hash(event.device.as_str().as_bytes()),
        }
    }

    /// Returns the position before all events at `time` and after all earlier ones.
    pub fn start_of(time: Timestamp) -> Self {
        Self {
            time,
            ..Self::default()
        }
    }

    /// Returns a storage key that sorts newest first.
    pub fn key(self) -> Vec<u8> {
        let time = !self.time.millis();
        let number = !self.number;
        let mut key = [time.to_be_bytes(), number.to_be_bytes()].concat();
        key.extend((!self.device_hash).to_be_bytes());
        key
    }

    /// Decodes the output of [`Self::key`].
    pub fn from_key(key: &[u8]) -> Option<Self> {
        let (time, rest) = key.split_first_chunk()?;
        let (number, device_hash) = rest.split_first_chunk()?;
        Some(Self {
            time: Timestamp::from_millis(!u64::from_be_bytes(*time)),
            number: !u64::from_be_bytes(*number),
            device_hash: !u32::from_be_bytes(device_hash.try_into().ok()?),
        })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}-{}-{}",
            self.time.millis(),
            self.number,
            self.device_hash
        )
    }
}

impl FromStr for Position {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut parts = text.splitn(3, '-');
        let mut next_part = || parts.next().unwrap_or_default();
        Ok(Self {
            time: Timestamp::from_millis(next_part().parse()?),
            number: next_part().parse()?,
            device_hash: next_part().parse()?,
        })
    }
}
