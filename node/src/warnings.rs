//! Warnings about a valid but risky configuration, shown at start-up, after a reload and by
//! `umbel config check`. They never stop a node.

use std::collections::{BTreeMap, BTreeSet};

use metrics::{describe_gauge, gauge};
use parking_lot::Mutex;
use rustix::fs::statvfs;
use rustls::pki_types::CertificateDer;
use umbel_cluster::meta::ClusterIdentity;
use umbel_core::{
    cluster::{ClusterMap, Release},
    time::Timestamp,
};
use umbel_pki::{
    ValidityPeriod, ValidityStatus, format_unix_time, load_certificates, public_key, subject,
};
use umbel_services::{backup::PASSPHRASE_WARNING, metrics::escape_label};

use crate::{
    config::{self, Config, Identity, ListenerKind},
    renewal,
};

/// Certificate expiry in Unix seconds, by `certificate` (`server`, `authority`, `link`,
/// `link_authority`) and `subject`.
const EXPIRY: &str = "umbel_certificate_expiry_timestamp_seconds";

/// Days before expiry at which the warning starts. The alert uses the same threshold.
const EXPIRY_WARNING_DAYS: i64 = 30;
const DAY: i64 = 24 * 3600;

/// Role and subject of the certificates with an expiry gauge.
static EXPIRY_GAUGES: Mutex<BTreeSet<(&'static str, String)>> = Mutex::new(BTreeSet::new());

pub(crate) fn describe() {
    describe_gauge!(
        EXPIRY,
        "Expiry time of this node's certificates and of the CAs that it trusts, by certificate and subject"
    );
}

/// The certificates in use, as read at start-up or at the last reload.
static CERTIFICATES_IN_USE: Mutex<Vec<WatchedCertificate>> = Mutex::new(Vec::new());

/// Errors of overdue automatic renewals, by certificate location.
static RENEWAL_ERRORS: Mutex<BTreeMap<String, String>> = Mutex::new(BTreeMap::new());

/// A certificate whose expiry would block all its connections.
struct WatchedCertificate {
    /// `server`, `authority`, `link` or `link_authority`.
    role: &'static str,
    /// Human-readable location.
    location: String,
    subject: String,
    public_key: Vec<u8>,
    period: ValidityPeriod,
}

/// Returns all warnings. Also rereads the certificates and updates their expiry gauges.
pub(crate) fn collect_warnings(config: &Config, now: Timestamp) -> Vec<String> {
    let certificates = certificates(config);
    update_expiry_gauges(&certificates);
    *CERTIFICATES_IN_USE.lock() = certificates;
    let reserve_message = reserve_warning(config);
    let backup = config
        .backup
        .as_ref()
        .filter(|backup| backup.passphrase_file.is_none());
    listener_warnings(config)
        .into_iter()
        .chain(reserve_message)
        .chain(leftover_hold_warning(config))
        .chain(backup.map(|_| PASSPHRASE_WARNING.to_owned()))
        .chain(certificate_warnings(now))
        .collect()
}

/// Returns warnings for certificates that expire soon, have expired or are overdue for renewal.
pub(crate) fn certificate_warnings(now: Timestamp) -> Vec<String> {
    let watched = CERTIFICATES_IN_USE.lock();
    let warnings = watched
        .iter()
        .filter_map(|certificate| certificate.warning(now));
    let renewal_errors = RENEWAL_ERRORS.lock();
    let renewal_errors = renewal_errors.iter().map(|(location, reason)| {
        format!("{location}: renewal is due, but it is not renewed yet: {reason}")
    });
    warnings.chain(renewal_errors).collect()
}

fn leftover_hold_warning(config: &Config) -> Option<String> {
    let Release(major, minor, _) = Release::PREVIOUS;
    config.cluster.has_leftover_hold.then(|| {
        format!(
            "`cluster.hold_release` is left over from an earlier upgrade, and has no effect in this release: finish that upgrade, and remove the key, \
             or write \"{major}.{minor}\" to hold this upgrade"
        )
    })
}

/// Warns about a restore drill or a release hold, which should both be temporary.
pub(crate) fn mode_warning(map: &ClusterMap) -> Option<String> {
    umbel_web::outbound::check().err().or_else(|| {
        let release = map.held_release()?;
        Some(format!(
            "the cluster is held at the formats of release {release}, and newer features are off: to finish the upgrade, \
             remove `cluster.hold_release` from all nodes"
        ))
    })
}

/// Records an automatic renewal with the same key.
pub(crate) fn record_renewal(role: &'static str, certificate: &CertificateDer<'_>) {
    let mut watched = CERTIFICATES_IN_USE.lock();
    add_watched(&mut watched, role, "", std::slice::from_ref(certificate));
    update_expiry_gauges(&watched);
}

/// Records why a due renewal failed. `None` clears the warning.
pub(crate) fn set_renewal_error(location: &str, reason: Option<String>) {
    let mut renewal_errors = RENEWAL_ERRORS.lock();
    match reason {
        Some(reason) => drop(renewal_errors.insert(location.to_owned(), reason)),
        None => drop(renewal_errors.remove(location)),
    }
}

/// Updates the expiry gauges. Gauges of unused certificates are set to NaN, so that they never
/// trigger an alert.
fn update_expiry_gauges(certificates: &[WatchedCertificate]) {
    let set_gauge = |role: &'static str, subject: &str, expiry: f64| {
        gauge!(EXPIRY, "certificate" => role, "subject" => escape_label(subject)).set(expiry);
    };

    let current_labels = certificates
        .iter()
        .map(|certificate| (certificate.role, certificate.subject.clone()));
    let current_labels: BTreeSet<_> = current_labels.collect();
    let mut exported_labels = EXPIRY_GAUGES.lock();
    for (role, subject) in exported_labels.difference(&current_labels) {
        set_gauge(role, subject, f64::NAN);
    }

    // A CA and its successor may share a subject. Report the earlier expiry.
    for (role, subject) in &current_labels {
        let expiries = certificates
            .iter()
            .filter(|certificate| certificate.role == *role && certificate.subject == *subject)
            .map(|certificate| certificate.period.not_after);
        #[expect(clippy::cast_precision_loss, reason = "seconds since 1970 fit")]
        if let Some(expiry) = expiries.min() {
            set_gauge(role, subject, expiry as f64);
        }
    }
    *exported_labels = current_labels;
}

