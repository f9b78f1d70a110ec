//! The members of each kind of item, and the item that members make.

use serde::{Serialize, de::DeserializeOwned};

use super::{Content, Field};
use crate::{
    certificates::{Certificate, Status},
    device::{DeviceRecord, Presence, Seen},
    time::Timestamp,
};

pub use super::{
    record_content::{group_member, is_of_record, of_record, record},
    shadow_content::{document, is_of_shadow, of_shadow, shadow_bytes},
};

/// The time of a write that none overtakes: the year 9000.
pub(super) const FINAL: Timestamp = Timestamp::from_millis(221_845_392_000_000);
/// The member of an item that is not merged in parts.
const WHOLE: &str = "/value";
const STATUS: &str = "/status";
const PEM: &str = "/pem";

pub(crate) fn field(value: &impl Serialize, at: Option<Timestamp>) -> Field {
    let text = serde_json::to_string(value).unwrap_or_default();
    Field { text, at }
}

fn read<T: DeserializeOwned>(content: &Content, member: &str) -> Option<T> {
    serde_json::from_str(&content.get(member)?.text).ok()
}

/// Whether two have the same members and values, whenever those were written.
pub fn is_same(one: Option<&Content>, other: Option<&Content>) -> bool {
    let (Some(one), Some(other)) = (one, other) else {
        return one == other;
    };
    let mut pairs = one.iter().zip(other);
    one.len() == other.len()
        && pairs.all(|(one, other)| (one.0, &one.1.text) == (other.0, &other.1.text))
}

/// Whether these are the members of a certificate that is revoked.
pub fn is_revoked(content: &Content) -> bool {
    read::<String>(content, STATUS).is_some_and(|word| word == Status::Revoked.word())
}

/// An item that is one value.
pub fn of_whole(value: &impl Serialize, at: Option<Timestamp>) -> Content {
    Content::from([(WHOLE.to_owned(), field(value, at))])
}

/// That value, if it is of this type.
pub fn whole<T: DeserializeOwned>(content: &Content) -> Option<T> {
    read(content, WHOLE)
}

/// What a site says of whether a device is there; nothing of one that it never saw.
pub fn of_presence(record: &DeviceRecord) -> Option<Content> {
    let seen = Seen {
        presence: record.presence,
        reason: record.reason,
        since: record.since,
        last_at: record.last_seen,
    };
    (record.presence != Presence::Never).then(|| of_whole(&seen, None))
}

/// What is known of a certificate. The rest can be read from it, or holds at one end only.
pub fn of_certificate(certificate: &Certificate) -> Content {
    let at = if certificate.status == Status::Revoked {
        FINAL
    } else {
        certificate.changed_at
    };
    let status = field(&certificate.status.word(), Some(at));
    let mut content = Content::from([(STATUS.to_owned(), status)]);
    if !certificate.pem.is_empty() {
        // People bring it with any line ends.
        let lines: Vec<_> = certificate.pem.lines().map(str::trim).collect();
        content.insert(PEM.to_owned(), field(&lines.join("\n").trim(), None));
    }
    content
}

/// What a certificate is worth, and the certificate itself if anybody has shown it.
pub fn certificate(content: &Content) -> Option<(Status, Option<String>)> {
    let status = read::<String>(content, STATUS)?.parse().ok()?;
    Some((status, read(content, PEM)))
}
