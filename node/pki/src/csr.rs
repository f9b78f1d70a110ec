//! Certificate signing requests (CSRs).
//!
//! Only the public key and the subject are used. Extensions are never copied, so a client that
//! requests a CA certificate gets an ordinary device certificate.

use base64::{
    Engine as _, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use rcgen::{PublicKeyData as _, SubjectPublicKeyInfo};
use rustls_pki_types::CertificateDer;
use thiserror::Error;
use umbel_core::policy::NAME_ATTRIBUTES;
use x509_parser::{
    certificate::X509Certificate, certification_request::X509CertificationRequest,
    error::X509Error, prelude::FromDer, public_key::PublicKey, x509,
};

use crate::identity::{public_key, sha256_hex};

/// Smallest RSA key that the listeners accept.
const RSA_BITS_MIN: usize = 2048;
/// Size limit of a CSR. One with a 4,096-bit RSA key takes 2 KiB.
const BYTES_MAX: usize = 16 << 10;
/// Base64 with optional padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Reason for rejecting a CSR.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CsrError {
    #[error(
        "it is not a certificate signing request (PKCS #10, in PEM, DER or base64): create one with `openssl req -new -key KEY -subj /CN=NAME`"
    )]
    Malformed,
    /// The client sent its private key by mistake.
    #[error(
        "it contains a private key, which must never leave the device: generate a new key, and send only its CSR"
    )]
    PrivateKey,
    /// Proof of possession failed.
    #[error("its signature does not match its key")]
    Signature,
    /// The signature algorithm is unsupported.
    #[error("its signature cannot be checked: sign it with SHA-256 (`openssl req -sha256`)")]
    Digest,
    /// The listeners would reject the key.
    #[error("its key is {0}; use P-256, P-384, Ed25519 or RSA with at least {RSA_BITS_MIN} bits")]
    Key(String),
}

/// A public key to certify, with verified proof of possession.
#[derive(Clone, Debug)]
pub struct SigningRequest {
    pub(crate) key: SubjectPublicKeyInfo,
    common_name: Option<String>,
    /// The other attributes of the subject, by OID.
    attributes: Vec<(Vec<u64>, String)>,
    is_subject_trusted: bool,
}

impl SigningRequest {
    /// Parses a CSR in PEM, DER, or base64-encoded DER with or without line breaks.
    pub fn read(bytes: &[u8]) -> Result<Self, CsrError> {
        if bytes.len() > BYTES_MAX {
            return Err(CsrError::Malformed);
        }

        let der = match bytes {
            [0x30, (0x80..), ..] => bytes.to_vec(),
            _ => decoded(std::str::from_utf8(bytes).map_err(|_not_utf8| CsrError::Malformed)?)?,
        };
        let parsed = X509CertificationRequest::from_der(&der);
        let (rest, parsed) = parsed.map_err(|_error| CsrError::Malformed)?;
        if !rest.is_empty() {
            return Err(CsrError::Malformed);
        }

        let info = &parsed.certification_request_info;
        let key = validate_key(&info.subject_pki)?;
        parsed.verify_signature().map_err(|error| {
            if error == X509Error::SignatureUnsupportedAlgorithm {
                CsrError::Digest
            } else {
                CsrError::Signature
            }
        })?;

        Ok(Self {
            key,
            common_name: common_name(&info.subject),
            attributes: other_attributes(&info.subject),
            is_subject_trusted: false,
        })
    }

    /// Creates a request for the key of a certificate. The client must have proved possession in a
    /// TLS handshake.
    pub fn from_certificate(certificate: &CertificateDer<'_>) -> Result<Self, CsrError> {
        let parsed = X509Certificate::from_der(certificate);
        let (_, parsed) = parsed.map_err(|_error| CsrError::Malformed)?;
        Ok(Self {
            key: validate_key(parsed.public_key())?,
            common_name: common_name(parsed.subject()),
            attributes: Vec::new(),
            is_subject_trusted: false,
        })
    }

    /// Creates a request for a locally generated key.
    pub(crate) const fn from_key(key: SubjectPublicKeyInfo) -> Self {
        Self {
            key,
            common_name: None,
            attributes: Vec::new(),
            is_subject_trusted: false,
        }
    }

    /// Returns whether the certificate has this request's public key.
    pub fn is_for_key_of(&self, certificate: &CertificateDer<'_>) -> bool {
        public_key(certificate) == self.key.subject_public_key_info()
    }

    /// Returns half of the key's SHA-256 in hex, which is enough for second-preimage resistance.
    pub fn key_id(&self) -> String {
        let mut id = sha256_hex(&self.key.subject_public_key_info());
        id.truncate(32);
        id
    }

    /// Lets the certificate keep attributes such as the organization. Policies can grant access by them.
    #[must_use]
    pub fn with_trusted_subject(self, is_subject_trusted: bool) -> Self {
        Self {
            is_subject_trusted,
            ..self
        }
    }

    pub(crate) fn trusted_attributes(&self) -> &[(Vec<u64>, String)] {
        if self.is_subject_trusted {
            &self.attributes
        } else {
            &[]
        }
    }

    /// Returns the requested common name, if there is exactly one.
    pub fn common_name(&self) -> Option<&str> {
        self.common_name.as_deref()
    }
}

fn common_name(subject: &x509::X509Name<'_>) -> Option<String> {
    let mut names = subject.iter_common_name();
    let (Some(name), None) = (names.next(), names.next()) else {
        return None;
    };
    name.as_str().ok().map(str::to_owned)
}

/// Returns the attributes that policies can read, except the common name.
fn other_attributes(subject: &x509::X509Name<'_>) -> Vec<(Vec<u64>, String)> {
    let attribute_types = NAME_ATTRIBUTES
        .iter()
        .filter(|(_, name)| *name != "CommonName");
    let attributes = attribute_types.filter_map(|(oid, _)| {
        let first_match = subject
            .iter_attributes()
            .find(|attribute| attribute.attr_type().to_id_string() == *oid)?;
        let oid_arcs = oid.split('.').filter_map(|number| number.parse().ok());
        Some((oid_arcs.collect(), first_match.as_str().ok()?.to_owned()))
    });
    attributes.collect()
}

/// Decodes the base64 between the PEM markers, or the whole text if it has none.
fn decoded(text: &str) -> Result<Vec<u8>, CsrError> {
    if text.contains("PRIVATE KEY-----") {
        return Err(CsrError::PrivateKey);
    }
    let begin = text.split_once("CERTIFICATE REQUEST-----");
    let body = match begin {
        Some((_, body)) => body.split("-----").next().unwrap_or_default(),
        None => text,
    };
    let encoded: String = body.chars().filter(|c| !c.is_whitespace()).collect();
    let decoded = BASE64.decode(encoded);
    decoded.map_err(|_error| CsrError::Malformed)
}

/// Checks that a client could connect with this key.
fn validate_key(key: &x509::SubjectPublicKeyInfo<'_>) -> Result<SubjectPublicKeyInfo, CsrError> {
    if let Ok(PublicKey::RSA(rsa)) = key.parsed() {
        let bits = rsa.key_size();
        if bits < RSA_BITS_MIN {
            return Err(CsrError::Key(format!("RSA of {bits} bits")));
        }
    }

    let parsed = SubjectPublicKeyInfo::from_der(key.raw);
    parsed.map_err(|_error| {
        let parameters = key.algorithm.parameters.as_ref();
        let curve = parameters.and_then(|parameters| parameters.as_oid().ok());
        let oid = curve.unwrap_or_else(|| key.algorithm.algorithm.clone());
        CsrError::Key(format!("of the kind {oid}"))
    })
}
