//! Enrollment sync: lists such as faces, badges or license plates that every device of a site
//! replicates.
//!
//! A list has a version that increases with each change. Its [`Manifest`] stores each entry's last
//! version and digest, plus tombstones, which is enough to compute what a device lacks
//! ([`Manifest::diff`]). Entry contents are stored elsewhere. [`Status`] is the sync state of one
//! device.
//!
//! Invariant, with a test: regardless of lost or repeated responses, a device that applies a
//! response holds the current list.

mod manifest;
mod status;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use manifest::{Content, Diff, Edit, Head, ListFullError, Manifest, Revision};
pub use status::{Delivery, Source, Status};

/// Maximum entries per list, and separately tombstones. Their IDs fit in one message between nodes.
pub const ENTRIES_MAX: usize = 20_000;
/// Maximum JSON size of an entry. An embedding of 2,048 numbers takes 11,000 bytes.
pub const ENTRY_BYTES_MAX: usize = 16 << 10;
/// Maximum length of an entry ID, or of a site or model name.
const ID_BYTES_MAX: usize = 128;
/// Maximum length of a list name, which is part of a shadow name.
const NAME_BYTES_MAX: usize = 32;
/// The default list.
pub const FACES: &str = "faces";

/// One list of one site.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ListId {
    pub site: String,
    pub name: String,
}

/// Validates an entry ID, or a site or model name.
pub fn check_id(id: &str) -> Result<(), String> {
    if (1..=ID_BYTES_MAX).contains(&id.len()) && !id.contains(char::is_control) {
        return Ok(());
    }
    Err(format!(
        "must have 1 to {ID_BYTES_MAX} bytes without control characters"
    ))
}

/// Validates a list name.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-');
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "a list name must have 1 to {NAME_BYTES_MAX} characters of a-z, 0-9, _ and -"
    ))
}

/// Returns whether an entry's model matches the requested one. `None` matches any.
pub fn matches_model(model: Option<&str>, expected: Option<&str>) -> bool {
    model
        .zip(expected)
        .is_none_or(|(model, expected)| model.eq_ignore_ascii_case(expected))
}
