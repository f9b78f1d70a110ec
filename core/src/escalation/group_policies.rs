//! Changes that give the members of a group further policies. A shared certificate gets the
//! policies of each device that it connects as.

use super::{
    catalog_changes::{names, policies_in, rollout_record_patch, specs_before_and_after},
    client_ids::effective_policy,
};
use crate::{
    access::{AccessScope, Area, Permissions, Verb},
    catalog::{self, Change},
    device::{Attributes, PROFILE_ATTRIBUTE},
    ids::Name,
    json::{Json, JsonObject},
    policy::{Action, Policy},
    resource::{Catalog, Kind},
};

/// The devices that can gain a policy through a change of the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicyRecipients {
    AnyDevice,
    MembersOf(Vec<Name>),
}

/// The widest kind of shared certificate that a node accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharedCertificates {
    /// They connect as any device, and get the default policy unless a group has another.
    OfListener,
    /// They connect as the devices of a profile, and never get the default policy.
    OfProfile,
}

impl SharedCertificates {
    pub fn recipients_of(self, catalog: &Catalog, change: &Change) -> Option<PolicyRecipients> {
        if !matches!(change.kind, Kind::Group | Kind::Rollout) {
            return None;
        }
        let (before, after) = specs_before_and_after(catalog, change);
        if change.kind == Kind::Rollout {
            let patch = rollout_record_patch(&after)?;
            return self
                .gain_from_patch(catalog, patch)
                .then_some(PolicyRecipients::AnyDevice);
        }

        let adds_policy = adds_access(
            catalog,
            &policies_in(catalog, &before),
            &policies_in(catalog, &after),
        );
        let restores_default = self.are_restricted_by(catalog, &change.name)
            && (change.verb == catalog::Verb::Delete || after.get("query").is_some());
        if !adds_policy && !restores_default {
            return None;
        }

        let mut groups = catalog.group_descendants(&change.name, true);
        groups.push(change.name.clone());
        Some(if self.has_rollout_into(catalog, &groups) {
            PolicyRecipients::AnyDevice
        } else {
            PolicyRecipients::MembersOf(groups)
        })
    }

    /// Whether a device's new groups add access, or restore the default policy.
    pub fn gain_from_regrouping(
        self,
        catalog: &Catalog,
        before: &Attributes,
        after: &Attributes,
    ) -> bool {
        let [old_policies, new_policies] = [before, after].map(|attributes| {
            let groups = attributes.groups.iter();
            groups
                .flat_map(|group| catalog.policies_of_group(group))
                .collect::<Vec<_>>()
        });

        let mut old_groups = before.groups.iter();
        new_policies.is_empty() && old_groups.any(|group| self.are_restricted_by(catalog, group))
            || adds_access(catalog, &old_policies, &new_policies)
    }

    fn gain_from_patch(self, catalog: &Catalog, patch: &JsonObject) -> bool {
        catalog.list(Kind::Group, None).any(|(group, _)| {
            patch.get("groups").is_some() && self.are_restricted_by(catalog, group)
                || self.can_add_members(patch, group)
                    && adds_access(catalog, &[], &catalog.policies_of_group(group))
        })
    }

    fn has_rollout_into(self, catalog: &Catalog, groups: &[Name]) -> bool {
        catalog.list(Kind::Rollout, None).any(|(name, resource)| {
            rollout_record_patch(&resource.fields()).is_some_and(|patch| {
                groups
                    .iter()
                    .any(|group| self.can_add_members(patch, group))
                    && catalog
                        .parse_rollout(name, resource)
                        .is_none_or(|rollout| rollout.status.ended_at.is_none())
            })
        })
    }

    /// A new type or profile makes an existing member available to a profile's certificate.
    fn can_add_members(self, patch: &JsonObject, group: &Name) -> bool {
        let changes_profile = patch.get("type").is_some()
            || patch
                .get("attributes")
                .map(Json::as_object)
                .is_some_and(|attributes| {
                    attributes.is_none_or(|attributes| attributes.get(PROFILE_ATTRIBUTE).is_some())
                });
        self == Self::OfProfile && changes_profile || names(patch, "groups").contains(group)
    }

    fn are_restricted_by(self, catalog: &Catalog, group: &Name) -> bool {
        self == Self::OfListener && catalog.is_restricting_group(group)
    }
}

/// Whether new policies add access to shadows or jobs. New client IDs count too, because they extend
/// the certificate's own policies.
fn adds_access(catalog: &Catalog, before: &[Name], after: &[Name]) -> bool {
    if after.iter().all(|policy| before.contains(policy)) {
        return false;
    }
    let [before, after] = [before, after]
        .map(|names| Policy::merge(names.iter().map(|name| effective_policy(catalog, name))));

    let grants = after.grants_beyond(&before);
    let permissions = Permissions::for_cross_device_grants(&grants);
    let is_granted = |area| {
        Verb::ALL
            .into_iter()
            .any(|verb| permissions.scope(area, verb) != AccessScope::Nothing)
    };
    is_granted(Area::Shadows)
        || is_granted(Area::Devices)
        || grants.iter().any(|grant| grant.action == Action::Connect)
}
