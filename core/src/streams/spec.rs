//! The spec of a stream, and the streams that are there without one.

use std::collections::BTreeMap;

use super::{
    decoder::{Decoder, Format},
    definition::{F2_SENSORS, HEARTBEATS, STREAM_PREFIX, Stream, TELEMETRY},
    frame::{ByteOrder, Encoding, FrameField, NumberType},
    json::{Capture, EventKind, Selection},
    pattern::Pattern,
    report::{READINGS_MAX, ReadingError, is_metric_name},
    scale::Scale,
    senml::BaseName,
};
use crate::{
    ids::Name,
    json::{Json, Members, members, merged},
    quota::SINKS_MAX,
    resource::{Catalog, Fault, Kind, Spec, Use},
};

/// Most streams: every message is compared with the topics of each.
pub(crate) const ALL_MAX: usize = 100;
const TOPICS_MAX: usize = 16;
const UNIT_BYTES_MAX: usize = 16;
/// No payload is longer (MQTT 5.0, 2.1.4).
const OFFSET_MAX: usize = 1 << 28;

/// A resource of the same name is merged into these.
const BUILT_IN: [(&str, &str); 2] = [
    (
        HEARTBEATS,
        r#"{"heartbeats":true,"metrics":[{"pointer":""},{"pointer":"/metrics"}]}"#,
    ),
    (
        TELEMETRY,
        r#"{"topics":["umbel/devices/{device}/telemetry"],"time_pointer":"/timestamp"}"#,
    ),
];

const MEMBERS: [&str; 16] = [
    "description",
    "topics",
    "heartbeats",
    "basic_ingest",
    "format",
    "metrics",
    "units",
    "event",
    "device_pointer",
    "time_pointer",
    "time_zone",
    "frame_pointer",
    "base_name",
    "history",
    "sinks",
    "disabled",
];

/// All that can be said of the stream of controllers: their metadata says the rest.
const SWITCHES: [&str; 5] = ["description", "units", "history", "sinks", "disabled"];

