//! The authority of a linked site. Its name says whose it is, and stands in all that it signs: so it is known for one even after
//! the site was thrown out, while the authority above it is trusted as before.

use std::time::Duration;

use rcgen::ExtendedKeyUsagePurpose;
use rustls_pki_types::CertificateDer;
use umbel_core::time::Timestamp;
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

use crate::{
    csr::SigningRequest,
    signer::{Signed, Signer, SignerError, authority},
};

const MARK: &str = "umbel-site/";
/// It is renewed after two years, so a site may be away for one.
const LIFE: Duration = Duration::from_hours(3 * 365 * 24);

/// The common name of the authority of a site.
pub fn site_authority_name(site: &str) -> String {
    format!("{MARK}{site}")
}

/// Whether a certificate says that the authority of a site signed it.
pub fn is_signed_by_site(certificate: &CertificateDer<'_>) -> bool {
    // Each connect asks, and searching bytes costs less than reading them.
    let mut places = certificate.windows(MARK.len());
    if !places.any(|bytes| bytes == MARK.as_bytes()) {
        return false;
    }
    X509Certificate::from_der(certificate).is_ok_and(|(_, parsed)| {
        let mut names = parsed.issuer().iter_common_name();
        names.any(|name| name.as_str().is_ok_and(|name| name.starts_with(MARK)))
    })
}

impl Signer {
    /// A certificate with which the key of a site signs clients, and neither servers nor authorities.
    pub fn sign_site(
        &self,
        site: &str,
        request: &SigningRequest,
        now: Timestamp,
    ) -> Result<Signed, SignerError> {
        self.may_sign_authorities()?;
        let mut params = authority(&site_authority_name(site), 0);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params, &request.key, (LIFE, now))
    }
}

#[cfg(test)]
mod tests {
    use umbel_core::ids::DeviceId;

    use super::*;
    use crate::verify_client;

    #[test]
    fn what_a_site_signed_before_the_cloud_signed_it_leads_to_the_cloud_and_names_the_site() {
        let now = Timestamp::from_millis(1_790_000_000_000);
        let cloud = Signer::create("cloud", now).unwrap();
        let site = Signer::create(&site_authority_name("hq"), now).unwrap();
        let lamp = DeviceId::parse("lamp").unwrap();
        let (leaf, _) = site.issue_device(&lamp, LIFE, now).unwrap();
        let request = SigningRequest::of_certificate(&site.certificate().der).unwrap();
        let signed = cloud.sign_site("hq", &request, now).unwrap();

        assert!(is_signed_by_site(&leaf.der));
        assert!(!is_signed_by_site(&signed.der));
        let roots = [cloud.certificate().der.clone()];
        verify_client(&roots, &[leaf.der, signed.der], now).unwrap();
    }
}
