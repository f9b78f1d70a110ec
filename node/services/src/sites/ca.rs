//! The CA of an edge site. Its key never leaves the site. The cloud signs the CA and trusts it for
//! that site's devices.

use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde_json::json;
use umbel_core::{
    catalog::{Change, ChangeError, Conditions, Kind, Verb},
    certificates::CertificateId,
    ids::Name,
    time::Timestamp,
};
use umbel_pki::{
    Signer, SigningRequest, ValidityPeriod, certificate_id, pem, site_ca_name, subject,
};

use super::{
    SiteService,
    dialer::Dialer,
    model::LinkError,
    wire::{CloudResponse, SiteRequest, unexpected_response},
};
use crate::{
    catalog::{Refused, map_catalog_error},
    certificates::{LINK_CA_PREFIX, RETIRED_CA_PREFIX},
};

/// Recorded as the author of catalog changes.
const SITE_LINK_ACTOR: &str = "$site-link";

fn change(name: &str, verb: Verb) -> Result<Change, LinkError> {
    Ok(Change {
        kind: Kind::Authority,
        name: Name::parse(name).map_err(|error| LinkError::Conflict(error.to_string()))?,
        verb,
        conditions: Conditions::default(),
        caller: SITE_LINK_ACTOR.to_owned(),
    })
}

