//! The type-specific fields of sinks.

use std::{collections::BTreeMap, time::Duration};

use super::{
    LIST_MAX,
    address::{Url, address, percent_decode, url},
    fields::{IDS, MAPPING},
    filter, parse_one_or_many,
};
use crate::{
    json::Json,
    resource::{InvalidField, Spec, is_plaintext},
    sinks::{
        definition::{
            Address, Bridge, Format, Kafka, MqttVersion, NumericIds, Postgres, Sasl, SecretText,
            Target, Webhook, WebhookProtocol,
        },
        filters::overlap,
        mapping::Mapping,
    },
};

pub(super) const FORMATS: [(&str, Format); 5] = [
    ("umbel", Format::Umbel),
    ("f2-processed", Format::F2Processed),
    ("f2-raw", Format::F2Raw),
    ("cloudevents", Format::CloudEvents),
    ("plain", Format::Plain),
];
pub(super) const CODECS: [&str; 4] = ["none", "gzip", "snappy", "lz4"];
pub(super) const MECHANISMS: [&str; 3] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"];
pub(super) const MQTT_VERSIONS: [(&str, MqttVersion); 2] =
    [("5", MqttVersion::V5), ("3.1.1", MqttVersion::V311)];
const DAY: Duration = Duration::from_hours(24);

pub(crate) fn kafka(spec: &Spec<'_>) -> Result<(Target, bool), InvalidField> {
    // Accept comma-separated lists, as Kafka's tools do.
    let broker_lists = parse_one_or_many(spec, "brokers", |list| {
        let addresses = list.split(',').map(|broker| address(broker.trim(), 9092));
        addresses.collect::<Result<Vec<_>, _>>()
    })?;
    let brokers = broker_lists.concat();
    if brokers.is_empty() {
        return Err(spec.error(
            "brokers",
            "is required, like `[kafka-1:9092, kafka-2:9092]`",
        ));
    }

    let topic = spec.required("topic", Spec::text)?;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if !topic.bytes().all(is_allowed) || [".", ".."].contains(&topic) {
        return Err(spec.error(
            "topic",
            "a Kafka topic can contain only letters, digits and . _ -",
        ));
    }

    let format = spec.choice("format", &FORMATS)?.unwrap_or(Format::Umbel);
    let has_tls = explicit_tls(spec)?.unwrap_or_else(|| is_tls_default(spec, &brokers));
    let kafka = Kafka {
        brokers,
        topic: topic.to_owned(),
        partitions: spec.required("partitions", Spec::declared_integer)?,
        replicas: spec.declared_integer("replicas")?,
        format,
        compression: compression(spec, format)?,
        ids: ids(spec, format)?.unwrap_or_default(),
        sasl: sasl(spec)?,
    };
    Ok((Target::Kafka(kafka), has_tls))
}

