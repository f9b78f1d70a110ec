//! What a message of a device means.

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{
    Profile, Profiles, Template, TextTemplate, TopicPattern,
    template::{Scope, number},
};
use crate::{
    events::{Confidence, Data, Part},
    ids::{DeviceId, EventId, Name},
    json::{self, Json, JsonLimits, Members, shown},
    message::Message,
    streams::{self, Author, DecodeError, Decoded, Decoder, Readings, Report, Sample},
    time::Timestamp,
};

/// A larger time is in milliseconds.
const SECONDS_MAX: f64 = 1e11;
/// The end of the year 9999.
const MILLIS_MAX: f64 = 253_402_300_799_999.0;
/// The beginning of 2020. A clock that says less was never set.
const EARLIEST: Timestamp = Timestamp::from_millis(1_577_836_800_000);
/// No two time zones are further apart.
const AHEAD_MAX: Duration = Duration::from_hours(26);
/// Characters of an answer that are kept with its command.
const ANSWER_MAX: usize = 1024;

/// What payloads are, for templates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PayloadKind {
    /// An object or a list; anything else is a failure.
    Json,
    /// JSON if it is, else one text.
    Any,
}

/// Holds if a template has a value, and that is one of the words if there are any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Condition {
    pub(crate) value: TextTemplate,
    pub(crate) words: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PresenceRule {
    pub(crate) value: Option<TextTemplate>,
    pub(crate) online: Vec<String>,
    pub(crate) offline: Vec<String>,
    /// Whether the device is online if it says none of these.
    pub(crate) otherwise: Option<bool>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct EventRule {
    /// The first that has a value. With none at all each message is an event of its own.
    pub(crate) id: Vec<TextTemplate>,
    pub(crate) kind: Vec<TextTemplate>,
    /// With a value here no two events have the same message, so the same message again is a repetition.
    pub(crate) unique: Option<TextTemplate>,
    pub(crate) is_stop: bool,
    pub(crate) confidence: Option<TextTemplate>,
    pub(crate) data: Option<Template>,
}

/// One kind of message.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct MessageRule {
    pub(crate) topics: Vec<TopicPattern>,
    pub(crate) payload: PayloadKind,
    pub(crate) when: Option<Condition>,
    /// Names the device where no topic does.
    pub(crate) device: Option<TextTemplate>,
    pub(crate) time: Option<TextTemplate>,
    pub(crate) presence: Option<PresenceRule>,
    pub(crate) shadow: Option<Template>,
    pub(crate) registration: Option<Template>,
    pub(crate) metrics: Option<Decoder>,
    pub(crate) metric_prefix: Option<TextTemplate>,
    pub(crate) event: Option<EventRule>,
    pub(crate) answers: Vec<TextTemplate>,
    pub(crate) failure: Option<TextTemplate>,
    pub(crate) restore: Vec<Name>,
}

/// What a device says to a command. It travels between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// Which command: the oldest that waits for one of these.
    pub keys: Vec<String>,
    /// Why it failed, if it did.
    pub failure: Option<String>,
    /// The beginning of the payload.
    pub payload: String,
}

/// What a profile makes of a message.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Interpretation {
    /// Its device, its metrics, and the first thing that was wrong. Without a device all else is empty.
    pub decoded: Decoded,
    /// Whether it says that the device is online, or that it is not.
    pub presence: Option<bool>,
    /// What is reported in the classic shadow.
    pub shadow: Members,
    /// What is reported in the shadow `registration`, which the registry repeats.
    pub registration: Members,
    /// What happened.
    pub event: Option<Part>,
    /// What it says to a command.
    pub answer: Option<Answer>,
    /// The commands whose desired state is sent again.
    pub restore: Vec<Name>,
}

impl Interpretation {
    /// Whether anything of it is committed.
    pub fn is_durable(&self) -> bool {
        self.presence.is_some()
            || self.event.is_some()
            || self.answer.is_some()
            || !(self.shadow.is_empty() && self.registration.is_empty() && self.restore.is_empty())
    }

