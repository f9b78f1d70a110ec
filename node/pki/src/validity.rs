//! Validity periods of certificate chains.
//!
//! rustls checks validity only in a full handshake. A resumed session carries the chain of its
//! first handshake, which may have expired since, so the authenticator must check again.

use std::time::Duration;

use rustls_pki_types::CertificateDer;
use time::OffsetDateTime;
use umbel_core::{certificates::renewal_due, time::Timestamp};
use x509_parser::{
    certificate::X509Certificate, extensions::ParsedExtension, prelude::FromDer,
    x509::SubjectPublicKeyInfo,
};

use crate::identity::CertificateIdentityError;

/// Tolerance on `notBefore`, for issuers whose clock is ahead of ours. Expiry has no tolerance.
pub const CLOCK_SKEW: Duration = Duration::from_mins(5);

/// Maximum path length from a leaf to its CA.
const PATH_MAX: usize = 8;

/// A validity period. Both bounds are inclusive (RFC 5280, 4.1.2.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValidityPeriod {
    /// First valid second, in Unix time.
    pub not_before: i64,
    /// Last valid second, in Unix time.
    pub not_after: i64,
}

/// Validity of a certificate at a point in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValidityStatus {
    NotYetValid,
    Valid,
    Expired,
}

impl ValidityPeriod {
    pub fn from_certificate(
        certificate: &CertificateDer<'_>,
    ) -> Result<Self, CertificateIdentityError> {
        match X509Certificate::from_der(certificate) {
            Ok((_, parsed)) => Ok(Self::read(&parsed)),
            Err(_) => Err(CertificateIdentityError::Malformed),
        }
    }

    fn read(parsed: &X509Certificate<'_>) -> Self {
        let validity = parsed.validity();
        Self {
            not_before: validity.not_before.timestamp(),
            not_after: validity.not_after.timestamp(),
        }
    }

    #[must_use]
    pub fn intersect(self, other: Self) -> Self {
        Self {
            not_before: self.not_before.max(other.not_before),
            not_after: self.not_after.min(other.not_after),
        }
    }

    /// Returns the status at `now`, tolerating clock skew at the start of the period.
    pub fn status_at(self, now: Timestamp) -> ValidityStatus {
        let now = i64::try_from(now.seconds()).unwrap_or(i64::MAX);
        let skew = i64::try_from(CLOCK_SKEW.as_secs()).unwrap_or_default();
        if now > self.not_after {
            ValidityStatus::Expired
        } else if now.saturating_add(skew) < self.not_before {
            ValidityStatus::NotYetValid
        } else {
            ValidityStatus::Valid
        }
    }

    /// Returns the time at which automatic renewal is due.
    pub fn renewal_due(self) -> Timestamp {
        let start = u64::try_from(self.not_before).unwrap_or_default();
        renewal_due(
            Timestamp::from_millis(start.saturating_mul(1000)),
            self.expires_at(),
        )
    }

    /// Returns the first instant after the period.
    pub fn expires_at(self) -> Timestamp {
        let seconds = u64::try_from(self.not_after.saturating_add(1)).unwrap_or_default();
        Timestamp::from_millis(seconds.saturating_mul(1000))
    }
}

/// Formats a Unix time in seconds for display.
pub fn format_unix_time(second: i64) -> String {
    let Ok(at) = OffsetDateTime::from_unix_timestamp(second) else {
        return format!("second {second}");
    };
    let (hour, minute, second) = at.to_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}Z", at.date())
}

/// The trusted CAs and their validity periods.
#[derive(Clone, Debug, Default)]
pub struct Issuers {
    issuers: Vec<Issuer>,
    /// See [`Issuers::with_signature_check`].
    checks_signature: bool,
}

#[derive(Clone, Debug)]
struct Issuer {
    subject: Vec<u8>,
    key_id: Option<Vec<u8>>,
    public_key: Vec<u8>,
    period: ValidityPeriod,
}

impl Issuer {
    fn read(parsed: &X509Certificate<'_>) -> Self {
        let key_id = parsed.iter_extensions().find_map(|extension| {
            let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() else {
                return None;
            };
            Some(id.0.to_vec())
        });
        Self {
            subject: parsed.subject().as_raw().to_vec(),
            key_id,
            public_key: parsed.public_key().raw.to_vec(),
            period: ValidityPeriod::read(parsed),
        }
    }

    fn has_signed(&self, certificate: &X509Certificate<'_>) -> bool {
        SubjectPublicKeyInfo::from_der(&self.public_key)
            .is_ok_and(|(_, key)| is_signed_with(certificate, &key))
    }
}

