//! `messages` of a profile.

use std::{collections::BTreeMap, sync::Arc};

use super::{object_template, parse_one_or_many, text_template, words};
use crate::{
    ids::Name,
    json::{Json, JsonObject},
    profiles::{
        command::CommandRule,
        message::{Condition, EventRule, MessageRule, PayloadKind, PresenceRule},
        pattern::TopicPattern,
        template::{Placeholders, TextTemplate},
    },
    resource::{InvalidField, Spec},
    streams::{self, BaseName, Decoder, Format},
    zone::Zone,
};

pub(crate) const RULES_MAX: usize = 64;

const FIELDS: [&str; 21] = [
    "description",
    "topics",
    "format",
    "when",
    "ignore",
    "device",
    "device_pointer",
    "time",
    "time_pointer",
    "time_zone",
    "presence",
    "shadow",
    "registration",
    "metrics",
    "metric_prefix",
    "frame_pointer",
    "base_name",
    "event",
    "answers",
    "failure",
    "restore",
];

/// The placeholders available once the device is known, in addition to topic captures.
const BUILT_IN_PLACEHOLDERS: [&str; 3] = ["device", "time", "seconds"];

/// The flag marks formats that contain only metrics.
const FORMATS: [(&str, (PayloadKind, bool)); 8] = [
    ("json", (PayloadKind::Json, false)),
    ("text", (PayloadKind::Any, false)),
    ("number", (PayloadKind::Any, true)),
    ("bytes", (PayloadKind::Any, true)),
    ("hex", (PayloadKind::Any, true)),
    ("base64", (PayloadKind::Any, true)),
    ("senml-json", (PayloadKind::Any, true)),
    ("senml-cbor", (PayloadKind::Any, true)),
];

const STATES: [(&str, bool); 2] = [("online", true), ("offline", false)];

pub(crate) fn read(
    profile: &Spec<'_>,
    commands: &BTreeMap<Name, CommandRule>,
) -> Result<Vec<MessageRule>, InvalidField> {
    let rules = profile.objects("messages", RULES_MAX)?;
    rules
        .iter()
        .map(|spec| rule(spec, profile, commands))
        .collect()
}

fn rule(
    spec: &Spec<'_>,
    profile: &Spec<'_>,
    commands: &BTreeMap<Name, CommandRule>,
) -> Result<MessageRule, InvalidField> {
    spec.deny_unknown_fields(&FIELDS)?;
    spec.text("description")?;
    let topics = parse_one_or_many(spec, "topics", TopicPattern::parse)?;
    if topics.is_empty() {
        return Err(spec.error("topics", "is required"));
    }

    let topic_placeholders = message_placeholders(&topics, &[]);
    let placeholders = &message_placeholders(&topics, &BUILT_IN_PLACEHOLDERS);
    let device = template_or_pointer(spec, "device", &topic_placeholders)?;
    if device.is_some() && topic_placeholders.names.iter().any(|name| name == "device") {
        return Err(spec.error("device", "applies only to topics without `{device}`"));
    }

    let format = spec.choice("format", &FORMATS)?;
    let (payload, is_metrics) = format.unwrap_or((PayloadKind::Json, false));
    let when_condition = spec
        .object("when")?
        .map(|when_condition| read_condition(&when_condition, &topic_placeholders));
    let event = spec
        .object("event")?
        .map(|event_spec| event(&event_spec, placeholders));
    let zone = spec
        .text("time_zone")?
        .map_or_else(|| profile.time_zone(), |_| spec.time_zone())?;

    Ok(MessageRule {
        is_ignored: is_ignored(spec)?,
        payload,
        condition: when_condition.transpose()?,
        device,
        time: template_or_pointer(spec, "time", &topic_placeholders)?,
        presence: presence(spec, placeholders)?,
        shadow: object_template(spec, "shadow", placeholders)?,
        registration: object_template(spec, "registration", placeholders)?,
        metrics: metrics(spec, is_metrics, &zone)?,
        zone,
        metric_prefix: text_template(spec, "metric_prefix", placeholders)?,
        event: event.transpose()?,
        response_keys: parse_one_or_many(spec, "answers", |text| {
            TextTemplate::parse(text, placeholders)
        })?,
        failure: text_template(spec, "failure", placeholders)?,
        restore: restore(spec, commands)?,
        topics,
    })
}

fn is_ignored(spec: &Spec<'_>) -> Result<bool, InvalidField> {
    let is_ignored = spec.flag("ignore")?;
    if is_ignored {
        spec.deny_unknown_fields(&["description", "topics", "when", "ignore"])?;
    }
    Ok(is_ignored)
}

/// Reads a template, or the equivalent JSON pointer of a stream: `time` or `time_pointer`.
fn template_or_pointer(
    spec: &Spec<'_>,
    field: &str,
    placeholders: &Placeholders,
) -> Result<Option<TextTemplate>, InvalidField> {
    let pointer_field = format!("{field}_pointer");
    match (
        text_template(spec, field, placeholders)?,
        spec.text(&pointer_field)?,
    ) {
        (template, None) => Ok(template),
        (None, Some(pointer)) if pointer.starts_with('/') => {
            Ok(Some(TextTemplate::pointer(pointer)))
        },
        (None, Some(_)) => {
            Err(spec.error(&pointer_field, "is not a JSON pointer, like `/meta/id`"))
        },
        (Some(_), Some(_)) => {
            Err(spec.error(&pointer_field, format!("cannot be used with `{field}`")))
        },
    }
}