    fn note(&mut self, error: impl FnOnce() -> String) {
        let error = || DecodeError::Mapping(error());
        self.decoded.error.get_or_insert_with(error);
    }
}

impl Profiles {
    /// The profile that takes a message, and what it makes of it. What the cluster itself says is no device's word.
    pub fn interpret(
        &self,
        message: &Message,
        author: Author<'_>,
    ) -> Option<(&Arc<Profile>, Interpretation)> {
        if message.publisher.is_none() && matches!(author, Author::Unproven) {
            return None;
        }
        self.iter()
            .find_map(|profile| Some((profile, profile.interpret(message, author)?)))
    }
}

impl Profile {
    /// What a message means by the first rule that takes it; `None` if there is none.
    pub fn interpret(&self, message: &Message, author: Author<'_>) -> Option<Interpretation> {
        let mut read = None;
        for rule in &self.messages {
            let mut topics = rule.topics.iter();
            let Some(parts) = topics.find_map(|pattern| pattern.parts(&message.topic)) else {
                continue;
            };
            let (payload, flaw) = read.get_or_insert_with(|| payload_of(&message.payload));
            let mut mapping = Mapping {
                profile: self,
                rule,
                message,
                payload,
                names: self.names(&parts),
                meant: Interpretation::default(),
            };
            if rule
                .when
                .as_ref()
                .is_none_or(|when| when.holds(mapping.scope()))
            {
                let flaw = flaw
                    .as_deref()
                    .filter(|_| rule.payload == PayloadKind::Json);
                mapping.run(author, flaw);
                return Some(mapping.meant);
            }
        }
        None
    }

    /// The named parts of a topic, each by its usual word.
    fn names(&self, parts: &[(&str, &str)]) -> Members {
        let named = parts.iter().map(|(name, part)| {
            let aliases = self.aliases.get(name).and_then(Json::members);
            let usual = aliases.and_then(|aliases| aliases.get(part)).cloned();
            (Arc::from(*name), usual.unwrap_or_else(|| text(part)))
        });
        named.collect()
    }
}

fn text(text: &str) -> Json {
    Json::Text(text.into())
}

/// A payload as templates see it, and why it is no JSON document if it is none.
fn payload_of(bytes: &[u8]) -> (Json, Option<String>) {
    let said = match streams::payload_text(bytes) {
        Ok(said) => said,
        Err(error) => return (Json::Null, Some(error.to_string())),
    };
    let limits = JsonLimits {
        wide_numbers: true,
        repeated_keys: true,
        ..JsonLimits::default()
    };
    let said = streams::trimmed(&said);
    let read = json::read(said.as_bytes(), &limits).or_else(|error| {
        let repaired = streams::repair_json(said).ok_or(error)?;
        json::read(repaired.as_bytes(), &limits)
    });
    match read {
        Ok(document @ (Json::Object(_) | Json::Array(_))) => (document, None),
        Ok(value) => (value, Some("the payload is not a JSON object".to_owned())),
        Err(error) => (
            text(said),
            Some(format!("the payload is not JSON: {error}")),
        ),
    }
}

fn is_among(words: &[String], said: &str) -> bool {
    words
        .iter()
        .any(|word| word.eq_ignore_ascii_case(said.trim()))
}

/// Many devices say that all went well with an error of 0 or `false`.
fn is_failure(said: &str) -> bool {
    said != "false" && !said.parse::<f64>().is_ok_and(|code| code == 0.0)
}

impl Condition {
    fn holds(&self, scope: Scope<'_>) -> bool {
        if self.words.is_empty() {
            return self.value.value(scope).is_some();
        }
        let said = self.value.text(scope);
        said.is_some_and(|said| is_among(&self.words, &said))
    }
}

impl PresenceRule {
    fn judge(&self, scope: Scope<'_>) -> Option<bool> {
        match self.value.as_ref().and_then(|value| value.text(scope)) {
            Some(said) if is_among(&self.online, &said) => Some(true),
            Some(said) if is_among(&self.offline, &said) => Some(false),
            Some(_) | None => self.otherwise,
        }
    }
}