/// What only JSON has.
const OF_JSON: [&str; 4] = ["event", "device_pointer", "time_pointer", "time_zone"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Word {
    Json,
    Number,
    Bytes,
    Encoded(Encoding),
    SenmlJson,
    SenmlCbor,
}

const FORMATS: [(&str, Word); 7] = [
    ("json", Word::Json),
    ("number", Word::Number),
    ("bytes", Word::Bytes),
    ("hex", Word::Encoded(Encoding::Hex)),
    ("base64", Word::Encoded(Encoding::Base64)),
    ("senml-json", Word::SenmlJson),
    ("senml-cbor", Word::SenmlCbor),
];

const TYPES: [(&str, (NumberType, usize)); 10] = [
    ("int8", (NumberType::Signed, 1)),
    ("int16", (NumberType::Signed, 2)),
    ("int32", (NumberType::Signed, 4)),
    ("int64", (NumberType::Signed, 8)),
    ("uint8", (NumberType::Unsigned, 1)),
    ("uint16", (NumberType::Unsigned, 2)),
    ("uint32", (NumberType::Unsigned, 4)),
    ("uint64", (NumberType::Unsigned, 8)),
    ("float32", (NumberType::Float, 4)),
    ("float64", (NumberType::Float, 8)),
];

const ORDERS: [(&str, ByteOrder); 3] = [
    ("big", ByteOrder::Big),
    ("little", ByteOrder::Little),
    ("word-swapped", ByteOrder::WordSwapped),
];

const BASE_NAMES: [(&str, BaseName); 3] = [
    ("keep", BaseName::Keep),
    ("drop", BaseName::Drop),
    ("device", BaseName::Device),
];

impl Catalog {
    /// All streams in the order of their names, the built-in ones among them; then those of profiles.
    pub fn streams(&self) -> Vec<Stream> {
        let defined = self.list(Kind::Stream, None).map(|(name, _)| name.as_str());
        let mut names: Vec<_> = defined.chain([F2_SENSORS, HEARTBEATS, TELEMETRY]).collect();
        names.sort_unstable();
        names.dedup();
        let streams = names.into_iter().filter_map(|name| Name::parse(name).ok());
        let streams = streams.filter_map(|name| self.stream(&name));
        let profiles = self.profiles();
        let mapping = profiles.iter().filter(|one| !one.messages.is_empty());
        streams
            .chain(mapping.map(|one| one.stream.clone()))
            .collect()
    }

    /// The units of metrics, by metric name. A metric has no unit if two streams disagree about it.
    pub fn units(&self) -> BTreeMap<String, Option<String>> {
        let mut all = BTreeMap::new();
        for (_, stream) in self.list(Kind::Stream, None) {
            for (metric, unit) in units(&Spec::new(&stream.members())).unwrap_or_default() {
                let known = all.entry(metric).or_insert_with(|| Some(unit.clone()));
                known.take_if(|known| *known != unit);
            }
        }
        all
    }

    /// One stream. `None` also if a later release wrote what this one cannot read.
    pub fn stream(&self, name: &Name) -> Option<Stream> {
        let stored = self.get(Kind::Stream, name);
        let spec = stored.map(|stored| stored.members()).unwrap_or_default();
        Stream::of(name, &spec).ok()
    }
}

fn units(spec: &Spec<'_>) -> Result<Vec<(String, String)>, Fault> {
    let Some(units) = spec.object("units")? else {
        return Ok(Vec::new());
    };
    let read = |metric: &str| {
        let unit = units
            .text_up_to(metric, UNIT_BYTES_MAX)?
            .unwrap_or_default();
        Ok((metric.to_owned(), unit.to_owned()))
    };
    units
        .members()
        .iter()
        .map(|(metric, _)| read(metric))
        .collect()
}

pub(crate) fn check(name: &Name, spec: &Spec<'_>) -> Result<Vec<Use>, Fault> {
    if name.as_str().starts_with(STREAM_PREFIX) {
        let detail = format!("names that begin with `{STREAM_PREFIX}` are reserved for profiles");
        return Err(Fault::new("/name", detail));
    }
    Stream::of(name, spec.members())?;
    units(spec)?;
    let used = |name| Use {
        kind: Kind::Sink,
        name,
        pointer: spec.pointer("sinks"),
    };
    Ok(spec
        .names("sinks", SINKS_MAX)?
        .into_iter()
        .map(used)
        .collect())
}

impl Stream {
    /// What a spec says.
    pub fn of(name: &Name, spec: &Members) -> Result<Self, Fault> {
        let built_in = BUILT_IN.iter().find(|(known, _)| *known == name.as_str());
        let mut built_in = built_in
            .and_then(|(_, spec)| members(spec).ok())
            .unwrap_or_default();
        if spec
            .get("format")
            .is_some_and(|format| format.text() != Some("json"))
        {
            drop(built_in.remove("time_pointer"));
        }
        let spec = merged(&built_in, spec);
        let spec = Spec::new(&spec);
        let is_of_controllers = name.as_str() == F2_SENSORS;
        spec.only(if is_of_controllers {
            &SWITCHES
        } else {
            &MEMBERS
        })?;
        spec.text("description")?;
        let stream = Self {
            name: name.as_str().into(),
            keeps_history: spec.members().get("history").is_none() || spec.flag("history")?,
            is_disabled: spec.flag("disabled")?,
            sinks: spec
                .names("sinks", SINKS_MAX)?
                .into_iter()
                .map(String::from)
                .collect(),
            topics: topics(&spec)?,
            takes_heartbeats: spec.flag("heartbeats")?,
            takes_basic_ingest: spec.flag("basic_ingest")?,
            is_device_in_payload: spec.members().get("device_pointer").is_some()
                || spec.choice("base_name", &BASE_NAMES)? == Some(BaseName::Device),
            decoder: Decoder(format(&spec)?),
        };
        if !is_of_controllers {
            stream.check_sources(&spec)?;
        }
        Ok(stream)
    }

    fn check_sources(&self, spec: &Spec<'_>) -> Result<(), Fault> {
        let any = |names: fn(&Pattern) -> bool| self.topics.iter().any(names);
        let is_json = matches!(self.decoder.0, Format::Json { .. });
        let (member, detail) =
            if self.topics.is_empty() && !self.takes_heartbeats && !self.takes_basic_ingest {
                (
                    "topics",
                    "is required, unless `heartbeats` or `basic_ingest` is true",
                )
            } else if self.is_device_in_payload && any(Pattern::names_device) {
                (
                    "topics",
                    "the payload names the device: write `+` instead of `{device}`",
                )
            } else if any(Pattern::names_metric) && !matches!(self.decoder.0, Format::Number(..)) {
                ("topics", "`{metric}` requires the format `number`")
            } else if self.takes_heartbeats && (self.is_device_in_payload || !is_json) {
                (
                    "heartbeats",
                    "requires a JSON format, and the device ID cannot come from the payload",
                )
            } else {
                return Ok(());
            };
        Err(spec.fault(member, detail))
    }
}

fn topics(spec: &Spec<'_>) -> Result<Vec<Pattern>, Fault> {
    let topics = spec.list("topics", TOPICS_MAX)?.iter().enumerate();
    let read = |(at, topic): (usize, &Json)| {
        let wrong = |detail| Fault::new(format!("{}/{at}", spec.pointer("topics")), detail);
        let no_text =
            || "must be a string; in YAML it needs quotes if it begins with `{`".to_owned();
        let text = topic.text().ok_or_else(no_text).map_err(wrong)?;
        if text.starts_with("$aws/rules/") {
            let detail = "give the stream the name of the rule, set `basic_ingest: true`, and write only the topic after the rule name";
            return Err(wrong(detail.to_owned()));
        }
        Pattern::parse(text).map_err(wrong)
    };
    topics.map(read).collect()
}

pub(crate) fn format(spec: &Spec<'_>) -> Result<Format, Fault> {
    let word = spec.choice("format", &FORMATS)?.unwrap_or(Word::Json);
    let has = |member: &str| spec.members().get(member).is_some();
    let refuse = |members: &[&str], detail: &str| match members.iter().find(|one| has(one)) {
        Some(member) => Err(spec.fault(member, detail)),
        None => Ok(()),
    };
    let is_senml = matches!(word, Word::SenmlJson | Word::SenmlCbor);
    if is_senml {
        refuse(
            &["metrics"],
            "does not apply to SenML, whose records have names",
        )?;
    } else {
        refuse(&["base_name"], "applies only to SenML")?;
    }
    if !matches!(word, Word::Encoded(_)) {
        refuse(
            &["frame_pointer"],
            "applies only to the formats `hex` and `base64`",
        )?;
    }
    if word != Word::Json && !has("frame_pointer") {
        refuse(&OF_JSON, "applies only to JSON payloads")?;
    }
    let base_name = spec
        .choice("base_name", &BASE_NAMES)?
        .unwrap_or(BaseName::Keep);
    Ok(match word {
        Word::Json => document(spec, selection(spec)?, None)?,
        Word::Encoded(encoding) if has("frame_pointer") => {
            document(spec, Selection::default(), Some((encoding, fields(spec)?)))?
        },
        Word::Encoded(encoding) => Format::Frame(Some(encoding), fields(spec)?),
        Word::Bytes => Format::Frame(None, fields(spec)?),
        Word::Number => number(spec)?,
        Word::SenmlJson => Format::SenmlJson(base_name),
        Word::SenmlCbor => Format::SenmlCbor(base_name),
    })
}

fn document(
    spec: &Spec<'_>,
    mut selection: Selection,
    frame: Option<(Encoding, Vec<FrameField>)>,
) -> Result<Format, Fault> {
    let mut capture = |spec: &Spec<'_>, member: &str, usual: Option<&str>, capture| {
        let Some(pointer) = pointer(spec, member)?.or(usual) else {
            return Ok(());
        };
        let added = selection.add_capture(pointer, capture);
        added.map_err(|detail| spec.fault(member, detail))
    };
    capture(spec, "time_pointer", None, Capture::Time)?;
    capture(spec, "device_pointer", None, Capture::Device)?;
    capture(spec, "frame_pointer", None, Capture::Frame)?;
    let mut event = None;
    if let Some(said) = spec.object("event")? {
        said.only(&["kind", "kind_pointer", "data_pointer"])?;
        event = Some(
            match (name(&said, "kind")?, pointer(&said, "kind_pointer")?) {
                (Some(kind), None) => EventKind::Fixed(kind.to_owned()),
                (None, Some(_)) => EventKind::Captured,
                _ => return Err(spec.fault("event", "requires either `kind` or `kind_pointer`")),
            },
        );
        capture(&said, "kind_pointer", None, Capture::EventKind)?;
        capture(&said, "data_pointer", Some(""), Capture::EventData)?;
    }
    Ok(Format::Json {
        selection,
        frame,
        event,
        zone: spec.time_zone()?,
    })
}

