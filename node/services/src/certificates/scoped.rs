//! Changes to a certificate on behalf of a caller, with the checks for privilege escalation.

use std::ops::Deref;

use umbel_core::{
    access::{Area, Verb},
    catalog::Kind,
    certificates::{Certificate, Status},
    ids::{DeviceId, Name},
    policy::check_inline_policy,
};

use super::{
    Refused, StatusChange, inline_policies,
    policies::{self, PolicyUpdate},
};
use crate::{
    Services,
    access::{Grantor, Principal, Scope},
    error::ServiceError,
};

/// A certificate that has passed the scope check of [`super::CertificateService::find`].
pub struct ScopedCertificate(pub(super) Certificate);

impl Deref for ScopedCertificate {
    type Target = Certificate;

    fn deref(&self) -> &Certificate {
        &self.0
    }
}

impl ScopedCertificate {
    pub fn into_record(self) -> Certificate {
        self.0
    }

    pub async fn set_status(
        &self,
        services: &Services,
        status: Status,
    ) -> Result<StatusChange, Refused> {
        services.certificates.set_status(self.id, status).await
    }

    pub async fn delete(&self, services: &Services) -> Result<Option<Certificate>, Refused> {
        services.certificates.delete(self.id).await
    }

    /// Adds a device, if the record is unchanged since it was read. The outer error is a failed authorization.
    pub async fn attach_device(
        self,
        services: &Services,
        principal: &Principal,
        device: DeviceId,
    ) -> Result<Result<Certificate, Refused>, ServiceError> {
        let grantor = Grantor::new(services, &principal.permissions);
        if self.device.is_some() {
            grantor.check_many_devices(&self)?;
        }
        grantor.check_assignment(&self, &device).await?;

        let devices = self.devices().cloned().chain([device]).collect();
        Ok(services.certificates.assign(self.0, devices).await)
    }

    /// Removes a device, if the record is unchanged since it was read.
    pub async fn detach_device(
        self,
        services: &Services,
        principal: &Principal,
        device: &DeviceId,
    ) -> Result<Certificate, Refused> {
        if self.has_many_devices() {
            Grantor::new(services, &principal.permissions).check_many_devices(&self)?;
        }

        let devices = self.devices().filter(|id| *id != device).cloned().collect();
        services.certificates.assign(self.0, devices).await
    }

    pub async fn attach_policy(
        &self,
        services: &Services,
        principal: &Principal,
        policy: &Name,
    ) -> Result<PolicyUpdate, Refused> {
        Grantor::new(services, &principal.permissions).check_attachment(self, policy)?;
        Box::pin(policies::attach(services, self.id, policy, &principal.name)).await
    }

    /// Restores the default permissions only if [`policies::may_restore_default`] allows it.
    pub async fn detach_policy(
        &self,
        services: &Services,
        principal: &Principal,
        policy: &Name,
    ) -> Result<PolicyUpdate, Refused> {
        if !policies::may_restore_default(services, self, policy) {
            return self
                .detach_without_default(services, principal, policy)
                .await;
        }
        Grantor::new(services, &principal.permissions).check_detachment(self, policy)?;
        Box::pin(policies::detach(services, self.id, policy)).await
    }

    pub async fn detach_without_default(
        &self,
        services: &Services,
        principal: &Principal,
        policy: &Name,
    ) -> Result<PolicyUpdate, Refused> {
        Grantor::new(services, &principal.permissions).check_detachment(self, policy)?;
        let update = policies::detach_without_default(services, self, policy, &principal.name);
        Box::pin(update).await
    }

    /// Attaches or replaces an inline policy. The outer error is a failed authorization or an invalid document.
    pub async fn put_inline_policy(
        &self,
        services: &Services,
        principal: &Principal,
        policy: &Name,
        document: &str,
    ) -> Result<Result<PolicyUpdate, Refused>, ServiceError> {
        let permissions = &principal.permissions;
        Scope(permissions.scope(Area::Catalog(Kind::Policy), Verb::Write))
            .require_fleet("an inline policy needs the permission to write policies")?;
        Grantor::new(services, permissions).check_inline_attachment(self, policy, document)?;
        check_inline_policy(policy, document)
            .map_err(|error| ServiceError::invalid("#", "invalid", error.to_string()))?;

        let update = inline_policies::put(services, self.id, policy, document, &principal.name);
        Ok(Box::pin(update).await)
    }

    /// Returns `None` if the policy must stay in the catalog, or the caller may not delete it there.
    pub async fn move_policy_inline(
        &self,
        services: &Services,
        principal: &Principal,
        policy: &Name,
    ) -> Result<Option<PolicyUpdate>, Refused> {
        if principal
            .require(Area::Catalog(Kind::Policy), Verb::Delete)
            .is_err()
        {
            return Ok(None);
        }
        Grantor::new(services, &principal.permissions).check_attachment(self, policy)?;
        let update = inline_policies::move_from_catalog(services, self, policy, &principal.name);
        Box::pin(update).await
    }
}
