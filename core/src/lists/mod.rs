//! Enrolment sync: lists that all devices of a site hold a copy of, such as faces, badges or number plates.
//!
//! A list has one counter, which rises with each change. Its [`Manifest`] knows of each entry the version of its last change and
//! a digest, and keeps tombstones of removed ones: that is enough to say what a device lacks ([`Manifest::diff`]). What entries
//! hold is not known here. [`Status`] is what is remembered of one device. Law, with a test: *whatever answers are lost or
//! repeated, a device that applies one holds the list*.

mod manifest;
mod status;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use manifest::{Content, Diff, Edit, Head, ListFull, Manifest, Revision};
pub use status::{Delivery, Source, Status};

/// Entries of a list, and tombstones beside them. Their ids fit one message between nodes.
pub const ENTRIES_MAX: usize = 20_000;
/// Bytes of an entry as JSON: an embedding of 2,048 numbers has 11,000.
pub const ENTRY_BYTES_MAX: usize = 16 << 10;
/// Bytes of the id of an entry, and of the name of a site or model.
const ID_BYTES_MAX: usize = 128;
/// Bytes of the name of a list, which is part of the name of a shadow.
const NAME_BYTES_MAX: usize = 32;
/// The list that is meant where none is named.
pub const FACES: &str = "faces";

/// One list of one site.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ListId {
    /// Whose devices hold it.
    pub site: String,
    /// Which of its lists.
    pub name: String,
}

/// Refuses what cannot name an entry, a site or a model.
pub fn check_id(id: &str) -> Result<(), String> {
    if (1..=ID_BYTES_MAX).contains(&id.len()) && !id.contains(char::is_control) {
        return Ok(());
    }
    Err(format!(
        "must have 1 to {ID_BYTES_MAX} bytes without control characters"
    ))
}

/// Refuses what cannot name a list.
pub fn check_name(name: &str) -> Result<(), String> {
    let fits = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-');
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(fits) {
        return Ok(());
    }
    Err(format!(
        "a list name must have 1 to {NAME_BYTES_MAX} characters of a-z, 0-9, _ and -"
    ))
}

/// Whether an entry of a model is for a device that asks for one.
pub fn is_for(model: Option<&str>, wanted: Option<&str>) -> bool {
    model
        .zip(wanted)
        .is_none_or(|(model, wanted)| model.eq_ignore_ascii_case(wanted))
}
