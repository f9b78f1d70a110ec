//! Policy grants to apps and shared certificates. These clients choose their own ID, so
//! `${iot:ClientId}` does not limit them to one device.

use std::collections::BTreeSet;

use super::catalog_changes::{built_in_policy, names, roles, specs_before_and_after};
use crate::{
    access::Permissions,
    catalog::{Change, Verb, user_spec_of},
    certificates::Certificate,
    ids::Name,
    json::{Json, JsonObject},
    policy::{Action, DEFAULT_APP_POLICY, NO_PERMISSIONS_POLICY, Policy},
    resource::{Catalog, Kind},
};

/// A policy before and after it is changed or attached.
#[derive(Debug)]
pub struct PolicyEdit<'a> {
    pub(super) name: &'a Name,
    before: Policy,
    after: Policy,
}

impl<'a> PolicyEdit<'a> {
    /// A change, for a client that gets the built-in policy while the catalog has none.
    pub fn of_change(catalog: &Catalog, change: &'a Change) -> Self {
        Self {
            name: &change.name,
            before: effective_policy(catalog, &change.name),
            after: compile(specs_before_and_after(catalog, change).1),
        }
    }

    /// A change, for an app whose configuration names the policy. A missing policy grants it nothing.
    pub fn of_change_without_default(catalog: &Catalog, change: &'a Change) -> Self {
        let mut edit = Self::of_change(catalog, change);
        if catalog.get(Kind::Policy, &change.name).is_none() {
            edit.before = Policy::deny_all();
        }
        if change.verb == Verb::Delete {
            edit.after = Policy::deny_all();
        }
        edit
    }

    /// The attachment of an inline document, or else of the catalog policy with this name.
    pub fn of_attachment(catalog: &Catalog, name: &'a Name, document: Option<&str>) -> Self {
        Self {
            name,
            before: Policy::deny_all(),
            after: document.map_or_else(|| effective_policy(catalog, name), parse),
        }
    }

    /// Whether a holder may connect under a client ID that this policy did not allow.
    pub fn adds_client_ids(&self) -> bool {
        self.adds_client_ids_to(&self.before)
    }

    fn adds_client_ids_to(&self, policy: &Policy) -> bool {
        let added = self.after.grants_beyond(policy);
        added.iter().any(|grant| grant.action == Action::Connect)
    }

    /// The permissions that a client gains. New client IDs also extend its other policies.
    pub(super) fn granted_beside(&self, others: &[Policy]) -> Permissions {
        let mut grants = self.after.grants_beyond(&self.before);
        if self.adds_client_ids() && others.iter().all(|other| self.adds_client_ids_to(other)) {
            let policies = others.iter().chain([&self.after]);
            grants.extend(policies.flat_map(Policy::grants_by_client_id));
        }
        Permissions::for_cross_device_grants(&grants)
    }

    pub(super) fn granted_to_certificate(
        &self,
        catalog: &Catalog,
        certificate: &Certificate,
    ) -> Permissions {
        let others: Vec<_> = certificate_policies(catalog, certificate)
            .filter_map(|(name, policy)| (name != self.name).then_some(policy))
            .collect();
        self.granted_beside(&others)
    }

    /// A user has the policies of all its roles.
    fn granted_to_role(&self, catalog: &Catalog, role: &Name) -> Permissions {
        let alone = self.granted_beside(&[]);
        if !self.adds_client_ids() {
            return alone;
        }

        let role_sets: BTreeSet<_> = catalog
            .required_by(Kind::Role, role)
            .filter_map(|(kind, name)| Some(roles(&catalog.get(kind, name)?.fields())))
            .collect();
        role_sets.iter().fold(alone, |permissions, roles| {
            let others: Vec<_> = roles
                .iter()
                .filter(|other| *other != role)
                .filter_map(|other| catalog.get(Kind::Role, other))
                .flat_map(|other| names(&other.fields(), "policy"))
                .map(|policy| effective_policy(catalog, &policy))
                .collect();
            permissions.union(self.granted_beside(&others))
        })
    }
}

/// The permissions that a change of a policy or a role adds for the apps that the catalog defines.
pub(super) fn granted_to_apps(catalog: &Catalog, change: &Change) -> Permissions {
    let mut permissions = Permissions::none();
    if change.kind == Kind::Role {
        let (before, after) = specs_before_and_after(catalog, change);
        if let Some(policy) = names(&after, "policy").first() {
            let mut edit = PolicyEdit::of_attachment(catalog, policy, None);
            if let Some(previous) = names(&before, "policy").first() {
                edit.before = effective_policy(catalog, previous);
            }
            permissions = edit.granted_to_role(catalog, &change.name);
        }
    } else if change.kind == Kind::Policy {
        let edit = PolicyEdit::of_change(catalog, change);
        if change.name.as_str() == DEFAULT_APP_POLICY {
            permissions = edit.granted_beside(&[]);
        } else if change.name.as_str() == NO_PERMISSIONS_POLICY
            && !edit.after.grants_beyond(&edit.before).is_empty()
        {
            // Certificates and groups have the placeholder without a reference to it.
            permissions = Permissions::fleet_wide();
        }
        for (kind, name) in catalog.required_by(Kind::Policy, &change.name) {
            if kind == Kind::Role {
                permissions = permissions.union(edit.granted_to_role(catalog, name));
            } else if kind == Kind::Authorizer {
                permissions = permissions.union(edit.granted_beside(&[]));
            }
        }
    }
    permissions
}

pub(super) fn certificate_policies<'a>(
    catalog: &Catalog,
    certificate: &'a Certificate,
) -> impl Iterator<Item = (&'a Name, Policy)> {
    certificate.policies.iter().map(|name| {
        let inline = certificate.inline_policies.get(name);
        let policy = inline.map_or_else(|| effective_policy(catalog, name), |text| parse(text));
        (name, policy)
    })
}

pub(super) fn effective_policy(catalog: &Catalog, name: &Name) -> Policy {
    let stored = catalog.get(Kind::Policy, name);
    compile(stored.map_or_else(
        || built_in_policy(name),
        |stored| user_spec_of(Kind::Policy, stored),
    ))
}

fn compile(spec: JsonObject) -> Policy {
    parse(&Kind::Policy.redact(&Json::Object(spec).to_text()))
}

/// An invalid document is never stored, so it grants nothing.
fn parse(document: &str) -> Policy {
    Policy::parse(document).unwrap_or_else(|_| Policy::deny_all())
}
