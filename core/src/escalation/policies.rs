//! The API permissions that are equivalent to an MQTT policy.

use crate::{
    access::{
        Area::{self, Clients, Devices, Shadows},
        Permissions,
        Verb::{self, Delete, Read, Write},
    },
    ids::Name,
    policy::{
        Action, CrossDeviceGrant, DEFAULT_DEVICE_POLICY, Holder, NO_PERMISSIONS_POLICY, Policy,
        Variable,
    },
    resource::{Catalog, Kind},
};

impl Permissions {
    /// The permissions that a policy document grants beyond the holder's own device. An invalid document grants none.
    pub(super) fn for_policy_document(document: &str, holder: Holder<'_>) -> Self {
        let cross_device_grants =
            Policy::parse(document).map(|policy| policy.cross_device_grants(holder));
        Self::for_cross_device_grants(&cross_device_grants.unwrap_or_default())
    }

    pub(super) fn for_cross_device_grants(grants: &[CrossDeviceGrant]) -> Self {
        let mut required = Vec::new();
        for grant in grants {
            let publishes_to_aws = grant.action == Action::Publish && grant.includes_aws;
            required.extend(equivalent_permission(grant.action));
            if grant.includes_aws && matches!(grant.action, Action::Receive | Action::Subscribe) {
                required.extend([(Shadows, Read), (Devices, Read)]);
            }
            if publishes_to_aws {
                required.extend([(Shadows, Write), (Devices, Write)]);
            }
            if publishes_to_aws && grant.includes_delete {
                required.push((Shadows, Delete));
            }
        }

        Self::from_predicate(|area, verb| required.contains(&(area, verb)))
    }

    /// The permissions needed to grant a named policy.
    pub(super) fn for_policy(catalog: &Catalog, name: &Name, holder: Holder<'_>) -> Self {
        // Every device has this policy by default.
        if name.as_str() == DEFAULT_DEVICE_POLICY && holder != Holder::Any {
            return Self::none();
        }
        if name.as_str() == NO_PERMISSIONS_POLICY && catalog.get(Kind::Policy, name).is_none() {
            return Self::none();
        }

        // A policy that this node does not know yet could allow anything.
        catalog
            .get(Kind::Policy, name)
            .map_or_else(Self::fleet_wide, |policy| {
                Self::for_policy_document(&Kind::Policy.redact(&policy.spec), holder)
            })
    }

    /// The permissions needed to grant all of these policies.
    pub(super) fn for_policies(catalog: &Catalog, names: &[Name], holder: Holder<'_>) -> Self {
        let per_policy = names
            .iter()
            .map(|name| Self::for_policy(catalog, name, holder));
        per_policy.fold(Self::none(), Self::union)
    }

    /// The permissions needed to change device attributes that policies read. Such a change can enable or disable any statement.
    pub(super) fn for_variables(
        catalog: &Catalog,
        is_changed: impl Fn(Variable<'_>) -> bool,
    ) -> Self {
        let affected_policies = catalog.list(Kind::Policy, None).filter(|(_, policy)| {
            (policy.spec.contains(".Attributes[") || policy.spec.contains(".ThingTypeName"))
                && Policy::parse(&Kind::Policy.redact(&policy.spec)).is_ok_and(|policy| {
                    policy
                        .variables()
                        .any(|variable| variable.is_in_record() && is_changed(variable))
                })
        });

        affected_policies.fold(Self::none(), |required, (name, policy)| {
            let granted =
                Self::for_policy_document(&Kind::Policy.redact(&policy.spec), Holder::Device(None));
            required.union(granted).union(Self::for_removing_policies(
                catalog,
                std::slice::from_ref(name),
            ))
        })
    }

    /// The permissions needed to take policies away: without a `Deny`, the remaining policies allow more.
    pub(super) fn for_removing_policies(catalog: &Catalog, names: &[Name]) -> Self {
        let mut policies = names.iter().filter_map(|name| {
            let policy = catalog.get(Kind::Policy, name)?;
            Policy::parse(&Kind::Policy.redact(&policy.spec)).ok()
        });
        if policies.any(|policy| policy.has_deny()) {
            Self::fleet_wide()
        } else {
            Self::none()
        }
    }
}

/// The permission that the API asks for the same action.
pub const fn equivalent_permission(action: Action) -> Option<(Area, Verb)> {
    Some(match action {
        // The listener decides which client ID a credential may use.
        Action::Connect => return None,
        Action::Publish
        | Action::RetainPublish
        | Action::Receive
        | Action::Subscribe
        | Action::GetRetainedMessage
        | Action::ListRetainedMessages
        | Action::SendDirectMessage => (Clients, Write),
        Action::GetConnection | Action::ListSubscriptions => (Clients, Read),
        Action::DeleteConnection => (Clients, Delete),
        Action::GetThingShadow | Action::ListNamedShadowsForThing => (Shadows, Read),
        Action::UpdateThingShadow => (Shadows, Write),
        Action::DeleteThingShadow => (Shadows, Delete),
        Action::DescribeJobExecution | Action::GetPendingJobExecutions => (Devices, Read),
        Action::StartNextPendingJobExecution | Action::UpdateJobExecution => (Devices, Write),
    })
}
