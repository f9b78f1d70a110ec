//! Matches messages to a stream and attributes them to devices.

use std::sync::{Arc, LazyLock};

use super::{
    DecodeError, Decoder, FixedFields, Pattern, Provenance, Publisher, Readings, Report, Sample,
    StatePolicy, StateSelection, error::FirstError, pattern::TopicCaptures, prefix_readings,
};
use crate::{
    extensions::Extensions,
    ids::{ClientId, DeviceId, Name},
    json::{JsonObject, truncate_for_display},
    message::Message,
    policy::Compiled,
    time::Timestamp,
};

/// The built-in stream for `umbel/devices/{id}/telemetry`.
pub const TELEMETRY: &str = "telemetry";
/// The built-in stream for the payloads of HTTP heartbeats.
pub const HEARTBEATS: &str = "heartbeats";
/// The built-in stream for sensor frames of F2 controllers. It matches no message itself, because
/// `controller::decode` needs stored rows.
pub const F2_SENSORS: &str = "f2-sensors";

/// The runtime form of a stream.
#[derive(Clone, Debug, PartialEq)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent flags from the spec"
)]
pub struct Stream {
    pub name: Arc<str>,
    /// Whether reports are written to history.
    pub keeps_history: bool,
    /// A disabled stream processes no messages.
    pub is_disabled: bool,
    /// Sinks that receive the stream's messages, in addition to sinks that list the stream.
    pub sinks: Vec<String>,
    pub states: StatePolicy,
    pub(crate) topics: Vec<Pattern>,
    pub(crate) takes_heartbeats: bool,
    pub(crate) takes_basic_ingest: bool,
    /// Whether the device is identified only by the payload.
    pub(crate) is_device_in_payload: bool,
    /// The name of the payload field that identifies the device.
    pub(crate) device_field: String,
    pub(crate) decoder: Decoder,
}

/// The principal behind a message. Determines which devices the payload may report for. The topic
/// has already been authorized.
#[derive(Clone, Copy)]
pub enum Author<'a> {
    /// The message's publisher, with this policy.
    Client(&'a Compiled),
    /// A device that connected over HTTPS, with its policy.
    Device(&'a DeviceId, &'a Compiled),
    /// An operator or an operator-configured bridge. May report for any device.
    Trusted,
    /// A will or a cluster-generated message, whose content may come from any device. May report
    /// only for its publisher.
    Unverified,
    /// A rule. May report for the devices that its author fixed, and for those of the publisher.
    Rule(&'a Publisher<'a>, &'a Provenance),
}

/// The result of decoding a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decoded {
    /// The device that the message is about, or the first of several.
    pub device: Option<DeviceId>,
    pub reports: Vec<Report>,
    /// The first error. Decoding may still have produced reports.
    pub error: Option<DecodeError>,
}

/// Splits an AWS Basic Ingest topic, `$aws/rules/{rule}/{topic}`, into rule and topic.
pub fn parse_basic_ingest(topic: &str) -> Option<(&str, &str)> {
    let rest = topic.strip_prefix("$aws/rules/")?;
    Some(rest.split_once('/').unwrap_or((rest, "")))
}

/// Returns the earliest timestamp in a message of the built-in stream [`TELEMETRY`], also of a sample without metrics.
pub fn earliest_timestamp(message: &Message) -> Option<Timestamp> {
    static STREAM: LazyLock<Option<Stream>> = LazyLock::new(|| {
        Stream::from_spec(&Name::parse(TELEMETRY).ok()?, &JsonObject::default()).ok()
    });
    let stream = STREAM.as_ref()?;
    stream.match_topic(&message.topic)?;

    let mut times = Vec::new();
    let mut on_sample = |sample: Sample<'_>| times.extend(sample.at);
    let now = message.received_at;
    stream
        .decoder
        .decode(&message.payload, None, now, &mut on_sample);
    times.into_iter().min()
}

impl Stream {
    /// Whether `$aws/rules/{rule}/…` is for this stream.
    pub fn is_rule(&self, rule: &str) -> bool {
        self.takes_basic_ingest && *self.name == *rule
    }

