//! Entries of the provisioning log.

use serde::Serialize;
use serde_json::Value;
use umbel_core::audit::{Entry, Proof};
use utoipa::ToSchema;

use crate::time::Moment;

/// A page of the provisioning log, the latest entry first.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ProvisioningLog {
    /// The entries.
    pub(crate) items: Vec<ProvisioningEntry>,
    /// Shards that nobody could read now: what they hold is not on this page.
    pub(crate) missing_shards: Vec<u16>,
    /// The cursor of the next page. Omitted on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
}

/// Somebody asked for a certificate.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ProvisioningEntry {
    /// The time of occurrence.
    at: Moment,
    /// Where: `claim`, `first-connect`, `est`, `register` or `f2`.
    door: Option<String>,
    /// Who: a client id, `bootstrap:…`, `device:…`, `token:…` or a person.
    by: String,
    /// The certificate that they showed: its id over MQTT, its common name over HTTPS.
    certificate: Option<String>,
    /// Where they came from.
    address: Option<String>,
    /// The device, if it came as far as a name.
    device: Option<String>,
    /// `accepted`, `waiting`, `repeated` (it got what it had), or the code of the refusal.
    #[schema(example = "ResourceConflict")]
    outcome: String,
    /// The cause of a refusal, and what to do.
    why: Option<String>,
    /// How often they were refused for this cause within a minute.
    count: u32,
}

impl From<Entry> for ProvisioningEntry {
    fn from(entry: Entry) -> Self {
        let said = entry
            .after
            .and_then(|said| serde_json::from_str::<Value>(&said).ok());
        let text = |member: &str| Some(said.as_ref()?.get(member)?.as_str()?.to_owned());
        let otherwise = if entry.status < 400 {
            "accepted"
        } else {
            "refused"
        };
        let outcome = text("code").or_else(|| text("outcome"));
        Self {
            at: entry.stamp.at.into(),
            door: text("door"),
            by: entry.by,
            certificate: if let Proof::Certificate(shown) = entry.proof {
                Some(shown)
            } else {
                None
            },
            address: entry.address.map(|address| address.to_string()),
            device: entry.device,
            outcome: outcome.unwrap_or_else(|| otherwise.to_owned()),
            why: text("why"),
            count: entry.count,
        }
    }
}
