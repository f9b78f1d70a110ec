//! Stream resources and the built-in streams.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    decoder::{Decoder, Format},
    definition::{F2_SENSORS, HEARTBEATS, STREAM_PREFIX, Stream, TELEMETRY},
    frame::{ByteOrder, Encoding, FrameField, NumberType},
    json::Conversion,
    json::{Capture, EventKind, PointerTree},
    pattern::Pattern,
    report::{READINGS_MAX, ReadingError, is_metric_name},
    scale::Scale,
    senml::BaseName,
    states::{STATES_MAX, StatePolicy, StateSelection, StatesByType},
};
use crate::{
    ids::Name,
    json::{Json, JsonObject, apply_merge_patch, members},
    quota::SINKS_MAX,
    resource::{Catalog, InvalidField, Kind, ResourceRef, Spec},
};

/// Bounds the cost of matching every message against the topics of every stream.
pub(crate) const STREAMS_MAX: usize = 100;
const TOPICS_MAX: usize = 16;
const UNIT_BYTES_MAX: usize = 16;
/// The maximum payload size (MQTT 5.0, 2.1.4).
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

const FIELDS: [&str; 18] = [
    "description",
    "topics",
    "heartbeats",
    "basic_ingest",
    "format",
    "metrics",
    "metric_prefix",
    "states",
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

/// The only configurable fields of the controller stream. Controller metadata defines the rest.
const CONTROLLER_FIELDS: [&str; 5] = ["description", "units", "history", "sinks", "disabled"];

const JSON_ONLY_FIELDS: [&str; 5] = [
    "states",
    "event",
    "device_pointer",
    "time_pointer",
    "time_zone",
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum FormatName {
    Json,
    Number,
    Bytes,
    Encoded(Encoding),
    SenmlJson,
    SenmlCbor,
}

const FORMATS: [(&str, FormatName); 7] = [
    ("json", FormatName::Json),
    ("number", FormatName::Number),
    ("bytes", FormatName::Bytes),
    ("hex", FormatName::Encoded(Encoding::Hex)),
    ("base64", FormatName::Encoded(Encoding::Base64)),
    ("senml-json", FormatName::SenmlJson),
    ("senml-cbor", FormatName::SenmlCbor),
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
    /// Returns all streams, including built-in ones, in name order, followed by the streams of
    /// profiles.
    pub fn streams(&self) -> Vec<Stream> {
        let stored_names = self.list(Kind::Stream, None).map(|(name, _)| name.as_str());
        let mut names: Vec<_> = stored_names
            .chain([F2_SENSORS, HEARTBEATS, TELEMETRY])
            .collect();
        names.sort_unstable();
        names.dedup();
        let streams = names.into_iter().filter_map(|name| Name::parse(name).ok());
        let states_by_type = Arc::new(self.states_by_type());
        let streams = streams.filter_map(|name| self.stream_with_states(&name, &states_by_type));
        let profiles = self.profiles();
        let message_profiles = profiles
            .iter()
            .filter(|profile| !profile.messages.is_empty());
        streams
            .chain(message_profiles.map(|profile| profile.stream.clone()))
            .collect()
    }

    /// The units of metrics, by metric name. A metric has no unit if two streams or types disagree about it.
    pub fn units(&self) -> BTreeMap<String, Option<String>> {
        let mut by_metric = BTreeMap::new();
        let streams = self
            .list(Kind::Stream, None)
            .chain(self.list(Kind::Profile, None));
        let of_streams =
            streams.flat_map(|(_, stream)| units(&Spec::new(&stream.fields())).unwrap_or_default());
        let fields = self.telemetry_fields().flat_map(|(_, fields)| fields);
        let of_types = fields.filter_map(|field| Some((field.name, field.unit?)));

        for (metric, unit) in of_streams.chain(of_types) {
            let existing = by_metric
                .entry(metric)
                .or_insert_with(|| Some(unit.clone()));
            existing.take_if(|existing| *existing != unit);
        }
        by_metric
    }

    /// Returns a stream. Also returns `None` for a spec from a later release that this one cannot
    /// parse.
    pub fn stream(&self, name: &Name) -> Option<Stream> {
        self.stream_with_states(name, &Arc::new(self.states_by_type()))
    }

    fn stream_with_states(
        &self,
        name: &Name,
        states_by_type: &Arc<StatesByType>,
    ) -> Option<Stream> {
        let stored = self.get(Kind::Stream, name);
        let spec = stored.map_or_default(|stored| stored.fields());
        let mut stream = Stream::from_spec(name, &spec).ok()?;
        stream.states.by_type = Arc::clone(states_by_type);
        stream.decoder.select_states(stream.states.selection());
        Some(stream)
    }
}

pub(crate) fn units(spec: &Spec<'_>) -> Result<Vec<(String, String)>, InvalidField> {
    let Some(units) = spec.object("units")? else {
        return Ok(Vec::new());
    };

    let read_unit = |metric: &str| {
        let unit = units
            .text_up_to(metric, UNIT_BYTES_MAX)?
            .unwrap_or_default();
        Ok((metric.to_owned(), unit.to_owned()))
    };
    units
        .fields()
        .iter()
        .map(|(metric, _)| read_unit(metric))
        .collect()
}

pub(crate) fn check(name: &Name, spec: &Spec<'_>) -> Result<Vec<ResourceRef>, InvalidField> {
    if name.as_str().starts_with(STREAM_PREFIX) {
        let detail = format!("names that begin with `{STREAM_PREFIX}` are reserved for profiles");
        return Err(InvalidField::new("/name", detail));
    }

    Stream::from_spec(name, spec.fields())?;
    units(spec)?;

    let sink_ref = |name| ResourceRef {
        kind: Kind::Sink,
        name,
        pointer: spec.pointer("sinks"),
    };
    Ok(spec
        .names("sinks", SINKS_MAX)?
        .into_iter()
        .map(sink_ref)
        .collect())
}

impl Stream {
    pub fn from_spec(name: &Name, spec: &JsonObject) -> Result<Self, InvalidField> {
        let built_in = BUILT_IN
            .iter()
            .find(|(built_in_name, _)| *built_in_name == name.as_str());
        let mut built_in = built_in
            .and_then(|(_, spec)| members(spec).ok())
            .unwrap_or_default();
        if spec
            .get("format")
            .is_some_and(|format| format.as_str() != Some("json"))
        {
            drop(built_in.remove("time_pointer"));
        }
        let spec = apply_merge_patch(&built_in, spec);
        let spec = Spec::new(&spec);

        let is_f2 = name.as_str() == F2_SENSORS;
        spec.deny_unknown_fields(if is_f2 { &CONTROLLER_FIELDS } else { &FIELDS })?;
        spec.text("description")?;

        let mut stream = Self {
            name: name.as_str().into(),
            keeps_history: spec.fields().get("history").is_none() || spec.flag("history")?,
            is_disabled: spec.flag("disabled")?,
            sinks: spec
                .names("sinks", SINKS_MAX)?
                .into_iter()
                .map(String::from)
                .collect(),
            states: StatePolicy {
                of_stream: read_metric_names(&spec, "states", STATES_MAX)?,
                by_type: Arc::default(),
            },
            topics: topics(&spec)?,
            takes_heartbeats: spec.flag("heartbeats")?,
            takes_basic_ingest: spec.flag("basic_ingest")?,
            device_field: spec
                .fields()
                .get("device_pointer")
                .and_then(|pointer| pointer.as_str()?.rsplit('/').next())
                .unwrap_or("bn")
                .to_owned(),
            is_device_in_payload: spec.fields().get("device_pointer").is_some()
                || spec.choice("base_name", &BASE_NAMES)? == Some(BaseName::Device),
            decoder: Decoder(format(&spec)?),
        };

        stream.decoder.select_states(stream.states.selection());

        if !is_f2 {
            stream.check_sources(&spec)?;
        }
        Ok(stream)
    }

    fn check_sources(&self, spec: &Spec<'_>) -> Result<(), InvalidField> {
        let any_topic = |predicate: fn(&Pattern) -> bool| self.topics.iter().any(predicate);
        let is_json = matches!(self.decoder.0, Format::Json { .. });

        let (field, detail) =
            if self.topics.is_empty() && !self.takes_heartbeats && !self.takes_basic_ingest {
                (
                    "topics",
                    "is required, unless `heartbeats` or `basic_ingest` is true",
                )
            } else if self.is_device_in_payload && any_topic(Pattern::captures_device) {
                (
                    "topics",
                    "the payload names the device: write `+` instead of `{device}`",
                )
            } else if any_topic(Pattern::captures_metric)
                && !matches!(self.decoder.0, Format::Number(..))
            {
                (
                    "topics",
                    "`{metric}` requires the format `number`, or `metric_prefix`",
                )
            } else if self.takes_heartbeats && (self.is_device_in_payload || !is_json) {
                (
                    "heartbeats",
                    "requires a JSON format, and the device ID cannot come from the payload",
                )
            } else {
                return Ok(());
            };

        Err(spec.error(field, detail))
    }
}

fn topics(spec: &Spec<'_>) -> Result<Vec<Pattern>, InvalidField> {
    let topics = spec.list("topics", TOPICS_MAX)?.iter().enumerate();
    let prefix = spec.text("metric_prefix")?;
    if prefix.is_some() && (topics.len() == 0 || spec.flag("heartbeats")?) {
        return Err(spec.error("metric_prefix", "requires `topics`, without `heartbeats`"));
    }

    let parse_topic = |(index, topic): (usize, &Json)| {
        let invalid =
            |detail| InvalidField::new(format!("{}/{index}", spec.pointer("topics")), detail);
        let not_a_string =
            || "must be a string; in YAML it needs quotes if it begins with `{`".to_owned();
        let text = topic.as_str().ok_or_else(not_a_string).map_err(invalid)?;
        if text.starts_with("$aws/rules/") {
            let detail = "give the stream the name of the rule, set `basic_ingest: true`, and write only the topic after the rule name";
            return Err(invalid(detail.to_owned()));
        }
        Pattern::parse(text, prefix.unwrap_or_default()).map_err(invalid)
    };

    topics.map(parse_topic).collect()
}

pub(crate) fn format(spec: &Spec<'_>) -> Result<Format, InvalidField> {
    let format_name = spec.choice("format", &FORMATS)?.unwrap_or(FormatName::Json);
    let has_field = |field: &str| spec.fields().get(field).is_some();
    let reject_fields =
        |names: &[&str], detail: &str| match names.iter().find(|field| has_field(field)) {
            Some(field) => Err(spec.error(field, detail)),
            None => Ok(()),
        };

    let is_senml = matches!(format_name, FormatName::SenmlJson | FormatName::SenmlCbor);
    if is_senml {
        reject_fields(
            &["metrics"],
            "does not apply to SenML, whose records have names",
        )?;
    } else {
        reject_fields(&["base_name"], "applies only to SenML")?;
    }

    if !matches!(format_name, FormatName::Encoded(_)) {
        reject_fields(
            &["frame_pointer"],
            "applies only to the formats `hex` and `base64`",
        )?;
    }
    if format_name != FormatName::Json && !has_field("frame_pointer") {
        reject_fields(&JSON_ONLY_FIELDS, "applies only to JSON payloads")?;
    }

    let base_name = spec
        .choice("base_name", &BASE_NAMES)?
        .unwrap_or(BaseName::Keep);
    Ok(match format_name {
        FormatName::Json => document(spec, selection(spec)?, None)?,
        FormatName::Encoded(encoding) if has_field("frame_pointer") => document(
            spec,
            PointerTree::default(),
            Some((encoding, frame_fields(spec)?)),
        )?,
        FormatName::Encoded(encoding) => Format::Frame(Some(encoding), frame_fields(spec)?),
        FormatName::Bytes => Format::Frame(None, frame_fields(spec)?),
        FormatName::Number => number(spec)?,
        FormatName::SenmlJson => Format::SenmlJson(base_name),
        FormatName::SenmlCbor => Format::SenmlCbor(base_name),
    })
}

fn document(
    spec: &Spec<'_>,
    mut selection: PointerTree,
    frame: Option<(Encoding, Vec<FrameField>)>,
) -> Result<Format, InvalidField> {
    let mut capture = |spec: &Spec<'_>, field: &str, default: Option<&str>, capture| {
        let Some(pointer) = pointer(spec, field)?.or(default) else {
            return Ok(());
        };
        let result = selection.add_capture(pointer, capture);
        result.map_err(|detail| spec.error(field, detail))
    };
    capture(spec, "time_pointer", None, Capture::Time)?;
    capture(spec, "device_pointer", None, Capture::Device)?;
    capture(spec, "frame_pointer", None, Capture::Frame)?;

    let mut event = None;
    if let Some(event_spec) = spec.object("event")? {
        event_spec.deny_unknown_fields(&["kind", "kind_pointer", "data_pointer"])?;
        event = Some(
            match (
                name(&event_spec, "kind")?,
                pointer(&event_spec, "kind_pointer")?,
            ) {
                (Some(kind), None) => EventKind::Fixed(kind.to_owned()),
                (None, Some(_)) => EventKind::Captured,
                _ => return Err(spec.error("event", "requires either `kind` or `kind_pointer`")),
            },
        );
        capture(&event_spec, "kind_pointer", None, Capture::EventKind)?;
        capture(&event_spec, "data_pointer", Some(""), Capture::EventData)?;
    }

    Ok(Format::Json {
        selection,
        frame,
        event,
        zone: spec.time_zone()?,
        states: StateSelection::NONE,
    })
}

/// The metrics of a JSON payload: all its numbers, unless some are named.
fn selection(spec: &Spec<'_>) -> Result<PointerTree, InvalidField> {
    let mut selection = PointerTree::default();
    if spec.fields().get("metrics").is_none() {
        let conversion = Conversion {
            scale: Scale::IDENTITY,
            has_booleans: false,
        };
        let result = selection.add_metric("", "", conversion);
        result.map_err(|detail| spec.error("metrics", detail))?;
    }

    for metric in metrics(spec)? {
        metric.deny_unknown_fields(&["name", "pointer", "scale", "add", "booleans"])?;
        let path = metric.required("pointer", pointer)?;
        let name = name(&metric, "name")?.unwrap_or_default();
        let conversion = Conversion {
            scale: scale(&metric)?,
            has_booleans: metric.flag("booleans")?,
        };
        let result = selection.add_metric(path, name, conversion);
        result.map_err(|detail| metric.error("pointer", detail))?;
    }
    Ok(selection)
}

fn number(spec: &Spec<'_>) -> Result<Format, InvalidField> {
    let Some(metric) = spec.objects("metrics", 1)?.pop() else {
        return Ok(Format::Number("value".to_owned(), Scale::IDENTITY));
    };
    metric.deny_unknown_fields(&["name", "scale", "add"])?;
    let name = name(&metric, "name")?.unwrap_or("value");
    Ok(Format::Number(name.to_owned(), scale(&metric)?))
}

fn frame_fields(spec: &Spec<'_>) -> Result<Vec<FrameField>, InvalidField> {
    let metrics = metrics(spec)?;
    if metrics.is_empty() {
        let detail = "is required: each metric needs `name`, `offset` and `type`";
        return Err(spec.error("metrics", detail));
    }
    metrics.iter().map(field).collect()
}

fn field(metric: &Spec<'_>) -> Result<FrameField, InvalidField> {
    metric.deny_unknown_fields(&[
        "name",
        "offset",
        "length",
        "type",
        "endianness",
        "scale",
        "add",
    ])?;

    // Data sheets write `Int16` and `UINT16`.
    let type_name = metric.required("type", Spec::text)?;
    let entry = TYPES
        .iter()
        .find(|(keyword, _)| type_name.eq_ignore_ascii_case(keyword));
    let entry = entry.map(|(_, definition)| *definition);
    let (number_type, default_length) = entry.map_or_else(
        || metric.required("type", |spec, field| spec.choice(field, &TYPES)),
        Ok,
    )?;

    let length = metric.integer("length", 1..=8)?.unwrap_or(default_length);
    let order = metric
        .choice("endianness", &ORDERS)?
        .unwrap_or(ByteOrder::Big);
    if number_type == NumberType::Float && length != default_length {
        return Err(metric.error(
            "length",
            format!("a `{type_name}` has {default_length} bytes"),
        ));
    }
    if order == ByteOrder::WordSwapped && length % 2 == 1 {
        return Err(metric.error("endianness", "swapping words requires an even `length`"));
    }

    Ok(FrameField {
        name: metric.required("name", name)?.to_owned(),
        offset: metric.required("offset", |spec, field| spec.integer(field, 0..=OFFSET_MAX))?,
        length,
        number_type,
        order,
        scale: scale(metric)?,
    })
}

/// Reads `metrics` and rejects duplicate names.
fn metrics<'a>(spec: &Spec<'a>) -> Result<Vec<Spec<'a>>, InvalidField> {
    let metrics = spec.objects("metrics", READINGS_MAX)?;
    let mut names = Vec::new();
    for metric in &metrics {
        let Some(name) = name(metric, "name")? else {
            continue;
        };
        if names.contains(&name) {
            return Err(metric.error("name", format!("`{name}` is listed twice")));
        }
        names.push(name);
    }
    Ok(metrics)
}