    /// Whether the stream decodes heartbeat payloads.
    pub const fn accepts_heartbeats(&self) -> bool {
        self.takes_heartbeats
    }

    /// An example topic for each way a device can publish to the stream.
    pub fn example_topics(&self, device: &str) -> Vec<String> {
        let mut topics: Vec<_> = self
            .topics
            .iter()
            .map(|pattern| pattern.example(device))
            .collect();
        if self.takes_basic_ingest {
            let suffix = topics.first().map_or("any", String::as_str);
            topics.push(format!("$aws/rules/{}/{suffix}", self.name));
        }
        if self.takes_heartbeats {
            topics.push(format!("umbel/devices/{device}/heartbeat"));
        }
        topics
    }

    /// Decodes a message; `None` if its topic is not one of this stream's.
    pub fn decode_message(&self, message: &Message, author: Author<'_>) -> Option<Decoded> {
        let captures = self.match_topic(&message.topic)?;
        Some(self.decode(message, &captures, author, false))
    }

    /// Decodes a heartbeat payload. A heartbeat without metrics still produces a report, because
    /// history counts heartbeats.
    pub fn decode_heartbeat(&self, device: &DeviceId, message: &Message) -> Decoded {
        let captures = TopicCaptures {
            device: Some(device.as_str()),
            ..TopicCaptures::default()
        };
        self.decode(message, &captures, Author::Unverified, true)
    }

    pub(crate) fn match_topic<'a>(&self, topic: &'a str) -> Option<TopicCaptures<'a>> {
        let topic = match parse_basic_ingest(topic) {
            Some((rule, _)) if !self.is_rule(rule) => return None,
            Some(_) if self.topics.is_empty() => return Some(TopicCaptures::default()),
            Some((_, topic)) => topic,
            None => topic,
        };
        self.topics
            .iter()
            .find_map(|pattern| pattern.captures(topic))
    }

    fn decode(
        &self,
        message: &Message,
        captures: &TopicCaptures<'_>,
        author: Author<'_>,
        keeps_empty: bool,
    ) -> Decoded {
        let publisher = message.publisher.as_ref();
        let sender = (!self.is_device_in_payload).then(|| {
            let device = resolve_sender(captures.device, publisher, author)?;
            authorize_topic_device(&device, device.as_str(), &message.topic, author)?;
            Ok(device)
        });

        let mut reports = Vec::new();
        let mut first_error = FirstError::default();
        let mut on_sample = |mut sample: Sample<'_>| {
            if let Some((states, prefix)) = sample
                .states
                .as_mut()
                .zip(captures.metric_prefix.as_deref())
            {
                states.add_prefix(prefix);
            }
            let states = sample.states.filter(|states| !states.values.is_empty());
            if sample.readings.is_empty()
                && sample.event.is_none()
                && states.is_none()
                && !keeps_empty
            {
                return;
            }

            let name = sample.device.as_deref();
            let is_fixed = |fields: &FixedFields| {
                // A SenML base name can end with a separator.
                let mut values = fields.values(&self.device_field);
                values.any(|value| {
                    name == Some(value) || name == Some(value.trim_end_matches([':', '/']))
                })
            };
            let payload_device = || resolve_payload_device(name, publisher, author, is_fixed);

            let readings = prefix_readings(sample.readings, captures.metric_prefix.as_deref());
            match (sender.clone().unwrap_or_else(payload_device), readings) {
                (Ok(device), Ok(readings)) => reports.push(Report {
                    device,
                    stream: Arc::clone(&self.name),
                    at: sample.at.unwrap_or(message.received_at),
                    received_at: message.received_at,
                    readings,
                    event: sample.event,
                    states,
                    extensions: Extensions::NONE,
                }),
                (Err(error), _) | (_, Err(error)) => first_error.record(|| error),
            }
        };

        let payload = &message.payload;
        let now = message.received_at;
        let error = self
            .decoder
            .decode(payload, captures.metric, now, &mut on_sample);
        let empty_error = reports.is_empty().then_some(DecodeError::Empty);
        let first_device = || Some(reports.first()?.device.clone());
        Decoded {
            device: sender.and_then(Result::ok).or_else(first_device),
            error: first_error.0.or(error).or(empty_error),
            reports,
        }
    }
}

