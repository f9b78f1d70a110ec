//! What a client asks to have signed: a key that it has, and a name that it would like.
//!
//! Nothing else of a request counts. Extensions are never taken over: a client that asks to be an authority gets the
//! certificate of a device like all others.

use base64::{
    Engine as _, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use rcgen::{PublicKeyData as _, SubjectPublicKeyInfo};
use rustls_pki_types::CertificateDer;
use thiserror::Error;
use x509_parser::{
    certificate::X509Certificate, certification_request::X509CertificationRequest,
    error::X509Error, prelude::FromDer, public_key::PublicKey, x509,
};

use crate::identity::{public_key, sha256_hex};

/// Smallest RSA key that our listeners take.
const RSA_BITS_MIN: usize = 2048;
/// What a request may have at most: one with an RSA key of 4,096 bits has 2 KiB.
const BYTES_MAX: usize = 16 << 10;
/// Base64 as clients write it: with or without `=`.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Why nothing can be signed for a request.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RequestError {
    /// It cannot be read.
    #[error(
        "it is not a certificate signing request (PKCS #10, in PEM, DER or base64): create one with `openssl req -new -key KEY -subj /CN=NAME`"
    )]
    Malformed,
    /// Whoever made it sent the wrong file.
    #[error(
        "it contains a private key, which must never leave the device: generate a new key, and send only its CSR"
    )]
    PrivateKey,
    /// Whoever sent it does not have the key.
    #[error("its signature does not match its key")]
    Signature,
    /// Nothing here can check how it was signed.
    #[error("its signature cannot be checked: sign it with SHA-256 (`openssl req -sha256`)")]
    Digest,
    /// Our listeners would refuse the key.
    #[error("its key is {0}; use P-256, P-384, Ed25519 or RSA with at least {RSA_BITS_MIN} bits")]
    Key(String),
}

/// A key to be signed, whose owner proved that they have it.
#[derive(Clone, Debug)]
pub struct SigningRequest {
    pub(crate) key: SubjectPublicKeyInfo,
    common_name: Option<String>,
}

impl SigningRequest {
    /// Reads a request as clients send it: PEM, DER, or the base64 of DER in one line or many.
    pub fn read(bytes: &[u8]) -> Result<Self, RequestError> {
        if bytes.len() > BYTES_MAX {
            return Err(RequestError::Malformed);
        }
        let der = match bytes {
            [0x30, (0x80..), ..] => bytes.to_vec(),
            _ => decoded(std::str::from_utf8(bytes).map_err(|_binary| RequestError::Malformed)?)?,
        };
        let parsed = X509CertificationRequest::from_der(&der);
        let (rest, parsed) = parsed.map_err(|_foreign| RequestError::Malformed)?;
        if !rest.is_empty() {
            return Err(RequestError::Malformed);
        }
        let info = &parsed.certification_request_info;
        let key = fit(&info.subject_pki)?;
        parsed.verify_signature().map_err(|error| {
            if error == X509Error::SignatureUnsupportedAlgorithm {
                RequestError::Digest
            } else {
                RequestError::Signature
            }
        })?;
        Ok(Self {
            key,
            common_name: common_name(&info.subject),
        })
    }

    /// Asks for the key of a certificate that somebody proved to have, in a handshake.
    pub fn of_certificate(certificate: &CertificateDer<'_>) -> Result<Self, RequestError> {
        let parsed = X509Certificate::from_der(certificate);
        let (_, parsed) = parsed.map_err(|_foreign| RequestError::Malformed)?;
        Ok(Self {
            key: fit(parsed.public_key())?,
            common_name: common_name(parsed.subject()),
        })
    }

    /// Asks for a key that was made here.
    pub(crate) const fn of_key(key: SubjectPublicKeyInfo) -> Self {
        Self {
            key,
            common_name: None,
        }
    }

    /// Whether a certificate is for the key that this asks for.
    pub fn is_for_key_of(&self, certificate: &CertificateDer<'_>) -> bool {
        public_key(certificate) == self.key.subject_public_key_info()
    }

    /// Half of the SHA-256 of its key, in hex: nobody finds another key with the same.
    pub fn key_id(&self) -> String {
        let mut id = sha256_hex(&self.key.subject_public_key_info());
        id.truncate(32);
        id
    }

    /// The name that it asks for, if there is exactly one.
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

/// What stands between the lines of PEM, or everything.
fn decoded(text: &str) -> Result<Vec<u8>, RequestError> {
    if text.contains("PRIVATE KEY-----") {
        return Err(RequestError::PrivateKey);
    }
    let begin = text.split_once("CERTIFICATE REQUEST-----");
    let body = match begin {
        Some((_, body)) => body.split("-----").next().unwrap_or_default(),
        None => text,
    };
    let digits: String = body.chars().filter(|c| !c.is_whitespace()).collect();
    let decoded = BASE64.decode(digits);
    decoded.map_err(|_foreign| RequestError::Malformed)
}

/// The key, if a client can connect with it.
fn fit(key: &x509::SubjectPublicKeyInfo<'_>) -> Result<SubjectPublicKeyInfo, RequestError> {
    if let Ok(PublicKey::RSA(rsa)) = key.parsed() {
        let bits = rsa.key_size();
        if bits < RSA_BITS_MIN {
            return Err(RequestError::Key(format!("RSA of {bits} bits")));
        }
    }
    let known = SubjectPublicKeyInfo::from_der(key.raw);
    known.map_err(|_foreign| {
        let parameters = key.algorithm.parameters.as_ref();
        let curve = parameters.and_then(|parameters| parameters.as_oid().ok());
        let oid = curve.unwrap_or_else(|| key.algorithm.algorithm.clone());
        RequestError::Key(format!("of the kind {oid}"))
    })
}
