//! Validation of CA certificates.

use rustls::RootCertStore;
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use thiserror::Error;
use umbel_core::time::Timestamp;
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

use crate::validity::{ValidityPeriod, ValidityStatus, format_unix_time};

/// Reason why a certificate cannot serve as a device CA.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum InvalidCaError {
    #[error("it is not a certificate in PEM format")]
    Malformed,
    /// `basicConstraints` does not allow signing certificates.
    #[error("it is not a CA certificate: its `basicConstraints` lack `CA:TRUE`")]
    Leaf,
    /// rustls rejects it as a trust anchor.
    #[error("it cannot be used: {0}")]
    Unusable(String),
    #[error("it is not valid before {0}")]
    NotYetValid(String),
    #[error("it expired at {0}")]
    Expired(String),
}

/// Validates a CA certificate.
pub fn validate_ca_certificate(pem: &str, now: Timestamp) -> Result<(), InvalidCaError> {
    let malformed = |_| InvalidCaError::Malformed;
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).map_err(malformed)?;
    let parsed = X509Certificate::from_der(&der);
    let (_, parsed) = parsed.map_err(|_error| InvalidCaError::Malformed)?;

    if !parsed.is_ca() {
        return Err(InvalidCaError::Leaf);
    }
    let result = RootCertStore::empty().add(der.clone());
    result.map_err(|error| InvalidCaError::Unusable(error.to_string()))?;

    let period =
        ValidityPeriod::from_certificate(&der).map_err(|_error| InvalidCaError::Malformed)?;
    match period.status_at(now) {
        ValidityStatus::Valid => Ok(()),
        ValidityStatus::NotYetValid => Err(InvalidCaError::NotYetValid(format_unix_time(
            period.not_before,
        ))),
        ValidityStatus::Expired => Err(InvalidCaError::Expired(format_unix_time(period.not_after))),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use umbel_core::ids::DeviceId;

    use super::*;
    use crate::CertificateAuthority;

    #[test]
    fn only_a_currently_valid_ca_is_accepted() {
        let now = Timestamp::from_millis(1_790_000_000_000);
        let folder = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::create(folder.path(), "test", now).unwrap();
        let ca_pem = ca.certificate();
        assert_eq!(validate_ca_certificate(ca_pem, now), Ok(()));
        let device = DeviceId::parse("lamp").unwrap();
        let leaf = ca.issue_device(&device, now).unwrap();
        assert_eq!(
            validate_ca_certificate(&leaf.certificate, now),
            Err(InvalidCaError::Leaf)
        );
        assert_eq!(
            validate_ca_certificate("PEM", now),
            Err(InvalidCaError::Malformed)
        );
        let late = validate_ca_certificate(ca_pem, now + Duration::from_hours(24 * 365 * 100));
        assert!(matches!(late, Err(InvalidCaError::Expired(_))));
        let early = validate_ca_certificate(ca_pem, Timestamp::from_millis(0));
        assert!(matches!(early, Err(InvalidCaError::NotYetValid(_))));
    }
}
