//! Partial events and their merging.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use thiserror::Error;

use super::{Attachment, MediaFile};
use crate::{
    extensions::{Carrier, Extensions},
    ids::{EventId, PersonId},
    layout::layout,
    quota::Quota,
    time::Timestamp,
};

/// Maximum length of a kind, an attachment name or a content type.
pub const NAME_BYTES_MAX: usize = 128;
/// Maximum size of an event's data as compact JSON.
pub const DATA_BYTES_MAX: usize = 8 << 10;
/// Fits a 25-minute recording in three-second segments.
pub const ATTACHMENTS_MAX: usize = 512;

/// The reason why a part is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum EventError {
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
    #[error("the device has {0} events, the most that `events.max_per_device` allows")]
    DeviceFull(u64),
    #[error("the device's shard has {0} events, the most that `events.max_per_shard` allows")]
    ShardFull(u64),
    /// Clients normalize these names out of URL paths, so they could not be requested.
    #[error("an event or an attachment cannot be named `.` or `..`")]
    Dots,
    /// The events of the device exceed this quota. Since release 0.3.
    #[error("{}", Quota::EventBytes.message("the device", *.0))]
    EventQuota(u64),
    /// The attachments of the device exceed this quota. Since release 0.3.
    #[error("{}", Quota::MediaBytes.message("the device", *.0))]
    MediaQuota(u64),
}

impl EventError {
    /// Returns whether a retry can succeed after space is freed.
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

/// A confidence score from 0 to 1.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Confidence(f64);

/// Compares the bits, because a decoded value can be NaN.
impl PartialEq for Confidence {
    fn eq(&self, other: &Self) -> bool {
        self.0.to_bits() == other.0.to_bits()
    }
}

impl Eq for Confidence {}

impl Confidence {
    /// `None` outside 0 to 1.
    pub fn new(value: f64) -> Option<Self> {
        (0.0..=1.0).contains(&value).then_some(Self(value))
    }

    pub const fn get(self) -> f64 {
        self.0
    }
}

/// Free-form event data: a JSON object of bounded size.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Data(String);

impl Data {
    pub fn from_fields(fields: &Map<String, Value>) -> Result<Self, EventError> {
        if fields.is_empty() {
            return Ok(Self::default());
        }
        let text = serde_json::to_string(fields).ok();
        let text = text.filter(|text| text.len() <= DATA_BYTES_MAX);
        text.map(Self).ok_or(EventError::Data)
    }

    pub fn fields(&self) -> Map<String, Value> {
        serde_json::from_str(&self.0).unwrap_or_default()
    }

    /// Adds the fields of `other` that are missing. A null field counts as missing.
    fn merge(self, other: &Self) -> Result<Self, EventError> {
        let mut fields = self.fields();
        let mut has_grown = false;
        for (name, value) in other.fields() {
            if !value.is_null() && fields.get(&name).is_none_or(Value::is_null) {
                fields.insert(name, value);
                has_grown = true;
            }
        }

        if has_grown {
            Self::from_fields(&fields)
        } else {
            Ok(self)
        }
    }
}

/// The event fields that one message carries. Unknown fields are empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventPart {
    /// Chosen by the device, and unique only within it.
    pub id: EventId,
    /// The device-defined event type.
    pub kind: Option<String>,
    /// The start time, by the device's clock.
    pub at: Option<Timestamp>,
    pub ended_at: Option<Timestamp>,
    pub person: Option<PersonId>,
    pub confidence: Option<Confidence>,
    pub data: Data,
    /// Pictures and recordings by name. Names are never used as paths.
    pub attachments: BTreeMap<String, Attachment>,
    /// When an edge site received the event. Set only on its link and in the cloud, since release 0.5.
    pub site_received_at: Option<Timestamp>,
    pub extensions: Extensions,
}

layout!(EventPart {
    id,
    kind,
    at,
    ended_at + extensions {
        write: Carrier::join(ended_at.as_ref(), extensions),
        read: Carrier::split,
    },
    person,
    confidence,
    data,
    attachments,
} tagged in extensions {
    1 => site_received_at,
});

impl EventPart {
    /// Creates a part with only an ID.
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
            site_received_at: None,
            extensions: Extensions::NONE,
        }
    }

    /// Validates the names and limits.
    pub fn check(&self) -> Result<(), EventError> {
        let is_valid_name = |text: &str| {
            (1..=NAME_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control)
        };
        let mut attachments = self.attachments.iter();
        let has_name = |candidate: &str| {
            self.id.as_str() == candidate || self.attachments.contains_key(candidate)
        };

        if has_name(".") || has_name("..") {
            Err(EventError::Dots)
        } else if !self.kind.as_deref().is_none_or(is_valid_name) {
            Err(EventError::Kind)
        } else if attachments.len() > ATTACHMENTS_MAX {
            Err(EventError::Attachments)
        } else if attachments.all(|(name, attachment)| {
            is_valid_name(name) && is_valid_name(&attachment.content_type)
        }) {
            Ok(())
        } else {
            Err(EventError::AttachmentName)
        }
    }

    /// Returns the files that store the attachments.
    pub fn files(&self) -> BTreeSet<MediaFile> {
        self.attachments
            .values()
            .map(|attachment| attachment.file)
            .collect()
    }

    /// Returns an upper bound on the encoded size.
    pub fn encoded_size_bound(&self) -> usize {
        5 * NAME_BYTES_MAX + self.variable_bytes()
    }

    /// The size of the data and of the list of attachments. The other fields are small.
    pub fn variable_bytes(&self) -> usize {
        let attachment_sizes = self.attachments.iter();
        let attachment_sizes = attachment_sizes
            .map(|(name, attachment)| name.len() + attachment.content_type.len() + 64);
        self.data.0.len() + attachment_sizes.sum::<usize>()
    }

    /// Returns whether a later part reuses the ID for a different person. A face must never be
    /// stored under another person's name.
    pub(super) fn conflicts_with(&self, newer_part: &Self) -> bool {
        let kinds = self.kind.as_ref().zip(newer_part.kind.as_ref());
        match (&self.person, &newer_part.person) {
            (Some(existing), Some(incoming)) => existing != incoming,
            (None, Some(_)) => kinds.is_some_and(|(existing, incoming)| existing != incoming),
            (_, None) => false,
        }
    }

    /// Merges a later part.
    pub(super) fn merge(self, newer_part: Self) -> Result<Self, EventError> {
        if self.conflicts_with(&newer_part) {
            return Ok(self);
        }

        let mut attachments = newer_part.attachments;
        attachments.extend(self.attachments);
        let merged = Self {
            id: self.id,
            kind: self.kind.or(newer_part.kind),
            at: self.at.or(newer_part.at),
            ended_at: self.ended_at.or(newer_part.ended_at),
            person: self.person.or(newer_part.person),
            confidence: self.confidence.or(newer_part.confidence),
            data: self.data.merge(&newer_part.data)?,
            attachments,
            // The first part dates the arrival.
            site_received_at: self.site_received_at,
            extensions: self.extensions,
        };
        merged.check().map(|()| merged)
    }
}
