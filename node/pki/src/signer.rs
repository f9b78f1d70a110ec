//! An in-memory CA that signs certificates.
//!
//! This module overrides rcgen's defaults (valid 1975 to 4096, no key usage) field by field, so
//! certificates contain only what is set here.

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use rand::RngExt as _;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use thiserror::Error;
use time::OffsetDateTime;
use umbel_core::{
    certificates::{KeyKind, requested_common_name},
    ids::DeviceId,
    time::Timestamp,
};
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

use crate::{
    csr::SigningRequest,
    identity::{public_key, sha256_hex},
    keys,
    new_key::NewKey,
    signed_der::with_issuer,
    validity::{ValidityPeriod, format_unix_time},
};

/// Devices on poor links have inaccurate clocks, and must not see a new certificate as not yet
/// valid.
pub(crate) const BACKDATE: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
/// Lifetime of a CA.
pub(crate) const TEN_YEARS: Duration = DAY.saturating_mul(3650);

/// Common name prefix of a bootstrap certificate that is limited to one template. No device ID can
/// have this prefix.
const CLAIM_PREFIX: &str = "template/";

/// Failure to load a CA or to sign with it.
#[derive(Debug, Error)]
pub enum SignerError {
    /// The key cannot be read.
    #[error(
        "it contains no private key in unencrypted PEM format of type P-256, P-384, Ed25519 or RSA with at least 2048 bits"
    )]
    Key,
    /// The certificate cannot be read.
    #[error("it is not a certificate in PEM format")]
    Certificate,
    #[error("the key does not belong to the certificate")]
    Mismatch,
    /// The CA may sign leaf certificates only.
    #[error(
        "its certificate allows it to sign devices only (`pathlen:0`): CAs created by `umbel ca init` in release 0.2 or later can sign other CAs"
    )]
    NoIntermediates,
    /// The certificate has name types that Umbel never issues.
    #[error("it has names other than DNS names and IP addresses, which Umbel cannot issue")]
    ServerNames,
    #[error("its own certificate expired at {0}")]
    Expired(String),
    #[error("signing: {0}")]
    Sign(#[from] rcgen::Error),
}

/// A certificate in DER and PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedCertificate {
    pub der: CertificateDer<'static>,
    pub pem: String,
}

impl SignedCertificate {
    pub(crate) fn from_certificate(certificate: &CertificateDer<'_>) -> Self {
        Self {
            pem: encode_pem("CERTIFICATE", certificate),
            der: certificate.clone().into_owned(),
        }
    }
}

/// Encodes DER as PEM with the label `label`.
pub(crate) fn encode_pem(label: &str, der: &[u8]) -> String {
    let encoded = STANDARD.encode(der);
    let lines = encoded.as_bytes().chunks(64).map(String::from_utf8_lossy);
    let body = lines.fold(String::new(), |body, line| body + &line + "\n");
    format!("-----BEGIN {label}-----\n{body}-----END {label}-----\n")
}

/// Returns a certificate's public key as PEM.
pub fn public_key_pem(certificate: &CertificateDer<'_>) -> String {
    encode_pem("PUBLIC KEY", &public_key(certificate))
}

/// Encodes a certificate as PEM.
pub fn pem(certificate: &CertificateDer<'_>) -> String {
    SignedCertificate::from_certificate(certificate).pem
}

impl From<rcgen::Certificate> for SignedCertificate {
    fn from(certificate: rcgen::Certificate) -> Self {
        Self {
            pem: certificate.pem(),
            der: certificate.into(),
        }
    }
}

/// A CA with its private key. `Debug` does not print the key.
#[derive(Debug)]
pub struct Signer {
    issuer: Issuer<'static, KeyPair>,
    subject: Vec<u8>,
    certificate: SignedCertificate,
    period: ValidityPeriod,
}

/// The subject of a certificate, as DER.
fn subject_of(certificate: &CertificateDer<'_>) -> Result<Vec<u8>, SignerError> {
    let parsed = X509Certificate::from_der(certificate);
    let (_, parsed) = parsed.map_err(|_error| SignerError::Certificate)?;
    Ok(parsed.subject().as_raw().to_vec())
}

impl Signer {
    /// Creates a self-signed root CA that may sign one level of intermediate CAs.
    pub fn create(name: &str, now: Timestamp) -> Result<Self, SignerError> {
        Self::create_with(name, KeyKind::default(), now)
    }

