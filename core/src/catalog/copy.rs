//! All resources, as a node holds them in memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{
    built_in,
    configuration::{self, Reach},
    group::Group,
    kind::{Kind, Name},
    versions,
};
use crate::{
    json::{self, DEPTH_MAX, Json, JsonError, JsonLimits, Members},
    shared_map::SharedMap,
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

/// The resources of one kind.
pub type Resources = SharedMap<Name, Arc<Resource>>;

type Key = (Kind, Name);

/// A copy of all resources. A clone is a cheap snapshot.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    kinds: BTreeMap<Kind, Resources>,
    /// Pairs of a resource and another one that needs it. `None` is never stored: it is where a lookup starts.
    needed_by: SharedMap<(Key, Option<Key>), ()>,
    /// The groups that have a query.
    pub(super) dynamic_groups: Resources,
    /// Pairs of a parent group, which may be missing, and its child. `None` is never stored: it is where a lookup starts.
    children: SharedMap<(Name, Option<Name>), ()>,
    /// The type and the site of each configuration.
    pub(super) reaches: SharedMap<Name, Reach>,
    resources: usize,
    /// Counted, because every change of a device asks whether there are any.
    pub(super) groups_with_policies: usize,
    /// The policies and templates for which [`super::may_attach`] holds.
    pub(super) attaching: usize,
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
        self.kinds.get(&kind)?.get(name)
    }

    /// The resources of a kind in the order of their names, after one of them.
    pub fn list(
        &self,
        kind: Kind,
        after: Option<&Name>,
    ) -> impl Iterator<Item = (&Name, &Arc<Resource>)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let made = self.kinds.get(&kind).map(|made| made.after(after));
        let made = made.into_iter().flatten();
        let built_in = built_in::of(kind).into_iter();
        let built_in = built_in.flat_map(move |all| all.range::<Name, _>((from, Bound::Unbounded)));
        built_in::overlaid(made, built_in)
    }

    /// A snapshot of the resources of a kind, without those that are built in.
    pub fn snapshot(&self, kind: Kind) -> Resources {
        self.kinds.get(&kind).cloned().unwrap_or_default()
    }

    /// The names of the resources of a kind that were created, changed or deleted since an earlier clone of the catalog.
    pub fn changed_since(&self, earlier: &Self, kind: Kind) -> BTreeSet<Name> {
        self.snapshot(kind).changed_since(&earlier.snapshot(kind))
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
        let resource = resource.map(Arc::new);
        let entries = self.kinds.entry(kind).or_default();
        if let Some(before) = entries.set(name, resource.clone()) {
            self.index((kind, name), &before, false);
        }
        if let Some(resource) = resource {
            self.index((kind, name), &resource, true);
        }
    }

    /// Adds a resource to the counters and indexes, or removes it from them.
    fn index(&mut self, (kind, name): (Kind, &Name), resource: &Arc<Resource>, is_added: bool) {
        let count = |counter: &mut usize, by: usize| {
            *counter = if is_added {
                *counter + by
            } else {
                *counter - by
            };
        };
        count(&mut self.resources, 1);
        count(&mut self.bytes, weight(name, resource));
        count(
            &mut self.attaching,
            versions::attaches(kind, resource).into(),
        );
        for used in uses(kind, name, resource) {
            let pair = (used, Some((kind, name.clone())));
            self.needed_by.set(&pair, is_added.then_some(()));
        }
        if kind == Kind::Group {
            let group = Group::of(resource);
            let has_policies = !group.policies.is_empty();
            count(&mut self.groups_with_policies, has_policies.into());
            if let Some(parent) = &group.parent {
                let pair = (parent.clone(), Some(name.clone()));
                self.children.set(&pair, is_added.then_some(()));
            }
            let is_dynamic = is_added && group.query.is_some();
            self.dynamic_groups
                .set(name, is_dynamic.then(|| Arc::clone(resource)));
        } else if kind == Kind::Configuration {
            let reach = is_added.then(|| configuration::reach(&resource.members()));
            self.reaches.set(name, reach);
        }
    }

    /// The groups whose parent is this group.
    pub(super) fn children_of(&self, group: &Name) -> Vec<Name> {
        let start = (group.clone(), None);
        let pairs = self.children.after(Some(&start));
        let pairs = pairs.take_while(|((parent, _), ())| parent == group);
        pairs.filter_map(|((_, child), ())| child.clone()).collect()
    }

    /// The resources that are invalid without this one.
    pub fn users(&self, kind: Kind, name: &Name) -> impl Iterator<Item = (Kind, &Name)> {
        let start = ((kind, name.clone()), None);
        let pairs = self.needed_by.after(Some(&start));
        let pairs = pairs.take_while(move |((used, _), ())| *used == start.0);
        pairs.filter_map(|((_, user), ())| user.as_ref().map(|(kind, name)| (*kind, name)))
    }
}

/// What a resource needs. What an earlier release let in may not fit the rules of today, and then protects nothing.
fn uses(kind: Kind, name: &Name, resource: &Resource) -> Vec<Key> {
    if kind.needs().is_empty() {
        return Vec::new();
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
