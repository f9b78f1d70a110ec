//! A group: devices that belong together, because somebody says so or because they match a query.

use std::collections::BTreeSet;

use crate::{
    device::Attributes,
    ids::Name,
    json::{self, Json, Members},
    policy::OF_DEVICES,
    query::Query,
    resource::{Catalog, Fault, Kind, Resource, Spec, Use},
};

/// Longest description (AWS: the same).
const DESCRIPTION_BYTES_MAX: usize = 2028;
/// Levels of groups below each other (AWS: the same).
const LEVELS_MAX: usize = 7;
/// Policies of one group (AWS: the same).
const POLICIES_MAX: usize = 2;
/// Groups with a query (AWS: the same): who asks for groups by a pattern asks for all that fit.
pub(crate) const WITH_QUERY_MAX: usize = 100;

/// What is known of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// Who is in it, if that is not for people to say.
    pub query: Option<Query>,
    /// The group that it belongs to.
    pub parent: Option<Name>,
    /// What its devices may do, and those of the groups below it.
    pub policies: Vec<Name>,
}

impl Group {
    /// What a stored resource says.
    pub fn of(resource: &Resource) -> Self {
        read(&Spec::new(&resource.members())).unwrap_or_default()
    }
}

pub(crate) fn check(spec: &Spec<'_>) -> Result<Vec<Use>, Fault> {
    // The policy of all devices holds whether it is defined or not.
    let policies = read(spec)?
        .policies
        .into_iter()
        .filter(|name| name.as_str() != OF_DEVICES);
    let used = |name| Use {
        kind: Kind::Policy,
        name,
        pointer: spec.pointer("policies"),
    };
    Ok(policies.map(used).collect())
}

fn read(spec: &Spec<'_>) -> Result<Group, Fault> {
    spec.only(&[
        "description",
        "query",
        "parent",
        "policies",
        "attributes",
        "tags",
    ])?;
    describe(spec)?;
    entries(spec, "attributes")?;
    let group = Group {
        query: query(spec, "query")?,
        parent: spec.name("parent")?,
        policies: spec.names("policies", POLICIES_MAX)?,
    };
    if group.query.is_some() && group.parent.is_some() {
        return Err(spec.fault("parent", "a group with a query cannot have a parent"));
    }
    if group.query.is_some() && !group.policies.is_empty() {
        return Err(spec.fault("policies", "a group with a query cannot have policies"));
    }
    Ok(group)
}

/// Checks what groups and types say of themselves for people and for AWS's tools.
pub(crate) fn describe(spec: &Spec<'_>) -> Result<(), Fault> {
    spec.text_up_to("description", DESCRIPTION_BYTES_MAX)?;
    entries(spec, "tags")
}

/// Names and their texts, which follow the rules for those of devices.
fn entries(spec: &Spec<'_>, member: &str) -> Result<(), Fault> {
    let Some(said) = spec.members().get(member) else {
        return Ok(());
    };
    let mut patch = String::new();
    let said = Members::from_iter([(member.into(), said.clone())]);
    json::write_value(&mut patch, &Json::Object(said));
    let read = Attributes::default().patched(&patch.into());
    read.map(drop)
        .map_err(|error| spec.fault(member, error.to_string()))
}

/// The query that a member holds, if it is there.
pub(crate) fn query(spec: &Spec<'_>, member: &str) -> Result<Option<Query>, Fault> {
    let text = spec.text(member)?;
    let read = |text| Query::stored(text).and_then(|query| query.without_metrics().map(|()| query));
    text.map(read)
        .transpose()
        .map_err(|error| spec.fault(member, error.to_string()))
}

/// Whether a group may stand where it wants to: below others, and never below itself.
pub(crate) fn check_place(catalog: &Catalog, name: &Name, wanted: &Members) -> Result<(), Fault> {
    let spec = Spec::new(wanted);
    let Some(parent) = spec.name("parent")? else {
        return Ok(());
    };
    let above = catalog.above(&parent);
    if parent == *name || above.contains(name) {
        return Err(spec.fault("parent", format!("`{name}` would be its own ancestor")));
    }
    // Itself and its parent are two more.
    if above.len() + 2 > LEVELS_MAX {
        let detail = format!("groups can be nested at most {LEVELS_MAX} levels deep");
        return Err(spec.fault("parent", detail));
    }
    Ok(())
}

impl Catalog {
    /// Whether any group has a policy.
    pub fn has_group_policies(&self) -> bool {
        self.groups_with_policies > 0
    }

    /// The policies of a group and of those above it.
    pub fn policies_of_group(&self, group: &Name) -> Vec<Name> {
        let above = self.above(group);
        let groups = above
            .iter()
            .chain([group])
            .filter_map(|name| self.get(Kind::Group, name));
        groups.flat_map(|group| Group::of(group).policies).collect()
    }

    /// The groups above another one, from its parent to the root.
    pub fn above(&self, group: &Name) -> Vec<Name> {
        let parent = |name: &Name| Group::of(self.get(Kind::Group, name)?).parent;
        let above = std::iter::successors(parent(group), parent);
        // Who moves a group with others below it may make more levels than there are to be.
        above.take(LEVELS_MAX).collect()
    }

    /// The groups whose parent is this one, with all that are below them if `is_deep`.
    pub fn below(&self, group: &Name, is_deep: bool) -> Vec<Name> {
        let levels = if is_deep { LEVELS_MAX } else { 1 };
        let (mut found, mut level) = (BTreeSet::new(), vec![group.clone()]);
        for _ in 0..levels {
            level = level
                .iter()
                .flat_map(|parent| self.children_of(parent))
                .collect();
            found.extend(level.iter().cloned());
        }
        found.into_iter().collect()
    }
}
