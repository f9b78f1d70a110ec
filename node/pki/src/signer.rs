//! An authority in memory: its certificate and its key, and what it signs.
//!
//! rcgen's defaults (valid 1975 to 4096, no key usage) are overwritten field by field: what is signed is what
//! this file says, nothing else.

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use rand::Rng as _;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use thiserror::Error;
use time::OffsetDateTime;
use umbel_core::{certificates::KeyKind, ids::DeviceId, time::Timestamp};
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

use crate::{
    csr::SigningRequest,
    identity::public_key,
    keys,
    new_key::NewKey,
    signed_der::with_issuer,
    validity::{Period, shown},
};

/// Devices on poor links have poor clocks: a fresh certificate must not look as if from the future.
pub(crate) const BACKDATE: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
/// Life of an authority.
pub(crate) const TEN_YEARS: Duration = DAY.saturating_mul(3650);

/// The common name of a certificate whose device gets its name later. It is no device's, so such a certificate is worth
/// nothing by itself.
const UNNAMED: &str = "Umbel device";
/// How the common name of a certificate begins that asks for identities by one template only. No device can be called so.
const CLAIM: &str = "template/";

/// Why an authority signs nothing.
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
    /// They are not a pair.
    #[error("the key does not belong to the certificate")]
    Mismatch,
    /// It may sign devices, and no other authority.
    #[error(
        "its certificate allows it to sign devices only (`pathlen:0`): CAs created by `umbel ca init` in release 0.2 or later can sign other CAs"
    )]
    NoIntermediates,
    /// Nothing here made it.
    #[error("it has names other than DNS names and IP addresses, which Umbel cannot issue")]
    ServerNames,
    /// It is over.
    #[error("its own certificate expired at {0}")]
    Ended(String),
    /// The library refused.
    #[error("signing: {0}")]
    Sign(#[from] rcgen::Error),
}

/// A certificate that was just signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signed {
    /// For machines.
    pub der: CertificateDer<'static>,
    /// For files.
    pub pem: String,
}

impl Signed {
    /// A certificate that is there already.
    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Self {
        Self {
            pem: armoured("CERTIFICATE", certificate),
            der: certificate.clone().into_owned(),
        }
    }
}

/// DER as PEM.
pub(crate) fn armoured(what: &str, der: &[u8]) -> String {
    let digits = STANDARD.encode(der);
    let lines = digits.as_bytes().chunks(64).map(String::from_utf8_lossy);
    let body = lines.fold(String::new(), |body, line| body + &line + "\n");
    format!("-----BEGIN {what}-----\n{body}-----END {what}-----\n")
}

/// The public key of a certificate as it stands in files.
pub fn public_key_pem(certificate: &CertificateDer<'_>) -> String {
    armoured("PUBLIC KEY", &public_key(certificate))
}

/// A certificate as it stands in files.
pub fn pem(certificate: &CertificateDer<'_>) -> String {
    Signed::of(certificate).pem
}

impl From<rcgen::Certificate> for Signed {
    fn from(certificate: rcgen::Certificate) -> Self {
        Self {
            pem: certificate.pem(),
            der: certificate.into(),
        }
    }
}

/// An authority whose key is here. `Debug` does not show it.
#[derive(Debug)]
pub struct Signer {
    issuer: Issuer<'static, KeyPair>,
    subject: Vec<u8>,
    certificate: Signed,
    period: Period,
}

/// The subject of a certificate, as DER.
fn subject_of(certificate: &CertificateDer<'_>) -> Result<Vec<u8>, SignerError> {
    let parsed = X509Certificate::from_der(certificate);
    let (_, parsed) = parsed.map_err(|_foreign| SignerError::Certificate)?;
    Ok(parsed.subject().as_raw().to_vec())
}

impl Signer {
    /// Makes an authority that signs itself. It may sign intermediate ones, which sign devices.
    pub fn create(name: &str, now: Timestamp) -> Result<Self, SignerError> {
        Self::create_with(name, KeyKind::default(), now)
    }

    /// The same with a key of some kind.
    pub fn create_with(name: &str, kind: KeyKind, now: Timestamp) -> Result<Self, SignerError> {
        let key = keys::new_key_of(kind)?;
        let mut params = authority(name, 1);
        bound(&mut params, now, TEN_YEARS);
        let certificate = params.self_signed(&key)?;
        Self::new(certificate.into(), key)
    }

    /// An authority from its certificate and its key, in PEM.
    pub fn read(certificate: &str, key: &str) -> Result<Self, SignerError> {
        let key = keys::read_key(key).map_err(|_foreign| SignerError::Key)?;
        let der = CertificateDer::from_pem_slice(certificate.as_bytes());
        let der = der.map_err(|_foreign| SignerError::Certificate)?;
        let pem = certificate.to_owned();
        Self::new(Signed { der, pem }, key)
    }

    pub(crate) fn new(certificate: Signed, key: KeyPair) -> Result<Self, SignerError> {
        if public_key(&certificate.der) != key.subject_public_key_info() {
            return Err(SignerError::Mismatch);
        }
        let period = Period::of(&certificate.der);
        Ok(Self {
            subject: subject_of(&certificate.der)?,
            period: period.map_err(|_foreign| SignerError::Certificate)?,
            issuer: Issuer::from_ca_cert_der(&certificate.der, key)?,
            certificate,
        })
    }

    /// Its certificate: what others need to trust whom it signs.
    pub const fn certificate(&self) -> &Signed {
        &self.certificate
    }

