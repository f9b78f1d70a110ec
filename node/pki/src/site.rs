//! The CA of a linked edge site. Its name identifies the site and appears in every certificate that
//! it signs. These certificates are therefore recognizable after the site is removed, even though
//! the parent CA is still trusted.

use std::time::Duration;

use rcgen::ExtendedKeyUsagePurpose;
use rustls_pki_types::CertificateDer;
use umbel_core::time::Timestamp;
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

use crate::{
    csr::SigningRequest,
    signer::{SignedCertificate, Signer, SignerError, ca_params},
};

const SITE_CA_PREFIX: &str = "umbel-site/";
/// Renewal is due after two years, so a site can be offline for one year.
const SITE_CA_VALIDITY: Duration = Duration::from_hours(3 * 365 * 24);

/// Returns the common name of a site's CA.
pub fn site_ca_name(site: &str) -> String {
    format!("{SITE_CA_PREFIX}{site}")
}

/// Returns whether the certificate's issuer name is that of a site CA.
pub fn is_signed_by_site(certificate: &CertificateDer<'_>) -> bool {
    // This runs on every connect, and a byte search is cheaper than parsing.
    let mut windows = certificate.windows(SITE_CA_PREFIX.len());
    if !windows.any(|bytes| bytes == SITE_CA_PREFIX.as_bytes()) {
        return false;
    }

    X509Certificate::from_der(certificate).is_ok_and(|(_, parsed)| {
        let mut names = parsed.issuer().iter_common_name();
        names.any(|name| {
            name.as_str()
                .is_ok_and(|name| name.starts_with(SITE_CA_PREFIX))
        })
    })
}

impl Signer {
    /// Issues a site CA certificate, which can sign clients but neither servers nor CAs.
    pub fn sign_site(
        &self,
        site: &str,
        csr: &SigningRequest,
        now: Timestamp,
    ) -> Result<SignedCertificate, SignerError> {
        self.check_can_sign_cas()?;
        let mut params = ca_params(&site_ca_name(site), 0);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params, &csr.key, SITE_CA_VALIDITY, now)
    }
}

#[cfg(test)]
mod tests {
    use umbel_core::ids::DeviceId;

    use super::*;
    use crate::verify_client;

    #[test]
    fn certificates_issued_before_cross_signing_chain_to_the_cloud_and_name_the_site() {
        let now = Timestamp::from_millis(1_790_000_000_000);
        let cloud = Signer::create("cloud", now).unwrap();
        let site = Signer::create(&site_ca_name("hq"), now).unwrap();
        let lamp = DeviceId::parse("lamp").unwrap();
        let (leaf, _) = site.issue_device(&lamp, SITE_CA_VALIDITY, now).unwrap();
        let request = SigningRequest::from_certificate(&site.certificate().der).unwrap();
        let signed = cloud.sign_site("hq", &request, now).unwrap();

        assert!(is_signed_by_site(&leaf.der));
        assert!(!is_signed_by_site(&signed.der));
        let roots = [cloud.certificate().der.clone()];
        verify_client(&roots, &[leaf.der, signed.der], now).unwrap();
    }
}
