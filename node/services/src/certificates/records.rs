//! The interface of the certificate service towards the HTTP API.

use std::collections::BTreeMap;

use umbel_actors::{CertificatePage, ports::BoxFuture};
use umbel_core::{
    catalog::Name,
    certificate::{ByAge, Certificate, CertificateId, Expect, Filter, Month, Status},
    ids::DeviceId,
    time::Timestamp,
};
use umbel_http::certificates::{Certificates, Changed, Refused};

use super::CertificateDesk;

impl Certificates for CertificateDesk {
    fn read(&self, pem: &str) -> Result<Certificate, Refused> {
        self.seen(pem)
    }

    fn register(&self, certificate: Certificate) -> BoxFuture<'_, Result<Certificate, Refused>> {
        Box::pin(async move {
            let status = certificate.status;
            let known = self.router.certificate(&certificate.id).await?;
            // What somebody said of it before holds; only what it is may be new.
            let wanted = match known {
                Some(known) => Certificate {
                    status: known.status,
                    policies: known.policies,
                    device: certificate.device.or(known.device),
                    ..certificate
                },
                // Its row was deleted, and that it is refused was not.
                None if self
                    .revocations
                    .read(|revoked| revoked.has(&certificate.id)) =>
                {
                    let status = Status::Revoked;
                    return self
                        .say(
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
            self.say(wanted, status).await
        })
    }

    fn get(&self, id: CertificateId) -> BoxFuture<'_, Result<Option<Certificate>, Refused>> {
        Box::pin(async move { Ok(self.router.certificate(&id).await?) })
    }

    fn list(
        &self,
        filter: Filter,
        after: Option<CertificateId>,
        limit: usize,
    ) -> BoxFuture<'_, Result<CertificatePage, Refused>> {
        Box::pin(async move { Ok(self.router.certificates(filter, after, limit).await?) })
    }

    fn by_age(
        &self,
        filter: Filter,
        order: ByAge,
    ) -> BoxFuture<'_, Result<Vec<Certificate>, Refused>> {
        Box::pin(async move { Ok(self.router.certificates_by_age(filter, order).await?) })
    }

    fn ends(&self, filter: Filter) -> BoxFuture<'_, Result<BTreeMap<Month, u64>, Refused>> {
        Box::pin(async move { Ok(self.router.certificate_ends(filter).await?) })
    }

    fn set_status(
        &self,
        id: CertificateId,
        status: Status,
    ) -> BoxFuture<'_, Result<Changed, Refused>> {
        Box::pin(self.set(id, status))
    }

    fn revoke_device(
        &self,
        device: DeviceId,
        until: Option<Timestamp>,
    ) -> BoxFuture<'_, Result<Changed, Refused>> {
        Box::pin(self.revoke_all(device, until))
    }

    fn blocked_until(&self, device: &DeviceId) -> Option<Timestamp> {
        let (_, until) = self.revocations.read(|revoked| revoked.ban(device))?;
        (self.clock.wall() < until).then_some(until)
    }

    fn readmit_device(&self, device: DeviceId) -> BoxFuture<'_, Result<(), Refused>> {
        Box::pin(self.readmit(device))
    }

    fn assign(
        &self,
        certificate: Certificate,
        device: Option<DeviceId>,
    ) -> BoxFuture<'_, Result<Certificate, Refused>> {
        Box::pin(async move {
            let seen = Expect::Revision(certificate.revision);
            let wanted = Certificate {
                device,
                ..certificate
            };
            Ok(self.router.put_certificate(wanted, seen).await?)
        })
    }

    fn govern(
        &self,
        certificate: Certificate,
        policies: Vec<Name>,
    ) -> BoxFuture<'_, Result<Certificate, Refused>> {
        Box::pin(async move {
            let seen = Expect::Revision(certificate.revision);
            let wanted = Certificate {
                policies,
                ..certificate
            };
            let kept = self.router.put_certificate(wanted, seen).await?;
            self.operations.attached((&kept).into()).await;
            Ok(kept)
        })
    }

    fn delete(&self, id: CertificateId) -> BoxFuture<'_, Result<Option<Certificate>, Refused>> {
        Box::pin(async move {
            Ok(self
                .router
                .delete_certificate(&id, Expect::Anything)
                .await?)
        })
    }
}
