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
        let all = self.catalog_cas();
        let mut signers: Vec<&CatalogCa> = all
            .iter()
            .filter(|one| one.restricts_to_site(chain))
            .collect();
        // Check the whole chain, not only the leaf: a trust anchor can create sub-CAs regardless of
        // the constraints in its own certificate.
        for signed in chain.iter().filter(|one| is_signed_by_site(one)) {
            let signer = all.iter().find(|one| has_signed(&one.certificate, signed));
            signers.push(signer.ok_or("the certificate was signed by a site that is not linked")?);
        }
        let confined = signers.into_iter().filter(|one| one.authority.only_site);
        Ok(confined
            .filter_map(|one| one.authority.site.clone())
            .collect())
    }

    /// Signs a site's CSR with the newest eligible CA. Returns `None` if there is none.
    pub(crate) fn sign_site(
        &self,
        site: &str,
        request: &SigningRequest,
    ) -> Option<SignedCertificate> {
        let (all, now) = (self.catalog_cas(), self.now());
        let is_able = |one: &&CatalogCa| {
            one.authority.signs_for_all()
                && one.can_sign(now, &|certificate| self.trusted.contains(certificate))
        };
        let mut able: Vec<_> = all.iter().filter(is_able).collect();
        able.sort_by_key(|one| Reverse(one.period.not_before));
        let mut signers = able.into_iter().filter_map(|one| self.signer(one).ok());
        signers.find_map(|signer| signer.sign_site(site, request, now).ok())
    }

    /// Returns the CAs that devices should trust. Excludes the CAs of linked sites, which could
    /// otherwise impersonate this cluster.
    pub(super) fn device_trust_bundle(&self) -> Vec<CertificateDer<'static>> {
        let (all, mut trusted) = (self.catalog_cas(), self.trusted.device_cas());
        for of_site in all.iter().filter(|one| {
            one.authority.only_site
                && [LINK_CA_PREFIX, RETIRED_CA_PREFIX]
                    .iter()
                    .any(|prefix| one.name.as_str().starts_with(prefix))
        }) {
            trusted.retain(|one| *one != of_site.certificate);
        }
        trusted
    }

    /// Returns whether this CA is trusted for device authentication.
    pub(crate) fn trusts(&self, certificate: &CertificateDer<'_>) -> bool {
        self.trusted.contains(certificate)
    }
}

impl CatalogCa {
    fn restricts_to_site(&self, chain: &[CertificateDer<'_>]) -> bool {
        let period = self.confined.as_deref().map(|itself| itself.period(chain));
        matches!(period, Some(Ok(Some(_))))
    }
}