    pub(crate) const fn issuer(&self) -> &Issuer<'static, KeyPair> {
        &self.issuer
    }

    /// Its private key (PKCS #8, PEM).
    pub fn key(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// From when until when it is good.
    pub const fn period(&self) -> Period {
        self.period
    }

    /// Makes an authority below this one, for one site or one purpose: this one's key can then lie in a safe.
    pub fn intermediate(&self, name: &str, now: Timestamp) -> Result<Self, SignerError> {
        self.may_sign_authorities()?;
        let key = keys::new_key()?;
        let signed = self.sign(authority(name, 0), &key, (TEN_YEARS, now))?;
        Self::new(signed, key)
    }

    pub(crate) fn may_sign_authorities(&self) -> Result<(), SignerError> {
        let parsed = X509Certificate::from_der(&self.certificate.der);
        let (_, parsed) = parsed.map_err(|_foreign| SignerError::Certificate)?;
        let limits = parsed.basic_constraints().ok().flatten();
        let below = limits.and_then(|limits| limits.value.path_len_constraint);
        if below == Some(0) {
            return Err(SignerError::NoIntermediates);
        }
        Ok(())
    }

    /// A certificate that speaks for one device, with the key that was asked for and no other word of the request. It ends
    /// with its authority at the latest.
    pub fn sign_device(
        &self,
        device: &DeviceId,
        request: &SigningRequest,
        life: Duration,
        now: Timestamp,
    ) -> Result<Signed, SignerError> {
        self.sign(of_device(device), &request.key, (life, now))
    }

    /// The same for a key that is made here, and is returned with it (PKCS #8, PEM).
    pub fn issue_device(
        &self,
        device: &DeviceId,
        life: Duration,
        now: Timestamp,
    ) -> Result<(Signed, String), SignerError> {
        let key = keys::new_key()?;
        let signed = self.sign(of_device(device), &key, (life, now))?;
        Ok((signed, key.serialize_pem()))
    }

    /// A certificate for a device that has no name yet, with the key that was asked for.
    pub fn sign_unnamed(
        &self,
        request: &SigningRequest,
        life: Duration,
        now: Timestamp,
    ) -> Result<Signed, SignerError> {
        self.sign(unnamed(), &request.key, (life, now))
    }

    /// The same for a key that is made here, and is returned with it (PKCS #8, PEM).
    pub fn issue_unnamed(
        &self,
        life: Duration,
        now: Timestamp,
    ) -> Result<(Signed, String), SignerError> {
        let key = keys::new_key()?;
        let signed = self.sign(unnamed(), &key, (life, now))?;
        Ok((signed, key.serialize_pem()))
    }

    /// A certificate that is good for asking for identities by one template, and its key (PKCS #8, PEM).
    pub fn issue_claim(
        &self,
        template: &str,
        life: Duration,
        now: Timestamp,
    ) -> Result<(Signed, String), SignerError> {
        let key = keys::new_key()?;
        let params = leaf(
            &format!("{CLAIM}{template}"),
            ExtendedKeyUsagePurpose::ClientAuth,
        );
        let signed = self.sign(params, &key, (life, now))?;
        Ok((signed, key.serialize_pem()))
    }

    /// A certificate for a server that clients reach by these names. With the key comes for how long, and when.
    pub(crate) fn issue_server(
        &self,
        names: Vec<SanType>,
        common_name: &str,
        key: NewKey,
        (life, now): (Duration, Timestamp),
    ) -> Result<(Signed, String), SignerError> {
        let key = key.into_pair();
        let mut params = leaf(common_name, ExtendedKeyUsagePurpose::ServerAuth);
        params.subject_alt_names = names;
        let signed = self.sign(params, &key, (life, now))?;
        Ok((signed, key.serialize_pem()))
    }

    pub(crate) fn sign(
        &self,
        mut params: CertificateParams,
        key: &impl PublicKeyData,
        (life, now): (Duration, Timestamp),
    ) -> Result<Signed, SignerError> {
        params.use_authority_key_identifier_extension = true;
        bound(&mut params, now, life);
        let end = OffsetDateTime::from_unix_timestamp(self.period.not_after);
        if let Ok(end) = end {
            params.not_after = params.not_after.min(end);
        }
        if params.not_after <= at(now) {
            return Err(SignerError::Ended(shown(self.period.not_after)));
        }
        let signed = params.signed_by(key, &self.issuer)?;
        // The issuer follows the version, the serial number and the algorithm.
        Ok(Signed::of(&self.as_issuer(signed.der(), 3)?.into()))
    }

    /// Makes field number `index` of a certificate or CRL name this CA exactly.
    pub(crate) fn as_issuer(&self, der: &[u8], index: usize) -> Result<Vec<u8>, SignerError> {
        Ok(with_issuer(der, (index, &self.subject), self.issuer.key())?)
    }
}

/// The only template that a certificate for bootstrap may ask by, from its common name; none if there are no bounds.
pub fn template_of_claim(common_name: &str) -> Option<&str> {
    common_name.strip_prefix(CLAIM)
}

pub(crate) fn authority(name: &str, below: u8) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = subject(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(below));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn of_device(device: &DeviceId) -> CertificateParams {
    leaf(device.as_str(), ExtendedKeyUsagePurpose::ClientAuth)
}

fn unnamed() -> CertificateParams {
    leaf(UNNAMED, ExtendedKeyUsagePurpose::ClientAuth)
}

pub(crate) fn leaf(name: &str, purpose: ExtendedKeyUsagePurpose) -> CertificateParams {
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

/// Validity and serial number. Serial numbers are random, so that two authorities of one name never collide
/// (RFC 5280, 4.1.2.2: positive, at most 20 octets).
fn bound(params: &mut CertificateParams, now: Timestamp, life: Duration) {
    params.not_before = at(now) - BACKDATE;
    params.not_after = at(now) + life;
    let mut serial: [u8; 16] = rand::rng().random();
    serial[0] &= 0x7f;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
}

#[cfg(test)]
mod tests;