    /// Creates a root CA with the given key type.
    pub fn create_with(name: &str, kind: KeyKind, now: Timestamp) -> Result<Self, SignerError> {
        Self::create_valid_for(name, kind, TEN_YEARS, now)
    }

    pub(crate) fn create_valid_for(
        name: &str,
        kind: KeyKind,
        validity: Duration,
        now: Timestamp,
    ) -> Result<Self, SignerError> {
        let key = keys::generate_key(kind)?;
        let mut params = ca_params(name, 1);
        set_validity_and_serial(&mut params, now, validity);
        let certificate = params.self_signed(&key)?;
        Self::new(certificate.into(), key)
    }

    /// Loads a CA from its certificate and key in PEM.
    pub fn read(certificate: &str, key: &str) -> Result<Self, SignerError> {
        let key = keys::read_key(key).map_err(|_error| SignerError::Key)?;
        let der = CertificateDer::from_pem_slice(certificate.as_bytes());
        let der = der.map_err(|_error| SignerError::Certificate)?;
        let pem = certificate.to_owned();
        Self::new(SignedCertificate { der, pem }, key)
    }

    pub(crate) fn new(certificate: SignedCertificate, key: KeyPair) -> Result<Self, SignerError> {
        if public_key(&certificate.der) != key.subject_public_key_info() {
            return Err(SignerError::Mismatch);
        }
        let period = ValidityPeriod::from_certificate(&certificate.der);
        Ok(Self {
            subject: subject_of(&certificate.der)?,
            period: period.map_err(|_error| SignerError::Certificate)?,
            issuer: Issuer::from_ca_cert_der(&certificate.der, key)?,
            certificate,
        })
    }

    /// Returns the CA certificate.
    pub const fn certificate(&self) -> &SignedCertificate {
        &self.certificate
    }

    pub(crate) const fn issuer(&self) -> &Issuer<'static, KeyPair> {
        &self.issuer
    }

    /// Returns the private key (PKCS #8, PEM).
    pub fn key(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    pub const fn period(&self) -> ValidityPeriod {
        self.period
    }

    /// Creates an intermediate CA for one site or purpose, so that this CA's key can be kept
    /// offline.
    pub fn intermediate(&self, name: &str, now: Timestamp) -> Result<Self, SignerError> {
        self.check_can_sign_cas()?;
        let key = keys::new_key()?;
        let signed = self.sign(ca_params(name, 0), &key, TEN_YEARS, now)?;
        Self::new(signed, key)
    }

    pub(crate) fn check_can_sign_cas(&self) -> Result<(), SignerError> {
        let parsed = X509Certificate::from_der(&self.certificate.der);
        let (_, parsed) = parsed.map_err(|_error| SignerError::Certificate)?;
        let constraints = parsed.basic_constraints().ok().flatten();
        let path_len = constraints.and_then(|constraints| constraints.value.path_len_constraint);
        if path_len == Some(0) {
            return Err(SignerError::NoIntermediates);
        }
        Ok(())
    }

    /// Issues a device certificate, using only the public key from the CSR. It expires no later
    /// than the CA.
    pub fn sign_device(
        &self,
        device: &DeviceId,
        csr: &SigningRequest,
        validity: Duration,
        now: Timestamp,
    ) -> Result<SignedCertificate, SignerError> {
        self.sign(device_params(device), &csr.key, validity, now)
    }

    /// Generates a key and issues a device certificate for it. The key is returned as PKCS #8 PEM.
    pub fn issue_device(
        &self,
        device: &DeviceId,
        validity: Duration,
        now: Timestamp,
    ) -> Result<(SignedCertificate, String), SignerError> {
        let key = keys::new_key()?;
        let signed = self.sign(device_params(device), &key, validity, now)?;
        Ok((signed, key.serialize_pem()))
    }

    /// Issues a certificate from a CSR for a device that has no name yet.
    pub fn sign_unnamed(
        &self,
        csr: &SigningRequest,
        validity: Duration,
        now: Timestamp,
    ) -> Result<SignedCertificate, SignerError> {
        let mut params = unnamed_params(csr.common_name(), &csr.key);
        for (oid, value) in csr.trusted_attributes() {
            params
                .distinguished_name
                .push(DnType::from_oid(oid), value.as_str());
        }
        self.sign(params, &csr.key, validity, now)
    }

    /// Generates a key (PKCS #8, PEM) and issues a certificate for a device that has no name yet.
    pub fn issue_unnamed(
        &self,
        validity: Duration,
        now: Timestamp,
    ) -> Result<(SignedCertificate, String), SignerError> {
        let key = keys::new_key()?;
        let signed = self.sign(unnamed_params(None, &key), &key, validity, now)?;
        Ok((signed, key.serialize_pem()))
    }

    /// Issues a bootstrap certificate that is limited to one template, and its key (PKCS #8, PEM).
    pub fn issue_claim(
        &self,
        template: &str,
        validity: Duration,
        now: Timestamp,
    ) -> Result<(SignedCertificate, String), SignerError> {
        let key = keys::new_key()?;
        let params = leaf_params(
            &format!("{CLAIM_PREFIX}{template}"),
            ExtendedKeyUsagePurpose::ClientAuth,
        );
        let signed = self.sign(params, &key, validity, now)?;
        Ok((signed, key.serialize_pem()))
    }

    /// Issues a server certificate for `names` that is valid for `validity` from `now`.
    pub(crate) fn issue_server(
        &self,
        names: Vec<SanType>,
        common_name: &str,
        key: NewKey,
        validity: Duration,
        now: Timestamp,
    ) -> Result<(SignedCertificate, String), SignerError> {
        let key = key.into_pair();
        let mut params = leaf_params(common_name, ExtendedKeyUsagePurpose::ServerAuth);
        params.subject_alt_names = names;
        let signed = self.sign(params, &key, validity, now)?;
        Ok((signed, key.serialize_pem()))
    }

    pub(crate) fn sign(
        &self,
        mut params: CertificateParams,
        key: &impl PublicKeyData,
        validity: Duration,
        now: Timestamp,
    ) -> Result<SignedCertificate, SignerError> {
        params.use_authority_key_identifier_extension = true;
        set_validity_and_serial(&mut params, now, validity);

        let ca_expiry = OffsetDateTime::from_unix_timestamp(self.period.not_after);
        if let Ok(ca_expiry) = ca_expiry {
            params.not_after = params.not_after.min(ca_expiry);
        }
        if params.not_after <= at(now) {
            return Err(SignerError::Expired(format_unix_time(
                self.period.not_after,
            )));
        }

        let signed = params.signed_by(key, &self.issuer)?;
        // The issuer follows the version, the serial number and the algorithm.
        Ok(SignedCertificate::from_certificate(
            &self.sign_with_raw_issuer(signed.der(), 3)?.into(),
        ))
    }

    /// Makes field number `issuer_index` of a certificate or CRL name this CA exactly.
    pub(crate) fn sign_with_raw_issuer(
        &self,
        der: &[u8],
        issuer_index: usize,
    ) -> Result<Vec<u8>, SignerError> {
        Ok(with_issuer(
            der,
            issuer_index,
            &self.subject,
            self.issuer.key(),
        )?)
    }
}

