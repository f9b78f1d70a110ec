//! A sink: where reports and messages go. Whether its certificates are any is known to those who can read them.

mod address;
mod targets;

use super::definition::{Bridge, Format, SecretText, Sink, SpoolLimits, Target, Tls, WhenFull};
use crate::{
    ids::Name,
    json::Json,
    quota::SINKS_MAX,
    resource::{Catalog, Fault, Kind, Resource, STATUS, Spec},
    text::quantity,
    topic::{Filter, Limits},
};

/// Streams, topics or mappings of one sink.
const LIST_MAX: usize = 64;
const PEM_BYTES_MAX: usize = 24 << 10;
const SPOOL_BYTES_DEFAULT: u64 = 1 << 30;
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
/// What controllers publish.
const F2_TOPICS: [&str; 2] = ["stat/+/+/+/+", "tele/+/+/+/+"];

const COMMON: [&str; 8] = [
    "type",
    "description",
    "paused",
    "spool",
    "tls",
    "ca",
    "certificate",
    "key",
];

/// Reads what a type has of its own, and tells whether it has TLS.
type Reader = fn(&Spec<'_>) -> Result<(Target, bool), Fault>;

const TYPES: [(&str, (&[&str], Reader)); 4] = [
    ("kafka", (&targets::KAFKA, targets::kafka)),
    ("postgres", (&targets::POSTGRES, targets::postgres)),
    ("webhook", (&targets::WEBHOOK, targets::webhook)),
    ("mqtt", (&targets::MQTT, targets::mqtt)),
];

impl Sink {
    /// What a resource says, with its secrets as they stand in it.
    pub fn of(resource: &Resource) -> Result<Self, Fault> {
        read(&Spec::new(&resource.said()))
    }

    /// The revision that made a stored sink. It tells it from an earlier one of its name, whose records are not for its server.
    pub fn created(resource: &Resource) -> u64 {
        match resource.members().get(STATUS) {
            Some(Json::Number(revision)) => revision.as_u64().unwrap_or_default(),
            Some(_) | None => 0,
        }
    }
}

impl Catalog {
    /// Whether one more sink would be too many.
    pub(crate) fn is_full_of_sinks(&self) -> bool {
        self.list(Kind::Sink, None).count() >= SINKS_MAX
    }
}

pub(crate) fn read(spec: &Spec<'_>) -> Result<Sink, Fault> {
    let own = TYPES.iter().flat_map(|(_, (members, _))| *members);
    let mut all: Vec<&str> = COMMON.iter().chain(own).copied().collect();
    all.sort_unstable();
    all.dedup();
    spec.only(&all)?;
    let (own, reader) = spec
        .choice("type", &TYPES)?
        .ok_or_else(|| spec.fault("type", "is required: one of kafka, postgres, webhook, mqtt"))?;
    let is_foreign = |member: &&str| !COMMON.contains(member) && !own.contains(member);
    let mut said = spec.members().iter().map(|(member, _)| member.as_ref());
    if let Some(member) = said.find(is_foreign) {
        let detail = format!(
            "does not apply to a sink of this type, whose fields are {}",
            own.join(", ")
        );
        return Err(spec.fault(member, detail));
    }
    spec.text("description")?;
    let (target, has_tls) = reader(spec)?;
    Ok(Sink {
        streams: each(spec, "streams", |name| match name {
            "*" => Ok(name.to_owned()),
            _ => name
                .parse::<Name>()
                .map(String::from)
                .map_err(|e| e.to_string()),
        })?,
        topics: topics(spec, &target)?,
        is_paused: spec.flag("paused")?,
        spool: spool(spec)?,
        tls: tls(spec, has_tls)?,
        target,
    })
}

/// What `read` makes of one text, or of each in a list.
fn each<T>(
    spec: &Spec<'_>,
    member: &str,
    read: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, Fault> {
    if let Some(Json::Text(one)) = spec.members().get(member) {
        let one = read(one).map_err(|detail| spec.fault(member, detail))?;
        return Ok(vec![one]);
    }
    let items = spec.list(member, LIST_MAX)?.iter().enumerate();
    items
        .map(|(at, item)| {
            let text = item.text().ok_or_else(|| "must be a string".to_owned());
            let wrong = |detail| Fault::new(format!("{}/{at}", spec.pointer(member)), detail);
            text.and_then(&read).map_err(wrong)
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

fn topics(spec: &Spec<'_>, target: &Target) -> Result<Vec<Filter>, Fault> {
    let said = each(spec, "topics", filter)?;
    match target {
        Target::Kafka(kafka) if kafka.format == Format::F2Raw => {
            if spec.members().get("streams").is_some() {
                let detail = "the format `f2-raw` carries messages, not reports: set `topics`";
                return Err(spec.fault("streams", detail));
            }
            let usual = F2_TOPICS.iter().filter_map(|text| filter(text).ok());
            Ok(if said.is_empty() {
                usual.collect()
            } else {
                said
            })
        },
        Target::Kafka(kafka) if kafka.format == Format::F2Processed && !said.is_empty() => {
            let detail = "the format `f2-processed` carries reports, not messages: set `streams`";
            Err(spec.fault("topics", detail))
        },
        Target::Mqtt(Bridge { outbound, .. }) => {
            Ok(outbound.iter().map(|one| one.filter.clone()).collect())
        },
        Target::Kafka(_) | Target::Postgres(_) | Target::Webhook(_) => Ok(said),
    }
}

fn spool(spec: &Spec<'_>) -> Result<SpoolLimits, Fault> {
    let mut limits = SpoolLimits {
        bytes_max: SPOOL_BYTES_DEFAULT,
        when_full: WhenFull::DropOldest,
    };
    let Some(spool) = spec.object("spool")? else {
        return Ok(limits);
    };
    spool.only(&["size", "when_full"])?;
    if let Some(size) = spool.members().get("size") {
        let bytes = size.text().and_then(|size| quantity(size, &SIZES));
        limits.bytes_max = bytes
            .filter(|bytes| (SPOOL_BYTES_MIN..=SPOOL_BYTES_MAX).contains(bytes))
            .ok_or_else(|| spool.fault("size", "must be like `512MiB`, from `1MiB` to `1TiB`"))?;
    }
    let choices = [
        ("drop_oldest", WhenFull::DropOldest),
        ("drop_newest", WhenFull::DropNewest),
    ];
    limits.when_full = spool
        .choice("when_full", &choices)?
        .unwrap_or(limits.when_full);
    Ok(limits)
}

fn tls(spec: &Spec<'_>, is_on: bool) -> Result<Option<Tls>, Fault> {
    let (ca, certificate) = (pem(spec, "ca")?, pem(spec, "certificate")?);
    let identity = match (certificate, spec.secret("key")?) {
        (Some(certificate), Some(key)) => Some((certificate, SecretText::new(key))),
        (Some(_), None) => return Err(spec.fault("key", "is required with `certificate`")),
        (None, Some(_)) => return Err(spec.fault("certificate", "is required with `key`")),
        (None, None) => None,
    };
    if !is_on && (ca.is_some() || identity.is_some()) {
        let member = if ca.is_some() { "ca" } else { "certificate" };
        return Err(spec.fault(member, "has no effect: this sink does not use TLS"));
    }
    Ok(is_on.then_some(Tls { ca, identity }))
}

fn pem(spec: &Spec<'_>, member: &str) -> Result<Option<String>, Fault> {
    match spec.text_up_to(member, PEM_BYTES_MAX)? {
        Some(text) if text.contains("PRIVATE KEY") => {
            let detail = "must not contain a private key; put the key in `key`";
            Err(spec.fault(member, detail))
        },
        Some(text) if !text.contains("-----BEGIN CERTIFICATE-----") => {
            let detail = "must be the text of a certificate (`-----BEGIN CERTIFICATE-----`), not a file name";
            Err(spec.fault(member, detail))
        },
        text => Ok(text.map(|text| text.trim_start_matches('\u{feff}').to_owned())),
    }
}
