//! Which resources of the cloud a site gets, and in which form.

use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::{Change, Conditions, Verb};
use crate::{
    configurations::Configuration,
    ids::Name,
    json::Json,
    resource::{Catalog, Kind, Resource, STATUS},
};

/// Who is said to have changed a resource that came from the cloud. No user can be called so.
pub const BY: &str = "$cloud";

/// The kinds that go down, as documents call them. None has a secret.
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

/// The kinds that go down.
pub fn kinds() -> impl Iterator<Item = Kind> {
    let kinds = KINDS.into_iter().filter_map(Kind::parse);
    kinds.filter(|kind| kind.secrets().is_empty())
}

/// Changes whenever something does that a site may get. Sessions of people, which come and go, leave it as it is.
pub fn edition(catalog: &Catalog) -> u64 {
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
pub fn is_for(site: &str, (kind, name): (Kind, &Name), resource: &Resource) -> bool {
    if kind == Kind::Site {
        name.as_str() == site
    } else if kind == Kind::Configuration {
        Configuration::of(resource).is_some_and(|one| one.site.is_none_or(|only| only == site))
    } else {
        // What is built in has no revision, and is at the site as well.
        resource.revision > 0 && kinds().any(|one| one == kind)
    }
}

/// What both ends have the same of a resource. Versions of policies and the sinks of streams are each cluster's own.
pub fn spec(kind: Kind, resource: &Resource) -> String {
    if kind == Kind::Policy {
        return kind.shown(&resource.spec).into_owned();
    }
    if kind != Kind::Stream {
        return resource.spec.clone();
    }
    let mut members = resource.members();
    members.remove("sinks");
    Json::Object(members).to_text()
}

/// Tells whether two ends have the same of a resource.
pub fn fingerprint(kind: Kind, resource: &Resource) -> u64 {
    xxh3_64(spec(kind, resource).as_bytes())
}

/// The change that gives a site a resource of the cloud, in the place of the one that it has.
pub fn change((kind, name): (Kind, Name), spec: String, current: Option<&Resource>) -> Change {
    let sinks = current.filter(|_| kind == Kind::Stream);
    let sinks = sinks.and_then(|current| current.members().remove("sinks"));
    let verb = match (sinks, crate::json::members(&spec)) {
        _ if kind == Kind::Policy => Verb::Replace(spec),
        (Some(sinks), Ok(mut members)) => {
            members.insert("sinks", sinks);
            Verb::Mirror(Json::Object(members).to_text())
        },
        _ => Verb::Mirror(spec),
    };
    Change {
        kind,
        name,
        verb,
        conditions: Conditions::default(),
        by: BY.to_owned(),
    }
}

/// A spec as people would write it.
pub fn said(spec: &str) -> String {
    let mut members = crate::json::members(spec).unwrap_or_default();
    members.remove(STATUS);
    Json::Object(members).to_text()
}
