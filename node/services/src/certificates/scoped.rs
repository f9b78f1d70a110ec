//! Changes to a certificate on behalf of a caller with a device scope.

use std::ops::Deref;

use umbel_core::{
    certificates::{Certificate, Status},
    ids::{DeviceId, Name},
};

use super::{
    Refused, StatusChange, inline_policies,
    policies::{self, PolicyUpdate},
};
use crate::{Services, access::FleetScope};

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

    /// Replaces the devices, if the record is unchanged since it was read.
    pub async fn assign(
        self,
        services: &Services,
        devices: Vec<DeviceId>,
    ) -> Result<Certificate, Refused> {
        services.certificates.assign(self.0, devices).await
    }

    pub async fn attach_policy(
        &self,
        services: &Services,
        policy: &Name,
        actor: &str,
    ) -> Result<PolicyUpdate, Refused> {
        Box::pin(policies::attach(services, self.id, policy, actor)).await
    }

    /// Detaching the last policy restores the default permissions.
    pub async fn detach_policy(
        &self,
        services: &Services,
        policy: &Name,
    ) -> Result<PolicyUpdate, Refused> {
        Box::pin(policies::detach(services, self.id, policy)).await
    }

    pub async fn detach_without_default(
        &self,
        services: &Services,
        policy: &Name,
        actor: &str,
    ) -> Result<PolicyUpdate, Refused> {
        Box::pin(policies::detach_without_default(
            services, self, policy, actor,
        ))
        .await
    }

    /// Also requires an unrestricted permission to write policies.
    pub async fn put_inline_policy(
        &self,
        services: &Services,
        _policy_scope: FleetScope,
        policy: &Name,
        document: &str,
        actor: &str,
    ) -> Result<PolicyUpdate, Refused> {
        Box::pin(inline_policies::put(
            services, self.id, policy, document, actor,
        ))
        .await
    }

    /// Returns `None` if the policy must stay in the catalog.
    pub async fn move_policy_inline(
        &self,
        services: &Services,
        policy: &Name,
        actor: &str,
    ) -> Result<Option<PolicyUpdate>, Refused> {
        Box::pin(inline_policies::move_from_catalog(
            services, self, policy, actor,
        ))
        .await
    }
}
