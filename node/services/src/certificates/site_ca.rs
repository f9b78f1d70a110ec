//! CAs restricted to the devices of one site, including the CA that a linked site signs with.

use std::cmp::Reverse;

use rustls::pki_types::CertificateDer;
use umbel_core::ids::Name;
use umbel_pki::{SignedCertificate, SigningRequest, has_signed, is_signed_by_site};

use super::{ca::Signers, ca_selection::CatalogCa};

/// The name prefix of a linked site's CA, in the catalogs at both ends. The site name follows.
pub const LINK_CA_PREFIX: &str = "site-link-";
/// The prefix of the CAs of a site's previous machines, in the cloud.
pub const RETIRED_CA_PREFIX: &str = "site-retired-";

impl Signers {
    /// Returns the sites to which a verified chain is restricted, or an error if it is valid at
    /// none.
    pub(crate) fn required_sites(&self, chain: &[CertificateDer<'_>]) -> Result<Vec<Name>, String> {
        let cas = self.catalog_cas();
        let mut signers: Vec<&CatalogCa> = cas
            .iter()
            .filter(|candidate| candidate.restricts_to_site(chain))
            .collect();

        // Check the whole chain, not only the leaf: a trust anchor can create sub-CAs regardless of
        // the constraints in its own certificate.
        for certificate in chain
            .iter()
            .filter(|candidate| is_signed_by_site(candidate))
        {
            let signer = cas
                .iter()
                .find(|candidate| has_signed(&candidate.certificate, certificate));
            signers.push(signer.ok_or("the certificate was signed by a site that is not linked")?);
        }

        let site_cas = signers
            .into_iter()
            .filter(|candidate| candidate.spec.only_site);
        Ok(site_cas
            .filter_map(|candidate| candidate.spec.site.clone())
            .collect())
    }

    /// Signs a site's CSR with the newest eligible CA. Returns `None` if there is none.
    pub(crate) fn sign_site(&self, site: &str, csr: &SigningRequest) -> Option<SignedCertificate> {
        let cas = self.catalog_cas();
        let now = self.now();
        let is_eligible = |ca: &&CatalogCa| {
            ca.spec.signs_for_all()
                && ca.can_sign(now, &|certificate| self.trusted_cas.contains(certificate))
        };
        let mut eligible: Vec<_> = cas.iter().filter(is_eligible).collect();
        eligible.sort_by_key(|ca| Reverse(ca.period.not_before));

        let mut signers = eligible.into_iter().filter_map(|ca| self.signer(ca).ok());
        signers.find_map(|signer| signer.sign_site(site, csr, now).ok())
    }

    /// Returns the CAs that devices should trust. Excludes the CAs of linked sites, which could
    /// otherwise impersonate this cluster.
    pub(super) fn device_trust_bundle(&self) -> Vec<CertificateDer<'static>> {
        let cas = self.catalog_cas();
        let mut trusted = self.trusted_cas.device_cas();
        for site_ca in cas.iter().filter(|ca| {
            ca.spec.only_site
                && [LINK_CA_PREFIX, RETIRED_CA_PREFIX]
                    .iter()
                    .any(|prefix| ca.name.as_str().starts_with(prefix))
        }) {
            trusted.retain(|ca| *ca != site_ca.certificate);
        }
        trusted
    }

    /// Returns whether this CA is trusted for device authentication.
    pub(crate) fn trusts(&self, certificate: &CertificateDer<'_>) -> bool {
        self.trusted_cas.contains(certificate)
    }
}

impl CatalogCa {
    fn restricts_to_site(&self, chain: &[CertificateDer<'_>]) -> bool {
        let period = self
            .site_issuers
            .as_deref()
            .map(|issuers| issuers.period(chain));
        matches!(period, Some(Ok(Some(_))))
    }
}