fn compression(spec: &Spec<'_>, format: Format) -> Result<&'static str, InvalidField> {
    // Consumers in Python read gzip without another package.
    let is_f2 = matches!(format, Format::F2Raw | Format::F2Processed);
    let codec = spec.choice("compression", &CODECS.map(|codec| (codec, codec)))?;
    Ok(codec.unwrap_or(if is_f2 { "gzip" } else { "lz4" }))
}

fn sasl(spec: &Spec<'_>) -> Result<Option<Sasl>, InvalidField> {
    let username = spec.text("username")?;
    let password = secret(spec, "password")?;
    let mechanism_name = spec.text("sasl")?;
    if mechanism_name.is_none() && username.is_none() && password.is_none() {
        return Ok(None);
    }

    let is_requested = |mechanism: &&str| {
        mechanism_name.is_some_and(|mechanism_name| mechanism_name.eq_ignore_ascii_case(mechanism))
    };
    let Some(mechanism) = MECHANISMS.into_iter().find(is_requested) else {
        let detail = format!("must be one of {} to log in", MECHANISMS.join(", "));
        return Err(spec.error("sasl", detail));
    };

    let missing_error = |field| spec.error(field, "is required with `sasl`");
    Ok(Some(Sasl {
        mechanism,
        username: username
            .ok_or_else(|| missing_error("username"))?
            .to_owned(),
        password: password.ok_or_else(|| missing_error("password"))?,
    }))
}

fn ids(spec: &Spec<'_>, format: Format) -> Result<Option<NumericIds>, InvalidField> {
    let ids = match (spec.object("ids")?, format == Format::F2Processed) {
        (None, uses_ids) => return Ok(uses_ids.then(NumericIds::default)),
        (Some(_), false) => {
            return Err(spec.error("ids", "applies only to the format `f2-processed`"));
        },
        (Some(ids), true) => ids,
    };
    ids.deny_unknown_fields(&IDS.names())?;

    let read_id_map = |field| -> Result<BTreeMap<String, i32>, InvalidField> {
        let Some(section) = ids.object(field)? else {
            return Ok(BTreeMap::new());
        };
        let read_id = |name: &str| {
            section.required(name, |section, name| section.integer(name, 0..=i32::MAX))
        };
        let names = section.fields().iter();
        names
            .map(|(name, _)| Ok((name.as_ref().to_owned(), read_id(name)?)))
            .collect()
    };

    Ok(Some(NumericIds {
        devices: read_id_map("devices")?,
        datapoints: read_id_map("datapoints")?,
    }))
}

pub(crate) fn postgres(spec: &Spec<'_>) -> Result<(Target, bool), InvalidField> {
    let url = url(spec, &[("postgres", 5432), ("postgresql", 5432)])?;
    let url_tls = match url.query {
        "" => None,
        "sslmode=disable" => Some(false),
        "sslmode=require" | "sslmode=verify-ca" | "sslmode=verify-full" => Some(true),
        _ => {
            let detail = "can have only the parameter `sslmode`, with disable, require, verify-ca or verify-full";
            return Err(spec.error("url", detail));
        },
    };

    let has_tls = match (url_tls, explicit_tls(spec)?) {
        (Some(from_url), Some(explicit)) if from_url != explicit => {
            return Err(spec.error("tls", "contradicts `sslmode` of `url`"));
        },
        (from_url, explicit) => from_url.or(explicit),
    };
    let default_tls = is_tls_default(spec, std::slice::from_ref(&url.address));

    let database = percent_decode(url.path).filter(|name| !name.is_empty());
    let schema = spec.required("schema", Spec::text)?;
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    if !schema.bytes().all(is_allowed) || schema.starts_with("pg_") {
        let detail =
            "must contain only lowercase letters, digits and `_`, and must not begin with `pg_`";
        return Err(spec.error("schema", detail));
    }

    let format = spec.choice("format", FORMATS.split_at(2).0)?;
    let postgres = Postgres {
        username: username(spec, &url)?.ok_or_else(|| spec.error("username", "is required"))?,
        address: url.address,
        database: database.ok_or_else(|| {
            spec.error(
                "url",
                "must name a database, like `postgres://db.example.com/fleet`",
            )
        })?,
        password: secret(spec, "password")?,
        schema: schema.to_owned(),
        ids: ids(spec, format.unwrap_or(Format::Umbel))?,
        retention: days(spec, "retention")?,
        compress_after: spec.required("compress_after", days)?,
    };
    Ok((Target::Postgres(postgres), has_tls.unwrap_or(default_tls)))
}

/// Reads a duration of at least a day, which applies to whole partitions or chunks. `13m` means
/// minutes and would delete nearly everything.
fn days(spec: &Spec<'_>, field: &str) -> Result<Option<Duration>, InvalidField> {
    match spec.duration(field)? {
        Some(duration) if !(DAY..=DAY * 36_500).contains(&duration) => {
            Err(spec.error(field, "must be from `1d` to `36500d`"))
        },
        duration => Ok(duration),
    }
}

pub(crate) fn webhook(spec: &Spec<'_>) -> Result<(Target, bool), InvalidField> {
    let url = url(spec, &[("https", 443), ("http", 80)])?;
    if url.user.is_some() {
        return Err(spec.error(
            "url",
            "must not contain credentials: put them in `authorization`",
        ));
    }

    let authorization = secret(spec, "authorization")?;
    let is_valid_header_value = |text: &str| {
        text.bytes()
            .all(|byte| byte == b' ' || byte.is_ascii_graphic())
    };
    let value = authorization.as_ref().map(SecretText::expose);
    if value.is_some_and(|text| is_plaintext(text) && !is_valid_header_value(text)) {
        let detail = "must be one line of ASCII, like `Bearer TOKEN`";
        return Err(spec.error("authorization", detail));
    }

    let protocol = match spec.text("format")? {
        None => WebhookProtocol::CloudEvents,
        Some("plain") => WebhookProtocol::Plain,
        Some(_) => return Err(spec.error("format", "must be `plain`, or omitted for CloudEvents")),
    };
    let webhook = Webhook {
        url: url.text.to_owned(),
        secret: secret(spec, "secret")?,
        authorization,
        authorization_header: authorization_header(spec)?,
        max_attempts: spec.required("attempts", Spec::declared_integer)?,
        protocol,
    };
    Ok((
        Target::Webhook(webhook),
        tls_of_scheme(spec, &url, "https")?,
    ))
}

pub(crate) fn mqtt(spec: &Spec<'_>) -> Result<(Target, bool), InvalidField> {
    let url = url(spec, &[("mqtts", 8883), ("mqtt", 1883)])?;
    if !url.path.is_empty() || !url.query.is_empty() {
        return Err(spec.error("url", "must end after the port"));
    }

    let has_tls = tls_of_scheme(spec, &url, "mqtts")?;
    let bridge = Bridge {
        version: mqtt_version(spec)?,
        refresh_retained: spec.flag("refresh_retained")?,
        client_id: spec.text("client_id")?.map(str::to_owned),
        username: username(spec, &url)?,
        password: secret(spec, "password")?,
        outbound: mappings(spec, "out")?,
        inbound: mappings(spec, "in")?,
        address: url.address,
    };

    if bridge.outbound.is_empty() && bridge.inbound.is_empty() {
        let detail = "a bridge requires `out` or `in`, like `[{filter: \"sensors/#\"}]`";
        return Err(spec.error("out", detail));
    }
    if bridge.password.is_some() && bridge.username.is_none() {
        return Err(spec.error("username", "is required with `password`"));
    }

    if bridge.version == MqttVersion::V311
        && let Some(filter) = echoing_filter(&bridge)
    {
        let detail = format!(
            "`{filter}` would receive the messages of `out` again, and MQTT 3.1.1 cannot mark them: use separate remote topics for each direction"
        );
        return Err(spec.error("in", detail));
    }
    Ok((Target::Mqtt(bridge), has_tls))
}

fn mqtt_version(spec: &Spec<'_>) -> Result<MqttVersion, InvalidField> {
    // YAML reads an unquoted 5 as a number.
    if let Some(Json::Number(number)) = spec.fields().get("mqtt_version")
        && number.as_u64() == Some(5)
    {
        return Ok(MqttVersion::V5);
    }
    spec.required("mqtt_version", |spec, name| {
        spec.choice(name, &MQTT_VERSIONS)
    })
}

/// Finds an inbound filter that matches a remote topic of an outbound mapping.
fn echoing_filter(bridge: &Bridge) -> Option<&str> {
    bridge.outbound.iter().find_map(|outbound| {
        let remote_filter = outbound.rename(outbound.filter.as_str())?;
        let mut filters = bridge.inbound.iter().map(|inbound| inbound.filter.as_str());
        filters.find(|filter| overlap(&remote_filter, filter))
    })
}

fn mappings(spec: &Spec<'_>, field: &str) -> Result<Vec<Mapping>, InvalidField> {
    let read_mapping = |entry: Spec<'_>| {
        entry.deny_unknown_fields(&MAPPING.names())?;
        let filter_text = entry.text("filter")?;
        let filter_text = filter_text.ok_or_else(|| entry.error("filter", "is required"))?;
        let filter = filter(filter_text).map_err(|detail| entry.error("filter", detail))?;

        let read_prefix = |field| match entry.text(field)?.unwrap_or_default() {
            text if text.contains(['+', '#']) || text.contains(char::is_control) => {
                Err(entry.error(field, "must be a topic prefix without wildcards"))
            },
            text => Ok(text.to_owned()),
        };
        let strip = read_prefix("strip")?;
        let prefix = read_prefix("prefix")?;
        if !filter_text.starts_with(&strip) {
            return Err(entry.error("strip", "must be a prefix of `filter`"));
        }
        if filter_text == strip && prefix.is_empty() {
            return Err(entry.error("strip", "would leave the topic empty: add a `prefix`"));
        }

        Ok(Mapping {
            filter,
            strip,
            prefix,
        })
    };

    spec.objects(field, LIST_MAX)?
        .into_iter()
        .map(read_mapping)
        .collect()
}

