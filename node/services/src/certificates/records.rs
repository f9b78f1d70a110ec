//! Queries and updates of certificate records.

use std::collections::BTreeMap;

use thiserror::Error;
use umbel_actors::{AccessChange, CertificateError, CertificatePage, ports::BoxFuture};
use umbel_core::{
    certificates::{
        AgePageRequest, Certificate, CertificateId, CertificatePrecondition, ClientIdScope, Filter,
        Month, Status,
    },
    escalation::EscalationError,
    ids::{ClientId, DeviceId, Name},
    time::Timestamp,
};

use super::{CertificateService, ScopedCertificate};
use crate::{
    access::{FleetScope, Grantor, Scope},
    catalog,
    error::{Kind, ServiceError},
};

/// A certificate operation failed, or its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Refused {
    /// The shard owner or a rule rejected the operation.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// The revocation list or the catalog could not be changed, or the caller may not grant this access.
    #[error(transparent)]
    List(#[from] catalog::Refused),
    /// The target of the operation does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The input is not a usable device certificate.
    #[error("{0}")]
    Malformed(String),
}

impl From<umbel_actors::Refused> for Refused {
    fn from(refused: umbel_actors::Refused) -> Self {
        Self::Certificate(refused.into())
    }
}

impl From<EscalationError> for Refused {
    fn from(error: EscalationError) -> Self {
        Self::List(error.into())
    }
}

/// Result of a status change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatusChange {
    /// The updated certificates.
    pub certificates: Vec<Certificate>,
    /// Clients that were disconnected.
    pub disconnected: Vec<ClientId>,
    /// Clients that are still connected, because their nodes timed out.
    pub still_connected: Vec<ClientId>,
}

/// Certificates in order of age.
pub struct AgePage {
    pub certificates: Vec<Certificate>,
    /// Pagination cursor.
    pub next: Option<(Timestamp, CertificateId)>,
}

/// A registration that has passed the scope and escalation checks.
pub struct Registration<'a> {
    service: &'a CertificateService,
    certificate: Certificate,
}

impl<'a> Registration<'a> {
    pub fn commit(self) -> BoxFuture<'a, Result<Certificate, Refused>> {
        self.service.register(self.certificate)
    }
}

impl CertificateService {
    /// Parses a PEM certificate.
    pub fn read(&self, pem: &str) -> Result<Certificate, Refused> {
        self.parse_pem(pem)
    }

