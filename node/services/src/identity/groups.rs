//! Group policies. A device with a certificate has the policies of its groups and those [of the
//! certificate](super::attached_policies).
//!
//! Memberships are stored in the device record, usually on another node, which is read only if some
//! group has a policy. They are cached for reauthorizing connections after a catalog change. A
//! membership change disconnects the device, so the cache needs no invalidation.

use std::collections::{HashMap, HashSet};

use parking_lot::{Mutex, RwLock};
use umbel_actors::Refused;
use umbel_core::{
    certificates::{Certificate, CertificateId},
    ids::{DeviceId, Name},
    policy::Policy,
};
use umbel_pki::CertificateIdentity;

use super::{AccessControl, attached_policies::SWEEPS_BEFORE_EVICTION};

/// Cached group memberships of the devices that connected to this node.
#[derive(Debug, Default)]
pub(super) struct MembershipCache(RwLock<HashMap<(DeviceId, CertificateId), CachedMembership>>);

#[derive(Debug)]
struct CachedMembership {
    groups: Vec<Name>,
    looks: u8,
}

/// A device can have connections with several certificates, under different client IDs.
fn cache_key(device: &DeviceId, bearer: &CertificateIdentity) -> Option<(DeviceId, CertificateId)> {
    Some((device.clone(), bearer.certificate_id.parse().ok()?))
}

impl MembershipCache {
    fn update(&self, device: &DeviceId, bearer: &CertificateIdentity, groups: Vec<Name>) {
        let Some(key) = cache_key(device, bearer) else {
            return;
        };
        if groups.is_empty() {
            self.0.write().remove(&key);
        } else {
            self.0.write().insert(
                key,
                CachedMembership {
                    groups,
                    looks: SWEEPS_BEFORE_EVICTION,
                },
            );
        }
    }

    /// Evicts the devices whose certificate no connection uses. `each` visits the principals of all
    /// connections.
    pub(super) fn evict_unused(&self, each: impl FnOnce(&dyn Fn(&str))) {
        if self.0.read().is_empty() {
            return;
        }
        let connected = Mutex::new(HashSet::<CertificateId>::new());
        each(&|principal| connected.lock().extend(principal.parse::<CertificateId>()));
        let connected = connected.into_inner();
        self.0.write().retain(|(_, certificate), member| {
            member.looks = member.looks.saturating_sub(1);
            member.looks > 0 || connected.contains(certificate)
        });
    }
}

impl AccessControl {
    /// Returns the effective policy of a device with this certificate. `row` is the certificate
    /// record, if already fetched.
    pub(super) async fn effective_policy(
        &self,
        device: &DeviceId,
        bearer: &CertificateIdentity,
        row: Option<Certificate>,
        is_request: bool,
    ) -> Result<Policy, Refused> {
        let attached = self.policies_of(bearer, row, is_request).await?;
        if !self.policies.has_group_policies() {
            return Ok(self.policies.for_attachments(&attached));
        }
        let registry = self.registry.get().ok_or(Refused::Stopping)?;
        let groups = Vec::from_iter(
            registry
                .attributes(device)
                .await?
                .unwrap_or_default()
                .groups,
        );
        let policy = self.policies.for_group_member(&attached, &groups);
        if !is_request {
            self.members.update(device, bearer, groups);
        }
        Ok(policy)
    }

    /// Returns the effective policy of an open connection, using only cached data.
    pub(super) fn cached_effective_policy(
        &self,
        device: &DeviceId,
        bearer: &CertificateIdentity,
    ) -> Policy {
        let Some(key) = cache_key(device, bearer) else {
            return Policy::deny_all();
        };
        let groups = self
            .members
            .0
            .read()
            .get(&key)
            .map(|member| member.groups.clone());
        if groups.is_some() && !self.policies.has_group_policies() {
            // Membership changes no longer disconnect the device, so the entry would go stale.
            self.members.0.write().remove(&key);
        }
        self.policies
            .for_group_member(&self.cached_policies(bearer), &groups.unwrap_or_default())
    }
}
