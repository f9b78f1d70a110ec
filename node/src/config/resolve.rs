//! Resolves the raw configuration: validates every value and reads every referenced file.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use tracing_subscriber::{EnvFilter, filter::LevelFilter};
use umbel_core::{
    device::{HeartbeatRule, ShadowFields},
    ids::ShadowName,
    text::escape_text,
};
use umbel_services::identity::StaticUser;

use super::{
    ConfigError, addresses, cluster, mqtt, oidc, policies, provisioning,
    raw::{self, Identity, ListenerKind, Raw},
    resolved::{
        Actors, Api, Audit, Aws, Config, Configurations, Devices, Http, Listener, Log, Node,
        Shadows, Storage,
    },
    tls::{self, Tls},
    units::{Size, Span},
};

pub(super) fn invalid_value(key: impl Into<String>, detail: impl Into<String>) -> ConfigError {
    ConfigError::Value {
        location: String::new(), // Filled in by the loader.
        key: key.into(),
        detail: detail.into(),
    }
}

pub(super) fn resolve(raw: &Raw) -> Result<Config, ConfigError> {
    let policies = policies::resolve(&raw.policy)?;
    addresses::check(raw)?;
    if raw.node.id.is_some() && raw.cluster.bootstrap_secret_file.is_some() {
        return Err(invalid_value(
            "node.id",
            "conflicts with `cluster.bootstrap_secret_file`: the cluster assigns node IDs",
        ));
    }

    Ok(Config {
        node: node(&raw.node)?,
        cluster: cluster::resolve(&raw.cluster)?,
        mqtt: mqtt::resolve(&raw.mqtt)?,
        shadows: Shadows {
            max_document_size: positive_size(
                "shadow.max_document_size",
                raw.shadow.max_document_size.0,
            )?,
            max_depth: positive("shadow.max_depth", raw.shadow.max_depth)?,
            delta_on_subscribe: raw.shadow.delta_on_subscribe,
        },
        actors: Actors {
            sleep_after: Some(raw.actors.sleep_after.0).filter(|span| !span.is_zero()),
            awake_max: positive("actors.awake_max", raw.actors.awake_max)?,
            reconnect_grace: raw.actors.reconnect_grace.0,
            report_round: report_round(raw.actors.report_round)?,
        },
        devices: devices(&raw.devices)?,
        configurations: configurations(&raw.configurations)?,
        audit: Audit {
            retention: raw.audit.keep.0,
        },
        quotas: super::quotas::resolve(raw)?,
        memory: super::memory::resolve(&raw.memory)?,
        storage: storage(raw)?,
        changes: super::changes::resolve(raw)?,
        scrub_interval: raw.history.scrub_interval.0,
        history: super::history::resolve(raw)?,
        clickhouse: super::clickhouse::resolve(raw)?.map(Box::new),
        events: Box::new(super::events::resolve(raw)?),
        backup: super::backup::resolve(raw)?.map(Box::new),
        tls_reload_interval: Some(raw.tls.reload_interval.0).filter(|span| !span.is_zero()),
        tls: tls(raw)?,
        http: http(&raw.http)?,
        monitoring: raw.monitoring.bind.0,
        api: api(raw)?,
        oidc: oidc::resolve(raw)?,
        cameras: super::cameras::resolve(raw)?.map(Box::new),
        provisioning: provisioning::resolve(&raw.provisioning)?,
        certificate_validity: provisioning::validity(&raw.provisioning)?,
        aws_requests_per_minute: raw.api.requests_per_minute,
        aws: raw.aws.bind.0.map(|bind| Aws { bind }),
        f2_certificates: super::f2_certificates::resolve(&raw.f2_certificates)?,
        users: users(&raw.user)?,
        configured_resources: Vec::new(),
        policies,
        log: log(&raw.log)?,
        listeners: listeners(&raw.listener)?,
    })
}

