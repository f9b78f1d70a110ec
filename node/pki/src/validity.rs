//! From when until when a chain of certificates is good.
//!
//! rustls looks at this in a full handshake only. A session that resumes brings the chain of its first handshake along,
//! which may have ended since: whoever lets clients in has to look again.

use std::time::Duration;

use rustls_pki_types::CertificateDer;
use time::OffsetDateTime;
use umbel_core::{certificates::renewal_due, time::Timestamp};
use x509_parser::{
    certificate::X509Certificate, extensions::ParsedExtension, prelude::FromDer,
    x509::SubjectPublicKeyInfo,
};

use crate::identity::BearerError;

/// A certificate may begin so much later than now: the clock of who issued it is ahead of ours. Its end is exact.
pub const CLOCK_SKEW: Duration = Duration::from_mins(5);

/// Longest way from a leaf to its authority that is followed.
const PATH_MAX: usize = 8;

/// A span of wall time, both ends included (RFC 5280, 4.1.2.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period {
    /// The first good second, since the Unix epoch.
    pub not_before: i64,
    /// The last good second, since the Unix epoch.
    pub not_after: i64,
}

/// What a period says of a moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// It is not good yet.
    Early,
    /// It is good.
    Within,
    /// It has ended.
    Late,
}

impl Period {
    /// The period of one certificate.
    pub fn of(certificate: &CertificateDer<'_>) -> Result<Self, BearerError> {
        match X509Certificate::from_der(certificate) {
            Ok((_, parsed)) => Ok(Self::read(&parsed)),
            Err(_) => Err(BearerError::Malformed),
        }
    }

    fn read(parsed: &X509Certificate<'_>) -> Self {
        let validity = parsed.validity();
        Self {
            not_before: validity.not_before.timestamp(),
            not_after: validity.not_after.timestamp(),
        }
    }

    /// What both allow.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            not_before: self.not_before.max(other.not_before),
            not_after: self.not_after.min(other.not_after),
        }
    }

    /// Where a moment lies, tolerant of clocks that are a little off at the beginning.
    pub fn at(self, now: Timestamp) -> Moment {
        let now = i64::try_from(now.seconds()).unwrap_or(i64::MAX);
        let skew = i64::try_from(CLOCK_SKEW.as_secs()).unwrap_or_default();
        if now > self.not_after {
            Moment::Late
        } else if now.saturating_add(skew) < self.not_before {
            Moment::Early
        } else {
            Moment::Within
        }
    }

    /// From when on whoever renews by themselves does it.
    pub fn renewal_due(self) -> Timestamp {
        let begin = u64::try_from(self.not_before).unwrap_or_default();
        renewal_due(
            Timestamp::from_millis(begin.saturating_mul(1000)),
            self.end(),
        )
    }

    /// The first moment at which it is no longer good.
    pub fn end(self) -> Timestamp {
        let seconds = u64::try_from(self.not_after.saturating_add(1)).unwrap_or_default();
        Timestamp::from_millis(seconds.saturating_mul(1000))
    }
}

/// A second since the Unix epoch, for people.
pub fn shown(second: i64) -> String {
    let Ok(at) = OffsetDateTime::from_unix_timestamp(second) else {
        return format!("second {second}");
    };
    let (hour, minute, second) = at.to_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}Z", at.date())
}

/// The authorities whose certificates are trusted, as far as their own ends matter.
#[derive(Clone, Debug, Default)]
pub struct Issuers {
    all: Vec<Issuer>,
    /// See [`Issuers::among_others`].
    is_among_others: bool,
}

#[derive(Clone, Debug)]
struct Issuer {
    subject: Vec<u8>,
    key_id: Option<Vec<u8>>,
    public_key: Vec<u8>,
    period: Period,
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
            period: Period::read(parsed),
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

/// Which key its issuer signed a certificate with, if it says so.
fn issuer_key_id<'a>(certificate: &X509Certificate<'a>) -> Option<&'a [u8]> {
    certificate.iter_extensions().find_map(|extension| {
        let ParsedExtension::AuthorityKeyIdentifier(issuer) = extension.parsed_extension() else {
            return None;
        };
        issuer.key_identifier.as_ref().map(|id| id.0)
    })
}

impl Issuers {
    /// From the certificates of the authorities.
    pub fn of(certificates: &[CertificateDer<'_>]) -> Result<Self, BearerError> {
        let issuer = |certificate: &CertificateDer<'_>| {
            let Ok((_, parsed)) = X509Certificate::from_der(certificate) else {
                return Err(BearerError::Malformed);
            };
            Ok(Issuer::read(&parsed))
        };
        let all = certificates.iter().map(issuer).collect::<Result<_, _>>();
        Ok(Self {
            all: all?,
            is_among_others: false,
        })
    }

    /// Chains were verified against other authorities, too, whose certificates open other doors. Names and identifiers of keys
    /// are what whoever signs wrote: signatures decide then which authority it was.
    #[must_use]
    pub const fn among_others(mut self, is_among_others: bool) -> Self {
        self.is_among_others = is_among_others;
        self
    }