fn is_signed_with(certificate: &X509Certificate<'_>, key: &SubjectPublicKeyInfo<'_>) -> bool {
    certificate.verify_signature(Some(key)).is_ok()
}

/// Returns the authority key identifier, if present.
fn issuer_key_id<'a>(certificate: &X509Certificate<'a>) -> Option<&'a [u8]> {
    certificate.iter_extensions().find_map(|extension| {
        let ParsedExtension::AuthorityKeyIdentifier(issuer) = extension.parsed_extension() else {
            return None;
        };
        issuer.key_identifier.as_ref().map(|id| id.0)
    })
}

impl Issuers {
    pub fn from_certificates(
        certificates: &[CertificateDer<'_>],
    ) -> Result<Self, CertificateIdentityError> {
        let parse_issuer = |certificate: &CertificateDer<'_>| {
            let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
                return Err(CertificateIdentityError::Malformed);
            };
            Ok(Issuer::read(&parsed))
        };
        let issuers = certificates
            .iter()
            .map(parse_issuer)
            .collect::<Result<_, _>>();
        Ok(Self {
            issuers: issuers?,
            checks_signature: false,
        })
    }

    /// Declares that chains were also verified against CAs that grant other kinds of access. A
    /// signer can forge issuer names and key identifiers, so only signatures then identify the
    /// issuer.
    #[must_use]
    pub const fn with_signature_check(mut self, checks_signature: bool) -> Self {
        self.checks_signature = checks_signature;
        self
    }

    /// Returns the validity period of a previously verified chain (leaf first): the intersection
    /// for the leaf, the intermediates and the CA. A CA that was renewed with the same key counts
    /// with its latest expiry. Returns `None` if the chain's CA is no longer trusted.
    pub fn period(
        &self,
        chain: &[CertificateDer<'_>],
    ) -> Result<Option<ValidityPeriod>, CertificateIdentityError> {
        let parsed = chain
            .iter()
            .map(|certificate| X509Certificate::from_der(certificate).map(|(_, parsed)| parsed))
            .collect::<Result<Vec<_>, _>>()
            .map_err(|_malformed| CertificateIdentityError::Malformed)?;
        let (end_entity, intermediates) = parsed
            .split_first()
            .ok_or(CertificateIdentityError::Malformed)?;

        let mut period = ValidityPeriod::read(end_entity);
        let mut current = end_entity;
        for _ in 0..PATH_MAX {
            if let Some(ca_period) = self.issuer_validity(current) {
                // Ignore the CA's `not_before`: only clock skew makes it later than that of a
                // certificate it signed.
                period.not_after = period.not_after.min(ca_period.not_after);
                return Ok(Some(period));
            }

            let parent = intermediates
                .iter()
                .filter(|candidate| candidate.subject().as_raw() == current.issuer().as_raw())
                .filter(|candidate| {
                    !self.checks_signature || is_signed_with(current, candidate.public_key())
                })
                .max_by_key(|candidate| candidate.validity().not_after.timestamp());
            let Some(parent) = parent else { break };
            period = period.intersect(ValidityPeriod::read(parent));
            current = parent;
        }
        Ok(None)
    }

    /// Returns the validity period of the CA that signed a certificate. Old and new CAs often share
    /// a name, so their keys distinguish them. Key identifiers are only hints: if none matches, the
    /// signature decides.
    fn issuer_validity(&self, certificate: &X509Certificate<'_>) -> Option<ValidityPeriod> {
        let name = certificate.issuer().as_raw();
        let candidates = || self.issuers.iter().filter(|issuer| issuer.subject == name);
        let latest_period = |issuers: &mut dyn Iterator<Item = &Issuer>| {
            issuers
                .map(|issuer| issuer.period)
                .max_by_key(|period| period.not_after)
        };

        if self.checks_signature {
            return latest_period(
                &mut candidates().filter(|issuer| issuer.has_signed(certificate)),
            );
        }
        let Some(key_id) = issuer_key_id(certificate) else {
            return latest_period(&mut candidates());
        };
        let matches_key_id =
            |issuer: &&Issuer| issuer.key_id.as_deref().is_none_or(|id| id == key_id);
        latest_period(&mut candidates().filter(matches_key_id)).or_else(|| {
            latest_period(&mut candidates().filter(|issuer| issuer.has_signed(certificate)))
        })
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer as Signer, KeyPair};

    use super::*;

    fn parameters(name: &str, from: i64, to: i64) -> CertificateParams {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_before = OffsetDateTime::from_unix_timestamp(from).unwrap();
        params.not_after = OffsetDateTime::from_unix_timestamp(to).unwrap();
        params
    }

    /// Builds a leaf, an intermediate and a root with these expiry times.
    fn chain(root: i64, middle: i64, leaf: i64) -> [CertificateDer<'static>; 3] {
        let ca_params = |name, to| {
            let mut params = parameters(name, 0, to);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params
        };
        let keys = [(); 3].map(|()| KeyPair::generate().unwrap());
        let [root_key, middle_key, leaf_key] = keys;
        let root = ca_params("root", root);
        let root_der = root.self_signed(&root_key).unwrap().der().clone();
        let root_signer = Signer::new(root, root_key);
        let middle = ca_params("middle", middle);
        let middle_der = middle.signed_by(&middle_key, &root_signer).unwrap();
        let middle_signer = Signer::new(middle, middle_key);
        let leaf = parameters("leaf", 1000, leaf).signed_by(&leaf_key, &middle_signer);
        [
            leaf.unwrap().der().clone(),
            middle_der.der().clone(),
            root_der,
        ]
    }

    #[test]
    fn a_chain_expires_with_its_earliest_certificate() {
        for (root, middle, leaf, end) in [
            (9000, 8000, 7000, 7000),
            (9000, 6000, 7000, 6000),
            (5000, 8000, 7000, 5000),
        ] {
            let [leaf, middle, root] = chain(root, middle, leaf);
            let issuers = Issuers::from_certificates(&[root]).unwrap();
            let period = issuers.period(&[leaf, middle]).unwrap().unwrap();
            assert_eq!((period.not_before, period.not_after), (1000, end));
        }
    }

    /// Returns a leaf and its CA, which expires at `end`.
    fn authority(key: &KeyPair, end: i64, names_key: bool) -> [CertificateDer<'static>; 2] {
        let mut params = parameters("Umbel local authority", 0, end);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let der = params.self_signed(key).unwrap().der().clone();
        let mut leaf = parameters("door-7", 1000, 20_000);
        leaf.use_authority_key_identifier_extension = names_key;
        let signed = leaf.signed_by(&KeyPair::generate().unwrap(), &Signer::new(params, key));
        [signed.unwrap().der().clone(), der]
    }

    #[test]
    fn a_ca_renewed_with_the_same_key_uses_its_latest_expiry() {
        let key = KeyPair::generate().unwrap();
        let [leaf, old] = authority(&key, 5000, true);
        let [_, new] = authority(&key, 9000, true);
        let issuers = Issuers::from_certificates(&[old, new]).unwrap();
        let period = issuers.period(&[leaf]).unwrap().unwrap();
        assert_eq!(period.not_after, 9000);
    }

    #[test]
    fn cas_with_the_same_name_are_distinguished_by_key() {
        let keys = [(); 2].map(|()| KeyPair::generate().unwrap());
        let [leaf, old] = authority(&keys[0], 5000, true);
        let [_, new] = authority(&keys[1], 9000, true);
        let both = Issuers::from_certificates(&[old, new.clone()]).unwrap();
        let period = both.period(std::slice::from_ref(&leaf)).unwrap().unwrap();
        assert_eq!(period.not_after, 5000);
        let new_alone = Issuers::from_certificates(&[new]).unwrap();
        assert_eq!(
            new_alone.period(&[leaf]).unwrap(),
            None,
            "the old CA was removed"
        );
    }

    /// The holder of another CA's key can forge names and key identifiers.
    #[test]
    fn the_signature_check_rejects_a_forged_issuer() {
        let keys = [(); 2].map(|()| KeyPair::generate().unwrap());
        for names_key in [true, false] {
            let [leaf, devices] = authority(&keys[0], 9000, names_key);
            let [other, factory] = authority(&keys[1], 9000, names_key);
            let issuers = Issuers::from_certificates(std::slice::from_ref(&devices)).unwrap();
            let issuers = issuers.with_signature_check(true);
            assert!(issuers.period(&[leaf]).unwrap().is_some());
            for chain in [
                vec![other.clone()],
                vec![other.clone(), factory],
                vec![other, devices],
            ] {
                assert_eq!(issuers.period(&chain).unwrap(), None);
            }
        }
    }

    #[test]
    fn clock_skew_is_tolerated_only_at_the_start() {
        let period = ValidityPeriod {
            not_before: 10_000,
            not_after: 20_000,
        };
        let at = |second: u64| period.status_at(Timestamp::from_millis(second * 1000));
        assert_eq!(at(9_699), ValidityStatus::NotYetValid);
        assert_eq!(at(9_700), ValidityStatus::Valid);
        assert_eq!(at(20_000), ValidityStatus::Valid);
        assert_eq!(at(20_001), ValidityStatus::Expired);
        assert_eq!(period.expires_at(), Timestamp::from_millis(20_001_000));
        assert_eq!(format_unix_time(1_790_000_000), "2026-09-21T14:13:20Z");
    }
}