impl SiteService {
    /// Returns the site's CA certificate from the local catalog.
    pub(super) fn site_ca(&self, site: &str) -> Option<CertificateDer<'static>> {
        let cas = self.signers.catalog_cas();
        let site_ca = cas
            .iter()
            .find(|ca| ca.name.as_str().strip_prefix(LINK_CA_PREFIX) == Some(site));
        site_ca.map(|ca| ca.certificate.clone())
    }

    fn is_renewal_due(&self, certificate: &CertificateDer<'_>) -> bool {
        ValidityPeriod::from_certificate(certificate)
            .is_ok_and(|period| period.renewal_due() <= self.signers.now())
    }

    async fn store_ca(&self, site: &str, verb: Verb) -> Result<(), LinkError> {
        self.change_ca(&format!("{LINK_CA_PREFIX}{site}"), verb)
            .await
    }

    async fn change_ca(&self, name: &str, verb: Verb) -> Result<(), LinkError> {
        let change = self.signers.encrypt_change(change(name, verb)?).await?;
        self.certificates
            .catalog
            .change(change)
            .await
            .map_err(map_catalog_error)?;
        Ok(())
    }

    /// At the site: creates the CA if necessary. Has the cloud sign it if it is not trusted there
    /// or is due for renewal.
    pub(super) async fn ensure_site_ca(
        &self,
        dialer: &Dialer,
        trusted_id: Option<CertificateId>,
    ) -> Result<(), LinkError> {
        let site = dialer.site();
        let local_ca = if let Some(local_ca) = self.site_ca(site) {
            local_ca
        } else {
            // Store the key before the cloud trusts it. Issued certificates stay valid, because the
            // cloud signs the same name and key.
            let signer = Signer::create(&site_ca_name(site), self.signers.now());
            let signer = signer.map_err(|error| LinkError::Conflict(error.to_string()))?;
            let description = "Signs the devices of this site, for here and for the cloud";
            let spec = json!({"description": description, "certificate": signer.certificate().pem, "key": signer.key()});
            self.store_ca(site, Verb::Create(spec.to_string())).await?;
            signer.certificate().der.clone()
        };

        if trusted_id == Some(certificate_id(&local_ca)) && !self.is_renewal_due(&local_ca) {
            return Ok(());
        }

        let CloudResponse::Certified(certificate) =
            dialer.call(&SiteRequest::Certify(pem(&local_ca))).await?
        else {
            return Err(unexpected_response());
        };
        let patch = json!({ "certificate": certificate });
        self.store_ca(site, Verb::Merge(patch.to_string())).await
    }

    /// In the cloud: trusts a certificate's key as the site's CA, and returns the certificate for
    /// that key.
    pub(super) async fn sign_site_ca(
        &self,
        site: &str,
        submitted_ca: &str,
    ) -> Result<String, LinkError> {
        let invalid =
            |reason: &str| LinkError::Invalid("#", format!("the CA of the site: {reason}"));
        let submitted_ca = CertificateDer::from_pem_slice(submitted_ca.as_bytes())
            .map_err(|_error| invalid("it is not a certificate"))?;
        let csr = SigningRequest::from_certificate(&submitted_ca)
            .map_err(|reason| invalid(&reason.to_string()))?;
        if subject(&submitted_ca) != site_ca_name(site) {
            return Err(invalid("it has another name"));
        }

        let mut existing = self.site_ca(site);
        if let Some(replaced) = existing.take_if(|existing| !csr.is_for_key_of(existing)) {
            self.retire_ca(site, &replaced).await?;
        }

        let expiry_of = |certificate: &CertificateDer<'_>| {
            ValidityPeriod::from_certificate(certificate)
                .ok()
                .map(ValidityPeriod::expires_at)
        };
        // If no CA may sign intermediates, trust the self-signed certificate.
        let new_ca = self
            .signers
            .sign_site(site, &csr)
            .map_or(submitted_ca, |signed| signed.der);
        if let Some(existing) = existing.filter(|existing| {
            !self.is_renewal_due(existing) || expiry_of(&new_ca) <= expiry_of(existing)
        }) {
            return Ok(pem(&existing));
        }

        let description = "Signs at a linked site, which has its key";
        let spec = json!({"description": description, "certificate": pem(&new_ca), "site": site, "only_site": true});
        self.store_ca(site, Verb::Replace(spec.to_string())).await?;
        Ok(pem(&new_ca))
    }

    /// In the cloud: keeps trusting the CA of a site's previous machine, whose certificates the devices still have.
    async fn retire_ca(
        &self,
        site: &str,
        certificate: &CertificateDer<'_>,
    ) -> Result<(), LinkError> {
        for (name, expires_at) in self.retired_cas(site) {
            if expires_at.is_some_and(|expires_at| expires_at < self.signers.now()) {
                self.delete_ca(&name).await?;
            }
        }

        let name = format!(
            "{RETIRED_CA_PREFIX}{:.16}",
            certificate_id(certificate).to_string()
        );
        let description = "Signed devices on a previous machine of the site. Delete it if that machine was stolen.";
        let spec = json!({"description": description, "certificate": pem(certificate), "site": site, "only_site": true});
        self.change_ca(&name, Verb::Replace(spec.to_string())).await
    }

    /// The names of a site's retired CAs, and when they expire.
    fn retired_cas(&self, site: &str) -> Vec<(String, Option<Timestamp>)> {
        let cas = self.signers.catalog_cas();
        let retired = cas.iter().filter(|ca| {
            ca.name.as_str().starts_with(RETIRED_CA_PREFIX)
                && ca.spec.site.as_ref().map(Name::as_str) == Some(site)
        });
        retired
            .map(|ca| {
                (
                    ca.name.to_string(),
                    ValidityPeriod::from_certificate(&ca.certificate)
                        .ok()
                        .map(ValidityPeriod::expires_at),
                )
            })
            .collect()
    }

    /// In the cloud: deletes the site's current and retired CAs, which invalidates their certificates.
    pub(super) async fn delete_site_cas(&self, site: &str) -> Result<(), LinkError> {
        for (name, _) in self.retired_cas(site) {
            self.delete_ca(&name).await?;
        }
        self.delete_ca(&format!("{LINK_CA_PREFIX}{site}")).await
    }

    async fn delete_ca(&self, name: &str) -> Result<(), LinkError> {
        match self.change_ca(name, Verb::Delete).await {
            Err(LinkError::Catalog(Refused::Rejected(ChangeError::NotFound(..)))) => Ok(()),
            other => other,
        }
    }
}
