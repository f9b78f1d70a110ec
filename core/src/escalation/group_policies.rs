//! Changes that give the members of a group further policies. A shared certificate gets the
//! policies of each device that it connects as.

use std::{collections::BTreeSet, sync::LazyLock};

use bytes::Bytes;

use super::{
    catalog_changes::{names, rollout_record_patch, specs_before_and_after, unsaved_resource},
    client_ids::{certificate_policies, effective_policy},
};
use crate::{
    access::{AccessScope, Area, Permissions, Verb},
    catalog::{self, Change},
    certificates::Certificate,
    device::PROFILE_ATTRIBUTE,
    groups::spec::preserve_restriction,
    ids::{ClientId, Name},
    json::{Json, JsonObject},
    policy::{Action, CrossDeviceGrant, DEFAULT_DEVICE_POLICY, Policy},
    query::Query,
    resource::{Catalog, Kind, Spec},
    rollouts,
};

static CONNECT: LazyLock<Policy> = LazyLock::new(|| {
    let document = r#"{"Version":"2012-10-17","Statement":{"Effect":"Allow","Action":"iot:Connect","Resource":"*"}}"#;
    Policy::parse(document).expect("a valid policy")
});

/// The facts about a device that decide the policies of a shared certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupMember {
    pub groups: BTreeSet<Name>,
    /// Whether the shared certificate of a profile can connect as this device.
    pub has_shared_profile: bool,
}

/// The catalog before and after a change of a group, a policy or a rollout.
#[derive(Debug)]
pub struct GroupChange<'a> {
    change: &'a Change,
    before: &'a Catalog,
    after: Catalog,
}

impl<'a> GroupChange<'a> {
    pub fn new(catalog: &'a Catalog, change: &'a Change) -> Self {
        let mut spec = specs_before_and_after(catalog, change).1;
        if change.kind == Kind::Group {
            preserve_restriction(catalog, &change.name, &mut spec);
        }

        let mut after = catalog.clone();
        let resource = (change.verb != catalog::Verb::Delete).then(|| unsaved_resource(spec));
        after.put(change.kind, &change.name, resource);
        Self {
            change,
            before: catalog,
            after,
        }
    }

    /// The targets and the merge patch, if the change writes a rollout that edits records. `None` also if its
    /// query runs later, when any device can match it.
    pub fn rollout_edit(&self) -> Option<(Query, Bytes)> {
        if self.change.kind != Kind::Rollout {
            return None;
        }
        let spec = self.after.get(Kind::Rollout, &self.change.name)?.fields();
        let patch = Json::Object(rollout_record_patch(&spec)?.clone()).to_text();
        let definition = rollouts::spec::read(self.before, &Spec::new(&spec)).ok()?;
        let targets = &definition.targets;
        let selects_later =
            targets.is_continuous || definition.is_draft || definition.schedule.start.is_some();
        if selects_later && targets.query.is_some() {
            return None;
        }

        let listed: Vec<_> = targets
            .devices
            .iter()
            .filter_map(ClientId::as_device)
            .collect();
        let mut queries = Vec::new();
        if !listed.is_empty() {
            queries.push(Query::any_id(&listed).ok()?);
        }
        if targets.query.is_some() {
            queries.push(targets.selector(self.before)?);
        }
        let query = queries.into_iter().reduce(|union, next| union.or(&next))?;
        Some((query, patch.into()))
    }

    /// The groups whose own or inherited policies can differ afterwards.
    fn affected_groups(&self) -> BTreeSet<Name> {
        let name = &self.change.name;
        let roots = if self.change.kind == Kind::Group {
            vec![name]
        } else {
            let holders = self.before.required_by(self.change.kind, name);
            holders
                .filter_map(|(kind, group)| (kind == Kind::Group).then_some(group))
                .collect()
        };
        let descendants = roots
            .iter()
            .flat_map(|group| self.before.group_descendants(group, true));
        descendants.chain(roots.iter().copied().cloned()).collect()
    }

    /// A policy's editor needs the permission for each added action.
    fn is_guarded(&self, grant: CrossDeviceGrant) -> bool {
        self.change.kind == Kind::Policy || reaches_device_state(grant)
    }
}

