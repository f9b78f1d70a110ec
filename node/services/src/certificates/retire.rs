//! The end of a renewal: a device came with its new certificate, so the one before is over.

use umbel_actors::CertificateError;
use umbel_core::certificates::{
    Certificate, CertificateId, Expect, ORDERS_MAX, Revocations, Status,
};

use super::{CertificateService, records::Refused};

/// The list of who is refused is there for stolen devices: once it is half full, what was renewed stays good until its end.
const REFUSED_MAX: u64 = ORDERS_MAX / 2;

impl CertificateService {
    /// Makes the certificate inactive that another one replaces. That is forgotten last: whoever is interrupted before finds it
    /// again when the new one is used in another hour.
    pub(super) async fn retire(
        &self,
        new: CertificateId,
        old: CertificateId,
    ) -> Result<(), Refused> {
        let refused = self.revocations.read(Revocations::certificates);
        if refused as u64 >= REFUSED_MAX {
            tracing::debug!(certificate = %old, "a renewed certificate stays valid: too many are revoked or inactive");
            return Ok(());
        }
        let Some(known) = self.router.certificate(&new).await? else {
            return Ok(());
        };
        let mut over: Vec<_> = self.router.certificate(&old).await?.into_iter().collect();
        if let Some(device) = &known.device {
            // A device whose answer was lost asked again, and has one of several.
            let mut lost = self.router.certificates_of(device).await?;
            lost.retain(|one| one.replaces == Some(old) && one.last_used.is_none());
            over.extend(lost);
        }
        over.retain(|one| one.status == Status::Active && one.id != new);
        for one in over {
            tracing::info!(certificate = %one.id, by = %new, "deactivating a certificate that a renewal replaced");
            self.say(one, Status::Inactive).await?;
        }
        let expect = Expect::Revision(known.revision);
        let done = Certificate {
            replaces: None,
            ..known
        };
        match self.router.put_certificate(done, expect).await {
            // Somebody changed it meanwhile.
            Ok(_) | Err(CertificateError::Conflict(_)) => Ok(()),
            Err(why) => Err(why.into()),
        }
    }
}
