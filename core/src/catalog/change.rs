//! From a wish to the resource that it makes.
//!
//! Laws: a refused change changes nothing; the same change again is no change; what another resource needs stays.

use serde::{Deserialize, Serialize};

use super::{administrators, dependents, limits, secret, status};
use crate::{
    alerts, configurations, groups,
    ids::Name,
    json::{self, Json, Members, members, merged},
    policy::{self, Revise, Subject, versions},
    provisioning::{Authority, template_versions},
    resource::{self, Catalog, Fault, Kind, Rejected, Resource, Use, built_in},
    rollouts::{self, Steer},
    time::Timestamp,
};

/// Marks a forced deletion in [`Conditions::differs`]. No resource reaches this revision. Release 0.2 cannot decode a new field,
/// but it ignores a condition that always holds.
const FORCED: u64 = u64::MAX;

/// What is to become of a resource. The order is part of the format between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verb {
    /// Make it with this spec, if there is none.
    Create(String),
    /// Give it this spec, whether there is one or not.
    Replace(String),
    /// Merge this patch into its spec (RFC 7396).
    Merge(String),
    /// Take it away.
    Delete,
    /// Make it with this spec, if there is none of its kind that does the same.
    Found(String),
    /// Do this to a policy and its versions.
    Revise(Revise),
    /// Do this to a rollout.
    Steer(Steer),
    /// Store this as another cluster does, with its status. What it needs may be missing here.
    Mirror(String),
}

/// Revisions that a condition names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Tags {
    /// Whatever there is.
    Any,
    /// One of these.
    OneOf(Vec<u64>),
}

impl Tags {
    fn names(&self, revision: Option<u64>) -> bool {
        match self {
            Self::Any => revision.is_some(),
            Self::OneOf(revisions) => revision.is_some_and(|one| revisions.contains(&one)),
        }
    }
}

/// When a change is wanted at all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions {
    /// Only if the resource has such a revision.
    pub matches: Option<Tags>,
    /// Only if it has none of them.
    pub differs: Option<Tags>,
}

impl Conditions {
    /// The same conditions for a deletion that ignores dependents.
    #[must_use]
    pub fn forced(mut self) -> Self {
        if let Tags::OneOf(revisions) = self.differs.get_or_insert(Tags::OneOf(Vec::new())) {
            revisions.push(FORCED);
        }
        self
    }

    pub(super) fn is_forced(&self) -> bool {
        matches!(&self.differs, Some(Tags::OneOf(revisions)) if revisions.contains(&FORCED))
    }
}

/// A change that is asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Of what.
    pub kind: Kind,
    /// Of which one.
    pub name: Name,
    /// What is to become of it.
    pub verb: Verb,
    /// When.
    pub conditions: Conditions,
    /// Who asks.
    pub by: String,
}

/// What a change did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// There is one now, of this revision.
    Created(u64),
    /// It is another one now, of this revision.
    Changed(u64),
    /// It was so already, since this revision.
    Unchanged(u64),
    /// There is none any more, since this revision of the catalog.
    Deleted(u64),
}

impl Outcome {
    /// The revision that has it.
    pub const fn revision(self) -> u64 {
        match self {
            Self::Created(revision)
            | Self::Changed(revision)
            | Self::Unchanged(revision)
            | Self::Deleted(revision) => revision,
        }
    }
}

/// What a change comes to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Nothing is to be stored: it is so already, since this revision.
    Keep(u64),
    /// To be stored in the place of what there is.
    Put(Resource),
    /// To be removed.
    Delete,
}

/// Decides a change on all resources as of now. What is stored gets `revision` and `now`.
pub fn decide(
    catalog: &Catalog,
    change: &Change,
    revision: u64,
    now: Timestamp,
) -> Result<Decision, Rejected> {
    let decision = propose(catalog, change, revision, now)?;
    administrators::check(catalog, change, &decision)?;
    Ok(decision)
}