fn storage(raw: &Raw) -> Result<Storage, ConfigError> {
    Ok(Storage {
        cache: cache_size(raw.storage.cache.0)?,
        reserve: raw.storage.reserve.0,
        warn_below: super::volume::warn_below(raw),
        follows_volume: super::volume::follows_volume(raw),
        history_share: super::volume::history_share(raw),
        media_share: super::volume::media_share(raw),
    })
}

fn configurations(raw: &raw::Configurations) -> Result<Configurations, ConfigError> {
    let shadow = match raw.shadow.as_str() {
        "" => None,
        name => {
            let name = ShadowName::parse(name);
            Some(name.map_err(|error| invalid_value("configurations.shadow", error.to_string()))?)
        },
    };
    Ok(Configurations {
        shadow,
        devices_per_second: raw.devices_per_second,
    })
}

fn log(raw: &raw::Log) -> Result<Log, ConfigError> {
    let invalid = |detail: String| invalid_value("log.level", detail);
    EnvFilter::try_new(&raw.level).map_err(|e| invalid(e.to_string()))?;

    // A bare word that is not a level would be parsed as a module name and silence all other
    // modules.
    let is_level = |directive: &str| directive.parse::<LevelFilter>().is_ok();
    let mut parts = raw.level.split(',').map(str::trim);
    if let Some(directive) =
        parts.find(|directive| !directive.contains(['=', ':', '[', '_']) && !is_level(directive))
    {
        return Err(invalid(format!(
            "`{directive}` is not a log level; write off, error, warn, info, debug or trace, or module=level"
        )));
    }
    Ok(Log {
        level: raw.level.clone(),
        format: raw.format,
    })
}

/// Less frequent heartbeats are of little use for presence.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_hours(6);

fn devices(raw: &raw::Devices) -> Result<Devices, ConfigError> {
    let check_interval = |key: &str, span: Span| {
        if (Duration::from_secs(1)..=HEARTBEAT_INTERVAL_MAX).contains(&span.0) {
            return Ok(span.0);
        }
        Err(invalid_value(
            format!("devices.{key}"),
            format!("`{span}` is not between 1s and 6h"),
        ))
    };
    let by_type = raw.heartbeat_intervals.iter().map(|(device_type, span)| {
        let span = check_interval("heartbeat_intervals", *span)?;
        Ok((device_type.clone(), span))
    });

    Ok(Devices {
        shadow_fields: ShadowFields::parse(&raw.indexed_shadow_fields)
            .map_err(|reason| invalid_value("devices.indexed_shadow_fields", reason))?,
        admission: raw.admission,
        protect_shadows: raw.protect_shadows,
        forget_unproven_after: raw.forget_unproven_after.0,
        heartbeats: HeartbeatRule {
            interval: check_interval("heartbeat_interval", raw.heartbeat_interval)?,
            by_type: Arc::new(by_type.collect::<Result<_, ConfigError>>()?),
        },
    })
}

/// Resolves the authenticated HTTPS API.
fn api(raw: &Raw) -> Result<Option<Api>, ConfigError> {
    let Some(bind) = raw.api.bind.0 else {
        return Ok(None);
    };
    let rate = raw.api.requests_per_minute;
    let record_max = raw.api.tls_record_max.map(|size| {
        record_bytes(size)
            .ok_or_else(|| invalid_value("api.tls_record_max", "must be from 512B to 16KiB"))
    });

    Ok(Some(Api {
        bind,
        certificate_files: tls::api_certificate_files(&raw.api, &raw.tls)?,
        requests_per_minute: positive("api.requests_per_minute", rate)?,
        tls_record_max: record_max.transpose()?,
        download_origin: raw
            .api
            .download_origin
            .as_deref()
            .map(download_origin)
            .transpose()?,
    }))
}

fn download_origin(text: &str) -> Result<String, ConfigError> {
    let origin = text.trim_end_matches('/');
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
    if origin
        .strip_prefix("https://")
        .is_some_and(|host| host.bytes().all(is_allowed))
    {
        return Ok(origin.to_owned());
    }
    Err(invalid_value(
        "api.download_origin",
        format!("`{text}` must have the form `https://HOST` or `https://HOST:PORT`"),
    ))
}

