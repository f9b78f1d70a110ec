//! Authorities whose certificates are good for the devices of one site only, and the one that a linked site signs with.

use std::cmp::Reverse;

use rustls::pki_types::CertificateDer;
use umbel_core::ids::Name;
use umbel_pki::{Signed, SigningRequest, has_signed, is_signed_by_site};

use super::{ca::Signers, ca_selection::Known};

/// How the authority of a linked site is called in the catalogs of both ends, before the name of the site.
pub const OF_LINK: &str = "site-link-";
/// The prefix of the CAs of a site's previous machines, in the cloud.
pub const OF_RETIRED: &str = "site-retired-";

impl Signers {
    /// The sites at which a device has to be for a verified chain to be good, or why it is good for none.
    pub(crate) fn sites_of(&self, chain: &[CertificateDer<'_>]) -> Result<Vec<Name>, String> {
        let all = self.authorities();
        let mut signers: Vec<&Known> = all.iter().filter(|one| one.confines(chain)).collect();
        // Not only the leaf: who is trusted by name can make authorities below, whatever its own certificate says.
        for signed in chain.iter().filter(|one| is_signed_by_site(one)) {
            let signer = all.iter().find(|one| has_signed(&one.certificate, signed));
            signers.push(signer.ok_or("the certificate was signed by a site that is not linked")?);
        }
        let confined = signers.into_iter().filter(|one| one.authority.only_site);
        Ok(confined
            .filter_map(|one| one.authority.site.clone())
            .collect())
    }

    /// Signs the key of a site with the newest authority that may; `None` if none here does.
    pub(crate) fn sign_site(&self, site: &str, request: &SigningRequest) -> Option<Signed> {
        let (all, now) = (self.authorities(), self.now());
        let is_able = |one: &&Known| {
            one.authority.signs_for_all()
                && one.can_sign(now, &|certificate| self.trusted.has(certificate))
        };
        let mut able: Vec<_> = all.iter().filter(is_able).collect();
        able.sort_by_key(|one| Reverse(one.period.not_before));
        let mut signers = able.into_iter().filter_map(|one| self.signer(one).ok());
        signers.find_map(|signer| signer.sign_site(site, request, now).ok())
    }

    /// The authorities that devices are told to trust. Those of linked sites are not among them: one could pose as this cluster.
    pub(super) fn for_devices(&self) -> Vec<CertificateDer<'static>> {
        let (all, mut trusted) = (self.authorities(), self.trusted.of_devices());
        for of_site in all.iter().filter(|one| {
            one.authority.only_site
                && [OF_LINK, OF_RETIRED]
                    .iter()
                    .any(|prefix| one.name.as_str().starts_with(prefix))
        }) {
            trusted.retain(|one| *one != of_site.certificate);
        }
        trusted
    }

    /// Whether devices of this authority are let in.
    pub(crate) fn trusts(&self, certificate: &CertificateDer<'_>) -> bool {
        self.trusted.has(certificate)
    }
}

impl Known {
    fn confines(&self, chain: &[CertificateDer<'_>]) -> bool {
        let period = self.confined.as_deref().map(|itself| itself.period(chain));
        matches!(period, Some(Ok(Some(_))))
    }
}