/// The metrics of a JSON payload: all its numbers, unless some are named.
fn selection(spec: &Spec<'_>) -> Result<Selection, Fault> {
    let mut selection = Selection::default();
    if spec.members().get("metrics").is_none() {
        let all = selection.add_metric("", "", Scale::ONE);
        all.map_err(|detail| spec.fault("metrics", detail))?;
    }
    for metric in metrics(spec)? {
        metric.only(&["name", "pointer", "scale", "add"])?;
        let at = metric.needed("pointer", pointer)?;
        let name = name(&metric, "name")?.unwrap_or_default();
        let added = selection.add_metric(at, name, scale(&metric)?);
        added.map_err(|detail| metric.fault("pointer", detail))?;
    }
    Ok(selection)
}

fn number(spec: &Spec<'_>) -> Result<Format, Fault> {
    let Some(metric) = spec.objects("metrics", 1)?.pop() else {
        return Ok(Format::Number("value".to_owned(), Scale::ONE));
    };
    metric.only(&["name", "scale", "add"])?;
    let name = name(&metric, "name")?.unwrap_or("value");
    Ok(Format::Number(name.to_owned(), scale(&metric)?))
}

fn fields(spec: &Spec<'_>) -> Result<Vec<FrameField>, Fault> {
    let metrics = metrics(spec)?;
    if metrics.is_empty() {
        let detail = "is required: each metric needs `name`, `offset` and `type`";
        return Err(spec.fault("metrics", detail));
    }
    metrics.iter().map(field).collect()
}

