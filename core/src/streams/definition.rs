//! Which messages a stream takes, and whose they are.

use std::sync::Arc;

use super::{DecodeError, Decoder, Pattern, Report, Sample, error::Flaw, pattern::Levels};
use crate::{
    ids::{ClientId, DeviceId},
    json::shown,
    message::Message,
    policy::Compiled,
};

/// The stream that is there without a resource, for `umbel/devices/{id}/telemetry`.
pub const TELEMETRY: &str = "telemetry";
/// The one for what devices say with their heartbeats over HTTP.
pub const HEARTBEATS: &str = "heartbeats";
/// The one for frames of the sensors of F2 controllers. It takes no message by itself: `controller::decode` needs stored rows.
pub const F2_SENSORS: &str = "f2-sensors";

/// A stream as it is run.
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::struct_excessive_bools, reason = "switches of the spec")]
pub struct Stream {
    /// Its name.
    pub name: Arc<str>,
    /// Whether its reports go to history.
    pub keeps_history: bool,
    /// Whether it takes no message at all.
    pub is_disabled: bool,
    /// Sinks that get its messages, beside those that ask for them.
    pub sinks: Vec<String>,
    pub(crate) topics: Vec<Pattern>,
    pub(crate) takes_heartbeats: bool,
    pub(crate) takes_basic_ingest: bool,
    /// Whether the payload names the device, and nothing else does.
    pub(crate) is_device_in_payload: bool,
    pub(crate) decoder: Decoder,
}

/// Who stands behind a message. It decides for which devices a payload may speak: a topic is judged before it gets here.
#[derive(Clone, Copy)]
pub enum Author<'a> {
    /// The message's publisher, with this policy.
    Client(&'a Compiled),
    /// A device that came over HTTPS, with its policy.
    Device(&'a DeviceId, &'a Compiled),
    /// An operator, or a bridge that one set up: it speaks for every device.
    Trusted,
    /// A will or a message of the cluster, whose words may be any device's: it speaks for its publisher at most.
    Unproven,
}

/// What a stream made of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decoded {
    /// The device that it is about, or the first of them.
    pub device: Option<DeviceId>,
    /// What could be read.
    pub reports: Vec<Report>,
    /// The first thing that was wrong. There may be reports all the same.
    pub error: Option<DecodeError>,
}

/// The rule of a topic of AWS's basic ingest, `$aws/rules/{rule}/{topic}`, and the topic behind it.
pub fn basic_ingest(topic: &str) -> Option<(&str, &str)> {
    let rest = topic.strip_prefix("$aws/rules/")?;
    Some(rest.split_once('/').unwrap_or((rest, "")))
}

impl Stream {
    /// Whether `$aws/rules/{rule}/…` is for this stream.
    pub fn is_rule(&self, rule: &str) -> bool {
        self.takes_basic_ingest && *self.name == *rule
    }

    /// Whether it decodes what devices say with their heartbeats.
    pub const fn takes_heartbeats(&self) -> bool {
        self.takes_heartbeats
    }

    /// A topic for each way in which a device reaches it.
    pub fn example_topics(&self, device: &str) -> Vec<String> {
        let mut topics: Vec<_> = self.topics.iter().map(|one| one.example(device)).collect();
        if self.takes_basic_ingest {
            let behind = topics.first().map_or("any", String::as_str);
            topics.push(format!("$aws/rules/{}/{behind}", self.name));
        }
        if self.takes_heartbeats {
            topics.push(format!("umbel/devices/{device}/heartbeat"));
        }
        topics
    }

    /// Decodes a message; `None` if its topic is not one of this stream's.
    pub fn take(&self, message: &Message, author: Author<'_>) -> Option<Decoded> {
        let levels = self.levels(&message.topic)?;
        Some(self.decode(message, levels, author, false))
    }

    /// Decodes what a device said with a heartbeat. One without numbers is a report, too: history counts them.
    pub fn take_heartbeat(&self, device: &DeviceId, message: &Message) -> Decoded {
        let levels = Levels {
            device: Some(device.as_str()),
            metric: None,
        };
        self.decode(message, levels, Author::Unproven, true)
    }

