//! Entries of the audit log.

use serde::Serialize;
use serde_json::value::RawValue;
use umbel_core::audit::{self, Entry};
use utoipa::ToSchema;

use crate::time::Moment;

/// A page of the audit log, the latest entry first.
#[derive(Debug, Serialize, ToSchema)]
pub struct AuditEntries {
    /// The entries.
    pub items: Vec<AuditEntry>,
    /// The cursor of the next page. Omitted on the last page. The `Link` header has the full URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Shards that nobody could read now: what they hold is not on this page. Ask again when they have an owner.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub missing_shards: Vec<u16>,
}

/// What one request changed, or somebody was refused.
#[derive(Debug, Serialize, ToSchema)]
pub struct AuditEntry {
    /// Its name; no other has it.
    pub id: String,
    /// When it was done, by the clock of the node that was asked.
    pub at: Moment,
    /// Who did it: a person, `token:…`, `device:…`, `local`, or `anonymous`.
    #[schema(example = "anna")]
    pub by: String,
    /// How they proved who they are: `session`, `token`, `certificate`, `local` or `nothing`.
    #[schema(example = "session")]
    pub proof: &'static str,
    /// Which session, token or certificate that was.
    pub proof_id: Option<String>,
    /// Where the request came from.
    pub address: Option<String>,
    /// The id of the request, as in its answer and in the server's log.
    pub request_id: String,
    /// What was done: `create`, `change`, `delete`, `drain` …
    #[schema(example = "change")]
    pub verb: String,
    /// To what: `device`, `shadow`, `client`, `node`, or a kind of the catalog.
    #[schema(example = "site")]
    pub kind: String,
    /// The name.
    #[schema(example = "hq")]
    pub name: Option<String>,
    /// The device it is, or belongs to.
    pub device: Option<String>,
    /// The status of the answer: 401 and 403 were refused, and of 500 and 504 nobody knows whether it was done.
    pub status: u16,
    /// What changed, as it was.
    #[schema(value_type = Option<Object>)]
    pub before: Option<Box<RawValue>>,
    /// What changed, as it is since.
    #[schema(value_type = Option<Object>)]
    pub after: Option<Box<RawValue>>,
    /// Requests it stands for: what somebody is refused within a minute is one entry, which tells the first.
    pub count: u32,
}

impl From<Entry> for AuditEntry {
    fn from(entry: Entry) -> Self {
        let (proof, proof_id) = match entry.proof {
            audit::Proof::Nothing => ("nothing", None),
            audit::Proof::Local => ("local", None),
            audit::Proof::Session(id) => ("session", Some(id)),
            audit::Proof::Token(name) => ("token", Some(name)),
            audit::Proof::Certificate(device) => ("certificate", Some(device)),
        };
        let json = |part: Option<String>| part.and_then(|part| RawValue::from_string(part).ok());
        Self {
            id: entry.stamp.text(),
            at: entry.stamp.at.into(),
            by: entry.by,
            proof,
            proof_id,
            address: entry.address.map(|address| address.to_string()),
            request_id: entry.request,
            verb: entry.verb,
            kind: entry.kind,
            name: entry.name,
            device: entry.device,
            status: entry.status,
            before: json(entry.before),
            after: json(entry.after),
            count: entry.count,
        }
    }
}
