//! Stores resources, and maintains the indexes that are derived from their specs.

use std::sync::Arc;

use crate::{
    configurations,
    groups::Group,
    ids::Name,
    policy::{Versions, versions::VERSIONS_FIELD},
    provisioning::TemplateSpec as Template,
    resource::{Catalog, Key, Kind, Resource, resource_bytes},
};

/// Returns whether any certificate may have policies, by attachment or through a template or group.
/// If not, nodes can skip the lookup. A policy stays marked until it is deleted, which is
/// impossible while it is attached.
pub fn may_attach_policies(catalog: &Catalog) -> bool {
    catalog.may_attach_count > 0 || catalog.has_group_policies()
}

/// Whether a resource is a policy that a certificate may have, or a template that gives policies to certificates.
pub(super) fn attaches_policies(kind: Kind, resource: &Resource) -> bool {
    if kind == Kind::Template {
        return Template::from_resource(resource).is_some_and(|template| template.has_policies());
    }
    kind == Kind::Policy
        && resource.spec.contains(VERSIONS_FIELD)
        && Versions::from_resource(resource).is_attached
}

/// Returns a resource's dependencies. A spec from an earlier release that is no longer valid has
/// none.
fn dependencies_of(kind: Kind, name: &Name, resource: &Resource) -> Vec<Key> {
    if kind.dependency_kinds().is_empty() {
        return Vec::new();
    }
    let spec = if matches!(kind, Kind::User | Kind::Token) {
        resource.user_spec()
    } else {
        resource.fields()
    };
    let references = kind.check(name, &spec).unwrap_or_default();
    references
        .into_iter()
        .map(|reference| (reference.kind, reference.name))
        .collect()
}

impl Catalog {
    /// Sets a resource, or removes it for `None`.
    pub fn put(&mut self, kind: Kind, name: &Name, resource: Option<Resource>) {
        let resource = resource.map(Arc::new);
        let entries = self.by_kind.entry(kind).or_default();
        if let Some(previous) = entries.set(name, resource.clone()) {
            self.update_indexes(kind, name, &previous, false);
        }
        if let Some(resource) = resource {
            self.update_indexes(kind, name, &resource, true);
        }
    }

    /// Adds a resource to the counters and indexes, or removes it from them.
    fn update_indexes(
        &mut self,
        kind: Kind,
        name: &Name,
        resource: &Arc<Resource>,
        is_added: bool,
    ) {
        let adjust = |counter: &mut usize, amount: usize| {
            *counter = if is_added {
                *counter + amount
            } else {
                *counter - amount
            };
        };
        adjust(&mut self.resource_count, 1);
        adjust(&mut self.total_bytes, resource_bytes(name, resource));
        adjust(
            &mut self.may_attach_count,
            attaches_policies(kind, resource).into(),
        );

        for dependency in dependencies_of(kind, name, resource) {
            let index_key = (dependency, Some((kind, name.clone())));
            self.required_by.set(&index_key, is_added.then_some(()));
        }

        if kind == Kind::Group {
            let group = Group::from_resource(resource);
            let has_policies = !group.policies.is_empty();
            adjust(&mut self.groups_with_policies, has_policies.into());
            if let Some(parent) = &group.parent {
                let index_key = (parent.clone(), Some(name.clone()));
                self.children.set(&index_key, is_added.then_some(()));
            }
            let is_dynamic = is_added && group.query.is_some();
            self.dynamic_groups
                .set(name, is_dynamic.then(|| Arc::clone(resource)));
        } else if kind == Kind::Configuration {
            let scope = is_added.then(|| configurations::spec::scope_of(&resource.fields()));
            self.configuration_scopes.set(name, scope);
        }
    }
}
