//! Cautions: what a configuration may say and an operator should know of, at start, after a reload and from
//! `umbel config check`. Nothing here stops a node.

use std::collections::{BTreeMap, BTreeSet};

use metrics::{describe_gauge, gauge};
use parking_lot::Mutex;
use rustix::fs::statvfs;
use rustls::pki_types::CertificateDer;
use umbel_cluster::meta::ClusterIdentity;
use umbel_core::time::Timestamp;
use umbel_pki::{Moment, Period, load_certificates, public_key, shown, subject};
use umbel_services::metrics::label;

use crate::{
    config::{self, Config, Identity, ListenerKind},
    renewal,
};

/// When a certificate ends, in seconds since the Unix epoch, by `certificate` (`server`, `authority`, `link`, `link_authority`)
/// and `subject`.
const EXPIRY: &str = "umbel_certificate_expiry_timestamp_seconds";

/// So long before its end a certificate is spoken of: the alert comes at the same time.
const DAYS_BEFORE: i64 = 30;
const DAY: i64 = 24 * 3600;

/// Certificates of which the metrics have an end, by role and subject.
static SHOWN: Mutex<BTreeSet<(&'static str, String)>> = Mutex::new(BTreeSet::new());

pub(crate) fn describe() {
    describe_gauge!(
        EXPIRY,
        "Expiry time of this node's certificates and of the CAs that it trusts, by certificate and subject"
    );
}

/// The certificates that are in use: of files that are read at the start and when a reload asks for it.
static USED: Mutex<Vec<Watched>> = Mutex::new(Vec::new());

/// Certificates that should have been renewed by themselves, by their place, and why they are not.
static NOT_RENEWED: Mutex<BTreeMap<String, String>> = Mutex::new(BTreeMap::new());

/// A certificate that everybody is refused without.
struct Watched {
    /// `server`, `authority`, `link` or `link_authority`.
    role: &'static str,
    /// Where it comes from, for people.
    place: String,
    subject: String,
    public_key: Vec<u8>,
    period: Period,
}

/// Everything an operator should know of, a line each. Certificates are read again, and their ends shown as metrics.
pub(crate) fn of(config: &Config, now: Timestamp) -> Vec<String> {
    let certificates = certificates(config);
    show(&certificates);
    *USED.lock() = certificates;
    let reserve = too_much_reserve(config);
    doors(config)
        .into_iter()
        .chain(reserve)
        .chain(of_certificates(now))
        .collect()
}

/// Certificates in use that end soon, or ended since they were read, and those that should have been renewed.
pub(crate) fn of_certificates(now: Timestamp) -> Vec<String> {
    let used = USED.lock();
    let cautions = used.iter().filter_map(|one| one.caution(now));
    let late = NOT_RENEWED.lock();
    let late = late
        .iter()
        .map(|(place, why)| format!("{place}: renewal is due, but it is not renewed yet: {why}"));
    cautions.chain(late).collect()
}

/// A certificate was renewed by itself, for the same key.
pub(crate) fn renewed(role: &'static str, certificate: &CertificateDer<'_>) {
    let mut used = USED.lock();
    watch(&mut used, role, "", std::slice::from_ref(certificate));
    show(&used);
}

/// Why one is not renewed that is due; `None` once it is.
pub(crate) fn not_renewed(place: &str, why: Option<String>) {
    let mut late = NOT_RENEWED.lock();
    match why {
        Some(why) => drop(late.insert(place.to_owned(), why)),
        None => drop(late.remove(place)),
    }
}

/// Shows when certificates end. One that is not used any more would be told of when it ends, for as long as the process lives:
/// its end becomes no number, which no alert compares with anything.
fn show(certificates: &[Watched]) {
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
    // An authority and its successor may have one name: the alert is for the one that ends first.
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

/// A disk that can never have as much room as has to stay free. A gateway lives with that, and who owns shards does not.
fn too_much_reserve(config: &Config) -> Option<String> {
    let data = &config.node.data_dir;
    // It may still have to be made.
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

/// What is open wider than its name says.
fn doors(config: &Config) -> Vec<String> {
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
        if listener.identity == Identity::Password && is_clear && !listener.bind.ip().is_loopback()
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

fn certificates(config: &Config) -> Vec<Watched> {
    let data = &config.node.data_dir;
    let mut found = Vec::new();
    if let Some(config::Tls {
        ca, certificate, ..
    }) = &config.tls
    {
        // Files that cannot be read are errors elsewhere, and not cautions.
        let place = |key: &str, path: &std::path::Path| format!("{key}: {}", path.display());
        let chain = renewal::chain(data, certificate).unwrap_or_default();
        let leaf = chain.first().map(subject).unwrap_or_default();
        let public_key = chain.first().map(public_key).unwrap_or_default();
        let period = chain.iter().filter_map(|one| Period::of(one).ok());
        if let Some(period) = period.reduce(Period::and) {
            found.push(Watched {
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

/// Each key once: a certificate that was renewed counts with its latest end.
fn watch(
    found: &mut Vec<Watched>,
    role: &'static str,
    place: &str,
    certificates: &[CertificateDer<'_>],
) {
    for certificate in certificates {
        let Ok(period) = Period::of(certificate) else {
            continue;
        };
        let (subject, public_key) = (subject(certificate), public_key(certificate));
        let known = found
            .iter_mut()
            .find(|known| known.role == role && known.public_key == public_key);
        match known {
            Some(known) if known.period.not_after < period.not_after => known.period = period,
            Some(_) => {},
            None => found.push(Watched {
                role,
                place: place.to_owned(),
                subject,
                public_key,
                period,
            }),
        }
    }
}

impl Watched {
    fn caution(&self, now: Timestamp) -> Option<String> {
        let Self { place, subject, .. } = self;
        let end = shown(self.period.not_after);
        let seconds = i64::try_from(now.seconds()).unwrap_or(i64::MAX);
        let days = self.period.not_after.saturating_sub(seconds) / DAY;
        let cure = match self.role {
            "server" => "clients will then refuse this server; renew it and reload",
            "authority" => "every client that it signed will then be refused; renew it and reload",
            _ => "the nodes will then refuse each other",
        };
        match self.period.at(now) {
            Moment::Early => {
                let start = shown(self.period.not_before);
                Some(format!(
                    "{place}: {subject:?} is not valid before {start}: is the clock right?"
                ))
            },
            Moment::Late => Some(format!("{place}: {subject:?} expired at {end}: {cure}")),
            Moment::Within if days < DAYS_BEFORE => Some(format!(
                "{place}: {subject:?} expires at {end}, in {days} d: {cure}"
            )),
            Moment::Within => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use umbel_pki::Authority;

    use super::*;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    fn cautions(text: &str, now: Timestamp) -> Vec<String> {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::create(folder.path(), "ours", NOW).unwrap();
        let server = authority.issue_server(&["localhost".to_owned()], NOW);
        server.unwrap().write(folder.path(), "server").unwrap();
        let path = folder.path().join("umbel.toml");
        let text = text.replace('@', &folder.path().display().to_string());
        fs::write(&path, text).unwrap();
        let loaded = config::load(Some(&path), std::iter::empty()).unwrap();
        of(&loaded.config, now)
    }

    fn listener(kind: &str, bind: &str, rest: &str) -> String {
        format!(
            "[node]\ndata_dir = \"@/data\"\n[tls]\nca = \"@/ca.pem\"\ncertificate = \"@/server.pem\"\nkey = \"@/server.key\"\n\
             [[listener]]\nname = \"door\"\nkind = \"{kind}\"\nbind = \"{bind}\"\n{rest}\n"
        )
    }

    #[test]
    fn doors_that_are_open_wider_than_they_look_are_told() {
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
            let found = cautions(&text, NOW);
            let fits = told.map_or_else(
                || found.is_empty(),
                |told| found.len() == 1 && found[0].contains(told),
            );
            assert!(fits, "{text}: {found:?}");
        }
    }

    #[test]
    fn a_certificate_is_told_of_a_month_before_it_ends() {
        let text = listener("tls", "0.0.0.0:8883", "identity = \"certificate\"");
        let after = |days: u64| NOW + std::time::Duration::from_hours(24 * days);
        assert!(cautions(&text, after(366)).is_empty());
        for (days, told) in [(368, "expires at"), (398, "expired at")] {
            let found = cautions(&text, after(days));
            assert_eq!(found.len(), 1, "{found:?}");
            assert!(
                found[0].contains(told) && found[0].contains("server.pem"),
                "{found:?}"
            );
        }
        let all = cautions(&text, after(3651));
        assert!(all.iter().any(|one| one.contains("ca.pem")), "{all:?}");
    }

    /// Nobody starts a node on the day when its certificate ends.
    #[test]
    fn the_end_of_a_certificate_is_told_of_while_the_node_runs() {
        let text = listener("tls", "0.0.0.0:8883", "identity = \"certificate\"");
        assert!(cautions(&text, NOW).is_empty());
        assert!(of_certificates(NOW).is_empty());
        let later = NOW + std::time::Duration::from_hours(24 * 398);
        let found = of_certificates(later);
        assert!(
            found.len() == 1 && found[0].contains("expired at") && found[0].contains("server.pem"),
            "{found:?}"
        );
    }

    #[test]
    fn a_certificate_that_should_have_been_renewed_is_told_of_until_it_is() {
        not_renewed("server.pem", Some("the disk is full".to_owned()));
        let found = of_certificates(NOW);
        assert!(
            found.len() == 1 && found[0].contains("the disk is full"),
            "{found:?}"
        );
        not_renewed("server.pem", None);
        assert!(of_certificates(NOW).is_empty());
    }

    #[test]
    fn an_authority_is_told_of_although_its_successor_is_there() {
        let folder = tempfile::tempdir().unwrap();
        let made = [
            ("old", NOW),
            ("new", NOW + std::time::Duration::from_hours(24 * 3640)),
        ];
        let both = made.map(|(name, at)| {
            let authority = Authority::create(&folder.path().join(name), "ours", at).unwrap();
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
            .filter_map(|one| one.caution(made[1].1))
            .collect();
        assert_eq!(told.len(), 1, "{told:?}");
        assert!(told[0].contains("in 10 d"), "{told:?}");
    }
}