/// Reads a secret and strips the trailing newline that a file or YAML block leaves.
fn secret(spec: &Spec<'_>, field: &str) -> Result<Option<SecretText>, InvalidField> {
    let secret = spec.secret(field)?;
    Ok(secret.map(|text| SecretText::new(text.trim_end_matches(['\r', '\n']))))
}

fn username(spec: &Spec<'_>, url: &Url<'_>) -> Result<Option<String>, InvalidField> {
    match (spec.text("username")?, &url.user) {
        (Some(explicit), Some(from_url)) if explicit != from_url => {
            Err(spec.error("username", "differs from the user name in `url`"))
        },
        (explicit, from_url) => Ok(explicit.map(str::to_owned).or_else(|| from_url.clone())),
    }
}

pub(super) fn explicit_tls(spec: &Spec<'_>) -> Result<Option<bool>, InvalidField> {
    let flag = spec.fields().get("tls").map(|_| spec.flag("tls"));
    flag.transpose()
}

/// TLS is the default for remote servers, and whenever a certificate is configured.
fn is_tls_default(spec: &Spec<'_>, servers: &[Address]) -> bool {
    let has_field = |field| spec.fields().get(field).is_some();
    has_field("ca") || has_field("certificate") || !servers.iter().all(Address::is_loopback)
}