/// Resolves the unauthenticated HTTP API.
fn http(raw: &raw::Http) -> Result<Option<Http>, ConfigError> {
    let bind = raw.bind.0;
    let is_exposed = bind.is_some_and(|bind| !bind.ip().is_loopback());
    if is_exposed && !raw.open_to_network {
        return Err(invalid_value(
            "http.bind",
            "this listener has no authentication, so it must bind to loopback: use [api] for remote users and [monitoring] for \
             probes and metrics, or set `open_to_network = true` behind a proxy that authenticates callers",
        ));
    }
    Ok(bind.map(|bind| Http {
        bind,
        open_to_network: raw.open_to_network,
    }))
}

fn node(raw: &raw::Node) -> Result<Node, ConfigError> {
    let max_ms = crate::threads::BATCHING_DELAY_MAX;
    if raw.batching_delay.0.as_millis() > u128::from(max_ms) {
        let detail = format!("must be at most {max_ms}ms, or requests between nodes time out");
        return Err(invalid_value("node.batching_delay", detail));
    }
    Ok(Node {
        id: raw.id.map(|id| positive("node.id", id)).transpose()?,
        data_dir: raw.data_dir.clone(),
        admin_password_file: raw.admin_password_file.clone(),
        aws_credentials_file: raw.aws_credentials_file.clone(),
        drain: raw.drain.0,
        drain_rate: positive("node.drain_rate", raw.drain_rate)?,
        batching_delay: raw.batching_delay.0,
        is_drill: false,
    })
}

fn report_round(round: Span) -> Result<Duration, ConfigError> {
    if round.0 > Duration::from_secs(1) {
        let reason = format!("`{round}` exceeds 1s: acknowledgements would wait that long");
        return Err(invalid_value("actors.report_round", reason));
    }
    positive("actors.report_round", round.0)
}

pub(super) fn positive<N: Default + PartialEq>(key: &str, number: N) -> Result<N, ConfigError> {
    if number == N::default() {
        Err(invalid_value(key, "must not be 0"))
    } else {
        Ok(number)
    }
}

pub(super) fn positive_size(key: &str, bytes: u64) -> Result<usize, ConfigError> {
    let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
    positive(key, bytes)
}

/// The smallest cache that sled accepts.
const CACHE_MIN: u64 = 256;

fn cache_size(bytes: u64) -> Result<u64, ConfigError> {
    if bytes < CACHE_MIN {
        let detail = format!("must be at least {CACHE_MIN} bytes; 64MiB is the default");
        return Err(invalid_value("storage.cache", detail));
    }
    Ok(bytes)
}

/// Resolves `[tls]` only if a listener needs it.
fn tls(raw: &Raw) -> Result<Option<Tls>, ConfigError> {
    let api = &raw.api;
    // With its own certificate, the API needs `[tls]` only for the device CA, if there is one.
    let api = api.bind.0.is_some() && (api.certificate.is_none() || raw.tls.ca.is_some());
    let has_secure_listener = raw.listener.iter().any(|l| is_secure(l.kind));
    let is_needed =
        has_secure_listener || api || raw.aws.bind.0.is_some() || raw.cameras.bind.0.is_some();
    is_needed.then(|| tls::resolve(&raw.tls)).transpose()
}

/// Checks that the names in a list are non-empty, printable and unique.
fn check_names<'a>(kind: &str, names: impl Iterator<Item = &'a String>) -> Result<(), ConfigError> {
    let mut seen = BTreeSet::new();
    for name in names {
        let escaped = escape_text(name);
        let reason = if name.is_empty() {
            "has no name"
        } else if escaped != *name {
            "has invisible characters in its name"
        } else if !seen.insert(name) {
            "is defined twice"
        } else {
            continue;
        };
        return Err(invalid_value(format!("{kind} `{escaped}`"), reason));
    }
    Ok(())
}

fn users(raw: &[raw::User]) -> Result<Vec<StaticUser>, ConfigError> {
    check_names("user", raw.iter().map(|user| &user.name))?;
    raw.iter().map(user).collect()
}

