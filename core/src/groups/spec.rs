//! Device groups, either static or selected by a query.

use std::collections::BTreeSet;

use crate::{
    device::Attributes,
    ids::Name,
    json::{self, Json, JsonObject},
    policy::{DEFAULT_DEVICE_POLICY, NO_PERMISSIONS_POLICY},
    query::Query,
    resource::{Catalog, InvalidField, Kind, Resource, ResourceRef, Spec},
};

/// Same limit as in AWS.
const DESCRIPTION_BYTES_MAX: usize = 2028;
/// Maximum nesting depth of groups, as in AWS.
const LEVELS_MAX: usize = 7;
/// Maximum policies per group, as in AWS.
const POLICIES_MAX: usize = 2;
/// Maximum number of dynamic groups, as in AWS. A group wildcard in a query expands to all that
/// match.
pub(crate) const DYNAMIC_GROUPS_MAX: usize = 100;

/// The parsed spec of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// Selects the members of a dynamic group.
    pub query: Option<Query>,
    pub parent: Option<Name>,
    /// Apply to the devices of this group and of its descendants.
    pub policies: Vec<Name>,
}

impl Group {
    pub fn from_resource(resource: &Resource) -> Self {
        read(&Spec::new(&resource.fields())).unwrap_or_default()
    }
}

pub(crate) fn check(spec: &Spec<'_>) -> Result<Vec<ResourceRef>, InvalidField> {
    // These two policies exist even without a resource.
    let policies = read(spec)?
        .policies
        .into_iter()
        .filter(|name| ![DEFAULT_DEVICE_POLICY, NO_PERMISSIONS_POLICY].contains(&name.as_str()));
    let to_reference = |name| ResourceRef {
        kind: Kind::Policy,
        name,
        pointer: spec.pointer("policies"),
    };
    Ok(policies.map(to_reference).collect())
}

fn read(spec: &Spec<'_>) -> Result<Group, InvalidField> {
    spec.deny_unknown_fields(&[
        "description",
        "query",
        "parent",
        "policies",
        "attributes",
        "tags",
    ])?;
    check_description_and_tags(spec)?;
    check_string_map(spec, "attributes")?;

    let group = Group {
        query: query(spec, "query")?,
        parent: spec.name("parent")?,
        policies: spec.names("policies", POLICIES_MAX)?,
    };

    if group.query.is_some() && group.parent.is_some() {
        return Err(spec.error("parent", "a group with a query cannot have a parent"));
    }
    if group.query.is_some() && !group.policies.is_empty() {
        return Err(spec.error("policies", "a group with a query cannot have policies"));
    }
    Ok(group)
}

/// Validates the description and tags of a group or a type.
pub(crate) fn check_description_and_tags(spec: &Spec<'_>) -> Result<(), InvalidField> {
    spec.text_up_to("description", DESCRIPTION_BYTES_MAX)?;
    check_string_map(spec, "tags")
}

/// Validates a string map by the rules for device attributes and tags.
fn check_string_map(spec: &Spec<'_>, field: &str) -> Result<(), InvalidField> {
    let Some(value) = spec.fields().get(field) else {
        return Ok(());
    };
    let mut patch = String::new();
    let value = JsonObject::from_iter([(field.into(), value.clone())]);
    json::write_value(&mut patch, &Json::Object(value));
    let result = Attributes::default().patched(&patch.into());
    result
        .map(drop)
        .map_err(|error| spec.error(field, error.to_string()))
}

/// Reads an optional query field.
pub(crate) fn query(spec: &Spec<'_>, field: &str) -> Result<Option<Query>, InvalidField> {
    let text = spec.text(field)?;
    let parse = |text| {
        Query::parse_stored(text).and_then(|query| query.check_no_volatile_fields().map(|()| query))
    };
    text.map(parse)
        .transpose()
        .map_err(|error| spec.error(field, error.to_string()))
}

/// Rejects a parent that would create a cycle or exceed the nesting limit.
pub(crate) fn check_parent(
    catalog: &Catalog,
    name: &Name,
    new_spec: &JsonObject,
) -> Result<(), InvalidField> {
    let spec = Spec::new(new_spec);
    let Some(parent) = spec.name("parent")? else {
        return Ok(());
    };

    let ancestors = catalog.group_ancestors(&parent);
    if parent == *name || ancestors.contains(name) {
        return Err(spec.error("parent", format!("`{name}` would be its own ancestor")));
    }
    // Add the group itself and its parent.
    if ancestors.len() + 2 > LEVELS_MAX {
        let detail = format!("groups can be nested at most {LEVELS_MAX} levels deep");
        return Err(spec.error("parent", detail));
    }
    Ok(())
}

/// Adds the placeholder to a group that loses its last `Allow`. Its devices would otherwise get the default policy.
pub(crate) fn preserve_restriction(catalog: &Catalog, name: &Name, new_spec: &mut JsonObject) {
    let has_allow_policy =
        |policies: &[Name]| policies.iter().any(|policy| !catalog.is_deny_only(policy));
    if !catalog.is_restricting_group(name) {
        return;
    }

    let group = read(&Spec::new(new_spec)).unwrap_or_default();
    let inherited_policies = group
        .parent
        .map_or_default(|parent| catalog.policies_of_group(&parent));
    let has_room = group.query.is_none() && group.policies.len() < POLICIES_MAX;

    if has_room && !has_allow_policy(&group.policies) && !has_allow_policy(&inherited_policies) {
        let policies = group
            .policies
            .iter()
            .map(Name::as_str)
            .chain([NO_PERMISSIONS_POLICY]);
        new_spec.insert(
            "policies",
            Json::Array(policies.map(|policy| Json::Text(policy.into())).collect()),
        );
    }
}

impl Catalog {
    /// Whether any group has a policy.
    pub fn has_group_policies(&self) -> bool {
        self.groups_with_policies > 0
    }

    /// Whether the group's policies replace the default device policy with their own `Allow` statements.
    pub fn is_restricting_group(&self, group: &Name) -> bool {
        let policies = self.policies_of_group(group);
        policies.iter().any(|policy| !self.is_deny_only(policy))
            && policies
                .iter()
                .all(|policy| policy.as_str() != DEFAULT_DEVICE_POLICY)
    }

    /// Returns the policies of a group and its ancestors.
    pub fn policies_of_group(&self, group: &Name) -> Vec<Name> {
        let ancestors = self.group_ancestors(group);
        let groups = ancestors
            .iter()
            .chain([group])
            .filter_map(|name| self.get(Kind::Group, name));
        groups
            .flat_map(|group| Group::from_resource(group).policies)
            .collect()
    }

    /// Returns the ancestors of a group, from its parent to the root.
    pub fn group_ancestors(&self, group: &Name) -> Vec<Name> {
        let parent_of = |name: &Name| Group::from_resource(self.get(Kind::Group, name)?).parent;
        let ancestors = std::iter::successors(parent_of(group), parent_of);
        // Moving a subtree can exceed the nesting limit.
        ancestors.take(LEVELS_MAX).collect()
    }

    /// Returns the children of a group, or all its descendants if `is_recursive`.
    pub fn group_descendants(&self, group: &Name, is_recursive: bool) -> Vec<Name> {
        let max_depth = if is_recursive { LEVELS_MAX } else { 1 };
        let mut descendants = BTreeSet::new();
        let mut current_level = vec![group.clone()];
        for _ in 0..max_depth {
            current_level = current_level
                .iter()
                .flat_map(|parent| self.children_of(parent))
                .collect();
            descendants.extend(current_level.iter().cloned());
        }
        descendants.into_iter().collect()
    }
}