/// Warns if `storage.reserve` is at least the disk size. A gateway works like that, but a shard
/// owner does not.
fn reserve_warning(config: &Config) -> Option<String> {
    let data_dir = &config.node.data_dir;
    // The directory may not exist yet.
    let status = data_dir.ancestors().find_map(|path| statvfs(path).ok())?;
    let disk_bytes = status.f_blocks.saturating_mul(status.f_frsize);
    let reserve = config.storage.reserve;
    (reserve >= disk_bytes).then(|| {
        format!(
            "storage.reserve keeps {} MiB free, and the whole disk of {} has {} MiB: no write would ever be accepted",
            reserve >> 20,
            data_dir.display(),
            disk_bytes >> 20
        )
    })
}

/// Warns about listeners whose exposure may be unexpected.
fn listener_warnings(config: &Config) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(http) = config.http.filter(|http| !http.bind.ip().is_loopback()) {
        warnings.push(format!(
            "http.open_to_network: any client that reaches {} can do everything except change the catalog, without authentication; use [api] for authenticated access",
            http.bind
        ));
    }
    if let Some(service) = config
        .f2_certificates
        .filter(|service| !service.bind.ip().is_loopback())
    {
        warnings.push(format!(
            "f2_certificates.open_to_network: any client that reaches {} gets the private key of any controller, and it travels in clear",
            service.bind
        ));
    }

    for listener in &config.listeners {
        let name = &listener.name;
        let is_plaintext = matches!(listener.kind, ListenerKind::Tcp | ListenerKind::Ws);
        if matches!(listener.identity, Identity::Password | Identity::Authorizer)
            && is_plaintext
            && !listener.bind.ip().is_loopback()
        {
            warnings.push(format!(
                "listener `{name}`: passwords travel in clear to {}: anyone on the network path \
                 can read them; use kind = \"tls\" or \"wss\"",
                listener.bind
            ));
        }

        let is_unauthenticated =
            matches!(listener.identity, Identity::ClientId | Identity::Anonymous);
        if is_unauthenticated && listener.proxy_protocol {
            warnings.push(format!(
                "listener `{name}`: it has no authentication, so it accepts only clients on this \
                 machine, even behind a load balancer; use identity = \"password\" or \
                 \"certificate\" for others"
            ));
        }
    }
    warnings
}

