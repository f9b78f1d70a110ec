//! Certificates that are good for the devices of one site only.

use rustls::pki_types::CertificateDer;
use umbel_actors::Refused;
use umbel_core::{
    device::Kind,
    ids::{ClientId, DeviceId, Name},
};
use umbel_mqtt::authenticate::{AuthError, Credentials};
use umbel_pki::Bearer;

use super::{AccessControl, denied};

impl AccessControl {
    pub(super) fn sites_of(&self, chain: &[CertificateDer<'_>]) -> Result<Vec<Name>, String> {
        let reception = self.reception.get();
        reception.map_or(Ok(Vec::new()), |reception| reception.sites_of(chain))
    }

    /// Why a chain that is good does not speak for this device, if it does not.
    pub(super) async fn wrong_site(
        &self,
        device: &DeviceId,
        chain: &[CertificateDer<'_>],
    ) -> Result<Option<String>, Refused> {
        let sites = match self.sites_of(chain) {
            Ok(sites) if sites.is_empty() => return Ok(None),
            Ok(sites) => sites,
            Err(why) => return Ok(Some(why)),
        };
        let registry = self.registry.get().ok_or(Refused::Stopping)?;
        let at = registry.site(device).await?;
        let other = sites
            .iter()
            .find(|site| Some(site.as_str()) != at.as_deref());
        Ok(other.map(|site| {
            format!(
                "the certificate's CA signs only devices that are known to be at the site {site}"
            )
        }))
    }

    /// Passes a certificate that is not revoked, and is good at the site of the device.
    pub(super) async fn check_bearer(
        &self,
        client: &ClientId,
        device: &DeviceId,
        bearer: &Bearer,
        shown: Credentials<'_>,
    ) -> Result<(), AuthError> {
        self.check_revoked(client, device, bearer, shown.certificates)?;
        match self
            .wrong_site(device, shown.certificates.unwrap_or_default())
            .await
        {
            Ok(None) => Ok(()),
            // As of an app: nothing is noted in the record of a device that it does not speak for.
            Ok(Some(why)) => Err(denied(
                client.clone(),
                Kind::App,
                &bearer.certificate_id,
                &why,
            )),
            Err(_unreachable) => Err(AuthError::Busy),
        }
    }
}
