//! The conflict log. Each entry pairs a discarded acknowledged write with the write that won.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{SyncItem, SyncSide, content::FINAL_TIMESTAMP};
use crate::{json::write_string, time::Timestamp};

/// Maximum size of a logged value. Fits a typical shadow including the JSON pointers of its fields.
const VALUE_BYTES_MAX: usize = 32 << 10;

/// The reason a write was discarded. The variant order is part of the serialized format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConflictReason {
    /// The writes were concurrent and the other one was later.
    Later,
    /// One side wrote a leaf value where the other wrote an object.
    Shape,
    /// The merged result would exceed a limit.
    TooLarge,
    /// The peer rejected the write.
    Refused,
    /// The device had been moved to another site.
    Moved,
    /// The cloud has a device with this name outside this site.
    NameTaken,
    /// The peer revoked the certificate.
    Revoked,
    /// The write changed a resource that the cloud owns.
    CloudOwns,
}

impl ConflictReason {
    /// The name used in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Later => "later",
            Self::Shape => "shape",
            Self::TooLarge => "too-large",
            Self::Refused => "refused",
            Self::Moved => "moved",
            Self::NameTaken => "name-taken",
            Self::Revoked => "revoked",
            Self::CloudOwns => "cloud-owns",
        }
    }
}

/// One of two conflicting writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConflictingWrite {
    /// The side that made the write.
    #[serde(rename = "end")]
    pub side: SyncSide,
    /// Time of the write on that side's clock.
    pub at: Timestamp,
    /// The value as JSON, or `None` for a removal.
    pub value: Option<String>,
}

/// Two conflicting writes to one field of an item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldConflict {
    /// A JSON pointer; empty for the whole item.
    #[serde(rename = "member")]
    pub pointer: String,
    #[serde(rename = "why")]
    pub reason: ConflictReason,
    /// The winning write.
    #[serde(rename = "kept")]
    pub winner: ConflictingWrite,
    /// The discarded write.
    #[serde(rename = "lost")]
    pub loser: ConflictingWrite,
}

/// A conflict log entry. Its layout is part of the storage and wire formats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflict {
    /// Time of detection.
    pub at: Timestamp,
    pub item: SyncItem,
    #[serde(rename = "clash")]
    pub details: FieldConflict,
}

impl Conflict {
    /// Creates a log entry. List entries are biometric data, so only their fingerprint is logged.
    pub fn new(item: &SyncItem, mut conflict: FieldConflict, now: Timestamp) -> Self {
        if conflict.winner.at >= FINAL_TIMESTAMP && conflict.reason == ConflictReason::Later {
            conflict.reason = ConflictReason::Revoked;
        }

        for write in [&mut conflict.winner, &mut conflict.loser] {
            if write.at >= FINAL_TIMESTAMP {
                write.at = now;
            }
            write.value = write.value.take().map(|value| {
                if matches!(item, SyncItem::Entry(..)) {
                    format!(r#"{{"fingerprint":"{:016x}"}}"#, xxh3_64(value.as_bytes()))
                } else {
                    truncate_value(value)
                }
            });
        }

        Self {
            at: now,
            item: item.clone(),
            details: conflict,
        }
    }

    /// Sort key in the log, newest first. Identical on both sides.
    pub fn position(&self) -> String {
        let identity_json = serde_json::to_vec(&(&self.item, &self.details)).unwrap_or_default();
        format!(
            "{}{:016x}",
            Self::position_at(self.at),
            xxh3_64(&identity_json)
        )
    }

    /// The first position of the conflicts detected at or before `at`.
    pub fn position_at(at: Timestamp) -> String {
        format!("{:016x}", !at.millis())
    }

    /// Approximate serialized size in bytes.
    pub fn estimated_size(&self) -> usize {
        let FieldConflict {
            pointer,
            winner: kept_write,
            loser: lost_write,
            ..
        } = &self.details;
        let values = kept_write.value.iter().chain(&lost_write.value);
        64 + pointer.len() + values.map(String::len).sum::<usize>()
    }

    /// Describes for users which write won and why.
    pub fn explanation(&self) -> String {
        let FieldConflict {
            winner: kept_write,
            loser: lost_write,
            ..
        } = &self.details;
        let winner = kept_write.side.as_str();
        let loser = lost_write.side.as_str();
        let lead_secs = kept_write.at.since(lost_write.at).as_secs_f64();

        match self.details.reason {
            ConflictReason::Later if lead_secs < 0.1 => format!(
                "neither end had seen the other's change, both were made at about the same time, and the {winner}'s counts as later"
            ),
            ConflictReason::Later => format!(
                "neither end had seen the other's change, and the {winner}'s was {lead_secs:.1} s later"
            ),
            ConflictReason::Shape => format!(
                "one end wrote a value where the other wrote an object, and the {winner}'s change was {lead_secs:.1} s later"
            ),
            ConflictReason::TooLarge => format!(
                "the combined changes of both ends exceed the {winner}'s limits"
            ),
            ConflictReason::Refused => format!(
                "the {winner} rejects this change from the {loser}: it is not valid, a list is full, it is a group with policies, or these are events of a device outside the site"
            ),
            ConflictReason::Moved if matches!(self.item, SyncItem::Certificate(..) | SyncItem::Ban(_)) => {
                "the cloud had removed the device from this site, so this change applies only at the site: if it is a \
                 revocation, revoke in the cloud, too"
                    .to_owned()
            },
            ConflictReason::Moved => "the cloud had removed the device from this site, and the site did not know yet".to_owned(),
            ConflictReason::NameTaken => "the cloud has a device or shadows with this name outside this site, so the site does not sync its own; to merge the two, \
                               PUT the device in the cloud with this `site`; if the cloud has only shadows, you can delete them"
                .to_owned(),
            ConflictReason::Revoked => format!("the {winner} revoked the certificate, which is final"),
            ConflictReason::CloudOwns => "the resource comes from the cloud, and only changes made in the cloud persist".to_owned(),
        }
    }
}

/// Truncates an oversized value and encodes the prefix as a JSON string.
fn truncate_value(value: String) -> String {
    if value.len() <= VALUE_BYTES_MAX {
        return value;
    }
    let prefix = value.get(..value.floor_char_boundary(VALUE_BYTES_MAX));
    let mut text = String::new();
    write_string(&mut text, &format!("{}…", prefix.unwrap_or_default()));
    text
}