fn certificates(config: &Config) -> Vec<WatchedCertificate> {
    let data_dir = &config.node.data_dir;
    let mut watched = Vec::new();

    if let Some(config::Tls {
        ca, certificate, ..
    }) = &config.tls
    {
        // Unreadable files are reported as errors elsewhere.
        let location = |key: &str, path: &std::path::Path| format!("{key}: {}", path.display());
        let chain = renewal::chain(data_dir, certificate).unwrap_or_default();
        let server_subject = chain.first().map_or_default(subject);
        let public_key = chain.first().map_or_default(public_key);
        let period = chain
            .iter()
            .filter_map(|der| ValidityPeriod::from_certificate(der).ok());
        if let Some(period) = period.reduce(ValidityPeriod::intersect) {
            watched.push(WatchedCertificate {
                role: "server",
                location: location("tls.certificate", certificate),
                subject: server_subject,
                public_key,
                period,
            });
        }
        let cas = load_certificates(ca).unwrap_or_default();
        add_watched(&mut watched, "authority", &location("tls.ca", ca), &cas);
    }

    let api = config
        .api
        .as_ref()
        .map(|api| &api.certificate_files.certificate);
    let tls_file = config.tls.as_ref().map(|tls| &tls.certificate);
    if let Some(api_file) = api.filter(|api_file| Some(*api_file) != tls_file) {
        let chain = renewal::chain(data_dir, api_file).unwrap_or_default();
        let location = format!("api.certificate: {}", api_file.display());
        add_watched(&mut watched, "server", &location, &chain);
    }

    let identity = ClusterIdentity::load(data_dir).ok().flatten();
    if let Some(identity) = identity.filter(|_| config.cluster.link.is_some()) {
        for (role, location, der) in [
            (
                "link",
                "this node's certificate in the cluster",
                identity.certificate,
            ),
            (
                "link_authority",
                "the cluster's CA",
                identity.ca_certificate,
            ),
        ] {
            add_watched(&mut watched, role, location, &[CertificateDer::from(der)]);
        }
    }
    watched
}

