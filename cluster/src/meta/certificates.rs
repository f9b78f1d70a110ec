//! Node certificates and the cluster CA.
//!
//! The CA key is stored in the meta group, so any node can admit a new one once the group has
//! committed the join.

use std::time::Duration;

use rand::RngExt;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber,
    SubjectPublicKeyInfo,
};
use rustls::pki_types::CertificateDer;
use thiserror::Error;
use time::OffsetDateTime;
use umbel_core::{
    certificates,
    cluster::{ClusterCa, ClusterId, Secret},
    ids::NodeId,
    time::Timestamp,
};
use x509_parser::parse_x509_certificate;

/// Allowance for clock skew, so that a new certificate is valid immediately.
const BACKDATE: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
/// Covers a machine's lifetime, since removal is what revokes access. Nodes renew after two thirds,
/// so a node can be off for three years.
const NODE_VALIDITY: Duration = DAY.saturating_mul(3650);
/// The CA outlives the certificates that it signs.
const CA_VALIDITY: Duration = DAY.saturating_mul(7300);

/// A failure to create a certificate.
#[derive(Debug, Error)]
#[error("certificate: {0}")]
pub struct CertificateError(#[from] rcgen::Error);

/// A key pair.
#[derive(Debug)]
pub(super) struct Key {
    /// PKCS #8, DER.
    pub(super) secret: Secret,
    /// `SubjectPublicKeyInfo`, DER.
    pub(super) public: Vec<u8>,
}

/// Generates a P-256 key pair.
pub(super) fn generate_key() -> Result<Key, CertificateError> {
    let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    Ok(Key {
        public: pair.subject_public_key_info(),
        secret: Secret::new(pair.serialize_der()),
    })
}

/// Derives the public key of a stored private key.
pub(super) fn derive_public_key(secret: &Secret) -> Result<Vec<u8>, CertificateError> {
    let pair = KeyPair::try_from(secret.expose())?;
    Ok(pair.subject_public_key_info())
}

/// Generates a self-signed cluster CA.
pub(super) fn generate_ca(
    cluster: ClusterId,
    now: Timestamp,
) -> Result<ClusterCa, CertificateError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = subject(&format!("umbel cluster {cluster}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set_validity_and_serial(&mut params, now, CA_VALIDITY);

    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let certificate = params.self_signed(&key)?;
    Ok(ClusterCa {
        certificate: certificate.der().to_vec(),
        key: Secret::new(key.serialize_der()),
    })
}

/// Issues a node certificate. The public key is the only input taken from the node.
pub(super) fn issue(
    ca: &ClusterCa,
    cluster: ClusterId,
    node: NodeId,
    public_key: &[u8],
    now: Timestamp,
) -> Result<Vec<u8>, CertificateError> {
    let public_key = SubjectPublicKeyInfo::from_der(public_key)?;
    let key = KeyPair::try_from(ca.key.expose())?;
    let certificate = CertificateDer::from(ca.certificate.as_slice());
    let issuer = Issuer::from_ca_cert_der(&certificate, key)?;

    let mut params = CertificateParams::default();
    params.distinguished_name = subject(&format!("umbel node {node}"));
    params.subject_alt_names = dns_names(cluster, node)
        .into_iter()
        .map(|name| Ok(SanType::DnsName(name.try_into()?)))
        .collect::<Result<_, rcgen::Error>>()?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    params.use_authority_key_identifier_extension = true;
    set_validity_and_serial(&mut params, now, NODE_VALIDITY);

    let signed = params.signed_by(&public_key, &issuer)?;
    Ok(signed.der().to_vec())
}

/// The time at which a certificate is due for renewal.
pub(super) fn renewal_due(certificate: &[u8]) -> Result<Timestamp, CertificateError> {
    let parsed = parse_x509_certificate(certificate);
    let (_, parsed) = parsed.map_err(|_damaged| rcgen::Error::CouldNotParseCertificate)?;

    let to_timestamp = |unix_seconds: i64| {
        let unix_seconds = u64::try_from(unix_seconds).unwrap_or_default();
        Timestamp::from_millis(unix_seconds.saturating_mul(1000))
    };
    let validity = parsed.validity();
    let not_before = &validity.not_before;
    let not_after = &validity.not_after;
    Ok(certificates::renewal_due(
        to_timestamp(not_before.timestamp()),
        to_timestamp(not_after.timestamp()),
    ))
}

/// The DNS names that the link verifies: node identity and node role.
fn dns_names(cluster: ClusterId, node: NodeId) -> [String; 2] {
    [
        format!("node-{node}.{cluster}.umbel.internal"),
        format!("role-node.{cluster}.umbel.internal"),
    ]
}

fn subject(name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name);
    subject
}

/// Validity and a random serial number (RFC 5280, 4.1.2.2: positive, at most 20 octets); rcgen's defaults are valid from
/// 1975 to 4096.
fn set_validity_and_serial(params: &mut CertificateParams, now: Timestamp, validity: Duration) {
    let start = OffsetDateTime::UNIX_EPOCH + Duration::from_secs(now.seconds());
    params.not_before = start - BACKDATE;
    params.not_after = start + validity;
    let mut serial: [u8; 16] = rand::rng().random();
    serial[0] &= 0x7f;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
}