/// A copy of a stream that finds the booleans and short texts in a message that are not metrics.
#[derive(Clone, Debug)]
pub struct FieldSampler(Stream);

impl FieldSampler {
    /// `decode` decodes the message with the given stream. Returns its first report that has such fields, as a sample.
    pub fn sample(&self, decode: impl FnOnce(&Stream) -> Option<Decoded>) -> Option<Report> {
        decode(&self.0)?.reports.into_iter().find_map(|report| {
            let mut states = report.states?;
            states.is_sample = true;
            states
                .values
                .retain(|(name, _)| report.readings.get(name).is_none());
            (!states.values.is_empty()).then(|| Report {
                readings: Readings::default(),
                event: None,
                states: Some(states),
                ..report
            })
        })
    }
}

impl From<&Stream> for FieldSampler {
    fn from(stream: &Stream) -> Self {
        let mut stream = stream.clone();
        stream.decoder.select_states(StateSelection::All);
        Self(stream)
    }
}

/// The device in the topic, falling back to the publisher.
pub(crate) fn resolve_sender(
    topic_device: Option<&str>,
    publisher: Option<&ClientId>,
    author: Author<'_>,
) -> Result<DeviceId, DecodeError> {
    match (topic_device, author, publisher) {
        (Some(name), ..) => parse_device_id(name, publisher),
        (None, Author::Device(device, _), _) => Ok(device.clone()),
        (None, _, Some(client)) => parse_device_id(client.as_str(), publisher),
        (None, _, None) => Err(DecodeError::NoDevice(
            "the stream's topic has no `{device}`, and no client published the message",
        )),
    }
}

/// Checks a device that the topic spells as `name`. A rule may have taken it from a payload.
pub(crate) fn authorize_topic_device(
    device: &DeviceId,
    name: &str,
    topic: &str,
    author: Author<'_>,
) -> Result<(), DecodeError> {
    if let Author::Rule(publisher, provenance) = author
        && name
            .split('/')
            .any(|level| provenance.is_from_payload(topic, level))
        && !publisher.may_address(device.as_str(), topic)
        && !publisher.may_report_for(device)
    {
        return Err(DecodeError::NotAuthorized(device.clone()));
    }
    Ok(())
}

/// The device in the payload, if the author may report for it. `is_fixed` returns whether a rule
/// fixed the fields that name it.
pub(crate) fn resolve_payload_device(
    name: Option<&str>,
    publisher: Option<&ClientId>,
    author: Author<'_>,
    is_fixed: impl FnOnce(&FixedFields) -> bool,
) -> Result<DeviceId, DecodeError> {
    let missing_field_error =
        DecodeError::NoDevice("the payload lacks the field that identifies the device");
    let device = parse_device_id(name.ok_or(missing_field_error)?, publisher)?;

    let is_publisher = publisher.is_some_and(|client| client.as_str() == device.as_str());
    let allows_telemetry =
        |policy: &Compiled| policy.may_publish(&format!("umbel/devices/{device}/telemetry"), false);
    let is_authorized = match author {
        Author::Client(policy) => is_publisher || allows_telemetry(policy),
        Author::Device(own_id, policy) => *own_id == device || allows_telemetry(policy),
        Author::Trusted => true,
        Author::Unverified => is_publisher,
        Author::Rule(original, provenance) => {
            is_fixed(&provenance.fixed_fields) || original.may_report_for(&device)
        },
    };

    if is_authorized {
        Ok(device)
    } else {
        Err(DecodeError::NotAuthorized(device))
    }
}

/// Parses a device ID, reusing the publisher's allocation in the common case that they are equal.
fn parse_device_id(name: &str, publisher: Option<&ClientId>) -> Result<DeviceId, DecodeError> {
    let device = match publisher.filter(|client| client.as_str() == name) {
        Some(client) => client.as_device(),
        None => DeviceId::parse(name).ok(),
    };
    device.ok_or_else(|| DecodeError::DeviceId(truncate_for_display(name)))
}
/// The prefix of a profile's stream name.
pub const STREAM_PREFIX: &str = "profile:";
