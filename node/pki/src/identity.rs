//! Extracts the identity from a verified certificate.

use rustls_pki_types::CertificateDer;
use thiserror::Error;
use x509_parser::{
    certificate::{X509Certificate, X509CertificateParser},
    nom::Parser as _,
    prelude::FromDer,
};

/// Failure to extract an identity from a certificate.
#[derive(Debug, Error)]
pub enum CertificateIdentityError {
    /// The bytes are not an X.509 certificate.
    #[error("certificate does not parse")]
    Malformed,
    /// The subject has no common name, more than one, or one that is not text.
    #[error("certificate subject has no single common name")]
    NoCommonName,
}

/// Identity of a certificate's holder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateIdentity {
    /// SHA-256 of the certificate in hex. This is the AWS certificate ID and Umbel's principal.
    pub certificate_id: String,
    /// The subject's common name, which identifies the device.
    pub common_name: String,
    /// Serial number in hex.
    pub serial: String,
}

impl CertificateIdentity {
    /// Parses a certificate. Rejects multiple common names, because implementations disagree on
    /// which one applies.
    pub fn from_certificate(
        certificate: &CertificateDer<'_>,
    ) -> Result<Self, CertificateIdentityError> {
        let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
            return Err(CertificateIdentityError::Malformed);
        };

        let mut names = parsed.subject().iter_common_name();
        let (Some(name), None) = (names.next(), names.next()) else {
            return Err(CertificateIdentityError::NoCommonName);
        };
        let Ok(common_name) = name.as_str() else {
            return Err(CertificateIdentityError::NoCommonName);
        };

        Ok(Self {
            certificate_id: sha256_hex(certificate),
            common_name: common_name.to_owned(),
            serial: parsed.raw_serial_as_string().replace(':', ""),
        })
    }
}

/// The names in a certificate, in DER.
#[derive(Debug, Default)]
pub struct RawNames {
    pub subject: Vec<u8>,
    pub issuer: Vec<u8>,
}

impl RawNames {
    /// The names of a malformed certificate are empty.
    pub fn from_certificate(certificate: &CertificateDer<'_>) -> Self {
        let mut parser = X509CertificateParser::new().with_deep_parse_extensions(false);
        let Ok((_, fields)) = parser.parse(certificate.as_ref()) else {
            return Self::default();
        };
        Self {
            subject: fields.subject().as_raw().to_vec(),
            issuer: fields.issuer().as_raw().to_vec(),
        }
    }
}

/// Returns the subject as one human-readable line.
pub fn subject(certificate: &CertificateDer<'_>) -> String {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
        return String::new();
    };
    let name = parsed.subject().iter_common_name().next();
    let name = name.and_then(|name| name.as_str().ok());
    name.map_or_else(|| parsed.subject().to_string(), str::to_owned)
}

/// Returns the public key. It survives renewal, and distinguishes CAs that have the same name.
pub fn public_key(certificate: &CertificateDer<'_>) -> Vec<u8> {
    X509Certificate::from_der(certificate).map_or_else(
        |_| Vec::new(),
        |(_, parsed)| parsed.public_key().raw.to_vec(),
    )
}

pub fn sha256_hex(bytes: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    hex::encode(digest)
}