fn field(metric: &Spec<'_>) -> Result<FrameField, Fault> {
    metric.only(&[
        "name",
        "offset",
        "length",
        "type",
        "endianness",
        "scale",
        "add",
    ])?;
    // Data sheets write `Int16` and `UINT16`.
    let said = metric.needed("type", Spec::text)?;
    let known = TYPES
        .iter()
        .find(|(word, _)| said.eq_ignore_ascii_case(word));
    let known = known.map(|(_, meant)| *meant);
    let (number, usual) = known.map_or_else(
        || metric.needed("type", |spec, member| spec.choice(member, &TYPES)),
        Ok,
    )?;
    let length = metric.whole("length", 1..=8)?.unwrap_or(usual);
    let order = metric
        .choice("endianness", &ORDERS)?
        .unwrap_or(ByteOrder::Big);
    if number == NumberType::Float && length != usual {
        return Err(metric.fault("length", format!("a `{said}` has {usual} bytes")));
    }
    if order == ByteOrder::WordSwapped && length % 2 == 1 {
        return Err(metric.fault("endianness", "swapping words requires an even `length`"));
    }
    Ok(FrameField {
        name: metric.needed("name", name)?.to_owned(),
        offset: metric.needed("offset", |spec, member| spec.whole(member, 0..=OFFSET_MAX))?,
        length,
        number,
        order,
        scale: scale(metric)?,
    })
}

/// The items of `metrics`, of which no two have one name.
fn metrics<'a>(spec: &Spec<'a>) -> Result<Vec<Spec<'a>>, Fault> {
    let metrics = spec.objects("metrics", READINGS_MAX)?;
    let mut names = Vec::new();
    for metric in &metrics {
        let Some(name) = name(metric, "name")? else {
            continue;
        };
        if names.contains(&name) {
            return Err(metric.fault("name", format!("`{name}` is listed twice")));
        }
        names.push(name);
    }
    Ok(metrics)
}

fn name<'a>(spec: &Spec<'a>, member: &str) -> Result<Option<&'a str>, Fault> {
    match spec.text(member)? {
        Some(name) if !is_metric_name(name) => {
            Err(spec.fault(member, ReadingError::Name.to_string()))
        },
        name => Ok(name),
    }
}

/// The empty one is the whole payload.
fn pointer<'a>(spec: &Spec<'a>, member: &str) -> Result<Option<&'a str>, Fault> {
    match spec.members().get(member).and_then(Json::text) {
        Some("") => Ok(Some("")),
        Some(_) | None => spec.text(member),
    }
}

fn scale(metric: &Spec<'_>) -> Result<Scale, Fault> {
    let number = |member: &str, usual: f64| match metric.members().get(member) {
        None => Ok(usual),
        Some(Json::Number(number)) if number.as_f64().is_finite() => Ok(number.as_f64()),
        Some(_) => Err(metric.fault(member, "must be a number, like `0.01`")),
    };
    Ok(Scale::new(number("scale", 1.0)?, number("add", 0.0)?))
}
