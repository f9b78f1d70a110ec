//! External authentication: the `authorizer` resource, and the responses of its three dialects.

mod acl;
mod decision;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub use self::decision::Decision;
use crate::{
    ids::Name,
    json::Json,
    resource::{InvalidField, Kind, Resource, ResourceRef, Spec},
};

pub(crate) const AUTHORIZERS_MAX: usize = 100;
const CACHE_DEFAULT: Duration = Duration::from_mins(1);
const CACHE_MAX: Duration = Duration::from_hours(1);
const PEM_BYTES_MAX: usize = 16 << 10;
const COMMON_FIELDS: [&str; 8] = [
    "description",
    "type",
    "url",
    "ca",
    "authorization",
    "clients",
    "cache_for",
    "disabled",
];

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
pub struct Authorizer {
    pub dialect: Dialect,
    pub url: String,
    pub ca: Option<String>,
    /// The `Authorization` header of requests to `url`.
    pub authorization: Option<String>,
    /// The authorizer vouches for the client ID, which is a device ID.
    pub is_for_devices: bool,
    pub is_disabled: bool,
    pub cache_for: Duration,
    /// Applies if the response has no permissions.
    pub policy: Option<Name>,
    /// The parameter that holds the client's token.
    pub token_key: Option<String>,
    /// RSA public keys (PEM). If there are any, one of them must have signed the token.
    pub signing_keys: Vec<String>,
    pub issuer: String,
    pub audience: String,
}

impl Authorizer {
    pub fn from_resource(resource: &Resource) -> Option<Self> {
        read(&Spec::new(&resource.fields())).ok()
    }
}

pub(crate) fn check(spec: &Spec<'_>) -> Result<Vec<ResourceRef>, InvalidField> {
    let policy = read(spec)?.policy.map(|name| ResourceRef {
        kind: Kind::Policy,
        name,
        pointer: spec.pointer("policy"),
    });
    Ok(policy.into_iter().collect())
}

fn read(spec: &Spec<'_>) -> Result<Authorizer, InvalidField> {
    let specific: &[&str] = &["token_key", "signing_keys", "policy", "issuer", "audience"];
    spec.deny_unknown_fields(&[&COMMON_FIELDS, specific].concat())?;
    let dialects = [
        ("aws", Dialect::Aws),
        ("http", Dialect::Http),
        ("jwt", Dialect::Jwt),
    ];
    let dialect = spec.required("type", |spec, field| spec.choice(field, &dialects))?;
    let own: &[&str] = match dialect {
        Dialect::Aws => &["token_key", "signing_keys"],
        Dialect::Http => &["policy"],
        Dialect::Jwt => &["policy", "issuer", "audience"],
    };
    spec.deny_unknown_fields(&[&COMMON_FIELDS, own].concat())?;
    spec.text("description")?;
    let claim = |field| {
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
    Ok(Authorizer {
        dialect,
        url: spec.required("url", Spec::text)?.to_owned(),
        ca: spec.text_up_to("ca", PEM_BYTES_MAX)?.map(str::to_owned),
        authorization: spec.secret("authorization")?.map(str::to_owned),
        is_for_devices: spec
            .choice("clients", &[("apps", false), ("devices", true)])?
            .unwrap_or_default(),
        is_disabled: spec.flag("disabled")?,
        cache_for: cache_for(spec)?,
        policy: spec.name("policy")?,
        token_key,
        signing_keys,
        issuer: claim("issuer")?.to_owned(),
        audience: claim("audience")?.to_owned(),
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
