//! Group memberships, for group policies.
//!
//! Memberships are stored in the device record, usually on another node, which is read only if some
//! group has a policy. They are cached for reauthorizing connections. [`recheck`](super::recheck) keeps the cache current.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicU64, Ordering},
};

use parking_lot::RwLock;
use umbel_actors::Refused;
use umbel_core::ids::{DeviceId, Name};

use super::{AccessControl, attached_policies::SWEEPS_BEFORE_EVICTION};

/// Cached group memberships of the devices that connected to this node.
#[derive(Debug, Default)]
pub(super) struct MembershipCache {
    devices: RwLock<HashMap<DeviceId, CachedMembership>>,
    next_read_id: AtomicU64,
}

#[derive(Debug)]
struct CachedMembership {
    groups: Vec<Name>,
    /// The read that started last wins. Any later change starts another one.
    read_id: u64,
    sweeps_left: u8,
}

impl MembershipCache {
    pub(super) fn get(&self, device: &DeviceId) -> Vec<Name> {
        self.devices
            .read()
            .get(device)
            .map_or_default(|member| member.groups.clone())
    }

    fn update(&self, device: &DeviceId, read_id: u64, groups: &[Name]) {
        let mut devices = self.devices.write();
        if devices
            .get(device)
            .map_or(!groups.is_empty(), |cached| cached.read_id < read_id)
        {
            devices.insert(
                device.clone(),
                CachedMembership {
                    groups: groups.to_vec(),
                    read_id,
                    sweeps_left: SWEEPS_BEFORE_EVICTION,
                },
            );
        }
    }

    pub(super) fn clear(&self) {
        self.devices.write().clear();
    }

    pub(super) fn evict_unused(&self, is_connected: impl Fn(&DeviceId) -> bool) {
        let cached: Vec<_> = self.devices.read().keys().cloned().collect();
        for device in cached.into_iter().filter(|device| !is_connected(device)) {
            let mut devices = self.devices.write();
            match devices.get_mut(&device) {
                Some(member) if member.sweeps_left > 1 => member.sweeps_left -= 1,
                Some(_) | None => drop(devices.remove(&device)),
            }
        }
    }
}

impl AccessControl {
    /// Returns no groups while no group has a policy.
    pub(super) async fn fetch_groups(
        &self,
        device: &DeviceId,
        is_http_request: bool,
    ) -> Result<Vec<Name>, Refused> {
        if !self.policies.has_group_policies() {
            return Ok(Vec::new());
        }

        let read_id = self.memberships.next_read_id.fetch_add(1, Ordering::AcqRel);
        let attributes = self.registry()?.attributes(device).await?;
        let groups = Vec::from_iter(attributes.unwrap_or_default().groups);
        if !is_http_request {
            self.memberships.update(device, read_id, &groups);
        }
        Ok(groups)
    }
}
