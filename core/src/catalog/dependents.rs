//! References between resources, and protection from deletion.

use std::collections::BTreeSet;

use super::{change::Change, mirror};
use crate::{
    alerts::Silence,
    ids::Name,
    json::{Json, JsonObject, members},
    query::{EndUserScope, Field, Query},
    resource::{Catalog, ChangeError, InvalidField, Kind, Resource},
    time::Timestamp,
    users::user,
};

/// Maximum number of dependents listed in an error.
pub const DEPENDENTS_MAX: usize = 100;

/// The target of a reference in a spec.
#[derive(Clone, Copy)]
enum Target {
    /// The resource of this kind and name.
    Named(Kind),
    /// A stream, or a profile as `profile:NAME`.
    Stream,
    /// The groups, sites and types in a device query.
    Query,
}

/// The references that may name a missing resource: the kind of the spec, the path in it, and the target. A path passes through
/// lists, and `*` stands for every field. All other references are in [`Catalog::required_by`].
const REFERENCES: [(Kind, &str, Target); 25] = [
    (Kind::Artifact, "device_types", Target::Named(Kind::Type)),
    (Kind::Group, "parent", Target::Named(Kind::Group)),
    (Kind::Group, "query", Target::Query),
    (Kind::Role, "devices", Target::Query),
    (Kind::Token, "devices", Target::Query),
    (
        Kind::Template,
        "document.Resources.*.Properties.ThingGroups",
        Target::Named(Kind::Group),
    ),
    (
        Kind::Template,
        "document.Resources.*.Properties.ThingTypeName",
        Target::Named(Kind::Type),
    ),
    (Kind::Configuration, "site", Target::Named(Kind::Site)),
    (Kind::Configuration, "type", Target::Named(Kind::Type)),
    (Kind::Rollout, "targets.query", Target::Query),
    (Kind::Rollout, "targets.groups", Target::Named(Kind::Group)),
    (
        Kind::Rollout,
        "action.configuration.name",
        Target::Named(Kind::Configuration),
    ),
    (
        Kind::Rollout,
        "action.command.name",
        Target::Named(Kind::Command),
    ),
    (
        Kind::Rollout,
        "action.edit.groups",
        Target::Named(Kind::Group),
    ),
    (Kind::Rollout, "action.edit.site", Target::Named(Kind::Site)),
    (Kind::Rollout, "action.edit.type", Target::Named(Kind::Type)),
    (
        Kind::Rollout,
        "stages.gate.alerts",
        Target::Named(Kind::AlertRule),
    ),
    (Kind::Rollout, "stages.gate.offline.query", Target::Query),
    (Kind::Sink, "streams", Target::Stream),
    (Kind::AlertRule, "devices", Target::Query),
    (Kind::AlertRule, "match", Target::Query),
    (Kind::AlertRule, "stream", Target::Stream),
    (Kind::Silence, "rule", Target::Named(Kind::AlertRule)),
    (Kind::Silence, "devices", Target::Query),
    (Kind::Profile, "type", Target::Named(Kind::Type)),
];

impl Target {
    fn can_be(self, kind: Kind) -> bool {
        match self {
            Self::Named(target_kind) => target_kind == kind,
            Self::Stream => matches!(kind, Kind::Stream | Kind::Profile),
            Self::Query => query_field(kind).is_some(),
        }
    }

    fn refers_to(self, text: &str, kind: Kind, name: &Name) -> bool {
        match self {
            Self::Stream if kind == Kind::Profile => {
                text.strip_prefix("profile:") == Some(name.as_str())
            },
            Self::Named(_) | Self::Stream => text == name.as_str(),
            Self::Query => {
                let query = Query::parse_stored(&EndUserScope::without_variable(text)).ok();
                let query_and_field = query.zip(query_field(kind));
                query_and_field
                    .is_some_and(|(query, field)| query.selects_value(&field, name.as_str()))
            },
        }
    }
}

fn query_field(kind: Kind) -> Option<Field> {
    let fields = [
        (Kind::Group, Field::Group),
        (Kind::Site, Field::Site),
        (Kind::Type, Field::Type),
    ];
    fields
        .into_iter()
        .find_map(|(field_kind, field)| (field_kind == kind).then_some(field))
}

/// Returns the path of the first device query in a spec that passes a test.
pub(super) fn find_query(
    kind: Kind,
    spec: &Json,
    mut predicate: impl FnMut(&str) -> bool,
) -> Option<&'static str> {
    REFERENCES
        .into_iter()
        .filter(|(spec_kind, _, target)| *spec_kind == kind && matches!(target, Target::Query))
        .map(|(_, path, _)| path)
        .find(|path| any_text(spec, path, &mut predicate))
}

/// Whether a text at a path passes a test.
fn any_text(value: &Json, path: &str, predicate: &mut dyn FnMut(&str) -> bool) -> bool {
    let (segment, rest) = path.split_once('.').unwrap_or((path, ""));
    match value {
        Json::Array(items) => items.iter().any(|item| any_text(item, path, predicate)),
        Json::Object(fields) => fields.iter().any(|(field, value)| {
            (segment == "*" || segment == field.as_ref()) && any_text(value, rest, predicate)
        }),
        Json::Text(text) if path.is_empty() => predicate(text),
        // The document of a template can be a JSON string.
        Json::Text(text) => {
            members(text).is_ok_and(|inner| any_text(&Json::Object(inner), path, predicate))
        },
        Json::Null | Json::Bool(_) | Json::Number(_) => false,
    }
}