fn propose(
    catalog: &Catalog,
    change: &Change,
    revision: u64,
    now: Timestamp,
) -> Result<Decision, Rejected> {
    let (kind, name) = (change.kind, &change.name);
    let current = catalog.get(kind, name);
    let not_found = || Rejected::NotFound(kind, name.clone());
    if is_in_the_way(catalog, change) {
        return Err(Rejected::Exists(kind, name.clone()));
    }
    let is_gone = current.is_none() && change.conditions.matches.is_none();
    if is_gone && matches!(change.verb, Verb::Merge(_) | Verb::Delete | Verb::Revise(_)) {
        return Err(not_found());
    }
    check_conditions(&change.conditions, current.map(|one| one.revision))?;
    let before = current.map(|current| said_of(kind, current));
    let (mut wanted, said) = match &change.verb {
        Verb::Create(spec) | Verb::Replace(spec) | Verb::Found(spec) => {
            let said = read(spec)?;
            (merged(&Members::default(), &said), said)
        },
        Verb::Merge(patch) => {
            let said = read(patch)?;
            let wanted = merged(before.as_ref().ok_or_else(not_found)?, &said);
            (wanted, said)
        },
        Verb::Delete => return check_deletion(catalog, change, now).map(|()| Decision::Delete),
        Verb::Steer(steer) => {
            let wanted = rollouts::spec::steered(catalog, (kind, name), &change.by, steer, now)?;
            return stored(catalog, change, wanted, (revision, now));
        },
        Verb::Mirror(spec) => {
            return stored(catalog, change, mirrored(change, spec)?, (revision, now));
        },
        Verb::Revise(how) => {
            let current = current.ok_or_else(not_found)?;
            let wanted = revised(catalog, change, current, (how, now))?;
            return stored(catalog, change, wanted, (revision, now));
        },
    };
    secret::keep(kind, before.as_ref(), &said, &mut wanted);
    configurations::spec::keep(kind, before.as_ref(), &said, &mut wanted)?;
    template_versions::keep(kind, before.as_ref(), &said, &mut wanted);
    rollouts::spec::keep(kind, &said, &mut wanted);
    check(catalog, kind, name, &wanted)?;
    if kind == Kind::Policy {
        wanted = versions::replaced(current.map(AsRef::as_ref), wanted, now);
    }
    status::attach(catalog, change, &mut wanted, (revision, now))?;
    stored(catalog, change, wanted, (revision, now))
}

/// Whether a change makes what is there already.
fn is_in_the_way(catalog: &Catalog, change: &Change) -> bool {
    let (kind, name) = (change.kind, &change.name);
    match &change.verb {
        Verb::Create(_) => catalog.made(kind, name).is_some(),
        Verb::Found(_) => catalog.get(kind, name).is_some() || is_founded(catalog, kind),
        Verb::Replace(_)
        | Verb::Merge(_)
        | Verb::Delete
        | Verb::Revise(_)
        | Verb::Steer(_)
        | Verb::Mirror(_) => false,
    }
}

/// Checks a spec by itself, and beside the other resources.
fn check(catalog: &Catalog, kind: Kind, name: &Name, wanted: &Members) -> Result<(), Rejected> {
    let uses = kind.check(name, wanted).map_err(Rejected::Invalid)?;
    let stored = catalog.get(kind, name).map(AsRef::as_ref);
    dependents::check_queries(kind, stored, wanted).map_err(Rejected::Invalid)?;
    check_uses(catalog, kind, &uses)?;
    check_users(catalog, kind, name, wanted)?;
    alerts::rule_spec::check_named(catalog, kind, wanted).map_err(Rejected::Invalid)?;
    if kind == Kind::Group {
        groups::spec::check_place(catalog, name, wanted).map_err(Rejected::Invalid)?;
    }
    Ok(())
}

/// A spec of another cluster, if this release can read it.
fn mirrored(change: &Change, spec: &str) -> Result<Members, Rejected> {
    let wanted = read(spec)?;
    let mut said = wanted.clone();
    said.remove(resource::STATUS);
    let checked = change.kind.check(&change.name, &said);
    checked.map(|_uses| wanted).map_err(Rejected::Invalid)
}

/// What people said of a resource, without what is counted beside it.
fn said_of(kind: Kind, resource: &Resource) -> Members {
    let stored = resource.said();
    if kind == Kind::Policy {
        versions::document(&stored)
    } else {
        stored
    }
}

/// What becomes of a policy and its versions.
fn revised(
    catalog: &Catalog,
    change: &Change,
    current: &Resource,
    (how, now): (&Revise, Timestamp),
) -> Result<Members, Rejected> {
    let (kind, name) = (change.kind, &change.name);
    if kind != Kind::Policy {
        let detail = format!("a {kind} has no versions");
        return Err(Rejected::Invalid(Fault::new("/spec", detail)));
    }
    let wanted = versions::revised(name, current, how, now)?;
    check_users(catalog, kind, name, &versions::document(&wanted))?;
    Ok(wanted)
}