fn name<'a>(spec: &Spec<'a>, field: &str) -> Result<Option<&'a str>, InvalidField> {
    match spec.text(field)? {
        Some(name) if !is_metric_name(name) => {
            Err(spec.error(field, ReadingError::Name.to_string()))
        },
        name => Ok(name),
    }
}

/// Reads a list of names of metrics or states.
pub(crate) fn read_metric_names(
    spec: &Spec<'_>,
    field: &str,
    limit: usize,
) -> Result<BTreeSet<String>, InvalidField> {
    let names = spec.list(field, limit)?.iter().map(|item| {
        let name = item.as_str().filter(|name| is_metric_name(name));
        name.map(str::to_owned)
            .ok_or_else(|| spec.error(field, ReadingError::Name.to_string()))
    });
    names.collect()
}

/// Reads a JSON pointer. The empty pointer means the whole payload.
fn pointer<'a>(spec: &Spec<'a>, field: &str) -> Result<Option<&'a str>, InvalidField> {
    match spec.fields().get(field).and_then(Json::as_str) {
        Some("") => Ok(Some("")),
        Some(_) | None => spec.text(field),
    }
}

fn scale(metric: &Spec<'_>) -> Result<Scale, InvalidField> {
    let number = |field: &str, default: f64| match metric.fields().get(field) {
        None => Ok(default),
        Some(Json::Number(number)) if number.as_f64().is_finite() => Ok(number.as_f64()),
        Some(_) => Err(metric.error(field, "must be a number, like `0.01`")),
    };
    Ok(Scale::new(number("scale", 1.0)?, number("add", 0.0)?))
}
