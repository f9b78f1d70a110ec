//! Queries and updates of certificate records.

use std::collections::BTreeMap;

use thiserror::Error;
use umbel_actors::{CertificateError, CertificatePage, ports::BoxFuture};
use umbel_core::{
    certificates::{ByAge, Certificate, CertificateId, Expect, Filter, Month, Status},
    ids::{ClientId, DeviceId, Name},
    time::Timestamp,
};

use super::CertificateService;
use crate::catalog;

/// Why nothing was done, or is not known to be.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Refused {
    /// The owner refuses, or a rule forbids it.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// The list of who is refused was not changed.
    #[error(transparent)]
    List(#[from] catalog::Refused),
    /// There is nothing to do this to.
    #[error("{0}")]
    Nothing(String),
    /// The text is no certificate that could be a device's.
    #[error("{0}")]
    Malformed(String),
}

impl From<umbel_actors::Refused> for Refused {
    fn from(refused: umbel_actors::Refused) -> Self {
        Self::Certificate(refused.into())
    }
}

/// What came of a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    /// The certificates as they are now.
    pub certificates: Vec<Certificate>,
    /// Who was connected with them, and is not any more.
    pub disconnected: Vec<ClientId>,
    /// Who still is: their nodes did not answer in time.
    pub remaining: Vec<ClientId>,
}

impl CertificateService {
    /// What a certificate says of itself, from its PEM text.
    pub fn read(&self, pem: &str) -> Result<Certificate, Refused> {
        self.seen(pem)
    }

    /// Has a certificate be known. The same again changes nothing.
    pub fn register(
        &self,
        certificate: Certificate,
    ) -> BoxFuture<'_, Result<Certificate, Refused>> {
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

    /// What is known of one.
    pub fn get(&self, id: CertificateId) -> BoxFuture<'_, Result<Option<Certificate>, Refused>> {
        Box::pin(async move { Ok(self.router.certificate(&id).await?) })
    }

    /// A page in the order of ids.
    pub fn list(
        &self,
        filter: Filter,
        after: Option<CertificateId>,
        limit: usize,
    ) -> BoxFuture<'_, Result<CertificatePage, Refused>> {
        Box::pin(async move { Ok(self.router.certificates(filter, after, limit).await?) })
    }

    /// A page by age, for which all are read.
    pub fn by_age(
        &self,
        filter: Filter,
        order: ByAge,
    ) -> BoxFuture<'_, Result<Vec<Certificate>, Refused>> {
        Box::pin(async move { Ok(self.router.certificates_by_age(filter, order).await?) })
    }

    /// How many end in which month.
    pub fn ends(&self, filter: Filter) -> BoxFuture<'_, Result<BTreeMap<Month, u64>, Refused>> {
        Box::pin(async move { Ok(self.router.certificate_ends(filter).await?) })
    }

    /// Says what a certificate is worth from now on. When it returns, connections that it opened are over if it is worth nothing.
    pub fn set_status(
        &self,
        id: CertificateId,
        status: Status,
    ) -> BoxFuture<'_, Result<Changed, Refused>> {
        Box::pin(self.set(id, status))
    }

    /// Revokes all certificates of a device that are known, and until a time refuses all others that were made before now.
    pub fn revoke_device(
        &self,
        device: DeviceId,
        until: Option<Timestamp>,
    ) -> BoxFuture<'_, Result<Changed, Refused>> {
        Box::pin(self.revoke_all(device, until))
    }

    /// The end of the block of a device, if it is blocked now.
    pub fn blocked_until(&self, device: &DeviceId) -> Option<Timestamp> {
        let (_, until) = self.revocations.read(|revoked| revoked.ban(device))?;
        (self.clock.wall() < until).then_some(until)
    }

    /// Lets a device in again with those that are not revoked themselves.
    pub fn readmit_device(&self, device: DeviceId) -> BoxFuture<'_, Result<(), Refused>> {
        Box::pin(self.readmit(device))
    }

    /// Says whose a certificate is from now on, if nothing else was said of it since it was read.
    pub fn assign(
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

    /// Says which policies a certificate has from now on, if nothing else was said of it since it was read. When it returns,
    /// connections that it opened go on under these, but on nodes that cannot be reached.
    pub(crate) fn govern(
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
            self.cluster.attached((&kept).into()).await;
            Ok(kept)
        })
    }

    /// Forgets a certificate that lets nobody in.
    pub fn delete(&self, id: CertificateId) -> BoxFuture<'_, Result<Option<Certificate>, Refused>> {
        Box::pin(async move {
            Ok(self
                .router
                .delete_certificate(&id, Expect::Anything)
                .await?)
        })
    }
}
