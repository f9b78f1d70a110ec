//! Prevention of privilege escalation: a caller can cause a grant only if the caller holds it already.
//!
//! [`Permissions::check`] decides this for the HTTP API, the AWS API, provisioning and site links.

use thiserror::Error;

use super::{PolicyEdit, catalog_changes, delegation, scope_changes};
use crate::{
    access::{AccessScope, Area, Permissions, Verb},
    catalog::Change,
    certificates::Certificate,
    device::ShadowFields,
    ids::Name,
    policy::{Holder, Policy, Variable},
    provisioning::TemplateSpec as Template,
    query::QueryableDevice,
    resource::Catalog,
    rollouts::execution::Execution,
};

/// An operation that gives a device, a user or a credential some access.
#[derive(Clone, Copy, Debug)]
pub enum Grant<'a> {
    /// A change of the catalog.
    Change(&'a Change),
    /// A test of a resource that is not stored. It needs the permissions of the change.
    Test(&'a Change),
    /// A change of a policy that a shared certificate or an app of the node configuration has.
    SharedPolicy(&'a PolicyEdit<'a>),
    /// A policy of this shared certificate is changed or attached.
    SharedCertificate(&'a PolicyEdit<'a>, &'a Certificate),
    /// A group gives a policy to a device that a shared certificate can connect as. `None` for any device.
    SharedGroupPolicy(Option<QueryableDevice<'a>>),
    /// With `devices.protect_shadows`: a device is deleted, or gets other groups, type or attributes.
    /// Each of these can let another credential act as the device.
    ProtectedDevice(QueryableDevice<'a>),
    /// With `devices.protect_shadows`: a write of a record.
    ProtectedRecord {
        /// `None` for a new device that gets the data of a deleted one.
        before: Option<QueryableDevice<'a>>,
        after: QueryableDevice<'a>,
    },
    /// With `devices.protect_shadows`: another sender's heartbeat brings a device online.
    /// Has the device before and after that, and its executions of rollouts.
    ProtectedHeartbeat(QueryableDevice<'a>, QueryableDevice<'a>, &'a [Execution]),
    /// A write of controller metadata, which sets the type and some attributes of any controller or sensor.
    ControllerRecords {
        /// Whether `devices.protect_shadows` is set.
        is_protected: bool,
    },
    /// With `devices.protect_shadows`: a rollout is written, or gets a command.
    ProtectedRollout(&'a Change),
    /// With `devices.protect_shadows`, at an edge site: a rollout, a group or a site is written, or a rollout gets a command.
    /// Any edit of a record there can trigger a rollout of the cloud, and any change in the cloud a rollout of the site.
    ProtectedAtEdgeSite(&'a Change),
    /// With `devices.protect_shadows`: a group or a site is written, which can add targets to a rollout.
    ProtectedTargets(&'a Change),
    /// With `devices.protect_shadows`: a resource is written, whose queries can read the indexed shadow fields.
    ShadowQueries(&'a Change, &'a ShadowFields),
    /// A command to a rollout. Its author has granted its action.
    RolloutControl(&'a Change),
    /// A write of a device's record, which decides its scopes and its groups.
    Record {
        /// `None` for a new device.
        before: Option<QueryableDevice<'a>>,
        /// The device after the write.
        after: QueryableDevice<'a>,
    },
    /// A device joins or leaves a group.
    Membership {
        /// `None` for any device.
        device: Option<QueryableDevice<'a>>,
        group: &'a Name,
        /// `false` if the device leaves.
        joins: bool,
    },
    /// A certificate starts to authenticate a device. It also gets the policies of the device's groups.
    Certificate {
        device: QueryableDevice<'a>,
        /// The policies that are attached to the certificate.
        policies: &'a [Name],
    },
    /// A policy is attached to a certificate.
    Attach(&'a Name, Holder<'a>),
    /// A policy is detached from a certificate.
    Detach(&'a Name),
    /// A policy is created from this inline document, and attached.
    Inline(&'a str, Holder<'a>),
    /// An inline policy with this document is detached or replaced.
    DetachInline(&'a str),
    /// A claim certificate that provisions devices by this template.
    Claim(&'a Template),
    /// Control of a common name that many devices share.
    SharedName(&'a str),
    /// A new device gets the data that is stored under its ID.
    ReusedName {
        /// The deleted device that had this ID, if it is known.
        previous: Option<QueryableDevice<'a>>,
        /// The new device.
        device: QueryableDevice<'a>,
    },
}

/// The grant exceeds the caller's permissions.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct EscalationError(pub(super) String);

impl Permissions {
    /// Checks that these permissions include everything that a grant gives.
    pub fn check(&self, catalog: &Catalog, grant: Grant<'_>) -> Result<(), EscalationError> {
        match grant {
            Grant::Change(change) => {
                let action = format!("changing the {} `{}`", change.kind, change.name);
                self.check_change(catalog, change, &action)
            },
            Grant::Test(change) => {
                self.check_change(catalog, change, &format!("testing this {}", change.kind))
            },
            Grant::SharedCertificate(edit, certificate) => self.require(
                &edit.granted_to_certificate(catalog, certificate),
                &format!("the policy `{}`, on a shared certificate,", edit.name),
            ),
            Grant::SharedPolicy(edit) => self.require(
                &edit.granted_beside(&[]),
                &format!(
                    "changing the policy `{}`, which an app or a shared certificate has,",
                    edit.name
                ),
            ),
            Grant::SharedGroupPolicy(device) => self.check_takeover(
                device,
                "changing the group policies of a device in service, which a shared certificate would also get,",
            ),
            Grant::ProtectedDevice(device) => self.check_takeover(
                Some(device),
                &format!(
                    "with `devices.protect_shadows`, deleting `{}` or changing its groups, type or attributes",
                    device.id
                ),
            ),
            Grant::ProtectedRecord { before, after } => self.check_protected_record(catalog, before, after, &[]),
            Grant::ProtectedHeartbeat(before, after, executions) => {
                self.check_protected_heartbeat(catalog, before, after, executions)
            },
            Grant::ProtectedAtEdgeSite(change) => self.check_edits_at_edge_site(catalog, change),
            Grant::ControllerRecords { is_protected } => self.check_controller_records(catalog, is_protected),
            Grant::ProtectedRollout(change) => self.check_protected_rollout(catalog, change),
            Grant::ProtectedTargets(change) => self.check_protected_targets(catalog, change),
            Grant::ShadowQueries(change, indexed) => self.check_shadow_queries(catalog, change, indexed),
            Grant::RolloutControl(change) => self.check_rollout_control(catalog, change),
            Grant::Record { before, after } => self.check_record(catalog, before, after),
            Grant::Membership {
                device,
                group,
                joins,
            } => self.check_membership(catalog, device, group, joins),
            Grant::Certificate { device, policies } => {
                self.check_certificate(catalog, device, policies)
            },
            Grant::Attach(policy, holder) => self.require(
                &Self::for_policy(catalog, policy, holder),
                &format!("attaching the policy `{policy}`"),
            ),
            Grant::Detach(policy) => self.require(
                &Self::for_removing_policies(catalog, std::slice::from_ref(policy)),
                &format!("detaching the policy `{policy}`, which has a Deny statement,"),
            ),
            Grant::Inline(document, holder) => self.check_inline_policy(document, holder),
            Grant::DetachInline(document) => self.check_inline_removal(document),
            Grant::Claim(template) => self.require(
                &catalog_changes::granted_by_template(catalog, template),
                "creating a claim for this template",
            ),
            Grant::SharedName(name) => self.require(
                &Self::fleet_wide(),
                &format!("using `{name}`, the name of a certificate that many devices share,"),
            ),
            Grant::ReusedName { previous, device } => self.check_reused_name(previous, device),
        }
    }

    fn check_controller_records(
        &self,
        catalog: &Catalog,
        is_protected: bool,
    ) -> Result<(), EscalationError> {
        let action = "changing the type and attributes of controllers and sensors";
        if is_protected {
            self.check_takeover(None, action)?;
        }
        let required = Self::for_variables(catalog, |variable| {
            matches!(
                variable,
                Variable::ThingType
                    | Variable::ThingAttribute("deviceid" | "devicename" | "serialnumber")
            )
        });
        self.require(&required, &format!("{action}, which a policy reads,"))
    }

    fn check_reused_name(
        &self,
        previous: Option<QueryableDevice<'_>>,
        device: QueryableDevice<'_>,
    ) -> Result<(), EscalationError> {
        match self.gained_permission(previous, device) {
            None => Ok(()),
            Some(_) => Err(EscalationError(format!(
                "the ID `{}` is in use outside your device scope, or has data of a device outside it: choose another ID, or ask an administrator to create the device",
                device.id
            ))),
        }
    }

    fn check_inline_policy(
        &self,
        document: &str,
        holder: Holder<'_>,
    ) -> Result<(), EscalationError> {
        // No administrator has approved the document, and it may be stored in the catalog.
        let write_permission =
            Self::from_predicate(|area, verb| (area, verb) == (Area::Devices, Verb::Write));
        let required = write_permission.union(Self::for_policy_document(document, holder));
        self.require(&required, "creating this inline policy")
    }

    fn check_inline_removal(&self, document: &str) -> Result<(), EscalationError> {
        if Policy::parse(document).is_ok_and(|policy| !policy.has_deny()) {
            return Ok(());
        }
        self.require(
            &Self::fleet_wide(),
            "changing an inline policy that has a Deny statement",
        )
    }

    fn check_change(
        &self,
        catalog: &Catalog,
        change: &Change,
        action: &str,
    ) -> Result<(), EscalationError> {
        self.require(&Self::granted_by(catalog, change), action)?;
        if scope_changes::can_widen_scope(self, catalog, change) {
            return Err(EscalationError(format!(
                "{action} could move devices into your device scope: ask a user without a device scope"
            )));
        }
        if let Some((kind, name)) = delegation::account_that_widens_scope(self, catalog, change) {
            return Err(EscalationError(format!(
                "{action} would let you move devices into your device scope through the {kind} `{name}`: ask a user without a device scope"
            )));
        }
        Ok(())
    }

    fn check_record(
        &self,
        catalog: &Catalog,
        before: Option<QueryableDevice<'_>>,
        after: QueryableDevice<'_>,
    ) -> Result<(), EscalationError> {
        if let AccessScope::Devices(scope) = self.scope(Area::Devices, Verb::Write)
            && !before
                .iter()
                .chain([&after])
                .all(|device| scope.matches(device))
        {
            return Err(EscalationError(format!(
                "the device `{}` must match your device scope, `{scope}`, before and after the change",
                after.id
            )));
        }

        if let Some(before) = before {
            self.check_scope_entry(before, after)?;
        }

        let required_permissions = Self::for_variables(catalog, |variable| {
            before.and_then(|before| variable.read(&before.record.attributes))
                != variable.read(&after.record.attributes)
        });
        self.require(
            &required_permissions,
            "changing a type or an attribute that a policy reads",
        )?;

        let empty = std::collections::BTreeSet::new();
        let old_groups = before.map_or(&empty, |before| &before.record.attributes.groups);
        let new_groups = &after.record.attributes.groups;
        old_groups
            .symmetric_difference(new_groups)
            .try_for_each(|group| {
                self.check_membership(catalog, Some(after), group, new_groups.contains(group))
            })
    }

    /// Rejects a change that moves a device into one of the caller's scopes.
    pub(super) fn check_scope_entry(
        &self,
        before: QueryableDevice<'_>,
        after: QueryableDevice<'_>,
    ) -> Result<(), EscalationError> {
        let Some((area, verb)) = self.gained_permission(Some(before), after) else {
            return Ok(());
        };
        Err(EscalationError(format!(
            "the change would give you permission to {} the {} of `{}`: ask a user who has that permission",
            verb.as_str(),
            area.as_str(),
            after.id
        )))
    }

    fn check_membership(
        &self,
        catalog: &Catalog,
        device: Option<QueryableDevice<'_>>,
        group: &Name,
        is_joining: bool,
    ) -> Result<(), EscalationError> {
        let policies = catalog.policies_of_group(group);
        if policies.is_empty() {
            return Ok(());
        }

        let action = format!("changing the devices of the group `{group}`, which has policies,");
        self.require_for_device(device, Area::Certificates, Verb::Write, &action)?;
        let required = if is_joining {
            Self::for_policies(
                catalog,
                &policies,
                Holder::Device(device.map(|device| device.id)),
            )
        } else {
            Self::for_removing_policies(catalog, &policies)
        };
        self.require(&required, &action)
    }

    fn check_certificate(
        &self,
        catalog: &Catalog,
        device: QueryableDevice<'_>,
        policies: &[Name],
    ) -> Result<(), EscalationError> {
        let action = format!("a certificate for `{}`", device.id);
        self.check_takeover(
            Some(device),
            &format!("{action}, which has connected before,"),
        )?;

        let groups = device.record.attributes.groups.iter();
        let group_policies = groups.flat_map(|group| catalog.policies_of_group(group));
        group_policies
            .chain(policies.iter().cloned())
            .try_for_each(|policy| {
                let required = Self::for_policy(catalog, &policy, Holder::Device(Some(device.id)));
                self.require(&required, &format!("{action}, with the policy `{policy}`,"))
            })
    }

    /// Provisioning a device needs no access to shadows. Taking over a device in service does.
    pub(super) fn check_takeover(
        &self,
        device: Option<QueryableDevice<'_>>,
        action: &str,
    ) -> Result<(), EscalationError> {
        if device.is_some_and(|device| !device.record.is_in_service_anywhere()) {
            return Ok(());
        }
        self.require_for_device(device, Area::Shadows, Verb::Read, action)?;
        self.require_for_device(device, Area::Shadows, Verb::Write, action)
    }

    pub(super) fn require(&self, required: &Self, action: &str) -> Result<(), EscalationError> {
        self.first_missing(required).map_or(Ok(()), |(area, verb)| {
            Err(missing_permission_error(
                action,
                area,
                verb,
                "without a device scope",
            ))
        })
    }

    pub(super) fn require_for_device(
        &self,
        device: Option<QueryableDevice<'_>>,
        area: Area,
        verb: Verb,
        action: &str,
    ) -> Result<(), EscalationError> {
        match (self.scope(area, verb), device) {
            (AccessScope::Everything, _) => Ok(()),
            (AccessScope::Devices(scope), Some(device)) if scope.matches(&device) => Ok(()),
            (AccessScope::Devices(_) | AccessScope::Nothing, _) => Err(missing_permission_error(
                action,
                area,
                verb,
                device.map_or("without a device scope", |_| "for this device"),
            )),
        }
    }

    /// A scoped permission that covers `after` and did not cover `before`.
    fn gained_permission(
        &self,
        before: Option<QueryableDevice<'_>>,
        after: QueryableDevice<'_>,
    ) -> Option<(Area, Verb)> {
        let (permission, _) = self.protected_scopes().find(|(_, scope)| {
            scope.matches(&after) && !before.is_some_and(|before| scope.matches(&before))
        })?;
        Some(permission)
    }
}

fn missing_permission_error(
    action: &str,
    area: Area,
    verb: Verb,
    scope_text: &str,
) -> EscalationError {
    EscalationError(format!(
        "{action} would grant access that you do not have: ask a user with permission to {} {} {scope_text}",
        verb.as_str(),
        area.as_str()
    ))
}
