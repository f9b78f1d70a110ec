//! Which events a list has, and in which order.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use super::Event;
use crate::{
    ids::{DeviceId, EventId, PersonId},
    query::Query,
    time::Timestamp,
};

/// What is asked for; all of it has to hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// Of this device.
    pub device: Option<DeviceId>,
    /// With this id.
    pub id: Option<EventId>,
    /// About this person.
    pub person: Option<PersonId>,
    /// Of this kind.
    pub kind: Option<String>,
    /// At this time or later.
    pub since: Option<Timestamp>,
    /// Before this time.
    pub until: Option<Timestamp>,
    /// Of devices that this finds. Their owners judge that: [`Self::matches`] does not.
    pub devices: Option<Query>,
}

impl Filter {
    /// Whether an event is as wanted, by what it says itself.
    pub fn matches(&self, event: &Event) -> bool {
        let (known, time) = (&event.known, event.time());
        self.device.as_ref().is_none_or(|one| *one == event.device)
            && self.id.as_ref().is_none_or(|id| *id == known.id)
            && (self.person.is_none() || self.person == known.person)
            && (self.kind.is_none() || self.kind == known.kind)
            && self.since.is_none_or(|since| time >= since)
            && self.until.is_none_or(|until| time < until)
    }
}

/// The place of an event among those of the whole cluster: a later one is greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// When it happened.
    pub time: Timestamp,
    /// Its number in its shard.
    pub number: u64,
    /// A hash of its device: two shards may give the same number.
    device: u32,
}

impl Position {
    /// That of an event.
    pub fn of(event: &Event) -> Self {
        Self {
            time: event.time(),
            number: event.number,
            device: crc32fast::hash(event.device.as_str().as_bytes()),
        }
    }

    /// Before all events of this time, and after all earlier ones.
    pub fn start_of(time: Timestamp) -> Self {
        Self {
            time,
            ..Self::default()
        }
    }

    /// As a key: the latest first.
    pub fn key(self) -> Vec<u8> {
        let (time, number) = (!self.time.millis(), !self.number);
        let mut key = [time.to_be_bytes(), number.to_be_bytes()].concat();
        key.extend((!self.device).to_be_bytes());
        key
    }

    /// Reads what [`Self::key`] gives.
    pub fn from_key(key: &[u8]) -> Option<Self> {
        let (time, rest) = key.split_first_chunk()?;
        let (number, device) = rest.split_first_chunk()?;
        Some(Self {
            time: Timestamp::from_millis(!u64::from_be_bytes(*time)),
            number: !u64::from_be_bytes(*number),
            device: !u32::from_be_bytes(device.try_into().ok()?),
        })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.time.millis(), self.number, self.device)
    }
}

impl FromStr for Position {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut parts = text.splitn(3, '-');
        let mut next = || parts.next().unwrap_or_default();
        Ok(Self {
            time: Timestamp::from_millis(next().parse()?),
            number: next().parse()?,
            device: next().parse()?,
        })
    }
}
