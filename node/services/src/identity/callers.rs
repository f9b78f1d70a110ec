//! Authenticates each HTTPS request of a device by its certificate.

use rustls::pki_types::CertificateDer;
use umbel_actors::{Refused, ports::BoxFuture};

use super::{AccessControl, device_context};
use crate::access::Caller;

impl AccessControl {
    /// Authenticates a data plane caller as the certificate's device, with the same policies as
    /// over MQTT.
    pub(super) async fn authenticate_caller(
        &self,
        chain: &[CertificateDer<'static>],
    ) -> Result<Option<Caller>, Refused> {
        if !self.confirm().await {
            return Err(Refused::Unavailable);
        }
        let bearer = match self.authorities.validate(chain, self.clock.wall()) {
            Ok(valid) => valid.bearer,
            Err((bearer, why)) => {
                let bearer = bearer.map(|bearer| bearer.common_name);
                tracing::debug!(bearer, %why, "data plane caller rejected");
                return Ok(None);
            },
        };
        if self.profile_for_shared_certificate(&bearer).is_some() {
            tracing::debug!(
                bearer = bearer.common_name,
                "data plane caller rejected: its certificate is shared"
            );
            return Ok(None);
        }
        let (device, row) = match self.resolve_device(&bearer, chain).await? {
            Ok(found) => found,
            Err(why) => {
                tracing::debug!(%why, "data plane caller rejected");
                return Ok(None);
            },
        };
        let revoked = self
            .revocation_reason(&device, &bearer, chain)
            .map(|why| why.to_string());
        if let Some(why) = revoked.or(self.site_mismatch(&device, chain).await?) {
            tracing::debug!(%device, %why, "data plane caller rejected");
            return Ok(None);
        }
        if !self.is_admitted(&device).await? {
            tracing::debug!(%device, "data plane caller is not registered");
            return Ok(None);
        }
        let policy = self.effective_policy(&device, &bearer, row, true).await?;
        self.record_use(&bearer);
        self.first_uses.add(&bearer.certificate_id, chain, &device);
        Ok(Some(Caller {
            policy: policy.compile(&device_context(&device, &bearer)),
            principal: bearer.certificate_id,
            device,
        }))
    }

    /// Authenticates each request. Returns `None` if the certificate is no longer valid or its
    /// device is not admitted. The chain, leaf first, was verified in the TLS handshake.
    pub fn identify<'a>(
        &'a self,
        certificates: &'a [CertificateDer<'static>],
    ) -> BoxFuture<'a, Result<Option<Caller>, Refused>> {
        Box::pin(self.authenticate_caller(certificates))
    }
}