/// The shared certificates that a node accepts.
#[derive(Clone, Debug)]
pub struct SharedCertificates {
    default_policy: Policy,
    /// The attached policies of each certificate of a listener. `None` stands for a certificate
    /// without policies. One can always exist, because a certificate needs no record.
    of_listeners: Vec<Option<Policy>>,
    has_profile: bool,
}

impl SharedCertificates {
    /// Assumes the worst case until [`Self::set_records`]: a listener has a certificate whose own policies allow nothing.
    pub fn new(default_policy: Policy, has_listener: bool, has_profile: bool) -> Option<Self> {
        let of_listeners = if has_listener {
            vec![None, Some(Policy::deny_all())]
        } else {
            Vec::new()
        };
        (has_listener || has_profile).then_some(Self {
            default_policy,
            of_listeners,
            has_profile,
        })
    }

    pub const fn has_listener(&self) -> bool {
        !self.of_listeners.is_empty()
    }

    /// Replaces the worst case with the records of the listeners' certificates.
    pub fn set_records(&mut self, catalog: &Catalog, records: &[Certificate]) {
        self.of_listeners.truncate(1);
        for record in records.iter().filter(|record| !record.policies.is_empty()) {
            let policies = certificate_policies(catalog, record)
                .map(|(name, policy)| self.configured_policy(name).unwrap_or(policy));
            let attached = Policy::merge(policies);
            self.of_listeners.push(Some(attached));
        }
    }

    /// The groups through whose members a certificate can gain access. Call it before [`Self::set_records`],
    /// because a member's other groups can restrict a certificate as its own policies do.
    pub fn groups_to_check(&self, change: &GroupChange<'_>) -> BTreeSet<Name> {
        let mut groups = change.affected_groups();
        groups.retain(|group| self.gain_from_change(change, &self.member_of([group])));
        groups
    }

    /// Whether a certificate can gain access through the changed rollout, or through an unfinished
    /// rollout that adds devices to one of `groups`.
    pub fn gain_from_rollouts(&self, change: &GroupChange<'_>, groups: &BTreeSet<Name>) -> bool {
        let catalog = &change.after;
        if change.change.kind == Kind::Rollout {
            let rollout = catalog.get(Kind::Rollout, &change.change.name);
            let rollout = rollout.map_or_default(|rollout| rollout.fields());
            return rollout_record_patch(&rollout)
                .is_some_and(|patch| self.gain_from_patch(catalog, patch));
        }

        let has_gain = |patch: &JsonObject| {
            let member = self.member_of(&names(patch, "groups"));
            let adds_members =
                !member.groups.is_disjoint(groups) || self.has_profile && changes_profile(patch);
            adds_members
                && (self.gain_from_change(change, &member) || self.gain_from_patch(catalog, patch))
        };
        let mut rollouts = catalog.list(Kind::Rollout, None);
        !groups.is_empty()
            && rollouts.any(|(name, resource)| {
                let rollout = catalog.parse_rollout(name, resource);
                rollout.is_none_or(|rollout| rollout.status.ended_at.is_none())
                    && rollout_record_patch(&resource.fields()).is_some_and(has_gain)
            })
    }

    /// Whether a change of the catalog gives a certificate more access as this device.
    pub fn gain_from_change(&self, change: &GroupChange<'_>, member: &GroupMember) -> bool {
        let before = self.policies_as(change.before, member);
        let after = self.policies_as(&change.after, member);
        added_grants(&before, &after).any(|grant| change.is_guarded(grant))
    }

    /// Whether a change of a device's record gives a certificate more access as that device.
    pub fn gain_from_regrouping(
        &self,
        catalog: &Catalog,
        before: &GroupMember,
        after: &GroupMember,
    ) -> bool {
        let before = self.policies_as(catalog, before);
        let after = self.policies_as(catalog, after);
        added_grants(&before, &after).any(reaches_device_state)
    }

