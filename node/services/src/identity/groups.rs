//! Policies of groups: a device that shows a certificate has those of its groups beside those [of the certificate](super::attached).
//!
//! Its groups stand in its record, mostly on another node, which is read only while some group has a policy. They are remembered
//! for connections, which are judged again when the catalog changes. Whoever moves a device to other groups meanwhile ends its
//! connection, so what is remembered need not follow.

use std::collections::{HashMap, HashSet};

use parking_lot::{Mutex, RwLock};
use umbel_actors::Refused;
use umbel_core::{
    certificates::{Certificate, CertificateId},
    ids::{DeviceId, Name},
    policy::Policy,
};
use umbel_pki::Bearer;

use super::{AccessControl, attached_policies::LOOKS};

/// Devices that connected to this node and are in some group.
#[derive(Debug, Default)]
pub(super) struct Members(RwLock<HashMap<DeviceId, Member>>);

#[derive(Debug)]
struct Member {
    certificate: CertificateId,
    groups: Vec<Name>,
    looks: u8,
}

impl Members {
    fn remember(&self, device: &DeviceId, bearer: &Bearer, groups: Vec<Name>) {
        let mut all = self.0.write();
        match bearer.certificate_id.parse() {
            Ok(certificate) if !groups.is_empty() => all.insert(
                device.clone(),
                Member {
                    certificate,
                    groups,
                    looks: LOOKS,
                },
            ),
            Ok(_) | Err(_) => all.remove(device),
        };
    }

    /// Forgets those whose certificate nobody is connected with; `each` shows the principals of all connections.
    pub(super) fn tidy(&self, each: impl FnOnce(&dyn Fn(&str))) {
        if self.0.read().is_empty() {
            return;
        }
        let connected = Mutex::new(HashSet::<CertificateId>::new());
        each(&|principal| connected.lock().extend(principal.parse::<CertificateId>()));
        let connected = connected.into_inner();
        self.0.write().retain(|_, member| {
            member.looks = member.looks.saturating_sub(1);
            member.looks > 0 || connected.contains(&member.certificate)
        });
    }
}

impl AccessControl {
    /// What a device may do that showed this certificate. `row` is what is known of that, if somebody has asked already.
    pub(super) async fn rules(
        &self,
        device: &DeviceId,
        bearer: &Bearer,
        row: Option<Certificate>,
        is_request: bool,
    ) -> Result<Policy, Refused> {
        let attached = self.policies_of(bearer, row, is_request).await?;
        if !self.policies.has_groups() {
            return Ok(self.policies.of(&attached));
        }
        let registry = self.registry.get().ok_or(Refused::Stopping)?;
        let groups = registry.groups(device).await?;
        let policy = self.policies.of_member(&attached, &groups);
        if !is_request {
            self.members.remember(device, bearer, groups);
        }
        Ok(policy)
    }

    /// The same of a connection that is open, from what is remembered.
    pub(super) fn rules_now(&self, device: &DeviceId, bearer: &Bearer) -> Policy {
        let groups = self
            .members
            .0
            .read()
            .get(device)
            .map(|member| member.groups.clone());
        if groups.is_some() && !self.policies.has_groups() {
            // From now on it changes its groups unnoticed.
            self.members.0.write().remove(device);
        }
        self.policies
            .of_member(&self.policies_now(bearer), &groups.unwrap_or_default())
    }
}