fn user(raw: &raw::User) -> Result<StaticUser, ConfigError> {
    let key = format!("user `{}`", raw.name);
    let hash = argon2::PasswordHash::new(&raw.password_hash);
    if !hash.is_ok_and(|hash| argon2::Algorithm::try_from(hash.algorithm.as_str()).is_ok()) {
        return Err(invalid_value(
            key,
            "password_hash is not an Argon2 PHC string; `umbel user hash` creates one",
        ));
    }
    Ok(StaticUser {
        name: raw.name.clone(),
        password_hash: raw.password_hash.clone(),
        policy: policies::resolve_user_policy(&key, raw.policy.as_deref())?,
    })
}

fn listeners(raw: &[raw::Listener]) -> Result<Vec<Listener>, ConfigError> {
    check_names("listener", raw.iter().map(|listener| &listener.name))?;
    raw.iter().map(listener).collect()
}

fn listener(raw: &raw::Listener) -> Result<Listener, ConfigError> {
    let invalid = |reason: &str| Err(invalid_value(format!("listener `{}`", raw.name), reason));
    let is_shared = raw.identity == Identity::SharedCertificate;
    if (is_shared
        || matches!(
            raw.identity,
            Identity::Certificate | Identity::RegisteredCertificate
        ))
        && !is_secure(raw.kind)
    {
        return invalid("identity by certificate needs kind = \"tls\" or \"wss\"");
    }
    if is_shared == raw.certificates.is_empty() {
        return invalid(
            "`certificates` names the shared certificates, for identity `shared-certificate` and \
             no other: a device's own certificate must not authenticate every device",
        );
    }

    let is_unauthenticated = matches!(raw.identity, Identity::ClientId | Identity::Anonymous);
    if is_unauthenticated && !raw.bind.ip().is_loopback() {
        return invalid("anonymous clients may connect from loopback only");
    }
    if raw.kind == ListenerKind::Alpn && raw.identity != Identity::RegisteredCertificate {
        return invalid("kind = \"alpn\" needs identity = \"registered-certificate\"");
    }

    if raw.authorizer.is_some()
        && raw.kind != ListenerKind::Alpn
        && raw.identity != Identity::Authorizer
    {
        return invalid("`authorizer` needs identity = \"authorizer\" or kind = \"alpn\"");
    }
    let Ok(authorizer) = raw.authorizer.as_deref().map(str::parse).transpose() else {
        return invalid("`authorizer` must be the name of an authorizer in the catalog");
    };

    Ok(Listener {
        authorizer,
        name: raw.name.clone(),
        kind: raw.kind,
        bind: raw.bind,
        identity: raw.identity,
        certificates: raw.certificates.clone(),
        proxy_protocol: raw.proxy_protocol,
        tls_record_max: tls_record_max(raw)?,
        origins: raw.origins.clone(),
    })
}

const fn is_secure(kind: ListenerKind) -> bool {
    matches!(
        kind,
        ListenerKind::Tls | ListenerKind::Wss | ListenerKind::Alpn
    )
}

fn record_bytes(Size(bytes): Size) -> Option<usize> {
    usize::try_from(bytes)
        .ok()
        .filter(|bytes| (512..=16 << 10).contains(bytes))
}