/// One rule at work on one message.
struct Mapping<'a> {
    profile: &'a Profile,
    rule: &'a MessageRule,
    message: &'a Message,
    payload: &'a Json,
    names: Members,
    meant: Interpretation,
}

impl Mapping<'_> {
    const fn scope(&self) -> Scope<'_> {
        Scope {
            names: &self.names,
            payload: self.payload,
        }
    }

    fn text(&self, template: Option<&TextTemplate>) -> Option<String> {
        template?.text(self.scope())
    }

    fn run(&mut self, author: Author<'_>, flaw: Option<&str>) {
        let device = match self.device(author) {
            Ok(device) => device,
            Err(why) => return self.meant.note(|| flaw.map_or(why, str::to_owned)),
        };
        self.meant.decoded.device = Some(device.clone());
        if let Some(flaw) = flaw {
            return self.meant.note(|| flaw.to_owned());
        }
        // A will was written when its device connected.
        let at = match author {
            Author::Unproven => self.message.received_at,
            Author::Client(_) | Author::Device(..) | Author::Trusted => self.time(),
        };
        self.names
            .insert("device", text(self.profile.naming.name(&device)));
        self.names.insert("time", text(&at.rfc3339()));
        self.names.insert("seconds", at.seconds().into());
        let rule = self.rule;
        self.meant.presence = rule
            .presence
            .as_ref()
            .and_then(|one| one.judge(self.scope()));
        self.meant.shadow = Template::members(rule.shadow.as_ref(), self.scope());
        self.meant.registration = Template::members(rule.registration.as_ref(), self.scope());
        self.meant.answer = self.answer();
        if self.meant.presence != Some(false) && !matches!(author, Author::Unproven) {
            self.meant.restore.clone_from(&rule.restore);
        }
        if let Some(event) = &rule.event {
            match self.event(event, at) {
                Ok(event) => self.meant.event = Some(event),
                Err(why) => self.meant.note(|| format!("the event is ignored: {why}")),
            }
        }
        if let Some(decoder) = &rule.metrics {
            self.measure(decoder, &device, at);
        }
    }

    /// A topic was judged by the publisher's policy; a payload can name anybody.
    fn device(&self, author: Author<'_>) -> Result<DeviceId, String> {
        let publisher = self.message.publisher.as_ref();
        if let Some(spelled) = self.names.get("device").and_then(Json::text) {
            return self.profile.naming.device(spelled);
        }
        let device = match &self.rule.device {
            None => streams::sender(None, publisher, author),
            Some(named) => {
                let spelled = named.text(self.scope());
                let device = spelled
                    .map(|name| self.profile.naming.device(&name))
                    .transpose()?;
                streams::named(device.as_ref().map(DeviceId::as_str), publisher, author)
            },
        };
        device.map_err(|error| error.to_string())
    }

    fn time(&mut self) -> Timestamp {
        let arrival = self.message.received_at;
        let Some(said) = self.text(self.rule.time.as_ref()) else {
            return arrival;
        };
        let at = time_of(said.trim()).unwrap_or_else(|| {
            self.meant.note(|| {
                format!(
                    "`{}` is not a time in seconds, milliseconds or ISO 8601: the time of arrival is used",
                    shown(&said)
                )
            });
            arrival
        });
        if at < EARLIEST || at.since(arrival) > AHEAD_MAX {
            arrival
        } else {
            at
        }
    }

    fn answer(&self) -> Option<Answer> {
        let cut = |text: &str| text.chars().take(ANSWER_MAX).collect::<String>();
        let failure = self.text(self.rule.failure.as_ref());
        let keys = self
            .rule
            .answers
            .iter()
            .filter_map(|key| key.text(self.scope()));
        let keys: Vec<_> = keys.map(|key| cut(&key)).collect();
        (!keys.is_empty()).then(|| Answer {
            keys,
            failure: failure.filter(|said| is_failure(said)).as_deref().map(cut),
            payload: cut(&String::from_utf8_lossy(&self.message.payload)),
        })
    }

    fn event(&self, rule: &EventRule, at: Timestamp) -> Result<Part, String> {
        let first = |all: &[TextTemplate]| all.iter().find_map(|one| one.text(self.scope()));
        if self.rule.payload == PayloadKind::Json && self.payload.members().is_none() {
            return Err("the payload is not a JSON object".to_owned());
        }
        let id = if rule.id.is_empty() {
            self.own_id(rule)
        } else {
            first(&rule.id).ok_or("the message has no event ID")?
        };
        let confidence = self.text(rule.confidence.as_ref());
        let confidence = confidence.and_then(|said| said.trim().parse::<f64>().ok());
        let data = Value::from(Json::Object(Template::members(
            rule.data.as_ref(),
            self.scope(),
        )));
        let part = Part {
            kind: first(&rule.kind),
            at: (!rule.is_stop).then_some(at),
            ended_at: rule.is_stop.then_some(at),
            confidence: confidence.and_then(Confidence::new),
            // That something happened is worth more than its details.
            data: data
                .as_object()
                .and_then(|data| Data::of(data).ok())
                .unwrap_or_default(),
            ..Part::new(EventId::parse(&id).map_err(|error| error.to_string())?)
        };
        part.check()
            .map(|()| part)
            .map_err(|error| error.to_string())
    }

    /// For an event that its device does not name. It is the same when the broker tries this message again.
    fn own_id(&self, rule: &EventRule) -> String {
        let Message { topic, payload, .. } = self.message;
        let hash = xxh3_64_with_seed(payload, xxh3_64(topic.as_bytes()));
        match self.text(rule.unique.as_ref()) {
            Some(_) => format!("{hash:016x}"),
            None => format!(
                "{:011x}-{:08x}",
                self.message.received_at.millis(),
                hash >> 32
            ),
        }
    }

    fn measure(&mut self, decoder: &Decoder, device: &DeviceId, at: Timestamp) {
        let (payload, now) = (&self.message.payload, self.message.received_at);
        // A value from a clock that is far off would stay the latest, or never become it.
        let at = streams::plausible(at, now).unwrap_or(now);
        let prefix = self.text(self.rule.metric_prefix.as_ref());
        let metric = self.names.get("metric").and_then(Json::text);
        let (mut reports, mut flaw) = (Vec::new(), None);
        let mut take = |sample: Sample<'_>| match prefixed(sample.readings, prefix.as_deref()) {
            Ok(readings) if readings.is_empty() => {},
            Ok(readings) => reports.push(Report {
                device: device.clone(),
                stream: Arc::clone(&self.profile.stream.name),
                at: sample.at.unwrap_or(at),
                received_at: now,
                readings,
                event: None,
            }),
            Err(why) => flaw = Some(why),
        };
        let error = decoder.decode(payload, metric, now, &mut take);
        let so_far = &mut self.meant.decoded;
        so_far.error = so_far.error.take().or(error).or(flaw);
        so_far.reports = reports;
    }
}

fn prefixed(readings: Readings, prefix: Option<&str>) -> Result<Readings, DecodeError> {
    let Some(prefix) = prefix else {
        return Ok(readings);
    };
    let mut named = Readings::default();
    for (name, value) in readings.iter() {
        let pushed = named.push(&format!("{prefix}.{name}"), value);
        pushed.map_err(|cause| DecodeError::Mapping(cause.to_string()))?;
    }
    Ok(named)
}

/// A time in seconds, milliseconds or ISO 8601.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the range is checked"
)]
fn time_of(said: &str) -> Option<Timestamp> {
    let Some(Json::Number(number)) = number(said) else {
        return Timestamp::parse_lenient(said);
    };
    let number = number.as_f64();
    let millis = if number > SECONDS_MAX {
        number
    } else {
        number * 1000.0
    };
    (1.0..=MILLIS_MAX)
        .contains(&millis)
        .then(|| Timestamp::from_millis(millis.round() as u64))
}
