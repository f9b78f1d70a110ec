//! Certificates that are valid only for the devices of one site.

use rustls::pki_types::CertificateDer;
use umbel_actors::Refused;
use umbel_core::{
    device::Kind,
    ids::{ClientId, DeviceId, Name},
};
use umbel_mqtt::authenticate::{AuthError, Credentials};
use umbel_pki::CertificateIdentity;

use super::{AccessControl, denied};

impl AccessControl {
    pub(super) fn sites_of(&self, chain: &[CertificateDer<'_>]) -> Result<Vec<Name>, String> {
        let provisioner = self.jit_provisioner.get();
        provisioner.map_or(Ok(Vec::new()), |provisioner| provisioner.sites_of(chain))
    }

    /// Returns the reason if the chain's site restriction excludes this device.
    pub(super) async fn site_mismatch(
        &self,
        device: &DeviceId,
        chain: &[CertificateDer<'_>],
    ) -> Result<Option<String>, Refused> {
        let sites = match self.sites_of(chain) {
            Ok(sites) if sites.is_empty() => return Ok(None),
            Ok(sites) => sites,
            Err(reason) => return Ok(Some(reason)),
        };

        let registry = self.registry.get().ok_or(Refused::Stopping)?;
        let device_site = registry
            .attributes(device)
            .await?
            .and_then(|attributes| attributes.site);
        let required_site = sites
            .iter()
            .find(|site| Some(site.as_str()) != device_site.as_deref());
        Ok(required_site.map(|site| {
            format!(
                "the certificate's CA signs only devices that are known to be at the site {site}"
            )
        }))
    }

    /// Checks that the certificate is not revoked and is valid at the device's site.
    pub(super) async fn check_revocation_and_site(
        &self,
        client: &ClientId,
        device: &DeviceId,
        leaf_identity: &CertificateIdentity,
        credentials: Credentials<'_>,
    ) -> Result<(), AuthError> {
        self.check_revoked(client, device, leaf_identity, credentials.certificates)?;

        match self
            .site_mismatch(device, credentials.certificates.unwrap_or_default())
            .await
        {
            Ok(None) => Ok(()),
            // Reject as an app, so that no error is recorded on a device that the certificate does
            // not cover.
            Ok(Some(reason)) => Err(denied(
                client.clone(),
                Kind::App,
                &leaf_identity.certificate_id,
                &reason,
            )),
            Err(_unreachable) => Err(AuthError::Busy),
        }
    }
}
