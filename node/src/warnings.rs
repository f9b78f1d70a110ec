//! Warnings about a valid but risky configuration, shown at start-up, after a reload and by
//! `umbel config check`. They never stop a node.

use std::collections::{BTreeMap, BTreeSet};

use metrics::{describe_gauge, gauge};
use parking_lot::Mutex;
use rustix::fs::statvfs;
use rustls::pki_types::CertificateDer;
use umbel_cluster::meta::ClusterIdentity;
use umbel_core::{cluster::ClusterMap, time::Timestamp};
use umbel_pki::{
    ValidityPeriod, ValidityStatus, format_unix_time, load_certificates, public_key, subject,
};
use umbel_services::metrics::label;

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
static SHOWN: Mutex<BTreeSet<(&'static str, String)>> = Mutex::new(BTreeSet::new());

pub(crate) fn describe() {
    describe_gauge!(
        EXPIRY,
        "Expiry time of this node's certificates and of the CAs that it trusts, by certificate and subject"
    );
}

/// The certificates in use, as read at start-up or at the last reload.
static USED: Mutex<Vec<WatchedCertificate>> = Mutex::new(Vec::new());

/// Errors of overdue automatic renewals, by certificate location.
static NOT_RENEWED: Mutex<BTreeMap<String, String>> = Mutex::new(BTreeMap::new());

/// A certificate whose expiry would block all its connections.
struct WatchedCertificate {
    /// `server`, `authority`, `link` or `link_authority`.
    role: &'static str,
    /// Human-readable location.
    place: String,
    subject: String,
    public_key: Vec<u8>,
    period: ValidityPeriod,
}

/// Returns all warnings. Also rereads the certificates and updates their expiry gauges.
pub(crate) fn collect_warnings(config: &Config, now: Timestamp) -> Vec<String> {
    let certificates = certificates(config);
    update_expiry_gauges(&certificates);
    *USED.lock() = certificates;
    let reserve = reserve_warning(config);
    listener_warnings(config)
        .into_iter()
        .chain(reserve)
        .chain(certificate_warnings(now))
        .collect()
}

/// Returns warnings for certificates that expire soon, have expired or are overdue for renewal.
pub(crate) fn certificate_warnings(now: Timestamp) -> Vec<String> {
    let used = USED.lock();
    let warnings = used.iter().filter_map(|one| one.warning(now));
    let late = NOT_RENEWED.lock();
    let late = late
        .iter()
        .map(|(place, why)| format!("{place}: renewal is due, but it is not renewed yet: {why}"));
    warnings.chain(late).collect()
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
pub(crate) fn renewed(role: &'static str, certificate: &CertificateDer<'_>) {
    let mut used = USED.lock();
    watch(&mut used, role, "", std::slice::from_ref(certificate));
    update_expiry_gauges(&used);
}

/// Records why a due renewal failed. `None` clears the warning.
pub(crate) fn not_renewed(place: &str, why: Option<String>) {
    let mut late = NOT_RENEWED.lock();
    match why {
        Some(why) => drop(late.insert(place.to_owned(), why)),
        None => drop(late.remove(place)),
    }
}

/// Updates the expiry gauges. Gauges of unused certificates are set to NaN, so that they never
/// trigger an alert.
fn update_expiry_gauges(certificates: &[WatchedCertificate]) {
    let set = |role: &'static str, subject: &str, end: f64| {
        gauge!(EXPIRY, "certificate" => role, "subject" => label(subject)).set(end);
    };
    let used = certificates
        .iter()
        .map(|one| (one.role, one.subject.clone()));
    let used: BTreeSet<_> = used.collect();
    let mut shown = SHOWN.lock();
    for (role, subject) in shown.difference(&used) {
        set(role, subject, f64::NAN);
    }
    // A CA and its successor may share a subject. Report the earlier expiry.
    for (role, subject) in &used {
        let ends = certificates
            .iter()
            .filter(|one| one.role == *role && one.subject == *subject)
            .map(|one| one.period.not_after);
        #[expect(clippy::cast_precision_loss, reason = "seconds since 1970 fit")]
        if let Some(end) = ends.min() {
            set(role, subject, end as f64);
        }
    }
    *shown = used;
}

/// Warns if `storage.reserve` is at least the disk size. A gateway works like that, but a shard
/// owner does not.
fn reserve_warning(config: &Config) -> Option<String> {
    let data = &config.node.data_dir;
    // The directory may not exist yet.
    let status = data.ancestors().find_map(|path| statvfs(path).ok())?;
    let disk = status.f_blocks.saturating_mul(status.f_frsize);
    let reserve = config.storage.reserve;
    (reserve >= disk).then(|| {
        format!(
            "storage.reserve keeps {} MiB free, and the whole disk of {} has {} MiB: no write would ever be accepted",
            reserve >> 20,
            data.display(),
            disk >> 20
        )
    })
}

/// Warns about listeners whose exposure may be unexpected.
fn listener_warnings(config: &Config) -> Vec<String> {
    let mut found = Vec::new();
    if let Some(http) = config.http.filter(|http| !http.bind.ip().is_loopback()) {
        found.push(format!(
            "http.open_to_network: any client that reaches {} can do everything except change the catalog, without authentication; use [api] for authenticated access",
            http.bind
        ));
    }
    if let Some(service) = config
        .f2_certificates
        .filter(|service| !service.bind.ip().is_loopback())
    {
        found.push(format!(
            "f2_certificates.open_to_network: any client that reaches {} gets the private key of any controller, and it travels in clear",
            service.bind
        ));
    }
    for listener in &config.listeners {
        let name = &listener.name;
        let is_clear = matches!(listener.kind, ListenerKind::Tcp | ListenerKind::Ws);
        if matches!(listener.identity, Identity::Password | Identity::Authorizer)
            && is_clear
            && !listener.bind.ip().is_loopback()
        {
            found.push(format!(
                "listener `{name}`: passwords travel in clear to {}: anyone on the network path \
                 can read them; use kind = \"tls\" or \"wss\"",
                listener.bind
            ));
        }
        let is_unproven = matches!(listener.identity, Identity::ClientId | Identity::Anonymous);
        if is_unproven && listener.proxy_protocol {
            found.push(format!(
                "listener `{name}`: it has no authentication, so it accepts only clients on this \
                 machine, even behind a load balancer; use identity = \"password\" or \
                 \"certificate\" for others"
            ));
        }
    }
    found
}

fn certificates(config: &Config) -> Vec<WatchedCertificate> {
    let data = &config.node.data_dir;
    let mut found = Vec::new();
    if let Some(config::Tls {
        ca, certificate, ..
    }) = &config.tls
    {
        // Unreadable files are reported as errors elsewhere.
        let place = |key: &str, path: &std::path::Path| format!("{key}: {}", path.display());
        let chain = renewal::chain(data, certificate).unwrap_or_default();
        let leaf = chain.first().map(subject).unwrap_or_default();
        let public_key = chain.first().map(public_key).unwrap_or_default();
        let period = chain
            .iter()
            .filter_map(|one| ValidityPeriod::from_certificate(one).ok());
        if let Some(period) = period.reduce(ValidityPeriod::intersect) {
            found.push(WatchedCertificate {
                role: "server",
                place: place("tls.certificate", certificate),
                subject: leaf,
                public_key,
                period,
            });
        }
        let authorities = load_certificates(ca).unwrap_or_default();
        watch(&mut found, "authority", &place("tls.ca", ca), &authorities);
    }
    let api = config.api.as_ref().map(|api| &api.pair.certificate);
    let shared = config.tls.as_ref().map(|tls| &tls.certificate);
    if let Some(own) = api.filter(|own| Some(*own) != shared) {
        let chain = renewal::chain(data, own).unwrap_or_default();
        let place = format!("api.certificate: {}", own.display());
        watch(&mut found, "server", &place, &chain);
    }
    let member = ClusterIdentity::load(data).ok().flatten();
    if let Some(member) = member.filter(|_| config.cluster.link.is_some()) {
        for (role, place, der) in [
            (
                "link",
                "this node's certificate in the cluster",
                member.certificate,
            ),
            ("link_authority", "the cluster's CA", member.authority),
        ] {
            watch(&mut found, role, place, &[CertificateDer::from(der)]);
        }
    }
    found
}

/// Adds certificates, one per key. A renewed certificate counts with its latest expiry.
fn watch(
    found: &mut Vec<WatchedCertificate>,
    role: &'static str,
    place: &str,
    certificates: &[CertificateDer<'_>],
) {
    for certificate in certificates {
        let Ok(period) = ValidityPeriod::from_certificate(certificate) else {
            continue;
        };
        let (subject, public_key) = (subject(certificate), public_key(certificate));
        let known = found
            .iter_mut()
            .find(|known| known.role == role && known.public_key == public_key);
        match known {
            Some(known) if known.period.not_after < period.not_after => known.period = period,
            Some(_) => {},
            None => found.push(WatchedCertificate {
                role,
                place: place.to_owned(),
                subject,
                public_key,
                period,
            }),
        }
    }
}

impl WatchedCertificate {
    fn warning(&self, now: Timestamp) -> Option<String> {
        let Self { place, subject, .. } = self;
        let end = format_unix_time(self.period.not_after);
        let seconds = i64::try_from(now.seconds()).unwrap_or(i64::MAX);
        let days = self.period.not_after.saturating_sub(seconds) / DAY;
        let cure = match self.role {
            "server" => "clients will then refuse this server; renew it and reload",
            "authority" => "every client that it signed will then be refused; renew it and reload",
            _ => "the nodes will then refuse each other",
        };
        match self.period.status_at(now) {
            ValidityStatus::NotYetValid => {
                let start = format_unix_time(self.period.not_before);
                Some(format!(
                    "{place}: {subject:?} is not valid before {start}: is the clock right?"
                ))
            },
            ValidityStatus::Expired => {
                Some(format!("{place}: {subject:?} expired at {end}: {cure}"))
            },
            ValidityStatus::Valid if days < EXPIRY_WARNING_DAYS => Some(format!(
                "{place}: {subject:?} expires at {end}, in {days} d: {cure}"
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
        let authority = CertificateAuthority::create(folder.path(), "ours", NOW).unwrap();
        let server = authority.issue_server(&["localhost".to_owned()], NOW);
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
        let _alone = PROCESS.lock();
        let password = "identity = \"password\"";
        let proxied = "identity = \"client-id\"\nproxy_protocol = true";
        for (text, told) in [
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
            let found = warnings(&text, NOW);
            let fits = told.map_or_else(
                || found.is_empty(),
                |told| found.len() == 1 && found[0].contains(told),
            );
            assert!(fits, "{text}: {found:?}");
        }
    }

    #[test]
    fn a_warning_starts_a_month_before_expiry() {
        let _alone = PROCESS.lock();
        let text = listener("tls", "0.0.0.0:8883", "identity = \"certificate\"");
        let after = |days: u64| NOW + std::time::Duration::from_hours(24 * days);
        assert!(warnings(&text, after(366)).is_empty());
        for (days, told) in [(368, "expires at"), (398, "expired at")] {
            let found = warnings(&text, after(days));
            assert_eq!(found.len(), 1, "{found:?}");
            assert!(
                found[0].contains(told) && found[0].contains("server.pem"),
                "{found:?}"
            );
        }
        let all = warnings(&text, after(3651));
        assert!(all.iter().any(|one| one.contains("ca.pem")), "{all:?}");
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
        not_renewed("server.pem", Some("the disk is full".to_owned()));
        let found = certificate_warnings(NOW);
        assert!(
            found.len() == 1 && found[0].contains("the disk is full"),
            "{found:?}"
        );
        not_renewed("server.pem", None);
        assert!(certificate_warnings(NOW).is_empty());
    }

    #[test]
    fn an_expiring_ca_is_reported_despite_its_successor() {
        let folder = tempfile::tempdir().unwrap();
        let made = [
            ("old", NOW),
            ("new", NOW + std::time::Duration::from_hours(24 * 3640)),
        ];
        let both = made.map(|(name, at)| {
            let authority =
                CertificateAuthority::create(&folder.path().join(name), "ours", at).unwrap();
            authority.certificate().to_owned()
        });
        let path = folder.path().join("both.pem");
        fs::write(&path, both.concat()).unwrap();
        let mut found = Vec::new();
        watch(
            &mut found,
            "authority",
            "tls.ca",
            &load_certificates(&path).unwrap(),
        );
        let told: Vec<_> = found
            .iter()
            .filter_map(|one| one.warning(made[1].1))
            .collect();
        assert_eq!(told.len(), 1, "{told:?}");
        assert!(told[0].contains("in 10 d"), "{told:?}");
    }
}