    /// Authorizes a registration. The scope must contain the requested device, the device of the
    /// `existing` record, and the device that the certificate itself names.
    pub fn prepare_registration<'a>(
        &'a self,
        scope: &'a Scope,
        grantor: Grantor<'a>,
        certificate: Certificate,
        existing: Option<Certificate>,
        named_device: Option<DeviceId>,
    ) -> BoxFuture<'a, Result<Registration<'a>, ServiceError>> {
        Box::pin(async move {
            if certificate.is_trusted_without_ca() {
                grantor.check_registration_without_ca()?;
            }

            let mut related = vec![certificate.clone()];
            related.extend(existing.clone());
            related.extend(named_device.map(|device| Certificate {
                device: Some(device),
                ..certificate.clone()
            }));
            if related.len() > self.filter_by_scope(scope, related).await.len() {
                let detail = "this certificate does not belong to a device in your device scope";
                return Err(ServiceError::new(Kind::Forbidden).with_detail(detail));
            }

            grantor.check_common_name(&certificate.common_name)?;
            // A certificate that names its device authenticates that device without a record.
            if let Some(device) = &certificate.device
                && device.as_str() != certificate.common_name
            {
                let record = existing.as_ref().unwrap_or(&certificate);
                grantor.check_assignment(record, device).await?;
            }
            Ok(Registration {
                service: self,
                certificate,
            })
        })
    }

    /// Registers a certificate. Idempotent.
    pub(crate) fn register(
        &self,
        certificate: Certificate,
    ) -> BoxFuture<'_, Result<Certificate, Refused>> {
        Box::pin(async move {
            let status = certificate.status;
            let existing = self.router.certificate(&certificate.id).await?;

            // Keep the existing status and policies. Only the certificate's details may be new.
            let merged = match existing.clone() {
                // The common name of such a certificate must not become its device.
                Some(existing)
                    if existing.is_trusted_without_ca() && !certificate.is_trusted_without_ca() =>
                {
                    existing
                },
                Some(existing) => Certificate {
                    status: existing.status,
                    policies: existing.policies,
                    inline_policies: existing.inline_policies,
                    client_ids: existing.client_ids,
                    other_devices: existing.other_devices,
                    replaces: existing.replaces,
                    successor_since: existing.successor_since,
                    device: certificate.device.or(existing.device),
                    ..certificate
                },
                // The record was deleted, but the revocation remains.
                None if self
                    .revocations
                    .read(|revoked| revoked.contains(&certificate.id)) =>
                {
                    let status = Status::Revoked;
                    return self
                        .store_status(
                            Certificate {
                                status,
                                ..certificate
                            },
                            status,
                        )
                        .await;
                },
                None => certificate,
            };

            let stored = self.store_status(merged, status).await?;
            Box::pin(self.update_bindings(existing.as_ref(), stored)).await
        })
    }

    /// Returns a certificate record.
    pub fn get(&self, id: CertificateId) -> BoxFuture<'_, Result<Option<Certificate>, Refused>> {
        Box::pin(async move { Ok(self.router.certificate(&id).await?) })
    }

    /// Returns `None` for a certificate outside the scope, as for one that is not registered.
    pub fn find<'a>(
        &'a self,
        scope: &'a Scope,
        id: CertificateId,
    ) -> BoxFuture<'a, Result<Option<ScopedCertificate>, Refused>> {
        Box::pin(async move {
            let certificates = Vec::from_iter(self.get(id).await?);
            Ok(self
                .filter_by_scope(scope, certificates)
                .await
                .pop()
                .map(ScopedCertificate))
        })
    }

    /// Keeps the certificates whose devices are in the scope. A partial scope excludes unattached ones.
    fn filter_by_scope<'a>(
        &'a self,
        scope: &'a Scope,
        certificates: Vec<Certificate>,
    ) -> BoxFuture<'a, Vec<Certificate>> {
        Box::pin(
            scope.filter_by_device(&self.router, certificates, |certificate| {
                certificate.device.as_ref().map_or("", DeviceId::as_str)
            }),
        )
    }

    /// Returns a page ordered by ID. The scope can make a page shorter than `limit`.
    pub fn list(
        &self,
        scope: &Scope,
        filter: Filter,
        after: Option<CertificateId>,
        limit: usize,
    ) -> BoxFuture<'_, Result<CertificatePage, Refused>> {
        let scope = scope.clone();
        Box::pin(async move {
            let mut page = self.router.certificates(filter, after, limit).await?;
            page.certificates = self.filter_by_scope(&scope, page.certificates).await;
            Ok(page)
        })
    }

    /// Returns a page ordered by age. Scans all certificates.
    pub fn list_by_age<'a>(
        &'a self,
        scope: &'a Scope,
        filter: Filter,
        mut request: AgePageRequest,
    ) -> BoxFuture<'a, Result<AgePage, Refused>> {
        Box::pin(async move {
            let limit = usize::from(request.limit);
            request.limit = request.limit.saturating_add(1);
            let mut records = self.router.certificates_by_age(filter, request).await?;

            let has_more = records.len() > limit;
            records.truncate(limit);
            let last = records.last().filter(|_| has_more);
            let next = last.map(|last| (last.made_at, last.id));
            let certificates = self.filter_by_scope(scope, records).await;
            Ok(AgePage { certificates, next })
        })
    }

    /// Counts certificates by month of expiry.
    pub fn expiries_by_month(
        &self,
        _scope: FleetScope,
        filter: Filter,
    ) -> BoxFuture<'_, Result<BTreeMap<Month, u64>, Refused>> {
        Box::pin(async move { Ok(self.router.certificate_expiries(filter).await?) })
    }

    /// Sets the status. If the certificate is no longer active, its connections are closed on
    /// return.
    pub(crate) fn set_status(
        &self,
        id: CertificateId,
        status: Status,
    ) -> BoxFuture<'_, Result<StatusChange, Refused>> {
        Box::pin(self.apply_status(id, status))
    }

    /// Like [`Self::set_status`], but returns `None` for a certificate outside the scope.
    pub fn set_status_in_scope<'a>(
        &'a self,
        scope: &'a Scope,
        id: CertificateId,
        status: Status,
    ) -> BoxFuture<'a, Result<Option<StatusChange>, Refused>> {
        Box::pin(async move {
            // A caller without a device scope may also revoke an unregistered certificate.
            if !scope.is_unrestricted() && self.find(scope, id).await?.is_none() {
                return Ok(None);
            }
            self.set_status(id, status).await.map(Some)
        })
    }

    /// Revokes a device's registered certificates, and blocks all others issued so far until
    /// `until`.
    pub fn revoke_device(
        &self,
        device: DeviceId,
        until: Option<Timestamp>,
    ) -> BoxFuture<'_, Result<StatusChange, Refused>> {
        Box::pin(self.revoke_all(device, until))
    }

    /// The end of the block of a device, if it is blocked now.
    pub fn blocked_until(&self, device: &DeviceId) -> Option<Timestamp> {
        let (_, until) = self.revocations.read(|revoked| revoked.ban(device))?;
        (self.clock.wall() < until).then_some(until)
    }

    /// Lifts a device's block. Individually revoked certificates stay revoked.
    pub fn readmit_device(&self, device: DeviceId) -> BoxFuture<'_, Result<(), Refused>> {
        Box::pin(self.readmit(device))
    }

    /// Returns the client IDs of a new certificate from an AWS-style operation. `is_fleet_wide` is set if its creator may manage all devices.
    pub fn aws_client_ids(&self, is_fleet_wide: bool) -> ClientIdScope {
        if !self.cluster.0.access.accepts_registered() {
            ClientIdScope::Default
        } else if is_fleet_wide {
            ClientIdScope::Any
        } else {
            ClientIdScope::Apps
        }
    }

    /// Replaces the devices of a certificate, if the record is unchanged since it was read.
    pub(crate) fn assign(
        &self,
        mut certificate: Certificate,
        devices: Vec<DeviceId>,
    ) -> BoxFuture<'_, Result<Certificate, Refused>> {
        Box::pin(async move {
            let before = certificate.clone();
            let is_detached = devices.is_empty() && certificate.device.is_some();
            if is_detached && certificate.is_aws_style() {
                certificate.client_ids = ClientIdScope::Apps;
            }
            certificate.set_devices(devices);
            let stored = self.replace(certificate).await?;
            Box::pin(self.update_bindings(Some(&before), stored)).await
        })
    }

    /// Stores a record, if it is unchanged since it was read.
    pub(crate) async fn replace(&self, certificate: Certificate) -> Result<Certificate, Refused> {
        let precondition = CertificatePrecondition::Revision(certificate.revision);
        let stored = self
            .router
            .put_certificate(certificate, precondition)
            .await?;
        // The shard owner announces this too, but it can fail right after the commit.
        self.router
            .local()
            .access_changes()
            .add(AccessChange::Certificate(stored.id));
        Ok(stored)
    }

    /// Sets a certificate's policies, if the record is unchanged since it was read. On return, they
    /// apply to open connections on all reachable nodes.
    pub(crate) fn replace_policies(
        &self,
        certificate: Certificate,
        policies: Vec<Name>,
    ) -> BoxFuture<'_, Result<Certificate, Refused>> {
        Box::pin(async move {
            let updated = Certificate {
                policies,
                ..certificate
            };
            let stored = self.replace(updated).await?;
            self.cluster.broadcast_attachment((&stored).into()).await;
            Ok(stored)
        })
    }

    /// Deletes a certificate that can no longer authenticate.
    pub(crate) fn delete(
        &self,
        id: CertificateId,
    ) -> BoxFuture<'_, Result<Option<Certificate>, Refused>> {
        Box::pin(async move {
            Ok(self
                .router
                .delete_certificate(&id, CertificatePrecondition::Any)
                .await?)
        })
    }
}
