//! What one message knows of an event, and how two of them become one.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use thiserror::Error;

use super::{Attachment, MediaFile};
use crate::{
    ids::{EventId, PersonId},
    quota::Quota,
    time::Timestamp,
};

/// Most bytes of a kind, of the name of an attachment, and of its content type.
pub const NAME_BYTES_MAX: usize = 128;
/// Most bytes of the data of an event, as JSON without blanks.
pub const DATA_BYTES_MAX: usize = 8 << 10;
/// Most attachments of an event: a recording of 25 minutes in segments of three seconds.
pub const ATTACHMENTS_MAX: usize = 512;

/// Why a part is not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum Invalid {
    /// See [`NAME_BYTES_MAX`].
    #[error("the kind of an event must have 1 to {NAME_BYTES_MAX} bytes and no control characters")]
    Kind,
    /// See [`DATA_BYTES_MAX`].
    #[error("the data of an event can have at most {DATA_BYTES_MAX} bytes as JSON")]
    Data,
    /// See [`NAME_BYTES_MAX`].
    #[error(
        "the name and content type of an attachment must have 1 to {NAME_BYTES_MAX} bytes and no control characters"
    )]
    AttachmentName,
    /// See [`ATTACHMENTS_MAX`].
    #[error("an event can have at most {ATTACHMENTS_MAX} attachments")]
    Attachments,
    /// The device has as many events as it may.
    #[error("the device has {0} events, the most that `events.max_per_device` allows")]
    DeviceFull(u64),
    /// Its shard has.
    #[error("the device's shard has {0} events, the most that `events.max_per_shard` allows")]
    ShardFull(u64),
    /// Clients fold them out of a path, so nobody could ask for it.
    #[error("an event or an attachment cannot be named `.` or `..`")]
    Dots,
    /// The events of the device exceed this quota. Since release 0.3.
    #[error("{}", Quota::EventBytes.message("the device", *.0))]
    EventQuota(u64),
    /// The attachments of the device exceed this quota. Since release 0.3.
    #[error("{}", Quota::MediaBytes.message("the device", *.0))]
    MediaQuota(u64),
}

impl Invalid {
    /// Whether the same part will be taken once there is room.
    pub const fn is_full(self) -> bool {
        matches!(self, Self::DeviceFull(_) | Self::ShardFull(_)) || self.quota().is_some()
    }

    /// The quota that rejected the part, if one did.
    pub const fn quota(self) -> Option<Quota> {
        match self {
            Self::EventQuota(_) => Some(Quota::EventBytes),
            Self::MediaQuota(_) => Some(Quota::MediaBytes),
            Self::Kind
            | Self::Data
            | Self::AttachmentName
            | Self::Attachments
            | Self::DeviceFull(_)
            | Self::ShardFull(_)
            | Self::Dots => None,
        }
    }
}

/// How sure a device is, from 0 to 1.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Confidence(f64);

/// It is never NaN.
impl Eq for Confidence {}

impl Confidence {
    /// `None` outside 0 to 1.
    pub fn new(value: f64) -> Option<Self> {
        (0.0..=1.0).contains(&value).then_some(Self(value))
    }

    /// The number.
    pub const fn get(self) -> f64 {
        self.0
    }
}

/// Whatever else a device says: a JSON object of bounded size.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Data(String);

impl Data {
    /// Keeps these members.
    pub fn of(members: &Map<String, Value>) -> Result<Self, Invalid> {
        if members.is_empty() {
            return Ok(Self::default());
        }
        let text = serde_json::to_string(members).ok();
        let text = text.filter(|text| text.len() <= DATA_BYTES_MAX);
        text.map(Self).ok_or(Invalid::Data)
    }

    /// Its members.
    pub fn members(&self) -> Map<String, Value> {
        serde_json::from_str(&self.0).unwrap_or_default()
    }

    /// With those members of another that it lacks. One that is null says nothing yet.
    fn and(self, other: &Self) -> Result<Self, Invalid> {
        let mut members = self.members();
        let mut has_grown = false;
        for (name, value) in other.members() {
            if !value.is_null() && members.get(&name).is_none_or(Value::is_null) {
                members.insert(name, value);
                has_grown = true;
            }
        }
        if has_grown {
            Self::of(&members)
        } else {
            Ok(self)
        }
    }
}

/// What a message says of an event. What it does not know is empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// As its device calls it; another device may use the same.
    pub id: EventId,
    /// What happened, in the words of the device.
    pub kind: Option<String>,
    /// When, by the device's clock.
    pub at: Option<Timestamp>,
    /// When it was over.
    pub ended_at: Option<Timestamp>,
    /// Whom it is about.
    pub person: Option<PersonId>,
    /// How sure the device is.
    pub confidence: Option<Confidence>,
    /// The rest.
    pub data: Data,
    /// Pictures and recordings, by name. A name is no path.
    pub attachments: BTreeMap<String, Attachment>,
}

impl Part {
    /// One that knows only the id.
    pub fn new(id: EventId) -> Self {
        Self {
            id,
            kind: None,
            at: None,
            ended_at: None,
            person: None,
            confidence: None,
            data: Data::default(),
            attachments: BTreeMap::new(),
        }
    }

    /// Whether it is within the bounds.
    pub fn check(&self) -> Result<(), Invalid> {
        let is_name = |text: &str| {
            (1..=NAME_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control)
        };
        let mut attachments = self.attachments.iter();
        let is_called =
            |dots: &str| self.id.as_str() == dots || self.attachments.contains_key(dots);
        if is_called(".") || is_called("..") {
            Err(Invalid::Dots)
        } else if !self.kind.as_deref().is_none_or(is_name) {
            Err(Invalid::Kind)
        } else if attachments.len() > ATTACHMENTS_MAX {
            Err(Invalid::Attachments)
        } else if attachments.all(|(name, one)| is_name(name) && is_name(&one.content_type)) {
            Ok(())
        } else {
            Err(Invalid::AttachmentName)
        }
    }

    /// The files in which its attachments lie.
    pub fn files(&self) -> BTreeSet<MediaFile> {
        self.attachments.values().map(|one| one.file).collect()
    }

    /// What it takes in a message, at most.
    pub fn weight(&self) -> usize {
        5 * NAME_BYTES_MAX + self.variable_bytes()
    }

    /// The size of the data and of the list of attachments. The other fields are small.
    pub fn variable_bytes(&self) -> usize {
        let attachments = self.attachments.iter();
        let attachments = attachments.map(|(name, one)| name.len() + one.content_type.len() + 64);
        self.data.0.len() + attachments.sum::<usize>()
    }

    /// Whether a later part is about somebody else, and only has the same id: nobody's face may come under another's name.
    fn is_at_odds_with(&self, later: &Self) -> bool {
        let kinds = self.kind.as_ref().zip(later.kind.as_ref());
        match (&self.person, &later.person) {
            (Some(one), Some(other)) => one != other,
            (None, Some(_)) => kinds.is_some_and(|(one, other)| one != other),
            (_, None) => false,
        }
    }

    /// With what a later part adds.
    pub(super) fn and(self, later: Self) -> Result<Self, Invalid> {
        if self.is_at_odds_with(&later) {
            return Ok(self);
        }
        let mut attachments = later.attachments;
        attachments.extend(self.attachments);
        let both = Self {
            id: self.id,
            kind: self.kind.or(later.kind),
            at: self.at.or(later.at),
            ended_at: self.ended_at.or(later.ended_at),
            person: self.person.or(later.person),
            confidence: self.confidence.or(later.confidence),
            data: self.data.and(&later.data)?,
            attachments,
        };
        both.check().map(|()| both)
    }
}