pub(super) fn tls_of_scheme(
    spec: &Spec<'_>,
    url: &Url<'_>,
    tls_scheme: &str,
) -> Result<bool, InvalidField> {
    let has_tls = url.scheme == tls_scheme;
    match explicit_tls(spec)? {
        Some(explicit) if explicit != has_tls => {
            Err(spec.error("tls", "contradicts the scheme of `url`"))
        },
        None if !has_tls && !url.address.is_loopback() => {
            let detail = format!(
                "is not encrypted: use `{tls_scheme}://`, or set `tls: false` if the network is trusted"
            );
            Err(spec.error("url", detail))
        },
        Some(_) | None => Ok(has_tls),
    }
}

fn authorization_header(spec: &Spec<'_>) -> Result<Option<String>, InvalidField> {
    const RESERVED: [&str; 7] = [
        "connection",
        "content-",
        "host",
        "transfer-",
        "umbel-",
        "user-agent",
        "webhook-",
    ];

    let Some(name) = spec.text("authorization_header")? else {
        return Ok(None);
    };

    let name = name.to_ascii_lowercase();
    let is_token = (1..=64).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !is_token || RESERVED.iter().any(|prefix| name.starts_with(prefix)) {
        let detail = "must name a header that Umbel does not set, like `X-Api-Key`";
        return Err(spec.error("authorization_header", detail));
    }
    Ok(Some(name))
}
