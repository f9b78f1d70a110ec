//! Completes a renewal or an operator's replacement: once a device has used its new certificate, the old one is deactivated.

use umbel_actors::CertificateError;
use umbel_core::{
    certificates::{
        Certificate, CertificateId, CertificatePrecondition, REVOCATION_UPDATES_MAX, Revocations,
        Status,
    },
    device::BindingEvent,
};

use super::{CertificateService, key_id, records::Refused, to_der};

/// Reserves space in the revocation list for stolen devices. Once it is half full, replaced
/// certificates stay valid until they expire.
const REVOCATIONS_SOFT_LIMIT: u64 = REVOCATION_UPDATES_MAX / 2;

impl CertificateService {
    pub(super) fn has_room_to_retire(&self) -> bool {
        (self.revocations.read(Revocations::certificates) as u64) < REVOCATIONS_SOFT_LIMIT
    }

    /// Deactivates a certificate that its device does not need.
    pub(crate) async fn deactivate_surplus(&self, id: CertificateId) -> Result<(), Refused> {
        if let Some(certificate) = self.router.certificate(&id).await?
            && certificate.status == Status::Active
        {
            self.store_status(certificate, Status::Inactive).await?;
        }
        Ok(())
    }

    /// Completes what the first use of a certificate starts. Its record is cleared last, so an
    /// interrupted attempt is repeated when the certificate is used in a later hour.
    pub(super) async fn retire(&self, successor_id: CertificateId) -> Result<(), Refused> {
        let Some(successor) = self.router.certificate(&successor_id).await? else {
            return Ok(());
        };
        if successor.successor_since.is_some() {
            for device in successor.devices() {
                let key = to_der(&successor).as_ref().and_then(key_id);
                Box::pin(self.bind_certificate(device, successor_id, key, BindingEvent::FirstUse))
                    .await?;
            }
        }

        if let Some(predecessor_id) = successor.replaces {
            if !self.has_room_to_retire() {
                tracing::debug!(certificate = %predecessor_id, "a renewed certificate stays valid: too many are revoked or inactive");
                return Ok(());
            }
            self.retire_renewed(&successor, predecessor_id).await?;
        }

        let precondition = CertificatePrecondition::Revision(successor.revision);
        let updated = Certificate {
            replaces: None,
            successor_since: None,
            ..successor
        };
        match self.router.put_certificate(updated, precondition).await {
            // A conflict means that the record was changed concurrently.
            Ok(_) | Err(CertificateError::Conflict(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    async fn retire_renewed(
        &self,
        successor: &Certificate,
        predecessor_id: CertificateId,
    ) -> Result<(), Refused> {
        let mut superseded = Vec::from_iter(self.router.certificate(&predecessor_id).await?);
        if let Some(device) = &successor.device {
            // A device that retried after a lost response was issued several certificates, but
            // holds only one.
            let mut unused = self.router.certificates_of(device).await?;
            unused.retain(|certificate| {
                certificate.replaces == Some(predecessor_id) && certificate.last_used.is_none()
            });
            superseded.extend(unused);
        }
        superseded.retain(|certificate| {
            certificate.status == Status::Active
                && certificate.id != successor.id
                && !certificate.has_many_devices()
        });

        for certificate in superseded {
            tracing::info!(certificate = %certificate.id, by = %successor.id, "deactivating a certificate that a renewal replaced");
            self.store_status(certificate, Status::Inactive).await?;
        }
        Ok(())
    }
}
