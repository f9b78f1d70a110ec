//! Changes of a device on behalf of an API caller. The route has checked the device scope.

use bytes::Bytes;
use umbel_actors::{DeviceView, EditError};
use umbel_core::{
    access::{Area, Verb},
    cameras,
    controllers::CONTROLLER_TYPE,
    device::{Attributes, BindingEvent, BindingState, ENROLLMENT_ALLOWED, ENROLLMENT_ATTRIBUTE},
    ids::DeviceId,
    json::members,
};

use crate::{
    Services,
    access::{Grantor, Principal},
    certificates::Ownership,
    error::{Kind, ServiceError},
};

/// A write of attributes that grants nothing beyond the caller's permissions.
pub struct DeviceWrite<'a> {
    services: &'a Services,
    id: &'a DeviceId,
    revision: Option<u64>,
}

impl<'a> DeviceWrite<'a> {
    /// Checks the resulting attributes `next`. They are `None` if invalid, which the write reports.
    pub async fn authorize(
        services: &'a Services,
        principal: &Principal,
        id: &'a DeviceId,
        current: Option<&DeviceView>,
        next: Option<&Attributes>,
    ) -> Result<Self, ServiceError> {
        if let Some(next) = next {
            let grantor = Grantor::new(services, &principal.permissions);
            Box::pin(grantor.check_record(id, current, next)).await?;
        }
        let revision = current.map(|device| device.record.revision);
        Ok(Self {
            services,
            id,
            revision,
        })
    }

    /// Checks a merge patch. Reads the device only if the caller's permissions are limited.
    pub async fn authorize_patch(
        services: &'a Services,
        principal: &Principal,
        id: &'a DeviceId,
        patch: &Bytes,
        mut revision: Option<u64>,
    ) -> Result<Self, ServiceError> {
        let permissions = &principal.permissions;
        let can_widen_scope = permissions.can_gain_access()
            && members(&String::from_utf8_lossy(patch))
                .ok()
                .is_none_or(|patch| permissions.owner_scope_depends_on(&patch));
        if !permissions.manages_all_devices() || can_widen_scope {
            let device = services.devices.get(id).await?;
            let device = device.ok_or_else(|| ServiceError::not_found("device", id.as_str()))?;
            let next = device.record.attributes.patched(patch).ok();
            let write =
                Self::authorize(services, principal, id, Some(&device), next.as_ref()).await?;
            revision = revision.or(write.revision);
        }
        Ok(Self {
            services,
            id,
            revision,
        })
    }

    /// Allows one more enrollment, with the checks of a write of `enrolment=allowed`.
    pub async fn allow_enrollment(
        services: &'a Services,
        principal: &Principal,
        id: &'a DeviceId,
    ) -> Result<(), ServiceError> {
        let device = services.devices.get(id).await?;
        let device = device.ok_or_else(|| ServiceError::not_found("device", id.as_str()))?;
        let mut next = device.record.attributes.clone();
        next.free_form.insert(
            ENROLLMENT_ATTRIBUTE.to_owned(),
            ENROLLMENT_ALLOWED.to_owned(),
        );
        let write = Self::authorize(services, principal, id, Some(&device), Some(&next)).await?;
        if cameras::is_camera(&next) || next.device_type.as_deref() == Some(CONTROLLER_TYPE) {
            return Err(ServiceError::new(Kind::Conflict).with_detail(format!(
                "a Hive camera or F2 controller does not enroll, and a spare has an ID of its own: add the spare, and run `umbel ctl device block {id}`"
            )));
        }

        let certificates = &services.certificates;
        let event = |ownership: &Ownership| {
            let revision = ownership.record().map(|record| record.revision);
            (revision == write.revision).then_some(BindingEvent::Allow)
        };
        if !services.fleet.stores_bindings()
            && device.record.attributes.check_marker_fits().is_err()
        {
            let detail = "the device has no room for the attribute `enrolment`: remove another attribute, or finish the upgrade";
            return Err(ServiceError::new(Kind::Conflict).with_detail(detail));
        }
        let binding = Box::pin(certificates.change_binding(id, None, &event)).await?;
        if binding.state != BindingState::Open {
            return Err(super::contention_problem());
        }
        Ok(())
    }

    /// Fails with [`EditError::Exists`] if the device exists.
    pub async fn create(self, registration: Bytes) -> Result<DeviceView, EditError> {
        self.services.devices.create(self.id, registration).await
    }

    /// Writes only the revision that was authorized.
    pub async fn patch(self, patch: Bytes) -> Result<DeviceView, EditError> {
        self.services
            .devices
            .patch(self.id, patch, self.revision)
            .await
    }
}

/// Proof that the caller may delete a device's shadows. Obtain it while the device exists.
pub struct ShadowCleanup<'a>(&'a DeviceId);

impl<'a> ShadowCleanup<'a> {
    pub async fn authorize(grantor: Grantor<'_>, id: &'a DeviceId) -> Result<Self, ServiceError> {
        if !grantor
            .has_permission(id, Area::Shadows, Verb::Delete)
            .await?
        {
            let detail = "`shadows=true` needs permission to delete this device's shadows";
            return Err(ServiceError::new(Kind::Forbidden).with_detail(detail));
        }
        Ok(Self(id))
    }

    pub const fn device(&self) -> &DeviceId {
        self.0
    }
}

/// Like [`ShadowCleanup`], for the retained messages.
pub struct RetainedCleanup<'a>(&'a DeviceId);

impl<'a> RetainedCleanup<'a> {
    pub async fn authorize(grantor: Grantor<'_>, id: &'a DeviceId) -> Result<Self, ServiceError> {
        if !grantor
            .has_permission(id, Area::Clients, Verb::Write)
            .await?
        {
            let detail =
                "`retained=true` needs permission to publish for this device (write `clients`)";
            return Err(ServiceError::new(Kind::Forbidden).with_detail(detail));
        }
        Ok(Self(id))
    }

    pub async fn execute(self, services: &Services) -> Result<(), ServiceError> {
        let cleared = services.broker.retained_clear(&self.0.clone().into()).await;
        cleared.map_err(|_error| {
            let detail = "the device is deleted, but some of its retained messages may remain: repeat the request when every shard has a leader";
            ServiceError::new(Kind::OutcomeUnknown).with_detail(detail)
        })
    }
}