/// Whether a device query in a spec passes a test.
pub(crate) fn any_query(
    kind: Kind,
    spec: &JsonObject,
    predicate: &mut dyn FnMut(&str) -> bool,
) -> bool {
    REFERENCES.into_iter().any(|(source_kind, path, target)| {
        source_kind == kind
            && matches!(target, Target::Query)
            && any_text(&Json::Object(spec.clone()), path, predicate)
    })
}

impl Catalog {
    /// The resources that refer to this one, by name or inside a query. Finished rollouts and expired silences do not count. Nor
    /// do the tokens and sessions of a user, which are deleted with the user.
    pub fn dependents(&self, kind: Kind, name: &Name, now: Timestamp) -> BTreeSet<(Kind, Name)> {
        let required_by = self.required_by(kind, name);
        let required_by =
            required_by.filter(|(other, _)| kind != Kind::User || !user::is_owned_kind(*other));
        let mut dependents: BTreeSet<_> = required_by
            .map(|(kind, name)| (kind, name.clone()))
            .collect();

        for (source_kind, path, target) in REFERENCES {
            if !target.can_be(kind) {
                continue;
            }
            // A substring search rules out most specs without parsing them.
            let required_substring = match target {
                Target::Query => path.rsplit('.').next().unwrap_or(path),
                Target::Named(_) | Target::Stream => name.as_str(),
            };
            let referrers = self.list(source_kind, None).filter(|(other, resource)| {
                resource.spec.contains(required_substring)
                    && any_text(&Json::Object(resource.fields()), path, &mut |text| {
                        target.refers_to(text, kind, name)
                    })
                    && !self.has_ended(source_kind, other, resource, now)
            });
            dependents.extend(referrers.map(|(other, _)| (source_kind, other.clone())));
        }

        if kind == Kind::Artifact {
            let rollouts = self.rollouts_using(name).into_iter();
            dependents.extend(rollouts.map(|rollout| (Kind::Rollout, rollout.name)));
        }
        dependents.remove(&(kind, name.clone()));
        dependents
    }

    /// The resources with a query that excludes the devices of a site. `NOT polygon:…` does so
    /// through the site's position, and widens when the site is deleted.
    pub fn queries_excluding(&self, site: &Name, now: Timestamp) -> BTreeSet<(Kind, Name)> {
        let mut excludes_site = |text: &str| {
            self.selector(text)
                .is_ok_and(|query| query.has_polygon() && query.negates_site(site.as_str()))
        };

        let mut resources = BTreeSet::new();
        for (kind, path, target) in REFERENCES {
            if matches!(target, Target::Query) {
                let matching_resources = self.list(kind, None).filter(|(name, resource)| {
                    any_text(&Json::Object(resource.fields()), path, &mut excludes_site)
                        && !self.has_ended(kind, name, resource, now)
                });
                resources.extend(matching_resources.map(|(name, _)| (kind, name.clone())));
            }
        }
        resources
    }

    fn has_ended(&self, kind: Kind, name: &Name, resource: &Resource, now: Timestamp) -> bool {
        if kind == Kind::Silence {
            return Silence::from_resource(name, resource)
                .is_some_and(|silence| silence.ends_at <= now);
        }
        kind == Kind::Rollout
            && self
                .rollout(name)
                .is_some_and(|rollout| rollout.status.state.has_ended())
    }
}

/// Applies the type checks to the queries that a change brings. A query that is already stored stays valid.
pub(super) fn check_queries(
    kind: Kind,
    stored: Option<&Resource>,
    new_spec: &JsonObject,
) -> Result<(), InvalidField> {
    for (_, path, _) in REFERENCES
        .iter()
        .filter(|(source_kind, _, target)| *source_kind == kind && matches!(target, Target::Query))
    {
        let is_stored = |text: &str| {
            stored.is_some_and(|stored| {
                any_text(&Json::Object(stored.fields()), path, &mut |old| old == text)
            })
        };

        let mut error = None;
        any_text(&Json::Object(new_spec.clone()), path, &mut |text| {
            error = Query::parse(&EndUserScope::without_variable(text))
                .err()
                .filter(|_| !is_stored(text));
            error.is_some()
        });
        if let Some(error) = error {
            return Err(InvalidField::new(
                format!("/spec/{}", path.replace('.', "/")),
                error.to_string(),
            ));
        }
    }
    Ok(())
}

/// Rejects the deletion of a resource that has dependents, unless the deletion is forced.
pub(super) fn check(catalog: &Catalog, change: &Change, now: Timestamp) -> Result<(), ChangeError> {
    if change.conditions.is_forced {
        return Ok(());
    }

    let mut dependents = catalog.dependents(change.kind, &change.name, now);
    if change.caller == mirror::CLOUD_AUTHOR {
        // The cloud has already checked its own resources.
        dependents.retain(|(kind, name)| {
            catalog
                .get(*kind, name)
                .is_some_and(|resource| resource.changed_by != mirror::CLOUD_AUTHOR)
        });
    }

    match dependents.len() {
        0 => Ok(()),
        total => Err(ChangeError::InUse {
            by: dependents.into_iter().take(DEPENDENTS_MAX).collect(),
            all: total,
        }),
    }
}
