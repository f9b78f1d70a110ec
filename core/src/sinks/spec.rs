//! Sink resources. This module checks only the PEM markers of certificates and does not parse them.

mod address;
mod aws;
pub(crate) mod fields;
mod targets;

use self::fields::{SINK, SPOOL};
use super::definition::{
    Bridge, Format, OverflowPolicy, SecretText, Sink, SpoolLimits, Target, Tls,
};
use crate::{
    ids::Name,
    json::{Json, JsonObject},
    quota::SINKS_MAX,
    resource::{Catalog, InvalidField, Kind, Resource, STATUS_FIELD, Spec, keywords},
    text::parse_quantity,
    topic::{Filter, Limits},
};

/// Maximum streams, topics or mappings per sink.
const LIST_MAX: usize = 64;
const PEM_BYTES_MAX: usize = 24 << 10;
const SPOOL_BYTES_MIN: u64 = 1 << 20;
const SPOOL_BYTES_MAX: u64 = 1 << 40;
const SIZES: [(&str, u64); 7] = [
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
];
/// The topics that controllers publish on.
const F2_TOPICS: [&str; 2] = ["stat/+/+/+/+", "tele/+/+/+/+"];

const OVERFLOW_POLICIES: [(&str, OverflowPolicy); 2] = [
    ("drop_oldest", OverflowPolicy::DropOldest),
    ("drop_newest", OverflowPolicy::DropNewest),
];