fn message_placeholders(topics: &[TopicPattern], extra_names: &[&str]) -> Placeholders {
    let names = topics.iter().flat_map(TopicPattern::names);
    let mut names: Vec<_> = names.map(str::to_owned).collect();
    names.extend(extra_names.iter().map(|name| (*name).to_owned()));
    names.sort_unstable();
    names.dedup();
    Placeholders {
        names,
        has_payload: true,
    }
}

fn read_condition(spec: &Spec<'_>, placeholders: &Placeholders) -> Result<Condition, InvalidField> {
    spec.deny_unknown_fields(&["value", "is"])?;
    Ok(Condition {
        value: spec.required("value", |spec, field| {
            text_template(spec, field, placeholders)
        })?,
        accepted_values: words(spec, "is")?,
    })
}

fn presence(
    rule: &Spec<'_>,
    placeholders: &Placeholders,
) -> Result<Option<PresenceRule>, InvalidField> {
    if rule
        .fields()
        .get("presence")
        .and_then(Json::as_str)
        .is_some()
    {
        return Ok(Some(PresenceRule {
            value: None,
            online: Vec::new(),
            offline: Vec::new(),
            fallback: rule.choice("presence", &STATES)?,
        }));
    }

    let Some(spec) = rule.object("presence")? else {
        return Ok(None);
    };
    spec.deny_unknown_fields(&["value", "online", "offline", "otherwise"])?;
    let value = spec.required("value", |spec, field| {
        text_template(spec, field, placeholders)
    })?;
    let online = words(&spec, "online")?;
    let offline = words(&spec, "offline")?;
    if online.is_empty() && offline.is_empty() {
        return Err(spec.error(
            "online",
            "`online` or `offline` is required: the values that indicate that state",
        ));
    }

    Ok(Some(PresenceRule {
        value: Some(value),
        online,
        offline,
        fallback: spec.choice("otherwise", &STATES)?,
    }))
}

/// Parses the metric fields, which have the same meaning as in a stream.
fn metrics(
    spec: &Spec<'_>,
    is_metrics: bool,
    rule_zone: &Zone,
) -> Result<Option<Decoder>, InvalidField> {
    let field = |name: &str| Some((Arc::<str>::from(name), spec.fields().get(name)?.clone()));
    let format = field("format").filter(|_| is_metrics);
    let selectors = [
        format,
        field("metrics"),
        field("frame_pointer"),
        field("base_name"),
    ];
    if selectors.iter().all(Option::is_none) {
        return Ok(None);
    }

    let pointers = [field("time_pointer"), field("device_pointer")];
    let fields: JsonObject = selectors.into_iter().chain(pointers).flatten().collect();
    let mut format = streams::spec::format(&spec.with_fields(&fields))?;
    if matches!(
        format,
        Format::SenmlJson(BaseName::Device) | Format::SenmlCbor(BaseName::Device)
    ) {
        return Err(spec.error(
            "base_name",
            "must be `keep` or `drop`, because a message of a profile has one device",
        ));
    }

    if let Format::Json { zone, .. } = &mut format {
        zone.clone_from(rule_zone);
    }
    Ok(Some(Decoder(format)))
}

fn event(spec: &Spec<'_>, placeholders: &Placeholders) -> Result<EventRule, InvalidField> {
    spec.deny_unknown_fields(&["id", "unique", "kind", "phase", "confidence", "data"])?;
    let read_templates =
        |field| parse_one_or_many(spec, field, |text| TextTemplate::parse(text, placeholders));
    let is_stop = spec.choice("phase", &[("start", false), ("stop", true)])?;
    let rule = EventRule {
        id: read_templates("id")?,
        kind: read_templates("kind")?,
        unique: text_template(spec, "unique", placeholders)?,
        is_stop: is_stop.unwrap_or(false),
        confidence: text_template(spec, "confidence", placeholders)?,
        data: object_template(spec, "data", placeholders)?,
    };

    if rule.is_stop && rule.id.is_empty() {
        return Err(spec.error("id", "is required to identify the event that ends"));
    }
    Ok(rule)
}

fn restore(
    spec: &Spec<'_>,
    commands: &BTreeMap<Name, CommandRule>,
) -> Result<Vec<Name>, InvalidField> {
    parse_one_or_many(spec, "restore", |name| {
        let mut entries = commands.iter();
        let command = entries
            .find(|(command_name, rule)| command_name.as_str() == name && rule.desired.is_some());
        let unknown_command_message =
            || "must be a command of this profile that has `desired`".to_owned();
        command
            .map(|(name, _)| name.clone())
            .ok_or_else(unknown_command_message)
    })
}
