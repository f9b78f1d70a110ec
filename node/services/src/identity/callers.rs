//! Devices that call over HTTPS: each request is judged by its certificate.

use rustls::pki_types::CertificateDer;
use umbel_actors::{Refused, ports::BoxFuture};

use super::{AccessControl, device_context};
use crate::access::Caller;

impl AccessControl {
    /// Who calls the data plane: the device that the certificate names, under the rules it connects by.
    pub(super) async fn caller(
        &self,
        chain: &[CertificateDer<'static>],
    ) -> Result<Option<Caller>, Refused> {
        if !self.confirm().await {
            return Err(Refused::Unavailable);
        }
        let bearer = match self.authorities.judge(chain, self.clock.wall()) {
            Ok(valid) => valid.bearer,
            Err((bearer, why)) => {
                let bearer = bearer.map(|bearer| bearer.common_name);
                tracing::debug!(bearer, %why, "data plane caller rejected");
                return Ok(None);
            },
        };
        if self.profile_sharing(&bearer).is_some() {
            tracing::debug!(
                bearer = bearer.common_name,
                "data plane caller rejected: its certificate is shared"
            );
            return Ok(None);
        }
        let (device, row) = match self.device_of(&bearer, chain).await? {
            Ok(found) => found,
            Err(why) => {
                tracing::debug!(%why, "data plane caller rejected");
                return Ok(None);
            },
        };
        let revoked = self
            .refusal(&device, &bearer, chain)
            .map(|why| why.to_string());
        if let Some(why) = revoked.or(self.wrong_site(&device, chain).await?) {
            tracing::debug!(%device, %why, "data plane caller rejected");
            return Ok(None);
        }
        if !self.is_admitted(&device).await? {
            tracing::debug!(%device, "data plane caller is not registered");
            return Ok(None);
        }
        let policy = self.rules(&device, &bearer, row, true).await?;
        self.note_use(&bearer);
        self.first_uses.add(&bearer.certificate_id, chain, &device);
        Ok(Some(Caller {
            policy: policy.compile(&device_context(&device, &bearer)),
            principal: bearer.certificate_id,
            device,
        }))
    }

    /// The caller, `None` if its certificate is no longer good or its device is not admitted; asked for every request. The
    /// chain, leaf first, was verified when its TLS session began.
    pub fn identify<'a>(
        &'a self,
        certificates: &'a [CertificateDer<'static>],
    ) -> BoxFuture<'a, Result<Option<Caller>, Refused>> {
        Box::pin(self.caller(certificates))
    }
}
