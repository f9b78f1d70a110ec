//! Validation of client certificates.
//!
//! rustls verifies a chain only in a full handshake. The chain of a resumed TLS session or an open
//! connection may have expired since, so the validity period is checked again for every connect and
//! every request.

use std::{fmt, sync::Arc, time::Duration};

use parking_lot::RwLock;
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, UnixTime},
    server::danger::ClientCertVerifier,
};
use umbel_core::time::Timestamp;
use umbel_pki::{
    CertificateIdentity, CertificateIdentityError, Issuers, RawNames, ValidityPeriod,
    ValidityStatus, format_unix_time,
};

use super::dependencies::{Dependency, Invalidations};

/// The trusted client CAs. Cheap to clone. Updates are visible to all clones.
#[derive(Clone, Debug, Default)]
pub struct ClientCaStore {
    trusted: Arc<RwLock<TrustedCas>>,
    invalidations: Arc<Invalidations>,
}

#[derive(Debug, Default)]
struct TrustedCas {
    device_issuers: Issuers,
    /// CAs whose certificates permit only provisioning.
    bootstrap_issuers: Issuers,
    /// The certificates of the `device_issuers` CAs, for export to other verifiers.
    certificates: Vec<CertificateDer<'static>>,
    bootstrap_certificates: Vec<CertificateDer<'static>>,
    /// Verifies chains of both kinds of CAs.
    verifier: Option<Arc<dyn ClientCertVerifier>>,
}

/// A certificate that is currently valid.
#[derive(Clone, Debug)]
pub struct ValidCertificate {
    /// The certificate's subject.
    pub leaf_identity: CertificateIdentity,
    /// Expiry time of the chain.
    pub expires_at: Timestamp,
}

/// Reason for rejecting a verified chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidCertificate {
    /// The certificate is missing or has no subject name.
    NoSubject,
    /// The issuing CA is no longer trusted.
    Untrusted,
    /// The chain is not valid yet.
    NotYetValid(ValidityPeriod),
    /// The certificate or one of its CAs has expired.
    Expired(ValidityPeriod),
}

impl fmt::Display for InvalidCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoSubject => f.write_str("no certificate that names a client"),
            Self::Untrusted => f.write_str("the certificate's CA is not trusted any more"),
            Self::NotYetValid(period) => {
                let from = format_unix_time(period.not_before);
                write!(f, "the certificate is not valid before {from}")
            },
            Self::Expired(period) => {
                let end = format_unix_time(period.not_after);
                write!(f, "the certificate or its CA expired at {end}")
            },
        }
    }
}

impl ClientCaStore {
    /// Replaces the trusted device CAs and bootstrap CAs.
    pub fn replace(
        &self,
        device_cas: &[CertificateDer<'_>],
        bootstrap_cas: &[CertificateDer<'_>],
    ) -> Result<(), CertificateIdentityError> {
        let has_both = !(device_cas.is_empty() || bootstrap_cas.is_empty());
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(device_cas.iter().cloned());
        roots.add_parsable_certificates(bootstrap_cas.iter().cloned());

        let trusted = TrustedCas {
            verifier: umbel_pki::client_verifier(Arc::new(roots), false).ok(),
            device_issuers: Issuers::from_certificates(device_cas)?.with_signature_check(has_both),
            bootstrap_issuers: Issuers::from_certificates(bootstrap_cas)?
                .with_signature_check(has_both),
            certificates: dedup_certificates(device_cas),
            bootstrap_certificates: dedup_certificates(bootstrap_cas),
        };
        let previous = std::mem::replace(&mut *self.trusted.write(), trusted);

        self.invalidate_difference(&previous.certificates, device_cas);
        self.invalidate_difference(&previous.bootstrap_certificates, bootstrap_cas);
        Ok(())
    }

    fn invalidate_difference<'a>(
        &self,
        before: &[CertificateDer<'a>],
        after: &[CertificateDer<'a>],
    ) {
        for (cas, other_cas) in [(before, after), (after, before)] {
            for ca in cas.iter().filter(|ca| !other_cas.contains(ca)) {
                self.invalidations
                    .add(Dependency::Ca(&RawNames::from_certificate(ca).subject));
            }
        }
    }

    /// The catalog's changes share this queue.
    pub(super) fn invalidations(&self) -> &Invalidations {
        &self.invalidations
    }

    /// Returns the certificates of the device CAs.
    pub(crate) fn device_cas(&self) -> Vec<CertificateDer<'static>> {
        self.trusted.read().certificates.clone()
    }

    /// Returns `true` if `certificate` is a trusted device CA.
    pub fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        self.trusted.read().certificates.contains(certificate)
    }

    /// Verifies the signatures of a chain, as a TLS handshake would.
    pub(super) fn verifies(&self, chain: &[CertificateDer<'_>], now: Timestamp) -> bool {
        let verifier = self.trusted.read().verifier.clone();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now.seconds()));
        verifier
            .zip(chain.split_first())
            .is_some_and(|(verifier, (leaf, intermediates))| {
                verifier
                    .verify_client_cert(leaf, intermediates, now)
                    .is_ok()
            })
    }

    /// Validates a chain, leaf first, that rustls verified in this or an earlier handshake. The
    /// error includes the subject, if known.
    pub fn validate(
        &self,
        chain: &[CertificateDer<'_>],
        now: Timestamp,
    ) -> Result<ValidCertificate, (Option<CertificateIdentity>, InvalidCertificate)> {
        validate_chain(&self.trusted.read().device_issuers, chain, now)
    }

    /// Validates a chain against the bootstrap CAs.
    pub fn validate_bootstrap(
        &self,
        chain: &[CertificateDer<'_>],
        now: Timestamp,
    ) -> Result<ValidCertificate, (Option<CertificateIdentity>, InvalidCertificate)> {
        validate_chain(&self.trusted.read().bootstrap_issuers, chain, now)
    }
}

/// Removes duplicates. A CA may be both in `tls.ca` and in the catalog.
fn dedup_certificates(certificates: &[CertificateDer<'_>]) -> Vec<CertificateDer<'static>> {
    let mut unique: Vec<CertificateDer<'static>> = Vec::new();
    for certificate in certificates {
        if !unique.contains(certificate) {
            unique.push(certificate.clone().into_owned());
        }
    }
    unique
}

fn validate_chain(
    issuers: &Issuers,
    chain: &[CertificateDer<'_>],
    now: Timestamp,
) -> Result<ValidCertificate, (Option<CertificateIdentity>, InvalidCertificate)> {
    let leaf_identity = chain
        .first()
        .and_then(|der| CertificateIdentity::from_certificate(der).ok());
    let period = issuers.period(chain);
    let (Some(leaf_identity), Ok(period)) = (leaf_identity, period) else {
        return Err((None, InvalidCertificate::NoSubject));
    };
    let Some(period) = period else {
        return Err((Some(leaf_identity), InvalidCertificate::Untrusted));
    };

    match period.status_at(now) {
        ValidityStatus::Valid => Ok(ValidCertificate {
            leaf_identity,
            expires_at: period.expires_at(),
        }),
        ValidityStatus::NotYetValid => {
            Err((Some(leaf_identity), InvalidCertificate::NotYetValid(period)))
        },
        ValidityStatus::Expired => Err((Some(leaf_identity), InvalidCertificate::Expired(period))),
    }
}
