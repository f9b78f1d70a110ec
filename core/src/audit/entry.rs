//! Audit entries, their size limits and their order.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// Maximum size of each of `before` and `after`.
pub const DIFF_BYTES_MAX: usize = 4 << 10;
/// Maximum size of the other strings. Longer ones are truncated.
pub const TEXT_BYTES_MAX: usize = 256;
/// Replaces erased values. The difference of a shadow has no such top-level field.
const ERASED: &str = r#"{"erased":true}"#;

/// The unique, time-ordered ID of an entry.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct AuditId {
    /// The time of the change.
    pub at: Timestamp,
    /// A random number that identifies the server process.
    pub origin: u64,
    /// The sequence number within `origin`.
    pub number: u64,
}

impl AuditId {
    /// Returns the storage key. Keys sort newest first, so that a page is a range scan.
    pub fn key(self) -> [u8; 24] {
        let mut key = [0; 24];
        let numbers = [self.at.millis(), self.origin, self.number];
        for (chunk, number) in key.as_chunks_mut::<8>().0.iter_mut().zip(numbers) {
            *chunk = (!number).to_be_bytes();
        }
        key
    }

    /// Formats the ID for [`Self::parse`].
    pub fn text(self) -> String {
        format!("{:x}-{:x}-{:x}", self.at.millis(), self.origin, self.number)
    }

    /// Parses the output of [`Self::text`].
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-');
        let mut next_number = || u64::from_str_radix(parts.next()?, 16).ok();
        let id = Self {
            at: Timestamp::from_millis(next_number()?),
            origin: next_number()?,
            number: next_number()?,
        };
        parts.next().is_none().then_some(id)
    }
}

/// The way in which a caller authenticated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AuditCredential {
    /// Unauthenticated.
    Nothing,
    /// The caller is on the node's machine.
    Local,
    /// A login session, by public ID.
    Session(String),
    /// An API token, by name.
    Token(String),
    /// A device certificate.
    Certificate(String),
    /// A JWT, by the name of its authorizer. Since 0.5.
    Jwt(String),
}

/// A change or attempted change by one request. Part of the storage and wire formats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    #[serde(rename = "stamp")]
    pub id: AuditId,
    /// The caller: a user name, `token:deploy` or `local`. Empty if unknown.
    #[serde(rename = "by")]
    pub caller: String,
    #[serde(rename = "proof")]
    pub credential: AuditCredential,
    /// The caller's address.
    pub address: Option<IpAddr>,
    /// The request ID, as in the response and the server log.
    #[serde(rename = "request")]
    pub request_id: String,
    /// The action: `create`, `change`, `delete`, `drain` …
    pub verb: String,
    /// The kind of resource: `device`, `shadow`, `site` …
    pub kind: String,
    /// The name of the resource.
    pub name: Option<String>,
    /// The device that the resource is, or belongs to.
    pub device: Option<String>,
    /// The status code of the response.
    pub status: u16,
    /// The old values of the changed fields, as a JSON object.
    pub before: Option<String>,
    /// The new values of the changed fields, as a JSON object.
    pub after: Option<String>,
    /// The number of requests. Only denied requests are aggregated.
    pub count: u32,
}

impl Entry {
    /// Truncates untrusted strings. [`super::difference()`] already bounds `before` and `after`.
    #[must_use]
    pub fn bounded(mut self) -> Self {
        let texts = [
            &mut self.caller,
            &mut self.request_id,
            &mut self.verb,
            &mut self.kind,
        ];
        texts.into_iter().for_each(truncate_text);
        self.name.as_mut().into_iter().for_each(truncate_text);
        self.device.as_mut().into_iter().for_each(truncate_text);
        match &mut self.credential {
            AuditCredential::Session(id)
            | AuditCredential::Token(id)
            | AuditCredential::Jwt(id)
            | AuditCredential::Certificate(id) => truncate_text(id),
            AuditCredential::Nothing | AuditCredential::Local => {},
        }

        self.before = self.before.filter(|diff| diff.len() <= DIFF_BYTES_MAX);
        self.after = self.after.filter(|diff| diff.len() <= DIFF_BYTES_MAX);
        self
    }

    /// Returns the device whose shadow values the entry contains.
    pub fn shadow_device(&self) -> Option<&str> {
        let has_values =
            self.before.is_some() || self.after.as_deref().is_some_and(|after| after != ERASED);
        self.device
            .as_deref()
            .filter(|_| has_values && self.kind == "shadow")
    }

    /// Removes shadow values from before their device's cutoff. Returns whether the entry changed.
    pub fn redact(&mut self, erased_before: impl FnOnce(&str) -> Timestamp) -> bool {
        let is_erased = self
            .shadow_device()
            .is_some_and(|device| self.id.at < erased_before(device));
        if is_erased {
            self.before = None;
            self.after = Some(ERASED.to_owned());
        }
        is_erased
    }

    /// Estimates the size in bytes.
    pub fn estimated_bytes(&self) -> usize {
        let text_len = |part: &Option<String>| part.as_ref().map_or(0, String::len);
        let text_bytes =
            self.caller.len() + self.request_id.len() + self.verb.len() + self.kind.len();
        let name_bytes = text_len(&self.name) + text_len(&self.device);
        64 + text_bytes + name_bytes + text_len(&self.before) + text_len(&self.after)
    }
}

/// Truncates a string to [`TEXT_BYTES_MAX`] at a character boundary.
fn truncate_text(text: &mut String) {
    const ELLIPSIS: char = '…';
    if text.len() > TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX - ELLIPSIS.len_utf8()));
        text.push(ELLIPSIS);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in super::super) fn stamp(at: u64, number: u64) -> AuditId {
        AuditId {
            at: Timestamp::from_millis(at),
            origin: 7,
            number,
        }
    }

    pub(in super::super) fn entry(at: u64, caller: &str) -> Entry {
        Entry {
            id: stamp(at, 0),
            caller: caller.to_owned(),
            credential: AuditCredential::Session("s1".to_owned()),
            address: Some([192, 0, 2, 7].into()),
            request_id: "r1".to_owned(),
            verb: "change".to_owned(),
            kind: "site".to_owned(),
            name: Some("hq".to_owned()),
            device: None,
            status: 200,
            before: None,
            after: None,
            count: 1,
        }
    }

    #[test]
    fn rows_are_ordered_by_time_with_the_latest_first() {
        let stamps = [stamp(1, 9), stamp(2, 0), stamp(2, 1), stamp(300, 0)];
        let keys: Vec<_> = stamps.iter().rev().map(|stamp| stamp.key()).collect();
        assert!(keys.is_sorted_by(|one, next| one < next), "{keys:x?}");
        assert!(stamps.is_sorted());
    }

    #[test]
    fn an_id_round_trips_through_text() {
        let stamp = stamp(1_795_194_873_042, 3);
        assert_eq!(AuditId::parse(&stamp.text()), Some(stamp));
        for foreign in ["", "1-2", "1-2-3-4", "x-1-1", "1-2-3 "] {
            assert_eq!(AuditId::parse(foreign), None, "{foreign}");
        }
    }

    #[test]
    fn untrusted_strings_are_truncated_at_a_character_boundary() {
        let long = Entry {
            name: Some("ü".repeat(200)),
            caller: "a".repeat(TEXT_BYTES_MAX),
            before: Some(" ".repeat(DIFF_BYTES_MAX + 1)),
            ..entry(1, "")
        };
        let cut = long.clone().bounded();
        assert_eq!(cut.name, Some("ü".repeat(126) + "…"));
        assert_eq!((cut.caller, cut.before), (long.caller, None));
    }
}
