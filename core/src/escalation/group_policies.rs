//! Changes that give the members of a group further policies. A shared certificate gets the
//! policies of each device that it connects as.

use super::catalog_changes::{policies_in, rollout_record_patch, specs_before_and_after};
use crate::{
    catalog::{Change, Verb},
    device::Attributes,
    ids::Name,
    policy::NO_PERMISSIONS_POLICY,
    resource::{Catalog, Kind},
};

/// The devices that can gain a policy through a change of the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicyRecipients {
    AnyDevice,
    MembersOf(Vec<Name>),
}

impl PolicyRecipients {
    pub fn of_change(catalog: &Catalog, change: &Change) -> Option<Self> {
        if !matches!(change.kind, Kind::Group | Kind::Rollout) {
            return None;
        }
        let (before, after) = specs_before_and_after(catalog, change);
        if change.kind == Kind::Rollout {
            rollout_record_patch(&after)?.get("groups")?;
            return catalog.has_group_policies().then_some(Self::AnyDevice);
        }

        let old_policies = policies_in(catalog, &before);
        let adds_policy = policies_in(catalog, &after)
            .iter()
            .any(|policy| !old_policies.contains(policy) && can_allow(catalog, policy));
        let restores_default = change.verb == Verb::Delete
            && change.conditions.is_forced()
            && catalog.is_restricting_group(&change.name);

        (adds_policy || restores_default).then(|| {
            let mut groups = catalog.group_descendants(&change.name, true);
            groups.push(change.name.clone());
            Self::MembersOf(groups)
        })
    }
}

/// Whether a device gains a policy from its new groups, or gets the default policy back.
pub fn gains_group_policy(catalog: &Catalog, before: &Attributes, after: &Attributes) -> bool {
    let [old_policies, new_policies] = [before, after].map(|attributes| {
        let groups = attributes.groups.iter();
        groups
            .flat_map(|group| catalog.policies_of_group(group))
            .collect::<Vec<_>>()
    });

    let mut old_groups = before.groups.iter();
    new_policies.is_empty() && old_groups.any(|group| catalog.is_restricting_group(group))
        || new_policies
            .iter()
            .any(|policy| !old_policies.contains(policy) && can_allow(catalog, policy))
}

fn can_allow(catalog: &Catalog, policy: &Name) -> bool {
    policy.as_str() != NO_PERMISSIONS_POLICY && !catalog.is_deny_only(policy)
}
