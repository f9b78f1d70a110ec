//! Prevention of privilege escalation: a caller can cause a grant only if the caller holds it already.
//!
//! [`Rights::check`] decides this for the HTTP API, the AWS API, provisioning and site links.

use thiserror::Error;

use super::catalog_changes;
use crate::{
    access::{Area, Reach, Rights, Verb},
    catalog::Change,
    device::Presence,
    ids::Name,
    policy::Holder,
    provisioning::TemplateSpec as Template,
    query::Known,
    resource::Catalog,
};

/// An operation that gives a device, a user or a credential some access.
#[derive(Clone, Copy, Debug)]
pub enum Grant<'a> {
    /// A change of the catalog.
    Change(&'a Change),
    /// A write of a device's record, which decides its scopes and its groups.
    Record {
        /// `None` for a new device.
        before: Option<Known<'a>>,
        /// The device after the write.
        after: Known<'a>,
    },
    /// A device joins or leaves a group.
    Membership {
        /// `None` for any device.
        device: Option<Known<'a>>,
        /// The group.
        group: &'a Name,
        /// `false` if the device leaves.
        joins: bool,
    },
    /// A certificate starts to authenticate a device. It also gets the policies of the device's groups.
    Certificate {
        /// The device.
        device: Known<'a>,
        /// The policies that are attached to the certificate.
        policies: &'a [Name],
    },
    /// A policy is attached to a certificate.
    Attach(&'a Name, Holder<'a>),
    /// A policy is detached from a certificate.
    Detach(&'a Name),
    /// A policy is created from this inline document, and attached.
    Inline(&'a str, Holder<'a>),
    /// A claim certificate that provisions devices by this template.
    Claim(&'a Template),
    /// Control of a common name that many devices share.
    SharedName(&'a str),
    /// A new device gets the data that is stored under its ID.
    ReusedName {
        /// The deleted device that had this ID, if it is known.
        previous: Option<Known<'a>>,
        /// The new device.
        device: Known<'a>,
    },
}

/// Why a caller may not cause a grant.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct Escalation(String);

impl Rights {
    /// Checks that these permissions include everything that a grant gives.
    pub fn check(&self, catalog: &Catalog, grant: Grant<'_>) -> Result<(), Escalation> {
        match grant {
            Grant::Change(change) => {
                let what = format!("changing the {} `{}`", change.kind, change.name);
                self.hold(&Self::granted_by(catalog, change), &what)?;
                if self.is_scoped() && catalog_changes::moves_devices(catalog, change) {
                    return Err(Escalation(format!(
                        "{what} could move devices into your device scope: ask a user without a device scope"
                    )));
                }
                Ok(())
            },
            Grant::Record { before, after } => self.check_record(catalog, before, after),
            Grant::Membership {
                device,
                group,
                joins,
            } => self.check_membership(catalog, device, group, joins),
            Grant::Certificate { device, policies } => {
                self.check_certificate(catalog, device, policies)
            },
            Grant::Attach(policy, holder) => self.hold(
                &Self::of_policy(catalog, policy, holder),
                &format!("attaching the policy `{policy}`"),
            ),
            Grant::Detach(policy) => self.hold(
                &Self::of_removed(catalog, std::slice::from_ref(policy)),
                &format!("detaching the policy `{policy}`, which has a Deny statement,"),
            ),
            Grant::Inline(document, holder) => {
                // The policy is stored in the catalog, which all devices share.
                let stored = Self::that(|area, verb| (area, verb) == (Area::Devices, Verb::Write));
                let needed = stored.and(Self::of_document(document, holder));
                self.hold(&needed, "creating this inline policy")
            },
            Grant::Claim(template) => self.hold(
                &catalog_changes::by_template(catalog, template),
                "creating a claim for this template",
            ),
            Grant::SharedName(name) => self.hold(
                &Self::of_fleet(),
                &format!("using `{name}`, the name of a certificate that many devices share,"),
            ),
            Grant::ReusedName { previous, device } => match self.gained(previous, device) {
                None => Ok(()),
                Some(_) => Err(Escalation(format!(
                    "the ID `{}` is in use outside your device scope, or has data of a device outside it: choose another ID, or ask an administrator to create the device",
                    device.id
                ))),
            },
        }
    }

    fn check_record(
        &self,
        catalog: &Catalog,
        before: Option<Known<'_>>,
        after: Known<'_>,
    ) -> Result<(), Escalation> {
        if let Reach::Devices(scope) = self.reach(Area::Devices, Verb::Write)
            && !before.iter().chain([&after]).all(|one| scope.matches(one))
        {
            return Err(Escalation(format!(
                "the device `{}` must match your device scope, `{scope}`, before and after the change",
                after.id
            )));
        }
        if let Some((area, verb)) = before.and_then(|before| self.gained(Some(before), after)) {
            return Err(Escalation(format!(
                "the change would give you permission to {} the {} of `{}`: ask a user who has that permission",
                verb.word(),
                area.word(),
                after.id
            )));
        }
        let none = std::collections::BTreeSet::new();
        let old = before.map_or(&none, |before| &before.record.attributes.groups);
        let new = &after.record.attributes.groups;
        old.symmetric_difference(new).try_for_each(|group| {
            self.check_membership(catalog, Some(after), group, new.contains(group))
        })
    }

    fn check_membership(
        &self,
        catalog: &Catalog,
        device: Option<Known<'_>>,
        group: &Name,
        joins: bool,
    ) -> Result<(), Escalation> {
        let policies = catalog.policies_of_group(group);
        if policies.is_empty() {
            return Ok(());
        }
        let what = format!("changing the devices of the group `{group}`, which has policies,");
        self.hold_for(device, (Area::Certificates, Verb::Write), &what)?;
        let needed = if joins {
            Self::of_policies(catalog, &policies, Holder::Device(device.map(|one| one.id)))
        } else {
            Self::of_removed(catalog, &policies)
        };
        self.hold(&needed, &what)
    }

    fn check_certificate(
        &self,
        catalog: &Catalog,
        device: Known<'_>,
        policies: &[Name],
    ) -> Result<(), Escalation> {
        let what = format!("a certificate for `{}`", device.id);
        // Provisioning a device needs no access to shadows. Taking over a device in service does.
        if device.record.presence != Presence::Never {
            let what = format!("{what}, which has connected before,");
            self.hold_for(Some(device), (Area::Shadows, Verb::Read), &what)?;
            self.hold_for(Some(device), (Area::Shadows, Verb::Write), &what)?;
        }
        let groups = device.record.attributes.groups.iter();
        let inherited = groups.flat_map(|group| catalog.policies_of_group(group));
        inherited
            .chain(policies.iter().cloned())
            .try_for_each(|policy| {
                let needed = Self::of_policy(catalog, &policy, Holder::Device(Some(device.id)));
                self.hold(&needed, &format!("{what}, with the policy `{policy}`,"))
            })
    }

    fn hold(&self, needed: &Self, what: &str) -> Result<(), Escalation> {
        self.missing(needed).map_or(Ok(()), |(area, verb)| {
            Err(lacks(what, (area, verb), "without a device scope"))
        })
    }

    fn hold_for(
        &self,
        device: Option<Known<'_>>,
        (area, verb): (Area, Verb),
        what: &str,
    ) -> Result<(), Escalation> {
        match (self.reach(area, verb), device) {
            (Reach::Everything, _) => Ok(()),
            (Reach::Devices(scope), Some(device)) if scope.matches(&device) => Ok(()),
            (Reach::Devices(_) | Reach::Nothing, _) => {
                Err(lacks(what, (area, verb), "for this device"))
            },
        }
    }

    /// A scoped permission that covers `after` and did not cover `before`.
    fn gained(&self, before: Option<Known<'_>>, after: Known<'_>) -> Option<(Area, Verb)> {
        let (permission, _) = self.scopes().find(|(_, scope)| {
            scope.matches(&after) && !before.is_some_and(|before| scope.matches(&before))
        })?;
        Some(permission)
    }
}

fn lacks(what: &str, (area, verb): (Area, Verb), extent: &str) -> Escalation {
    Escalation(format!(
        "{what} would grant access that you do not have: ask a user with permission to {} {} {extent}",
        verb.word(),
        area.word()
    ))
}
