//! AWS IoT-compatible device shadows.
//!
//! [`handle`] applies one request to one [`Shadow`]. Its building blocks ([`merge()`], [`delta()`]
//! and the trees of timestamped values) are public for code that presents shadows differently.
//! Authorization, concurrency limits and storage are handled elsewhere.

mod delta;
mod document;
mod error;
mod import;
mod merge;
mod pending;
#[cfg(test)]
mod properties;
mod reply;
mod request;
mod service;
#[cfg(test)]
mod tests;
mod tree;

use crate::json::JsonLimits;

pub use crate::topic::{ShadowKind, Verb};
pub use delta::delta;
pub use document::{
    Document, Section, Shadow, StoredDocument, StoredSection, StoredShadow, StoredShadowError,
    TOMBSTONE_TTL,
};
pub use error::ShadowError;
pub use import::read_imported;
pub use merge::{Patch, merge};
pub use pending::pending_delta;
pub use reply::{Rejection, Reply};
pub use request::{Origin, Request, TOKEN_BYTES_MAX};
pub use service::{Outcome, handle, handle_retry, reject};
pub use tree::{Node, Object, Scalar};

pub(crate) use service::replace_shadow;

/// Size limits of a shadow and its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum combined size of desired and reported after the merge, excluding whitespace.
    pub document_bytes: usize,
    /// Maximum nesting of objects and arrays below the root of a section.
    pub depth: usize,
    /// Limits for parsing a request body.
    pub json: JsonLimits,
    /// MQTT messages have no `metadata`. Set for each request, from the contract of the device type.
    pub omits_metadata: bool,
}

impl Default for Limits {
    /// The AWS quotas: 8 KiB and 8 levels. Parsing is lenient because modems send 20-digit numbers
    /// and hand-built JSON can have duplicate keys.
    fn default() -> Self {
        Self {
            document_bytes: 8 * 1024,
            depth: 8,
            omits_metadata: false,
            json: JsonLimits {
                wide_numbers: true,
                repeated_keys: true,
                ..JsonLimits::default()
            },
        }
    }
}