    /// Tries the patch on a device without groups, and on a member of each group that has other policies.
    fn gain_from_patch(&self, catalog: &Catalog, patch: &JsonObject) -> bool {
        let mut policy_sets = BTreeSet::new();
        let groups = catalog.list(Kind::Group, None).map(|(group, _)| group);
        let members = groups
            .filter(|group| policy_sets.insert(catalog.policies_of_group(group)))
            .map(|group| self.member_of([group]));

        members.chain([self.member_of([])]).any(|mut before| {
            let mut after = before.clone();
            if patch.get("groups").is_some() {
                after = self.member_of(&names(patch, "groups"));
            }
            before.has_shared_profile &= !changes_profile(patch);
            self.gain_from_regrouping(catalog, &before, &after)
        })
    }

    fn member_of<'a>(&self, groups: impl IntoIterator<Item = &'a Name>) -> GroupMember {
        GroupMember {
            groups: groups.into_iter().cloned().collect(),
            has_shared_profile: self.has_profile,
        }
    }

    /// The policy that each certificate has when it connects as a device. The profiles' certificate comes last.
    fn policies_as(&self, catalog: &Catalog, member: &GroupMember) -> Vec<Policy> {
        let groups = member.groups.iter();
        let names: BTreeSet<_> = groups
            .flat_map(|group| catalog.policies_of_group(group))
            .collect();
        let of_groups = Policy::merge(names.iter().map(|name| {
            self.configured_policy(name)
                .unwrap_or_else(|| effective_policy(catalog, name))
        }));

        let of_listeners = self.of_listeners.iter().map(|attached| match attached {
            Some(attached) => Policy::merge([attached.clone(), of_groups.clone()]),
            None if names.is_empty() => self.default_policy.clone(),
            None => of_groups.clone(),
        });
        // A profile's certificate never gets the default policy. The profile lets it connect.
        let of_profile = if member.has_shared_profile {
            of_groups.clone()
        } else {
            Policy::deny_all()
        };
        let of_profile = Policy::merge([of_profile, CONNECT.clone()]);
        of_listeners.chain([of_profile]).collect()
    }

    /// A file of the node configuration can replace the catalog's policy `device`.
    fn configured_policy(&self, name: &Name) -> Option<Policy> {
        (name.as_str() == DEFAULT_DEVICE_POLICY).then(|| self.default_policy.clone())
    }
}

/// A new type or profile makes a device's groups available to a profile's certificate.
fn changes_profile(patch: &JsonObject) -> bool {
    let attributes = patch.get("attributes").map(Json::as_object);
    patch.get("type").is_some()
        || attributes.is_some_and(|attributes| {
            attributes.is_none_or(|attributes| attributes.get(PROFILE_ATTRIBUTE).is_some())
        })
}

/// Lists what each certificate's policy in `after` adds to its policy in `before`.
fn added_grants(before: &[Policy], after: &[Policy]) -> impl Iterator<Item = CrossDeviceGrant> {
    before.iter().zip(after).flat_map(|(before, after)| {
        // The built-in policy reaches all state of the device, however another policy spells it.
        let missing = Policy::device_default().device_grants_beyond(before);
        let mut grants = after.device_grants_beyond(before);
        if !missing.into_iter().any(reaches_device_state) {
            grants.retain(|grant| !grant.includes_aws && !reaches_device_state(*grant));
        }

        for denial in after.lifted_denials(before) {
            if reaches_device_state(denial) {
                let allowed = after.device_grants_beyond(&Policy::deny_all()).into_iter();
                grants.extend(allowed.filter(|grant| grant.action == denial.action));
            }
        }
        grants
    })
}

/// Whether a grant reaches shadows or jobs. New client IDs count too, because they extend the
/// certificate's own policies.
fn reaches_device_state(grant: CrossDeviceGrant) -> bool {
    let permissions = Permissions::for_cross_device_grants(&[grant]);
    let is_granted = |area| {
        Verb::ALL
            .into_iter()
            .any(|verb| permissions.scope(area, verb) != AccessScope::Nothing)
    };
    is_granted(Area::Shadows) || is_granted(Area::Devices) || grant.action == Action::Connect
}