/// Parses the type-specific fields. Also returns whether the sink uses TLS.
type TargetParser = fn(&Spec<'_>) -> Result<(Target, bool), InvalidField>;

const TYPES: [(&str, TargetParser); 6] = [
    ("kafka", targets::kafka),
    ("postgres", targets::postgres),
    ("webhook", targets::webhook),
    ("mqtt", targets::mqtt),
    ("lambda", aws::lambda),
    ("sqs", aws::sqs),
];

impl Sink {
    /// Parses a resource without decrypting its secrets.
    pub fn from_resource(resource: &Resource) -> Result<Self, InvalidField> {
        read(&Spec::new(&resource.user_spec()))
    }

    /// Returns the revision that created the sink. It distinguishes the sink from an earlier one
    /// with the same name, whose records must not reach this server.
    pub fn creation_revision(resource: &Resource) -> u64 {
        match resource.fields().get(STATUS_FIELD) {
            Some(Json::Number(revision)) => revision.as_u64().unwrap_or_default(),
            Some(_) | None => 0,
        }
    }
}

impl Catalog {
    pub(crate) fn is_at_sink_limit(&self) -> bool {
        self.list(Kind::Sink, None).count() >= SINKS_MAX
    }
}

/// Rejects the fields that the sink's type does not have, and returns the parser of that type.
fn target_parser(spec: &Spec<'_>) -> Result<TargetParser, InvalidField> {
    let mut fields = SINK.names();
    fields.sort_unstable();
    spec.deny_unknown_fields(&fields)?;

    let parser = spec.choice("type", &TYPES)?.ok_or_else(|| {
        let types = keywords(&TYPES).join(", ");
        spec.error("type", format!("is required: one of {types}"))
    })?;

    let common_fields = SINK.common_names();
    let type_fields = SINK.specific_names(spec);
    fields.retain(|name| !common_fields.contains(name) && !type_fields.contains(name));
    if let Some(name) = fields.iter().find(|name| spec.fields().get(name).is_some()) {
        let detail = format!(
            "does not apply to a sink of this type, whose fields are {}",
            type_fields.join(", ")
        );
        return Err(spec.error(name, detail));
    }
    Ok(parser)
}

pub(crate) fn read(spec: &Spec<'_>) -> Result<Sink, InvalidField> {
    let parser = target_parser(spec)?;
    let with_defaults = SINK.with_defaults(spec)?;
    let spec = &spec.with_fields(&with_defaults);

    let (target, has_tls) = parser(spec)?;
    Ok(Sink {
        streams: parse_one_or_many(spec, "streams", |name| match name {
            "*" => Ok(name.to_owned()),
            _ => name
                .parse::<Name>()
                .map(String::from)
                .map_err(|e| e.to_string()),
        })?,
        topics: topics(spec, &target)?,
        is_paused: spec.flag("paused")?,
        spool: spool(spec)?,
        tls: read_tls(spec, has_tls)?,
        target,
    })
}

/// Parses a string or a list of strings with `parse`.
fn parse_one_or_many<T>(
    spec: &Spec<'_>,
    field: &str,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, InvalidField> {
    if let Some(Json::Text(value)) = spec.fields().get(field) {
        let value = parse(value).map_err(|detail| spec.error(field, detail))?;
        return Ok(vec![value]);
    }

    let items = spec.list(field, LIST_MAX)?.iter().enumerate();
    items
        .map(|(index, item)| {
            let text = item.as_str().ok_or_else(|| "must be a string".to_owned());
            let invalid =
                |detail| InvalidField::new(format!("{}/{index}", spec.pointer(field)), detail);
            text.and_then(&parse).map_err(invalid)
        })
        .collect()
}

fn filter(text: &str) -> Result<Filter, String> {
    match Filter::parse(text, &Limits::default()) {
        Ok(filter) if filter.group().is_none() => Ok(filter),
        Ok(_) => Err(
            "a shared subscription is not needed: the sink receives each message once".to_owned(),
        ),
        Err(error) => Err(error.to_string()),
    }
}

fn topics(spec: &Spec<'_>, target: &Target) -> Result<Vec<Filter>, InvalidField> {
    let filters = parse_one_or_many(spec, "topics", filter)?;
    match target {
        Target::Kafka(kafka) if kafka.format == Format::F2Raw => {
            if spec.fields().get("streams").is_some() {
                let detail = "the format `f2-raw` carries messages, not reports: set `topics`";
                return Err(spec.error("streams", detail));
            }

            let defaults = F2_TOPICS.iter().filter_map(|text| filter(text).ok());
            Ok(if filters.is_empty() {
                defaults.collect()
            } else {
                filters
            })
        },
        Target::Kafka(kafka) if kafka.format == Format::F2Processed && !filters.is_empty() => {
            let detail = "the format `f2-processed` carries reports, not messages: set `streams`";
            Err(spec.error("topics", detail))
        },
        Target::Mqtt(Bridge { outbound, .. }) => Ok(outbound
            .iter()
            .map(|mapping| mapping.filter.clone())
            .collect()),
        Target::Kafka(_) | Target::Postgres(_) | Target::Webhook(_) => Ok(filters),
    }
}

fn spool(spec: &Spec<'_>) -> Result<SpoolLimits, InvalidField> {
    let empty = JsonObject::default();
    let spool = spec
        .object("spool")?
        .unwrap_or_else(|| spec.with_fields(&empty));
    spool.deny_unknown_fields(&SPOOL.names())?;
    let with_defaults = SPOOL.with_defaults(&spool)?;
    let spool = spool.with_fields(&with_defaults);

    let size = with_defaults.get("size").and_then(Json::as_str);
    let bytes_max = size
        .and_then(|size| parse_quantity(size, &SIZES))
        .filter(|bytes| (SPOOL_BYTES_MIN..=SPOOL_BYTES_MAX).contains(bytes))
        .ok_or_else(|| spool.error("size", "must be like `512MiB`, from `1MiB` to `1TiB`"))?;
    let when_full = spool.required("when_full", |spool, name| {
        spool.choice(name, &OVERFLOW_POLICIES)
    })?;

    Ok(SpoolLimits {
        bytes_max,
        when_full,
    })
}

fn read_tls(spec: &Spec<'_>, has_tls: bool) -> Result<Option<Tls>, InvalidField> {
    let ca = read_certificate_pem(spec, "ca")?;
    let certificate = read_certificate_pem(spec, "certificate")?;
    let identity = match (certificate, spec.secret("key")?) {
        (Some(certificate), Some(key)) => Some((certificate, SecretText::new(key))),
        (Some(_), None) => return Err(spec.error("key", "is required with `certificate`")),
        (None, Some(_)) => return Err(spec.error("certificate", "is required with `key`")),
        (None, None) => None,
    };

    if !has_tls && (ca.is_some() || identity.is_some()) {
        let field = if ca.is_some() { "ca" } else { "certificate" };
        return Err(spec.error(field, "has no effect: this sink does not use TLS"));
    }
    Ok(has_tls.then_some(Tls { ca, identity }))
}

fn read_certificate_pem(spec: &Spec<'_>, field: &str) -> Result<Option<String>, InvalidField> {
    match spec.text_up_to(field, PEM_BYTES_MAX)? {
        Some(text) if text.contains("PRIVATE KEY") => {
            let detail = "must not contain a private key; put the key in `key`";
            Err(spec.error(field, detail))
        },
        Some(text) if !text.contains("-----BEGIN CERTIFICATE-----") => {
            let detail = "must be the text of a certificate (`-----BEGIN CERTIFICATE-----`), not a file name";
            Err(spec.error(field, detail))
        },
        text => Ok(text.map(|text| text.trim_start_matches('\u{feff}').to_owned())),
    }
}