fn tls_record_max(listener: &raw::Listener) -> Result<Option<usize>, ConfigError> {
    let Some(size) = listener.tls_record_max else {
        return Ok(None);
    };
    if is_secure(listener.kind)
        && let Some(bytes) = record_bytes(size)
    {
        return Ok(Some(bytes));
    }
    let key = format!("listener `{}`", listener.name);
    let detail = "tls_record_max must be from 512B to 16KiB, and needs kind = \"tls\" or \"wss\"";
    Err(invalid_value(key, detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve_error(text: &str) -> Option<String> {
        let raw: Raw = toml::from_str(text).expect("known keys");
        resolve(&raw).err().map(|error| error.to_string())
    }

    #[test]
    fn the_api_is_not_opened_to_the_network_by_accident() {
        let error = resolve_error("[http]\nbind = \"0.0.0.0:8080\"").expect("refused");
        assert!(error.starts_with("http.bind: "), "{error}");
        let opted_in = "[http]\nbind = \"0.0.0.0:8080\"\nopen_to_network = true";
        assert_eq!(resolve_error(opted_in), None);
        assert_eq!(resolve_error("[http]\nbind = \"[::1]:8080\""), None);
        assert_eq!(resolve_error("[http]\nbind = \"off\""), None);
    }

    #[test]
    fn the_https_api_needs_a_certificate() {
        let refused = resolve_error("[api]\nbind = \"0.0.0.0:8444\"").expect("refused");
        assert!(refused.starts_with("tls.ca: "), "{refused}");
        let half = "[api]\nbind = \"0.0.0.0:8444\"\ncertificate = \"/nowhere/api.pem\"";
        let refused = resolve_error(half).expect("refused");
        assert!(refused.starts_with("api.key: "), "{refused}");
        assert_eq!(resolve_error("[api]\nbind = \"off\""), None);
    }

    #[test]
    fn out_of_range_heartbeat_intervals_are_rejected() {
        let good =
            "[devices]\nheartbeat_interval = \"1s\"\nheartbeat_intervals = { meter = \"6h\" }";
        assert_eq!(resolve_error(good), None);
        for (key, value) in [
            ("heartbeat_interval", "\"0s\""),
            ("heartbeat_intervals", "{ meter = \"1d\" }"),
        ] {
            let refused = resolve_error(&format!("[devices]\n{key} = {value}")).expect("refused");
            assert!(
                refused.starts_with(&format!("devices.{key}: ")),
                "{refused}"
            );
        }
    }

    #[test]
    fn a_cache_below_the_minimum_is_rejected() {
        let refused = resolve_error("[storage]\ncache = 0").expect("refused");
        assert!(refused.contains("at least 256 bytes"), "{refused}");
        assert_eq!(resolve_error("[storage]\ncache = 256"), None);
    }

    #[test]
    fn user_names_must_be_printable() {
        let user = |name: &str| {
            let text = format!(
                "[[user]]\nname = \"{name}\"\npassword_hash = \"$argon2id$v=19$m=8,t=1,p=1$c2FsdHNhbHQ$aGFzaGhhc2hoYXNoaGFzaA\""
            );
            resolve_error(&text)
        };

        assert_eq!(user("bäcker one"), None);
        for (name, expected) in [
            ("", "user ``: has no name"),
            // The BOM at the start of a user list saved by Notepad.
            (
                "\u{feff}ada",
                "user `\\u{feff}ada`: has invisible characters in its name",
            ),
        ] {
            assert_eq!(user(name).as_deref(), Some(expected));
        }
    }

    #[test]
    fn a_shared_certificate_listener_must_list_its_certificates() {
        let listener = |extra_keys: &str| {
            let text = format!(
                "[[listener]]\nname = \"l\"\nkind = \"tls\"\nbind = \"0.0.0.0:8883\"\n{extra_keys}"
            );
            let raw: Raw = toml::from_str(&text).expect("known keys");
            listeners(&raw.listener).map(|_| ())
        };
        assert!(listener("identity = \"shared-certificate\"").is_err());
        let with_list = "identity = \"shared-certificate\"\ncertificates = [\"cameras\"]";
        assert!(listener(with_list).is_ok());
        let unused_list = "identity = \"certificate\"\ncertificates = [\"cameras\"]";
        assert!(listener(unused_list).is_err());
    }

    #[test]
    fn a_download_origin_has_only_the_https_scheme_a_host_and_a_port() {
        assert_eq!(
            download_origin("https://[fd00::2]:443/").unwrap(),
            "https://[fd00::2]:443"
        );
        for text in [
            "hq",
            "http://hq",
            "https://",
            "https://hq/api",
            "https://hq\"",
        ] {
            assert!(download_origin(text).is_err(), "{text}");
        }
    }
}
