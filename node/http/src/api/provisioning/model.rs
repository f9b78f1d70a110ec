//! Entries of the provisioning log.

use serde::Serialize;
use serde_json::Value;
use umbel_core::audit::{AuditCredential, Entry};
use umbel_services::time::Moment;
use utoipa::ToSchema;

/// A page of the provisioning log, newest first.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ProvisioningLog {
    /// The entries.
    pub(crate) items: Vec<ProvisioningEntry>,
    /// Shards that could not be read. Their entries are missing from this page.
    pub(crate) missing_shards: Vec<u16>,
    /// The cursor of the next page. Omitted on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
}

/// A provisioning attempt.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ProvisioningEntry {
    /// The timestamp.
    at: Moment,
    /// The provisioning method: `claim`, `first-connect`, `est`, `register` or `f2`.
    door: Option<String>,
    /// The requester: a client ID, `bootstrap:…`, `device:…`, `token:…` or a user.
    by: String,
    /// The presented certificate: its ID for MQTT, or its common name for HTTPS.
    certificate: Option<String>,
    /// The client address.
    address: Option<String>,
    /// The device ID, if the attempt got far enough to determine it.
    device: Option<String>,
    /// `accepted`, `waiting`, `repeated` (the device received its earlier result), or the error code of the rejection.
    #[schema(example = "ResourceConflict")]
    outcome: String,
    /// The reason for a rejection and how to fix it.
    why: Option<String>,
    /// Number of times that the requester was rejected for this reason within a minute.
    count: u32,
}

impl From<Entry> for ProvisioningEntry {
    fn from(entry: Entry) -> Self {
        let details = entry
            .after
            .and_then(|details| serde_json::from_str::<Value>(&details).ok());
        let detail_field = |field: &str| Some(details.as_ref()?.get(field)?.as_str()?.to_owned());
        let default_outcome = if entry.status < 400 {
            "accepted"
        } else {
            "refused"
        };
        let outcome = detail_field("code").or_else(|| detail_field("outcome"));

        Self {
            at: entry.id.at.into(),
            door: detail_field("door"),
            by: entry.caller,
            certificate: if let AuditCredential::Certificate(certificate) = entry.credential {
                Some(certificate)
            } else {
                None
            },
            address: entry.address.map(|address| address.to_string()),
            device: entry.device,
            outcome: outcome.unwrap_or_else(|| default_outcome.to_owned()),
            why: detail_field("why"),
            count: entry.count,
        }
    }
}
