//! Selects and converts the cloud resources that are mirrored to a site.

use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::{Change, Conditions, Verb};
use crate::{
    configurations::Configuration,
    ids::Name,
    json::Json,
    resource::{Catalog, Kind, Resource, STATUS_FIELD},
};

pub use crate::resource::CLOUD_AUTHOR;

/// The kinds that are mirrored to sites. None has a secret.
const KINDS: [&str; 8] = [
    "site",
    "policy",
    "group",
    "type",
    "configuration",
    "command",
    "stream",
    "profile",
];

/// Returns the kinds that are mirrored to sites.
pub fn kinds() -> impl Iterator<Item = Kind> {
    let kinds = KINDS.into_iter().filter_map(Kind::parse);
    kinds.filter(|kind| kind.secret_fields().is_empty())
}

/// Returns a hash that changes with any resource that a site may receive. Login sessions do not
/// affect it.
pub fn catalog_digest(catalog: &Catalog) -> u64 {
    let mut digest = Xxh3::new();
    for kind in kinds().chain([Kind::Authority]) {
        for (_, resource) in catalog.list(kind, None) {
            digest.update(&resource.revision.to_le_bytes());
            digest.update(&resource.changed_at.millis().to_le_bytes());
        }
    }
    digest.digest()
}

/// Whether a resource of the cloud is for a site.
pub fn applies_to_site(site: &str, kind: Kind, name: &Name, resource: &Resource) -> bool {
    if kind == Kind::Site {
        name.as_str() == site
    } else if kind == Kind::Configuration {
        Configuration::from_resource(resource)
            .is_some_and(|candidate| candidate.site.is_none_or(|target_site| target_site == site))
    } else {
        // Built-in resources have revision 0 and already exist at the site.
        resource.revision > 0 && kinds().any(|candidate| candidate == kind)
    }
}

/// Returns the mirrored part of a spec. Policy versions and the sinks of streams are local to each
/// cluster.
pub fn spec(kind: Kind, resource: &Resource) -> String {
    if kind == Kind::Policy {
        return kind.redact(&resource.spec).into_owned();
    }
    if kind != Kind::Stream {
        return resource.spec.clone();
    }
    let mut fields = resource.fields();
    fields.remove("sinks");
    Json::Object(fields).to_text()
}

/// Hashes the mirrored part of a spec, so that both sides can compare it.
pub fn fingerprint(kind: Kind, resource: &Resource) -> u64 {
    xxh3_64(spec(kind, resource).as_bytes())
}

/// Builds the change that replaces a site's resource with the cloud's.
pub fn change(kind: Kind, name: Name, spec: String, current: Option<&Resource>) -> Change {
    let sinks = current.filter(|_| kind == Kind::Stream);
    let sinks = sinks.and_then(|current| current.fields().remove("sinks"));
    let verb = match (sinks, crate::json::members(&spec)) {
        _ if kind == Kind::Policy => Verb::Replace(spec),
        (Some(sinks), Ok(mut fields)) => {
            fields.insert("sinks", sinks);
            Verb::Mirror(Json::Object(fields).to_text())
        },
        _ => Verb::Mirror(spec),
    };

    Change {
        kind,
        name,
        verb,
        conditions: Conditions::default(),
        caller: CLOUD_AUTHOR.to_owned(),
    }
}

pub fn strip_status(spec: &str) -> String {
    let mut fields = crate::json::members(spec).unwrap_or_default();
    fields.remove(STATUS_FIELD);
    Json::Object(fields).to_text()
}