/// Adds certificates, one per key. A renewed certificate counts with its latest expiry.
fn add_watched(
    watched: &mut Vec<WatchedCertificate>,
    role: &'static str,
    location: &str,
    certificates: &[CertificateDer<'_>],
) {
    for certificate in certificates {
        let Ok(period) = ValidityPeriod::from_certificate(certificate) else {
            continue;
        };
        let subject = subject(certificate);
        let public_key = public_key(certificate);
        let existing = watched
            .iter_mut()
            .find(|existing| existing.role == role && existing.public_key == public_key);
        match existing {
            Some(existing) if existing.period.not_after < period.not_after => {
                existing.period = period;
            },
            Some(_) => {},
            None => watched.push(WatchedCertificate {
                role,
                location: location.to_owned(),
                subject,
                public_key,
                period,
            }),
        }
    }
}

impl WatchedCertificate {
    fn warning(&self, now: Timestamp) -> Option<String> {
        let Self {
            location, subject, ..
        } = self;
        let expires_at = format_unix_time(self.period.not_after);
        let now_seconds = i64::try_from(now.seconds()).unwrap_or(i64::MAX);
        let days_left = self.period.not_after.saturating_sub(now_seconds) / DAY;
        let consequence = match self.role {
            "server" => "clients will then refuse this server; renew it and reload",
            "authority" => "every client that it signed will then be refused; renew it and reload",
            _ => "the nodes will then refuse each other",
        };

        match self.period.status_at(now) {
            ValidityStatus::NotYetValid => {
                let start = format_unix_time(self.period.not_before);
                Some(format!(
                    "{location}: {subject:?} is not valid before {start}: is the clock right?"
                ))
            },
            ValidityStatus::Expired => Some(format!(
                "{location}: {subject:?} expired at {expires_at}: {consequence}"
            )),
            ValidityStatus::Valid if days_left < EXPIRY_WARNING_DAYS => Some(format!(
                "{location}: {subject:?} expires at {expires_at}, in {days_left} d: {consequence}"
            )),
            ValidityStatus::Valid => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use umbel_pki::CertificateAuthority;

    use super::*;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    /// The certificates in use are the state of the process, which these tests share.
    static PROCESS: Mutex<()> = Mutex::new(());

    fn warnings(text: &str, now: Timestamp) -> Vec<String> {
        let folder = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::create(folder.path(), "ours", NOW).unwrap();
        let server = ca.issue_server(&["localhost".to_owned()], NOW);
        server.unwrap().write(folder.path(), "server").unwrap();
        let path = folder.path().join("umbel.toml");
        let text = text.replace('@', &folder.path().display().to_string());
        fs::write(&path, text).unwrap();
        let loaded = config::load(Some(&path), std::iter::empty()).unwrap();
        collect_warnings(&loaded.config, now)
    }

    fn listener(kind: &str, bind: &str, rest: &str) -> String {
        format!(
            "[node]\ndata_dir = \"@/data\"\n[tls]\nca = \"@/ca.pem\"\ncertificate = \"@/server.pem\"\nkey = \"@/server.key\"\n\
             [[listener]]\nname = \"door\"\nkind = \"{kind}\"\nbind = \"{bind}\"\n{rest}\n"
        )
    }

    #[test]
    fn exposed_listeners_cause_warnings() {
        let _guard = PROCESS.lock();
        let password = "identity = \"password\"";
        let proxied = "identity = \"client-id\"\nproxy_protocol = true";

        for (text, expected) in [
            (
                listener("tcp", "0.0.0.0:1883", password),
                Some("passwords travel in clear"),
            ),
            (
                listener("ws", "10.0.0.1:80", password),
                Some("passwords travel in clear"),
            ),
            (listener("tcp", "127.0.0.1:1883", password), None),
            (listener("tls", "0.0.0.0:8883", password), None),
            (
                listener("tcp", "127.0.0.1:1883", proxied),
                Some("only clients on this machine"),
            ),
            (
                "[http]\nbind = \"0.0.0.0:8080\"\nopen_to_network = true".to_owned(),
                Some("without authentication"),
            ),
        ] {
            let actual = warnings(&text, NOW);
            let is_expected = expected.map_or_else(
                || actual.is_empty(),
                |expected| actual.len() == 1 && actual[0].contains(expected),
            );
            assert!(is_expected, "{text}: {actual:?}");
        }
    }

    #[test]
    fn a_warning_starts_a_month_before_expiry() {
        let _guard = PROCESS.lock();
        let text = listener("tls", "0.0.0.0:8883", "identity = \"certificate\"");
        let after = |days: u64| NOW + std::time::Duration::from_hours(24 * days);
        assert!(warnings(&text, after(366)).is_empty());

        for (days, expected) in [(368, "expires at"), (398, "expired at")] {
            let actual = warnings(&text, after(days));
            assert_eq!(actual.len(), 1, "{actual:?}");
            assert!(
                actual[0].contains(expected) && actual[0].contains("server.pem"),
                "{actual:?}"
            );
        }
        let late_warnings = warnings(&text, after(3651));
        assert!(
            late_warnings.iter().any(|one| one.contains("ca.pem")),
            "{late_warnings:?}"
        );
    }

    /// A node is rarely restarted on the day its certificate expires.
    #[test]
    fn expiry_is_reported_while_the_node_runs() {
        let _alone = PROCESS.lock();
        let text = listener("tls", "0.0.0.0:8883", "identity = \"certificate\"");
        assert!(warnings(&text, NOW).is_empty());
        assert!(certificate_warnings(NOW).is_empty());
        let later = NOW + std::time::Duration::from_hours(24 * 398);
        let found = certificate_warnings(later);
        assert!(
            found.len() == 1 && found[0].contains("expired at") && found[0].contains("server.pem"),
            "{found:?}"
        );
    }

    #[test]
    fn an_overdue_renewal_is_reported_until_it_succeeds() {
        let _alone = PROCESS.lock();
        set_renewal_error("server.pem", Some("the disk is full".to_owned()));
        let found = certificate_warnings(NOW);
        assert!(
            found.len() == 1 && found[0].contains("the disk is full"),
            "{found:?}"
        );
        set_renewal_error("server.pem", None);
        assert!(certificate_warnings(NOW).is_empty());
    }

    #[test]
    fn an_expiring_ca_is_reported_despite_its_successor() {
        let folder = tempfile::tempdir().unwrap();
        let creations = [
            ("old", NOW),
            ("new", NOW + std::time::Duration::from_hours(24 * 3640)),
        ];
        let pems = creations.map(|(name, at)| {
            let ca = CertificateAuthority::create(&folder.path().join(name), "ours", at).unwrap();
            ca.certificate().to_owned()
        });
        let path = folder.path().join("both.pem");
        fs::write(&path, pems.concat()).unwrap();

        let mut watched = Vec::new();
        add_watched(
            &mut watched,
            "authority",
            "tls.ca",
            &load_certificates(&path).unwrap(),
        );
        let warnings: Vec<_> = watched
            .iter()
            .filter_map(|certificate| certificate.warning(creations[1].1))
            .collect();
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].contains("in 10 d"), "{warnings:?}");
    }
}