/// Returns the template to which a bootstrap certificate is limited, or `None` if it is
/// unrestricted.
pub fn template_of_claim(common_name: &str) -> Option<&str> {
    common_name.strip_prefix(CLAIM_PREFIX)
}

pub(crate) fn ca_params(name: &str, path_len: u8) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = subject(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(path_len));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn device_params(device: &DeviceId) -> CertificateParams {
    leaf_params(device.as_str(), ExtendedKeyUsagePurpose::ClientAuth)
}

/// The common name matches no device, so the certificate grants nothing on its own.
fn unnamed_params(requested_name: Option<&str>, key: &impl PublicKeyData) -> CertificateParams {
    let key_id = sha256_hex(&key.subject_public_key_info());
    leaf_params(
        &requested_common_name(requested_name, &key_id),
        ExtendedKeyUsagePurpose::ClientAuth,
    )
}

pub(crate) fn leaf_params(name: &str, purpose: ExtendedKeyUsagePurpose) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = subject(name);
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![purpose];
    params
}

fn subject(name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name);
    subject
}

fn at(now: Timestamp) -> OffsetDateTime {
    OffsetDateTime::UNIX_EPOCH + Duration::from_secs(now.seconds())
}

/// Sets the validity period and the serial number. Serial numbers are random, so that two CAs with
/// the same name never collide (RFC 5280, 4.1.2.2: positive, at most 20 octets).
fn set_validity_and_serial(params: &mut CertificateParams, now: Timestamp, validity: Duration) {
    params.not_before = at(now) - BACKDATE;
    params.not_after = at(now) + validity;
    let mut serial: [u8; 16] = rand::rng().random();
    serial[0] &= 0x7f;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
}

#[cfg(test)]
mod tests;
