//! Automatic renewal of server certificates.

use std::{net::IpAddr, time::Duration};

use rcgen::{ExtendedKeyUsagePurpose, SanType, SubjectPublicKeyInfo};
use rustls_pki_types::CertificateDer;
use umbel_core::time::Timestamp;
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, prelude::FromDer};

use crate::{
    identity,
    signer::{BACKDATE, SignedCertificate, Signer, SignerError, leaf_params},
    validity::ValidityPeriod,
};

impl Signer {
    /// Reissues a server certificate with the same key, names and lifetime. It expires no later
    /// than the CA.
    pub fn renew_server(
        &self,
        certificate: &CertificateDer<'_>,
        now: Timestamp,
    ) -> Result<SignedCertificate, SignerError> {
        let parsed = X509Certificate::from_der(certificate);
        let (_, parsed) = parsed.map_err(|_error| SignerError::Certificate)?;
        let key = SubjectPublicKeyInfo::from_der(parsed.public_key().raw)?;

        let name = identity::subject(certificate);
        let mut params = leaf_params(&name, ExtendedKeyUsagePurpose::ServerAuth);
        params.subject_alt_names = names(&parsed)?;

        let period = ValidityPeriod::from_certificate(certificate)
            .map_err(|_error| SignerError::Certificate)?;
        let validity = period.not_after.saturating_sub(period.not_before);
        let validity = Duration::from_secs(u64::try_from(validity).unwrap_or_default());
        self.sign(params, &key, validity.saturating_sub(BACKDATE), now)
    }
}

/// The host names and IP addresses that a server certificate covers.
pub fn server_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
        return Vec::new();
    };
    let extension = parsed.subject_alternative_name().ok().flatten();
    let names = extension.iter().flat_map(|san| &san.value.general_names);
    names
        .filter_map(|name| match alternative_name(name) {
            Ok(SanType::DnsName(name)) => Some(name.as_str().to_owned()),
            Ok(SanType::IpAddress(address)) => Some(address.to_string()),
            _ => None,
        })
        .collect()
}

/// Returns the subject alternative names.
fn names(certificate: &X509Certificate<'_>) -> Result<Vec<SanType>, SignerError> {
    let names = certificate.subject_alternative_name().ok().flatten();
    let names = names.map_or(&[][..], |names| &names.value.general_names);
    names.iter().map(alternative_name).collect()
}

fn alternative_name(name: &GeneralName<'_>) -> Result<SanType, SignerError> {
    if let GeneralName::DNSName(name) = name {
        return Ok(SanType::DnsName((*name).try_into()?));
    }
    let GeneralName::IPAddress(bytes) = name else {
        return Err(SignerError::ServerNames);
    };
    let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
    let address = v4.or_else(|_not_v4| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
    let address = address.map_err(|_error| SignerError::ServerNames)?;
    Ok(SanType::IpAddress(address))
}

#[cfg(test)]
mod tests {
    use rustls_pki_types::pem::PemObject as _;

    use super::*;
    use crate::{CertificateAuthority, has_signed, public_key};

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    #[test]
    fn a_server_keeps_its_key_and_its_names_when_it_is_renewed() {
        let folder = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::create(folder.path(), "test", NOW).unwrap();
        let names = ["mqtt.example.com", "*.example.com", "10.0.0.1", "::1"].map(str::to_owned);
        let issued = ca.issue_server(&names, NOW).unwrap();
        let old = CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap();

        let due = ValidityPeriod::from_certificate(&old)
            .unwrap()
            .renewal_due();
        let new = ca.signer().renew_server(&old, due).unwrap().der;
        assert!(
            ValidityPeriod::from_certificate(&new).unwrap().expires_at()
                > ValidityPeriod::from_certificate(&old).unwrap().expires_at()
        );
        assert_eq!(public_key(&new), public_key(&old));
        assert!(has_signed(&ca.signer().certificate().der, &new));

        let identity = |certificate: &CertificateDer<'_>| {
            let (_, parsed) = X509Certificate::from_der(certificate).unwrap();
            let names = parsed.subject_alternative_name().unwrap().unwrap();
            format!("{} {:?}", parsed.subject(), names.value.general_names)
        };
        assert_eq!(identity(&new), identity(&old));
        assert_eq!(server_names(&new), names);
    }
}
