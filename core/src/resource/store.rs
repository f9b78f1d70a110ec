//! A node's in-memory copy of the catalog.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{built_in, kind::Kind};
use crate::{
    ids::Name,
    json::{JsonObject, members},
    shared_map::SharedMap,
    time::Timestamp,
};

/// Maximum size of a spec as compact JSON.
pub const SPEC_BYTES_MAX: usize = 64 << 10;
/// Maximum number of resources of all kinds. Every node keeps them in memory.
pub const RESOURCES_MAX: usize = 20_000;
/// Maximum total size of all names and specs.
pub const BYTES_MAX: usize = 64 << 20;

/// The value stored under a kind and a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resource {
    /// A compact JSON object with sorted fields.
    pub spec: String,
    /// The revision of the last change. Revisions increase across the whole catalog and are never
    /// reused.
    pub revision: u64,
    pub changed_at: Timestamp,
    pub changed_by: String,
}

impl Resource {
    pub(crate) fn fields(&self) -> JsonObject {
        members(&self.spec).unwrap_or_default()
    }
}

/// The resources of one kind.
pub type Resources = SharedMap<Name, Arc<Resource>>;

pub(crate) type Key = (Kind, Name);

/// A copy of all resources. A clone is a cheap snapshot.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    pub(crate) by_kind: BTreeMap<Kind, Resources>,
    /// Pairs of a resource and another one that needs it. `None` is never stored: it is where a lookup starts.
    pub(crate) required_by: SharedMap<(Key, Option<Key>), ()>,
    /// The groups that have a query.
    pub(crate) dynamic_groups: Resources,
    /// Pairs of a parent group, which may be missing, and its child. `None` is never stored: it is where a lookup starts.
    pub(crate) children: SharedMap<(Name, Option<Name>), ()>,
    /// The type and the site of each configuration.
    pub(crate) configuration_scopes: SharedMap<Name, ConfigurationScope>,
    pub(crate) resource_count: usize,
    /// Counted, because every change of a device asks whether there are any.
    pub(crate) groups_with_policies: usize,
    /// The policies and templates for which `catalog::may_attach` holds.
    pub(crate) may_attach_count: usize,
    pub(crate) total_bytes: usize,
}

impl Catalog {
    /// Returns a stored or built-in resource.
    pub fn get(&self, kind: Kind, name: &Name) -> Option<&Arc<Resource>> {
        self.get_stored(kind, name)
            .or_else(|| built_in::for_kind(kind)?.get(name))
    }

    /// Returns a stored resource, ignoring built-in ones.
    pub(crate) fn get_stored(&self, kind: Kind, name: &Name) -> Option<&Arc<Resource>> {
        self.by_kind.get(&kind)?.get(name)
    }

    /// Lists the resources of a kind in name order, starting after `after`.
    pub fn list(
        &self,
        kind: Kind,
        after: Option<&Name>,
    ) -> impl Iterator<Item = (&Name, &Arc<Resource>)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let stored = self.by_kind.get(&kind).map(|stored| stored.after(after));
        let stored = stored.into_iter().flatten();
        let built_in = built_in::for_kind(kind).into_iter();
        let built_in = built_in
            .flat_map(move |resources| resources.range::<Name, _>((from, Bound::Unbounded)));
        built_in::merge_by_name(stored, built_in)
    }

    /// A snapshot of the resources of a kind, without those that are built in.
    pub fn snapshot(&self, kind: Kind) -> Resources {
        self.by_kind.get(&kind).cloned().unwrap_or_default()
    }

    /// The names of the resources of a kind that were created, changed or deleted since an earlier clone of the catalog.
    pub fn changed_since(&self, previous: &Self, kind: Kind) -> BTreeSet<Name> {
        self.snapshot(kind).changed_since(&previous.snapshot(kind))
    }

    pub fn len(&self) -> usize {
        self.resource_count
    }

    pub fn is_empty(&self) -> bool {
        self.resource_count == 0
    }

    /// Bytes of all names and specs.
    pub fn bytes(&self) -> usize {
        self.total_bytes
    }

    /// The groups whose parent is this group.
    pub(crate) fn children_of(&self, group: &Name) -> Vec<Name> {
        let start = (group.clone(), None);
        let pairs = self.children.after(Some(&start));
        let pairs = pairs.take_while(|((parent, _), ())| parent == group);
        pairs.filter_map(|((_, child), ())| child.clone()).collect()
    }

    /// The resources that are invalid without this one.
    pub fn required_by(&self, kind: Kind, name: &Name) -> impl Iterator<Item = (Kind, &Name)> {
        let start = ((kind, name.clone()), None);
        let pairs = self.required_by.after(Some(&start));
        let pairs = pairs.take_while(move |((dependency, _), ())| *dependency == start.0);
        pairs
            .filter_map(|((_, dependent), ())| dependent.as_ref().map(|(kind, name)| (*kind, name)))
    }
}

/// Returns the size that counts toward [`BYTES_MAX`].
pub(crate) fn resource_bytes(name: &Name, resource: &Resource) -> usize {
    name.as_str().len() + resource.spec.len()
}

/// The type and the site of the devices that a configuration is for. `None` stands for any.
pub(crate) type ConfigurationScope = [Option<Arc<str>>; 2];

/// The field that holds the status. Users cannot set it.
pub(crate) const STATUS_FIELD: &str = "$status";
/// The `changed_by` of a mirrored resource. It is not a valid user name.
pub const CLOUD_AUTHOR: &str = "$cloud";

impl Resource {
    /// The spec without the status.
    pub(crate) fn user_spec(&self) -> JsonObject {
        let mut spec = self.fields();
        spec.remove(STATUS_FIELD);
        spec
    }
}