/// What it comes to that a resource is to be so.
fn stored(
    catalog: &Catalog,
    change: &Change,
    wanted: Members,
    (revision, now): (u64, Timestamp),
) -> Result<Decision, Rejected> {
    let (kind, name) = (change.kind, &change.name);
    let mut spec = String::new();
    json::write_value(&mut spec, &Json::Object(wanted));
    if let Some(current) = catalog.get(kind, name)
        && current.spec == spec
    {
        return Ok(Decision::Keep(current.revision));
    }
    let resource = Resource {
        spec,
        revision,
        changed_at: now,
        changed_by: change.by.clone(),
    };
    // A status has a bound of its own, and a full catalog must not keep anybody from stopping a rollout.
    if !matches!(change.verb, Verb::Steer(_)) {
        limits::check(catalog, kind, name, &resource)?;
    }
    Ok(Decision::Put(resource))
}

/// Whether there is one that does what the first of its kind is for. Authorities of others may be there before a cluster has
/// its own.
fn is_founded(catalog: &Catalog, kind: Kind) -> bool {
    let signs = |one: &Resource| Authority::of(one).is_some_and(|one| one.signs_for_all());
    let mut all = catalog.list(kind, None);
    all.any(|(_, one)| kind != Kind::Authority || signs(one))
}

fn check_conditions(conditions: &Conditions, current: Option<u64>) -> Result<(), Rejected> {
    let Conditions { matches, differs } = conditions;
    let holds = matches.as_ref().is_none_or(|tags| tags.names(current))
        && !differs.as_ref().is_some_and(|tags| tags.names(current));
    if holds {
        Ok(())
    } else {
        Err(Rejected::Condition { current })
    }
}

fn read(spec: &str) -> Result<Members, Rejected> {
    members(spec).map_err(|error| Rejected::Invalid(Fault::new("/spec", error.to_string())))
}

/// A built-in resource returns when the resource that replaced it is deleted, so no dependent loses it.
fn check_deletion(catalog: &Catalog, change: &Change, now: Timestamp) -> Result<(), Rejected> {
    let (kind, name) = (change.kind, &change.name);
    if built_in::of(kind).is_some_and(|all| all.contains_key(name)) {
        let why = "the resource is built in and cannot be deleted: set `disabled: true` in its spec to disable it";
        let made = catalog.made(kind, name);
        return made
            .map(drop)
            .ok_or_else(|| Rejected::State(why.to_owned()));
    }
    dependents::check(catalog, change, now)
}

/// Whether what a resource needs is there and fits. Apps get the policy of a role, and devices all others.
fn check_uses(catalog: &Catalog, kind: Kind, uses: &[Use]) -> Result<(), Rejected> {
    for used in uses {
        let invalid = |detail| Rejected::Invalid(Fault::new(used.pointer.clone(), detail));
        let Some(found) = catalog.get(used.kind, &used.name) else {
            let detail = format!("there is no {} `{}`", used.kind, used.name);
            return Err(invalid(detail));
        };
        if used.kind == Kind::Policy && kind == Kind::Role {
            policy::spec::check_for(Subject::App, &said_of(used.kind, found)).map_err(|fault| {
                let detail = format!(
                    "the policy `{}` is not valid for apps: {}",
                    used.name, fault.detail
                );
                invalid(detail)
            })?;
        }
    }
    Ok(())
}

/// Whether a changed resource still fits those that need it: the policy of a role is for apps.
fn check_users(
    catalog: &Catalog,
    kind: Kind,
    name: &Name,
    wanted: &Members,
) -> Result<(), Rejected> {
    let mut users = catalog
        .users(kind, name)
        .take_while(|_| kind == Kind::Policy);
    match users.find(|(kind, _)| *kind == Kind::Role) {
        Some((user, whose)) => policy::spec::check_for(Subject::App, wanted).map_err(|fault| {
            let detail = format!("{}; the {user} `{whose}` uses it for apps", fault.detail);
            Rejected::Invalid(Fault::new(fault.pointer, detail))
        }),
        None => Ok(()),
    }
}
