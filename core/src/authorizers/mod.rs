//! External authentication: the `authorizer` resource, and the responses of its three dialects.

mod acl;
mod decision;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub use self::decision::{Decision, numeric_date};
use crate::{
    ids::Name,
    json::Json,
    resource::{InvalidField, Kind, Resource, ResourceRef, Spec},
};

pub(crate) const AUTHORIZERS_MAX: usize = 100;
const CACHE_DEFAULT: Duration = Duration::from_mins(1);
const CACHE_MAX: Duration = Duration::from_hours(1);
const PEM_BYTES_MAX: usize = 16 << 10;
const COMMON_FIELDS: [&str; 9] = [
    "description",
    "type",
    "url",
    "ca",
    "authorization",
    "clients",
    "group_allows",
    "cache_for",
    "disabled",
];
const AWS_FIELDS: &[&str] = &["token_key", "signing_keys", "all_listeners"];
const JWT_FIELDS: &[&str] = &["policy", "role", "issuer", "audience", "audience_claim"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// The event and response of an AWS custom authorizer.
    Aws,
    /// The HTTP authentication of EMQX.
    Http,
    /// A JSON Web Token, verified with the keys at `url`.
    Jwt,
}

/// Does not implement `Debug`, because it holds a secret.
#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct Authorizer {
    pub dialect: Dialect,
    pub url: String,
    pub ca: Option<String>,
    /// The `Authorization` header of requests to `url`.
    pub authorization: Option<String>,
    /// The authorizer vouches for the client ID, which is a device ID.
    pub is_for_devices: bool,
    /// Devices also get the `Allow` statements of their groups' policies.
    pub has_group_allows: bool,
    pub is_disabled: bool,
    pub cache_for: Duration,
    /// Applies if the response has no permissions.
    pub policy: Option<Name>,
    /// The end-user role of all its clients. It replaces `policy` and `acl`.
    pub role: Option<Name>,
    /// The parameter that holds the client's token.
    pub token_key: Option<String>,
    /// RSA public keys (PEM). If there are any, one of them must have signed the token.
    pub signing_keys: Vec<String>,
    /// Clients may also select it on a listener whose own authorizer has another dialect.
    pub is_on_all_listeners: bool,
    pub issuer: String,
    pub audience: String,
    /// The claim that must contain `audience`.
    pub audience_claim: String,
}

impl Authorizer {
    pub fn from_resource(resource: &Resource) -> Option<Self> {
        read(&Spec::new(&resource.fields())).ok()
    }
}

pub(crate) fn check(spec: &Spec<'_>) -> Result<Vec<ResourceRef>, InvalidField> {
    let authorizer = read(spec)?;
    let references = [
        (Kind::Policy, "policy", authorizer.policy),
        (Kind::Role, "role", authorizer.role),
    ];
    let references = references.into_iter().filter_map(|(kind, field, name)| {
        Some(ResourceRef {
            kind,
            name: name?,
            pointer: spec.pointer(field),
        })
    });
    Ok(references.collect())
}

/// Reads `type`, and rejects the fields of other dialects.
fn dialect(spec: &Spec<'_>) -> Result<Dialect, InvalidField> {
    spec.deny_unknown_fields(&[&COMMON_FIELDS, AWS_FIELDS, JWT_FIELDS].concat())?;
    let dialects = [
        ("aws", Dialect::Aws),
        ("http", Dialect::Http),
        ("jwt", Dialect::Jwt),
    ];
    let dialect = spec.required("type", |spec, field| spec.choice(field, &dialects))?;

    let dialect_fields: &[&str] = match dialect {
        Dialect::Aws => AWS_FIELDS,
        Dialect::Http => &["policy"],
        Dialect::Jwt => JWT_FIELDS,
    };
    spec.deny_unknown_fields(&[&COMMON_FIELDS, dialect_fields].concat())?;
    Ok(dialect)
}

fn read(spec: &Spec<'_>) -> Result<Authorizer, InvalidField> {
    let dialect = dialect(spec)?;
    spec.text("description")?;
    let read_jwt_field = |field| {
        if dialect == Dialect::Jwt {
            spec.required(field, Spec::text)
        } else {
            Ok("")
        }
    };

    let keys = spec
        .list("signing_keys", 2)?
        .iter()
        .map(|key| key.as_str().map(str::to_owned));
    let signing_keys: Vec<_> = keys
        .collect::<Option<_>>()
        .ok_or_else(|| spec.error("signing_keys", "must be a list of PEM texts"))?;
    let token_key = spec.text("token_key")?.map(str::to_owned);
    if token_key.is_none() && !signing_keys.is_empty() {
        return Err(spec.error("token_key", "is required with `signing_keys`"));
    }

    let is_for_devices = spec
        .choice("clients", &[("apps", false), ("devices", true)])?
        .unwrap_or_default();
    let has_group_allows = spec.flag("group_allows")?;
    if has_group_allows && !is_for_devices {
        return Err(spec.error("group_allows", "requires `clients: devices`"));
    }

    let policy = spec.name("policy")?;
    let role = spec.name("role")?;
    if role.is_some() && (is_for_devices || policy.is_some()) {
        return Err(spec.error(
            "role",
            "cannot be combined with `policy` or `clients: devices`",
        ));
    }

    Ok(Authorizer {
        dialect,
        url: spec.required("url", Spec::text)?.to_owned(),
        ca: spec.text_up_to("ca", PEM_BYTES_MAX)?.map(str::to_owned),
        authorization: spec.secret("authorization")?.map(str::to_owned),
        is_for_devices,
        has_group_allows,
        is_disabled: spec.flag("disabled")?,
        cache_for: cache_for(spec)?,
        policy,
        role,
        token_key,
        signing_keys,
        is_on_all_listeners: spec.flag("all_listeners")?,
        issuer: read_jwt_field("issuer")?.to_owned(),
        audience: read_jwt_field("audience")?.to_owned(),
        audience_claim: spec.text("audience_claim")?.unwrap_or("aud").to_owned(),
    })
}

fn cache_for(spec: &Spec<'_>) -> Result<Duration, InvalidField> {
    let is_uncached = spec.fields().get("cache_for").and_then(Json::as_str) == Some("0s");
    let cache_for = if is_uncached {
        Duration::ZERO
    } else {
        spec.duration("cache_for")?.unwrap_or(CACHE_DEFAULT)
    };
    if cache_for > CACHE_MAX {
        return Err(spec.error("cache_for", "must be at most `1h`"));
    }
    Ok(cache_for)
}
