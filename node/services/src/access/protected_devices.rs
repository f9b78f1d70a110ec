//! With `devices.protect_shadows`, checks the changes that can let another credential act as a device.

use umbel_actors::{DeviceView, Refused};
use umbel_core::{
    access::{Area, Verb},
    device::DeviceRecord,
    escalation::{EscalationError, Grant},
    ids::DeviceId,
    query::QueryableDevice,
    sites::SyncSide,
};

use super::{Grantor, Scope, scope::query_subject};
use crate::error::{Kind, ServiceError};

impl Grantor<'_> {
    pub(super) fn check_protected_record(
        self,
        before: Option<QueryableDevice<'_>>,
        after: QueryableDevice<'_>,
    ) -> Result<(), EscalationError> {
        if !self.services.protect_shadows {
            return Ok(());
        }
        self.check(Grant::ProtectedRecord { before, after })?;
        if after.record.listed {
            return Ok(());
        }

        // The write can also register the device, which scopes and rollout targets can read.
        let record = &registered(after.record);
        let after = QueryableDevice { record, ..after };
        self.check(Grant::ProtectedRecord { before, after })
    }

    /// Checks a new device that gets the data of a deleted one.
    pub(super) fn check_protected_reuse(
        self,
        previous: Option<QueryableDevice<'_>>,
        device: QueryableDevice<'_>,
    ) -> Result<(), EscalationError> {
        if !self.services.protect_shadows {
            return Ok(());
        }
        let record = &registered(device.record);
        let previous_record = previous.map(|previous| registered(previous.record));
        self.check(Grant::ReusedName {
            previous: previous_record
                .as_ref()
                .map(|record| QueryableDevice { record, ..device }),
            device: QueryableDevice { record, ..device },
        })?;
        self.check_protected_record(None, device)
    }

    pub async fn check_deletion(self, id: &DeviceId) -> Result<(), ServiceError> {
        if self.services.protect_shadows
            && let Some(device) = self.services.devices.get(id).await?
        {
            self.check(Grant::ProtectedDevice(query_subject(&device)))?;
            self.check_at_edge_site(&device).await?;
        }
        Ok(())
    }

    /// Checks a heartbeat from another sender than the device. Scopes and rollout targets can read the presence.
    pub async fn check_heartbeat(self, id: &DeviceId) -> Result<(), ServiceError> {
        let is_unlimited =
            self.permissions.manages_all_devices() && !self.permissions.can_gain_access();
        if !self.services.protect_shadows || is_unlimited {
            return Ok(());
        }
        let Some(device) = self.services.devices.get(id).await? else {
            return Ok(());
        };
        let Some(record) = &device.record.after_heartbeat(self.services.clock.shared()) else {
            return Ok(());
        };

        let before = query_subject(&device);
        let after = QueryableDevice { record, ..before };
        self.check(Grant::ProtectedRecord {
            before: Some(before),
            after,
        })?;
        self.check_at_edge_site(&device).await
    }

    pub fn check_controller_records(self) -> Result<(), ServiceError> {
        let is_protected = self.services.protect_shadows;
        Ok(self.check(Grant::ControllerRecords { is_protected })?)
    }

    /// An edge site protects each of its devices against every change.
    /// It knows neither the cloud's rollouts nor whether the device is in service there.
    pub(super) async fn check_at_edge_site(self, device: &DeviceView) -> Result<(), ServiceError> {
        let has_permission =
            |verb| Scope(self.permissions.scope(Area::Shadows, verb)).contains(device);
        let site = device.record.attributes.site.as_deref();
        if site.is_none()
            || has_permission(Verb::Read) && has_permission(Verb::Write)
            || !self.is_protected_edge_site(site).await?
        {
            return Ok(());
        }
        Err(ServiceError::new(Kind::Forbidden).with_detail(format!(
            "with `devices.protect_shadows`, any change of `{}` at an edge site needs permission to read and write its shadows: ask a user who has it, or make the change in the cloud",
            device.id
        )))
    }

    /// Whether this cluster has the setting and is the edge site with this name. `None` stands for any name.
    pub(super) async fn is_protected_edge_site(self, site: Option<&str>) -> Result<bool, Refused> {
        // A cluster that still runs 0.1 has no links.
        let (true, Ok(store)) = (self.services.protect_shadows, self.services.fleet.sites()) else {
            return Ok(false);
        };
        let links = Box::pin(store.links(site)).await?.0;
        Ok(links.values().any(|link| link.side() == SyncSide::Site))
    }
}

fn registered(record: &DeviceRecord) -> DeviceRecord {
    DeviceRecord {
        listed: true,
        ..record.clone()
    }
}