    fn levels<'a>(&self, topic: &'a str) -> Option<Levels<'a>> {
        let topic = match basic_ingest(topic) {
            Some((rule, _)) if !self.is_rule(rule) => return None,
            Some(_) if self.topics.is_empty() => return Some(Levels::default()),
            Some((_, topic)) => topic,
            None => topic,
        };
        self.topics.iter().find_map(|pattern| pattern.levels(topic))
    }

    fn decode(
        &self,
        message: &Message,
        levels: Levels<'_>,
        author: Author<'_>,
        keeps_empty: bool,
    ) -> Decoded {
        let publisher = message.publisher.as_ref();
        let sender = (!self.is_device_in_payload).then(|| sender(levels.device, publisher, author));
        let (mut reports, mut flaw) = (Vec::new(), Flaw::default());
        let mut take = |sample: Sample<'_>| {
            if sample.readings.is_empty() && sample.event.is_none() && !keeps_empty {
                return;
            }
            let named = || named(sample.device.as_deref(), publisher, author);
            match sender.clone().unwrap_or_else(named) {
                Ok(device) => reports.push(Report {
                    device,
                    stream: Arc::clone(&self.name),
                    at: sample.at.unwrap_or(message.received_at),
                    received_at: message.received_at,
                    readings: sample.readings,
                    event: sample.event,
                }),
                Err(error) => flaw.note(|| error),
            }
        };
        let (payload, now) = (&message.payload, message.received_at);
        let error = self.decoder.decode(payload, levels.metric, now, &mut take);
        let empty = reports.is_empty().then_some(DecodeError::Empty);
        let first = || Some(reports.first()?.device.clone());
        Decoded {
            device: sender.and_then(Result::ok).or_else(first),
            error: flaw.0.or(error).or(empty),
            reports,
        }
    }
}

/// The device that the topic names, or else the one that published.
pub(crate) fn sender(
    level: Option<&str>,
    publisher: Option<&ClientId>,
    author: Author<'_>,
) -> Result<DeviceId, DecodeError> {
    match (level, author, publisher) {
        (Some(name), ..) => device(name, publisher),
        (None, Author::Device(device, _), _) => Ok(device.clone()),
        (None, _, Some(client)) => device(client.as_str(), publisher),
        (None, _, None) => Err(DecodeError::NoDevice(
            "the stream's topic has no `{device}`, and no client published the message",
        )),
    }
}

/// The device that a payload names, if the author may speak for it.
pub(crate) fn named(
    name: Option<&str>,
    publisher: Option<&ClientId>,
    author: Author<'_>,
) -> Result<DeviceId, DecodeError> {
    let missing = DecodeError::NoDevice("the payload lacks the field that identifies the device");
    let device = device(name.ok_or(missing)?, publisher)?;
    let is_publisher = publisher.is_some_and(|client| client.as_str() == device.as_str());
    let allows =
        |policy: &Compiled| policy.may_publish(&format!("umbel/devices/{device}/telemetry"), false);
    let may = match author {
        Author::Client(policy) => is_publisher || allows(policy),
        Author::Device(itself, policy) => *itself == device || allows(policy),
        Author::Trusted => true,
        Author::Unproven => is_publisher,
    };
    if may {
        Ok(device)
    } else {
        Err(DecodeError::NotAuthorized(device))
    }
}

/// Mostly it is the publisher, whose name is allocated already.
fn device(name: &str, publisher: Option<&ClientId>) -> Result<DeviceId, DecodeError> {
    let device = match publisher.filter(|client| client.as_str() == name) {
        Some(client) => client.as_device(),
        None => DeviceId::parse(name).ok(),
    };
    device.ok_or_else(|| DecodeError::DeviceId(shown(name)))
}
/// With the name of a profile behind it, this names the stream of its metrics.
pub const STREAM_PREFIX: &str = "profile:";
