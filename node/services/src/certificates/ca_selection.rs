//! Selects the CA that signs a certificate.

use std::sync::{Arc, OnceLock};

use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use umbel_core::{ids::Name, provisioning::CaSpec, time::Timestamp};
use umbel_pki::{Issuers, Signer, ValidityPeriod, ValidityStatus};

use super::{ca_registration::issuers, site_ca::LINK_CA_PREFIX};

/// A parsed CA from the catalog.
#[derive(Clone, Debug)]
pub struct CatalogCa {
    pub name: Name,
    revision: u64,
    pub spec: CaSpec,
    pub certificate: CertificateDer<'static>,
    pub(super) period: ValidityPeriod,
    /// Matches chains issued by this CA. Set only if its certificates must be registered.
    pub(super) registration_issuers: Option<Arc<Issuers>>,
    /// Matches chains issued by this CA. Set only if its certificates are restricted to one site.
    pub(super) site_issuers: Option<Arc<Issuers>>,
    /// The decrypted key, cached on first use.
    pub(super) signer: Arc<OnceLock<Arc<Signer>>>,
}

impl CatalogCa {
    /// Returns `None` if the CA certificate cannot be parsed.
    pub(super) fn new(name: Name, revision: u64, spec: CaSpec) -> Option<Self> {
        let certificate = CertificateDer::from_pem_slice(spec.certificate.as_bytes()).ok()?;
        let own_issuers = Issuers::from_certificates(std::slice::from_ref(&certificate)).ok();
        Some(Self {
            site_issuers: own_issuers
                .filter(|_| spec.only_site)
                .map(|own_issuers| Arc::new(own_issuers.with_signature_check(true))),
            name,
            revision,
            period: ValidityPeriod::from_certificate(&certificate).ok()?,
            registration_issuers: issuers(&spec.first_connect, &certificate).map(Arc::new),
            spec,
            certificate,
            signer: Arc::default(),
        })
    }

    pub(super) fn is_revision(&self, name: &Name, revision: u64) -> bool {
        self.name == *name && self.revision == revision
    }

    pub(super) fn can_sign(
        &self,
        now: Timestamp,
        is_trusted: &dyn Fn(&CertificateDer<'_>) -> bool,
    ) -> bool {
        self.spec.key.is_some()
            && self.period.status_at(now) == ValidityStatus::Valid
            && (!self.spec.signs_only || is_trusted(&self.certificate))
    }
}

/// Selects the named CA, or else the site's newest CA, or else the newest CA without a site.
/// Rotation therefore only takes creating a new CA. Bootstrap CAs are selected only by name.
pub(super) fn select_ca<'a>(
    cas: &'a [CatalogCa],
    requested: Option<&Name>,
    site: Option<&str>,
    now: Timestamp,
    is_trusted: &dyn Fn(&CertificateDer<'_>) -> bool,
) -> Option<&'a CatalogCa> {
    let eligible = || cas.iter().filter(|ca| ca.can_sign(now, is_trusted));
    if let Some(name) = requested {
        return eligible().find(|ca| ca.name == *name);
    }

    let newest_for_site = |ca_site: Option<&str>| {
        eligible()
            .filter(|ca| !ca.spec.is_bootstrap)
            .filter(|ca| ca.spec.site.as_ref().map(Name::as_str) == ca_site)
            // Prefer a site link's CA regardless of its dates, which come from the cloud's clock.
            .max_by_key(|ca| {
                (
                    ca.name.as_str().starts_with(LINK_CA_PREFIX),
                    ca.period.not_before,
                    ca.revision,
                )
            })
    };

    let site_ca = site.and_then(|site| newest_for_site(Some(site)));
    site_ca.or_else(|| newest_for_site(None))
}

/// Returns the newest bootstrap CA. Its certificates are valid only for enrollment.
pub(super) fn select_bootstrap_ca(cas: &[CatalogCa], now: Timestamp) -> Option<&CatalogCa> {
    cas.iter()
        .filter(|ca| ca.spec.is_bootstrap && ca.can_sign(now, &|_| true))
        .max_by_key(|ca| (ca.period.not_before, ca.revision))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use umbel_core::{certificates::KeyKind, provisioning::JitSettings};

    use super::*;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);
    const YEAR: Duration = Duration::from_hours(24 * 365);

    fn make_ca(name: &str, at: Timestamp, change: impl FnOnce(&mut CaSpec)) -> CatalogCa {
        let mut spec = CaSpec {
            certificate: Signer::create(name, at).unwrap().certificate().pem.clone(),
            key: Some("sealed:".to_owned()),
            site: None,
            is_bootstrap: false,
            signs_only: false,
            only_site: false,
            device_keys: KeyKind::default(),
            first_connect: JitSettings::default(),
        };
        change(&mut spec);
        CatalogCa::new(Name::parse(name).unwrap(), 1, spec).unwrap()
    }

    #[test]
    fn the_newest_ca_signs_unless_a_site_has_its_own() {
        let site = Name::parse("hq").unwrap();
        let candidates = [
            make_ca("old", NOW, |_| ()),
            make_ca("new", NOW + YEAR, |_| ()),
            make_ca("without-key", NOW + YEAR * 2, |ca| ca.key = None),
            make_ca("hq", NOW, |ca| ca.site = Some(site)),
            make_ca("factory", NOW + YEAR * 2, |ca| ca.is_bootstrap = true),
            make_ca("of-a-file", NOW + YEAR * 2, |ca| ca.signs_only = true),
        ];
        let now = NOW + YEAR * 3;
        let chosen = |requested: Option<&str>, site| {
            let requested = requested.map(|name| Name::parse(name).unwrap());
            let chosen = select_ca(&candidates, requested.as_ref(), site, now, &|_| false);
            chosen.map(|ca| ca.name.as_str())
        };
        assert_eq!(chosen(None, None), Some("new"));
        assert_eq!(chosen(None, Some("plant")), Some("new"));
        assert_eq!(chosen(None, Some("hq")), Some("hq"));
        assert_eq!(chosen(Some("old"), Some("hq")), Some("old"));
        assert_eq!(chosen(Some("factory"), None), Some("factory"));
        assert_eq!(chosen(Some("without-key"), None), None);
        assert_eq!(chosen(Some("nobody"), None), None);
        // The newer CA is not valid for another year.
        let early = select_ca(&candidates, None, None, NOW, &|_| false).unwrap();
        assert_eq!(early.name.as_str(), "old");
        assert!(select_ca(&candidates, None, None, NOW + YEAR * 20, &|_| true).is_none());
        let trusted = select_ca(&candidates, None, None, now, &|_| true).unwrap();
        assert_eq!(trusted.name.as_str(), "of-a-file");
        let bootstrap = select_bootstrap_ca(&candidates, now).unwrap();
        assert_eq!(bootstrap.name.as_str(), "factory");
    }
}
