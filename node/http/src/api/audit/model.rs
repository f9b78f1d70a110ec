//! Entries of the audit log.

use serde::Serialize;
use serde_json::value::RawValue;
use umbel_core::audit::{self, Entry};
use umbel_services::time::Moment;
use utoipa::ToSchema;

/// A page of the audit log, newest first.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct AuditEntries {
    /// The entries.
    pub items: Vec<AuditEntry>,
    /// The cursor of the next page. Omitted on the last page. The `Link` header has the full URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Shards that could not be read. Their entries are missing from this page. Retry when they have an owner.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub missing_shards: Vec<u16>,
}

/// A change made by one request, or a denied request.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct AuditEntry {
    /// The unique ID of the entry.
    pub id: String,
    /// The time of the request.
    pub at: Moment,
    /// The actor: a user, `token:…`, `device:…`, `local` or `anonymous`.
    #[schema(example = "anna")]
    pub by: String,
    /// The authentication method: `session`, `token`, `certificate`, `local` or `nothing`.
    #[schema(example = "session")]
    pub proof: &'static str,
    /// The ID of the session, token or certificate.
    pub proof_id: Option<String>,
    /// The client address.
    pub address: Option<String>,
    /// The request ID, as in the response and the server log.
    pub request_id: String,
    /// The action, such as `create`, `change`, `delete` or `drain`.
    #[schema(example = "change")]
    pub verb: String,
    /// The kind of object: `device`, `shadow`, `client`, `node` or a resource kind.
    #[schema(example = "site")]
    pub kind: String,
    /// The name of the object.
    #[schema(example = "hq")]
    pub name: Option<String>,
    /// The device, if the object is a device or belongs to one.
    pub device: Option<String>,
    /// The HTTP status of the response. 401 and 403 mean denied. With 500 and 504, the outcome is unknown.
    pub status: u16,
    /// The changed values before the request.
    #[schema(value_type = Option<Object>)]
    pub before: Option<Box<RawValue>>,
    /// The changed values after the request. `{"erased":true}` replaces shadow values after an erasure of the device's history.
    #[schema(value_type = Option<Object>)]
    pub after: Option<Box<RawValue>>,
    /// Number of requests in this entry. A caller's denied requests within a minute share one entry, which describes the first.
    pub count: u32,
}

impl From<Entry> for AuditEntry {
    fn from(entry: Entry) -> Self {
        let (proof, proof_id) = match entry.credential {
            audit::AuditCredential::Nothing => ("nothing", None),
            audit::AuditCredential::Local => ("local", None),
            audit::AuditCredential::Jwt(authorizer) => ("jwt", Some(authorizer)),
            audit::AuditCredential::Session(id) => ("session", Some(id)),
            audit::AuditCredential::Token(name) => ("token", Some(name)),
            audit::AuditCredential::Certificate(device) => ("certificate", Some(device)),
        };
        let to_raw_json =
            |part: Option<String>| part.and_then(|part| RawValue::from_string(part).ok());

        Self {
            id: entry.id.text(),
            at: entry.id.at.into(),
            by: entry.caller,
            proof,
            proof_id,
            address: entry.address.map(|address| address.to_string()),
            request_id: entry.request_id,
            verb: entry.verb,
            kind: entry.kind,
            name: entry.name,
            device: entry.device,
            status: entry.status,
            before: to_raw_json(entry.before),
            after: to_raw_json(entry.after),
            count: entry.count,
        }
    }
}
