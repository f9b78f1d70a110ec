//! Converts each kind of item to and from sync fields.

use serde::{Serialize, de::DeserializeOwned};

use super::{Content, Field};
use crate::{
    certificates::{Certificate, Status},
    device::{DeviceRecord, SitePresence},
    time::Timestamp,
};

pub use super::{
    record_content::{decode_record, encode_record, group_path, is_valid_record_field},
    shadow_content::{decode_document, encode_shadow, is_valid_shadow_field, shadow_bytes},
};

/// A timestamp that wins against any other write: the year 9000.
pub(super) const FINAL_TIMESTAMP: Timestamp = Timestamp::from_millis(221_845_392_000_000);
/// The only field of an item that is merged as a single value.
const SINGLE_VALUE_FIELD: &str = "/value";
const STATUS: &str = "/status";
const PEM: &str = "/pem";

pub(crate) fn field(value: &impl Serialize, at: Option<Timestamp>) -> Field {
    let text = serde_json::to_string(value).unwrap_or_default();
    Field { text, at }
}

fn read<T: DeserializeOwned>(content: &Content, path: &str) -> Option<T> {
    serde_json::from_str(&content.get(path)?.text).ok()
}

/// Compares fields and values, ignoring timestamps.
pub fn has_same_values(left: Option<&Content>, right: Option<&Content>) -> bool {
    let (Some(left), Some(right)) = (left, right) else {
        return left == right;
    };
    let mut pairs = left.iter().zip(right);
    left.len() == right.len()
        && pairs.all(|(left, right)| (left.0, &left.1.text) == (right.0, &right.1.text))
}

/// Whether `content` describes a revoked certificate.
pub fn is_revoked(content: &Content) -> bool {
    read::<String>(content, STATUS).is_some_and(|status| status == Status::Revoked.as_str())
}

/// `(made_before, until)`: certificates issued before the first time are rejected until the second.
/// `None` once the device is readmitted.
pub type Ban = Option<(Timestamp, Timestamp)>;

/// Whether `content` describes a ban that is in force, or an inactive certificate.
pub fn is_suspended(content: &Content, now: Timestamp) -> bool {
    let ban = decode_value::<Ban>(content).flatten();
    ban.is_some_and(|(_, until)| now < until)
        || decode_certificate(content).is_some_and(|(status, _)| status == Status::Inactive)
}

/// Encodes an item that is a single value.
pub fn encode_value(value: &impl Serialize, at: Option<Timestamp>) -> Content {
    Content::from([(SINGLE_VALUE_FIELD.to_owned(), field(value, at))])
}

/// Decodes a single-value item. Returns `None` if the value is not a `T`.
pub fn decode_value<T: DeserializeOwned>(content: &Content) -> Option<T> {
    read(content, SINGLE_VALUE_FIELD)
}

/// Encodes a device's presence. Returns `None` if the site has never seen the device.
pub fn encode_presence(record: &DeviceRecord) -> Option<Content> {
    let presence = SitePresence {
        presence: record.presence,
        reason: record.reason,
        since: record.since,
        last_seen: record.last_seen,
    };
    record
        .is_in_service()
        .then(|| encode_value(&presence, None))
}

/// Encodes a certificate's status and PEM. The other fields are derived from the PEM or local to
/// one side.
pub fn encode_certificate(certificate: &Certificate) -> Content {
    let timestamp = if certificate.status == Status::Revoked {
        FINAL_TIMESTAMP
    } else {
        certificate.changed_at
    };

    let status = field(&certificate.status.as_str(), Some(timestamp));
    let mut content = Content::from([(STATUS.to_owned(), status)]);
    if !certificate.pem.is_empty() {
        // Normalize the line endings of user-supplied PEM.
        let lines: Vec<_> = certificate.pem.lines().map(str::trim).collect();
        content.insert(PEM.to_owned(), field(&lines.join("\n").trim(), None));
    }
    content
}

/// Decodes a certificate's status and, if known, its PEM.
pub fn decode_certificate(content: &Content) -> Option<(Status, Option<String>)> {
    let status = read::<String>(content, STATUS)?.parse().ok()?;
    Some((status, read(content, PEM)))
}
