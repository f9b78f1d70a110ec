//! All resources, as a node holds them in memory.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{
    built_in,
    group::Group,
    kind::{Kind, Name},
};
use crate::{
    json::{self, DEPTH_MAX, Json, JsonError, JsonLimits, Members},
    time::Timestamp,
};

/// Longest spec, as JSON without blanks.
pub const SPEC_BYTES_MAX: usize = 64 << 10;
/// Most resources of all kinds together: every node holds them.
pub const RESOURCES_MAX: usize = 20_000;
/// Most bytes of all names and specs together.
pub const BYTES_MAX: usize = 64 << 20;

/// What is stored under a kind and a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resource {
    /// A JSON object without blanks, its members sorted.
    pub spec: String,
    /// The number of the change that made it. Numbers rise over the whole catalog, so that none is ever used again.
    pub revision: u64,
    /// When that was.
    pub changed_at: Timestamp,
    /// Who did it.
    pub changed_by: String,
}

impl Resource {
    /// The spec, to be read.
    pub(crate) fn members(&self) -> Members {
        members(&self.spec).unwrap_or_default()
    }
}

/// The members of a spec. Its length is for whoever stores it to bound.
pub fn members(spec: &str) -> Result<Members, JsonError> {
    let limits = JsonLimits {
        bytes: usize::MAX,
        nodes: usize::MAX,
        key_bytes: usize::MAX,
        depth: DEPTH_MAX,
        wide_numbers: true,
        repeated_keys: false,
    };
    match json::read(spec.as_bytes(), &limits)? {
        Json::Object(members) => Ok(members),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::Text(_) | Json::Array(_) => {
            Err(JsonError::Syntax("must be an object".to_owned()))
        },
    }
}

/// A resource, and what it needs.
#[derive(Clone, Debug)]
struct Entry {
    resource: Arc<Resource>,
    uses: Box<[(Kind, Name)]>,
}

/// A copy of all resources.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    kinds: BTreeMap<Kind, BTreeMap<Name, Entry>>,
    resources: usize,
    /// Counted, because every change of a device asks whether there are any.
    pub(super) groups_with_policies: usize,
    bytes: usize,
}

impl Catalog {
    /// One resource, be it built in.
    pub fn get(&self, kind: Kind, name: &Name) -> Option<&Arc<Resource>> {
        self.made(kind, name)
            .or_else(|| built_in::of(kind)?.get(name))
    }

    /// One resource that somebody made.
    pub(super) fn made(&self, kind: Kind, name: &Name) -> Option<&Arc<Resource>> {
        let entry = self.kinds.get(&kind)?.get(name)?;
        Some(&entry.resource)
    }

    /// The resources of a kind in the order of their names, after one of them.
    pub fn list(
        &self,
        kind: Kind,
        after: Option<&Name>,
    ) -> impl Iterator<Item = (&Name, &Arc<Resource>)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let entries = self.kinds.get(&kind).into_iter();
        let made = entries
            .flat_map(move |entries| entries.range::<Name, _>((from, Bound::Unbounded)))
            .map(|(name, entry)| (name, &entry.resource));
        let built_in = built_in::of(kind).into_iter();
        let built_in = built_in.flat_map(move |all| all.range::<Name, _>((from, Bound::Unbounded)));
        built_in::overlaid(made, built_in)
    }

    /// How many resources there are.
    pub fn len(&self) -> usize {
        self.resources
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.resources == 0
    }

    /// Bytes of all names and specs.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes a resource as it is from now on; `None` if there is none any more.
    pub fn put(&mut self, kind: Kind, name: &Name, resource: Option<Resource>) {
        let has_policies =
            |one: &Resource| kind == Kind::Group && !Group::of(one).policies.is_empty();
        let entries = self.kinds.entry(kind).or_default();
        let before = match resource {
            Some(resource) => {
                self.resources += 1;
                self.groups_with_policies += usize::from(has_policies(&resource));
                self.bytes += weight(name, &resource);
                let entry = Entry {
                    uses: uses(kind, name, &resource),
                    resource: Arc::new(resource),
                };
                entries.insert(name.clone(), entry)
            },
            None => entries.remove(name),
        };
        if let Some(before) = before {
            self.resources -= 1;
            self.groups_with_policies -= usize::from(has_policies(&before.resource));
            self.bytes -= weight(name, &before.resource);
        }
    }

    /// The resources that need this one.
    pub fn users(&self, kind: Kind, name: &Name) -> impl Iterator<Item = (Kind, &Name)> {
        let all = self.kinds.iter();
        let all = all.filter(move |(other, _)| other.needs().contains(&kind));
        let all = all.flat_map(|(kind, entries)| entries.iter().map(|entry| (*kind, entry)));
        let needs = move |entry: &Entry| {
            let mut uses = entry.uses.iter();
            uses.any(|(used, other)| *used == kind && other == name)
        };
        all.filter(move |(_, (_, entry))| needs(entry))
            .map(|(kind, (name, _))| (kind, name))
    }
}

/// What a resource needs. What an earlier release let in may not fit the rules of today, and then protects nothing.
fn uses(kind: Kind, name: &Name, resource: &Resource) -> Box<[(Kind, Name)]> {
    if kind.needs().is_empty() {
        return Box::default();
    }
    let uses = kind.check(name, &resource.members()).unwrap_or_default();
    uses.into_iter()
        .map(|used| (used.kind, used.name))
        .collect()
}

/// What a resource counts for in [`BYTES_MAX`].
pub(super) fn weight(name: &Name, resource: &Resource) -> usize {
    name.as_str().len() + resource.spec.len()
}
