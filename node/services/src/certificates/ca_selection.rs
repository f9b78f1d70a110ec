//! Who signs for whom.

use std::sync::{Arc, OnceLock};

use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use umbel_core::{ids::Name, provisioning::Authority, time::Timestamp};
use umbel_pki::{Issuers, Moment, Period, Signer};

use super::{ca_registration::issuers, site_ca::OF_LINK};

/// An authority of the catalog, read.
#[derive(Clone, Debug)]
pub struct Known {
    pub name: Name,
    revision: u64,
    pub authority: Authority,
    pub certificate: CertificateDer<'static>,
    pub(super) period: Period,
    /// Itself, if what it signed has to be on record.
    pub(super) registers: Option<Arc<Issuers>>,
    /// Itself, if what it signed is good at one site only.
    pub(super) confined: Option<Arc<Issuers>>,
    /// Its key, once it was needed.
    pub(super) signer: Arc<OnceLock<Arc<Signer>>>,
}

impl Known {
    /// `None` if its certificate cannot be read.
    pub(super) fn new(name: Name, revision: u64, authority: Authority) -> Option<Self> {
        let certificate = CertificateDer::from_pem_slice(authority.certificate.as_bytes()).ok()?;
        let itself = Issuers::of(std::slice::from_ref(&certificate)).ok();
        Some(Self {
            confined: itself
                .filter(|_| authority.only_site)
                .map(|itself| Arc::new(itself.among_others(true))),
            name,
            revision,
            period: Period::of(&certificate).ok()?,
            registers: issuers(&authority.first_connect, &certificate).map(Arc::new),
            authority,
            certificate,
            signer: Arc::default(),
        })
    }

    /// Whether it is this revision of this one.
    pub(super) fn is(&self, name: &Name, revision: u64) -> bool {
        self.name == *name && self.revision == revision
    }

    pub(super) fn can_sign(
        &self,
        now: Timestamp,
        trusts: &dyn Fn(&CertificateDer<'_>) -> bool,
    ) -> bool {
        self.authority.key.is_some()
            && self.period.at(now) == Moment::Within
            && (!self.authority.signs_only || trusts(&self.certificate))
    }
}

/// The one that was named, or the newest one of the site, or the newest one that is for no site: making another authority is
/// all that a rotation needs. Those for bootstrap sign only when they are named.
pub(super) fn choose<'a>(
    all: &'a [Known],
    named: Option<&Name>,
    site: Option<&str>,
    (now, trusts): (Timestamp, &dyn Fn(&CertificateDer<'_>) -> bool),
) -> Option<&'a Known> {
    let able = || all.iter().filter(|one| one.can_sign(now, trusts));
    if let Some(name) = named {
        return able().find(|one| one.name == *name);
    }
    let newest = |of: Option<&str>| {
        able()
            .filter(|one| !one.authority.is_bootstrap)
            .filter(|one| one.authority.site.as_ref().map(Name::as_str) == of)
            // That of a link is dated by the cloud's clock.
            .max_by_key(|one| {
                (
                    one.name.as_str().starts_with(OF_LINK),
                    one.period.not_before,
                    one.revision,
                )
            })
    };
    let of_site = site.and_then(|site| newest(Some(site)));
    of_site.or_else(|| newest(None))
}

/// The newest one whose certificates open nothing but enrolment.
pub(super) fn for_bootstrap(all: &[Known], now: Timestamp) -> Option<&Known> {
    all.iter()
        .filter(|one| one.authority.is_bootstrap && one.can_sign(now, &|_| true))
        .max_by_key(|one| (one.period.not_before, one.revision))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use umbel_core::{certificates::KeyKind, provisioning::FirstConnect};

    use super::*;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);
    const YEAR: Duration = Duration::from_hours(24 * 365);

    fn made(name: &str, at: Timestamp, change: impl FnOnce(&mut Authority)) -> Known {
        let mut authority = Authority {
            certificate: Signer::create(name, at).unwrap().certificate().pem.clone(),
            key: Some("sealed:".to_owned()),
            site: None,
            is_bootstrap: false,
            signs_only: false,
            only_site: false,
            device_keys: KeyKind::default(),
            first_connect: FirstConnect::default(),
        };
        change(&mut authority);
        Known::new(Name::parse(name).unwrap(), 1, authority).unwrap()
    }

    #[test]
    fn the_newest_authority_signs_unless_a_site_has_its_own() {
        let site = Name::parse("hq").unwrap();
        let all = [
            made("old", NOW, |_| ()),
            made("new", NOW + YEAR, |_| ()),
            made("without-key", NOW + YEAR * 2, |one| one.key = None),
            made("hq", NOW, |one| one.site = Some(site)),
            made("factory", NOW + YEAR * 2, |one| one.is_bootstrap = true),
            made("of-a-file", NOW + YEAR * 2, |one| one.signs_only = true),
        ];
        let now = NOW + YEAR * 3;
        let chosen = |named: Option<&str>, site| {
            let named = named.map(|name| Name::parse(name).unwrap());
            let chosen = choose(&all, named.as_ref(), site, (now, &|_| false));
            chosen.map(|one| one.name.as_str())
        };
        assert_eq!(chosen(None, None), Some("new"));
        assert_eq!(chosen(None, Some("plant")), Some("new"));
        assert_eq!(chosen(None, Some("hq")), Some("hq"));
        assert_eq!(chosen(Some("old"), Some("hq")), Some("old"));
        assert_eq!(chosen(Some("factory"), None), Some("factory"));
        assert_eq!(chosen(Some("without-key"), None), None);
        assert_eq!(chosen(Some("nobody"), None), None);
        // The newer one begins only in a year.
        let early = choose(&all, None, None, (NOW, &|_| false)).unwrap();
        assert_eq!(early.name.as_str(), "old");
        assert!(choose(&all, None, None, (NOW + YEAR * 20, &|_| true)).is_none());
        let trusted = choose(&all, None, None, (now, &|_| true)).unwrap();
        assert_eq!(trusted.name.as_str(), "of-a-file");
        let bootstrap = for_bootstrap(&all, now).unwrap();
        assert_eq!(bootstrap.name.as_str(), "factory");
    }
}
