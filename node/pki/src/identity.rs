//! What a verified certificate says about its bearer.

use rustls_pki_types::CertificateDer;
use thiserror::Error;
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

/// Why a certificate names nobody.
#[derive(Debug, Error)]
pub enum BearerError {
    /// The bytes are no X.509 certificate.
    #[error("certificate does not parse")]
    Malformed,
    /// The subject has no common name, more than one, or one that is not text.
    #[error("certificate subject has no single common name")]
    NoCommonName,
}

/// Who bears a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bearer {
    /// SHA-256 of the certificate in hex: what AWS calls the certificate id, and our principal.
    pub certificate_id: String,
    /// The subject's common name: the device the certificate speaks for.
    pub common_name: String,
    /// Serial number in hex.
    pub serial: String,
}

impl Bearer {
    /// Reads a certificate. Two common names are refused, because programs disagree on which one counts.
    pub fn of(certificate: &CertificateDer<'_>) -> Result<Self, BearerError> {
        let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
            return Err(BearerError::Malformed);
        };
        let mut names = parsed.subject().iter_common_name();
        let (Some(name), None) = (names.next(), names.next()) else {
            return Err(BearerError::NoCommonName);
        };
        let Ok(common_name) = name.as_str() else {
            return Err(BearerError::NoCommonName);
        };
        Ok(Self {
            certificate_id: sha256_hex(certificate),
            common_name: common_name.to_owned(),
            serial: parsed.raw_serial_as_string().replace(':', ""),
        })
    }
}

/// The subject of a certificate in one line, for people.
pub fn subject(certificate: &CertificateDer<'_>) -> String {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
        return String::new();
    };
    let name = parsed.subject().iter_common_name().next();
    let name = name.and_then(|name| name.as_str().ok());
    name.map_or_else(|| parsed.subject().to_string(), str::to_owned)
}

/// The public key of a certificate: a certificate that was renewed keeps it, another authority of the same name has its own.
pub fn public_key(certificate: &CertificateDer<'_>) -> Vec<u8> {
    X509Certificate::from_der(certificate).map_or_else(
        |_| Vec::new(),
        |(_, parsed)| parsed.public_key().raw.to_vec(),
    )
}

pub(crate) fn sha256_hex(bytes: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    hex::encode(digest)
}
