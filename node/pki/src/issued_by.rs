//! Certificate IDs and issuer checks.

use rustls_pki_types::CertificateDer;
use umbel_core::certificates::CertificateId;
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

/// Returns the SHA-256 of the certificate's DER.
pub fn certificate_id(certificate: &CertificateDer<'_>) -> CertificateId {
    let digest = ring::digest::digest(&ring::digest::SHA256, certificate);
    let digest = digest.as_ref().try_into();
    CertificateId::new(digest.expect("SHA-256 has 32 bytes"))
}

/// Returns whether the CA `ca` signed `certificate`.
pub fn has_signed(ca: &CertificateDer<'_>, certificate: &CertificateDer<'_>) -> bool {
    let (Ok((_, ca)), Ok((_, certificate))) = (
        X509Certificate::from_der(ca),
        X509Certificate::from_der(certificate),
    ) else {
        return false;
    };
    ca.subject().as_raw() == certificate.issuer().as_raw()
        && certificate.verify_signature(Some(ca.public_key())).is_ok()
}

#[cfg(test)]
mod tests {
    use rustls_pki_types::pem::PemObject as _;
    use umbel_core::{ids::DeviceId, time::Timestamp};

    use super::*;
    use crate::CertificateAuthority;

    #[test]
    fn the_signature_distinguishes_cas_with_the_same_name() {
        let now = Timestamp::from_millis(1_790_000_000_000);
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [ours, theirs] = folders
            .each_ref()
            .map(|folder| CertificateAuthority::create(folder.path(), "same", now).unwrap());
        let device = DeviceId::parse("lamp").unwrap();
        let leaf = ours.issue_device(&device, now).unwrap();
        let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let leaf = der(&leaf.certificate);
        assert!(has_signed(&der(ours.certificate()), &leaf));
        assert!(!has_signed(&der(theirs.certificate()), &leaf));
        assert!(!has_signed(&leaf, &leaf));
    }
}