    /// The period of a chain that was verified once, leaf first: that of the leaf, of what leads from it to an authority,
    /// and of that authority. One that was renewed with its key counts with its latest end. `None` if the chain leads to none
    /// of these: its authority is not trusted any more.
    pub fn period(&self, chain: &[CertificateDer<'_>]) -> Result<Option<Period>, BearerError> {
        let parsed = chain
            .iter()
            .map(|certificate| X509Certificate::from_der(certificate).map(|(_, parsed)| parsed))
            .collect::<Result<Vec<_>, _>>()
            .map_err(|_malformed| BearerError::Malformed)?;
        let (leaf, above) = parsed.split_first().ok_or(BearerError::Malformed)?;
        let mut period = Period::read(leaf);
        let mut signed = leaf;
        for _ in 0..PATH_MAX {
            if let Some(authority) = self.issuer_of(signed) {
                // That an authority begins later than what it signed is nobody's fault but a clock's.
                period.not_after = period.not_after.min(authority.not_after);
                return Ok(Some(period));
            }
            let next = above
                .iter()
                .filter(|one| one.subject().as_raw() == signed.issuer().as_raw())
                .filter(|one| !self.is_among_others || is_signed_with(signed, one.public_key()))
                .max_by_key(|one| one.validity().not_after.timestamp());
            let Some(next) = next else { break };
            period = period.and(Period::read(next));
            signed = next;
        }
        Ok(None)
    }

    /// The authority that signed a certificate. Authorities of one name are common, a new one beside the old: their keys tell
    /// them apart. Identifiers of keys are hints; where they do not fit, the signature decides.
    fn issuer_of(&self, certificate: &X509Certificate<'_>) -> Option<Period> {
        let name = certificate.issuer().as_raw();
        let named = || self.all.iter().filter(|issuer| issuer.subject == name);
        let latest = |issuers: &mut dyn Iterator<Item = &Issuer>| {
            issuers
                .map(|issuer| issuer.period)
                .max_by_key(|period| period.not_after)
        };
        if self.is_among_others {
            return latest(&mut named().filter(|issuer| issuer.has_signed(certificate)));
        }
        let Some(key_id) = issuer_key_id(certificate) else {
            return latest(&mut named());
        };
        let fits = |issuer: &&Issuer| issuer.key_id.as_deref().is_none_or(|id| id == key_id);
        latest(&mut named().filter(fits))
            .or_else(|| latest(&mut named().filter(|issuer| issuer.has_signed(certificate))))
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

    /// A root, an intermediate and a leaf with these ends.
    fn chain(root: i64, middle: i64, leaf: i64) -> [CertificateDer<'static>; 3] {
        let authority = |name, to| {
            let mut params = parameters(name, 0, to);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params
        };
        let keys = [(); 3].map(|()| KeyPair::generate().unwrap());
        let [root_key, middle_key, leaf_key] = keys;
        let root = authority("root", root);
        let root_der = root.self_signed(&root_key).unwrap().der().clone();
        let by_root = Signer::new(root, root_key);
        let middle = authority("middle", middle);
        let middle_der = middle.signed_by(&middle_key, &by_root).unwrap();
        let by_middle = Signer::new(middle, middle_key);
        let leaf = parameters("leaf", 1000, leaf).signed_by(&leaf_key, &by_middle);
        [
            leaf.unwrap().der().clone(),
            middle_der.der().clone(),
            root_der,
        ]
    }

    #[test]
    fn a_chain_is_good_no_longer_than_any_of_its_issuers() {
        for (root, middle, leaf, end) in [
            (9000, 8000, 7000, 7000),
            (9000, 6000, 7000, 6000),
            (5000, 8000, 7000, 5000),
        ] {
            let [leaf, middle, root] = chain(root, middle, leaf);
            let issuers = Issuers::of(&[root]).unwrap();
            let period = issuers.period(&[leaf, middle]).unwrap().unwrap();
            assert_eq!((period.not_before, period.not_after), (1000, end));
        }
    }

    /// An authority that ends then, and a leaf that it signed.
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
    fn an_authority_that_was_renewed_with_its_key_counts_with_its_latest_end() {
        let key = KeyPair::generate().unwrap();
        let [leaf, old] = authority(&key, 5000, true);
        let [_, new] = authority(&key, 9000, true);
        let issuers = Issuers::of(&[old, new]).unwrap();
        let period = issuers.period(&[leaf]).unwrap().unwrap();
        assert_eq!(period.not_after, 9000);
    }

    #[test]
    fn authorities_of_one_name_are_told_apart_by_their_keys() {
        let keys = [(); 2].map(|()| KeyPair::generate().unwrap());
        let [leaf, old] = authority(&keys[0], 5000, true);
        let [_, new] = authority(&keys[1], 9000, true);
        let both = Issuers::of(&[old, new.clone()]).unwrap();
        let period = both.period(std::slice::from_ref(&leaf)).unwrap().unwrap();
        assert_eq!(period.not_after, 5000);
        let new_alone = Issuers::of(&[new]).unwrap();
        assert_eq!(new_alone.period(&[leaf]).unwrap(), None, "taken out");
    }

    /// Somebody with the key of another authority writes names and identifiers as they like.
    #[test]
    fn among_others_only_its_key_makes_an_authority_the_issuer() {
        let keys = [(); 2].map(|()| KeyPair::generate().unwrap());
        for names_key in [true, false] {
            let [leaf, devices] = authority(&keys[0], 9000, names_key);
            let [other, factory] = authority(&keys[1], 9000, names_key);
            let issuers = Issuers::of(std::slice::from_ref(&devices)).unwrap();
            let issuers = issuers.among_others(true);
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
    fn a_clock_may_be_a_little_off_at_the_beginning_and_the_end_is_exact() {
        let period = Period {
            not_before: 10_000,
            not_after: 20_000,
        };
        let at = |second: u64| period.at(Timestamp::from_millis(second * 1000));
        assert_eq!(at(9_699), Moment::Early);
        assert_eq!(at(9_700), Moment::Within);
        assert_eq!(at(20_000), Moment::Within);
        assert_eq!(at(20_001), Moment::Late);
        assert_eq!(period.end(), Timestamp::from_millis(20_001_000));
        assert_eq!(shown(1_790_000_000), "2026-09-21T14:13:20Z");
    }
}
