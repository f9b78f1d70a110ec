//! Queue items and entries.

use std::time::SystemTime;

use serde::Serialize;
use serde_json::Value;

use crate::{Error, Result, address::check_name, clock, folder::Object};

/// Limits of the server's event store: the request size less room for the envelope, and the size of an event's `data`.
const EVENT_BYTES_MAX: usize = (3 << 20) - 1024;
const DATA_BYTES_MAX: usize = 8 << 10;
const ID_BYTES_MAX: usize = 128;
/// An item must fit in the memory of a small device, regardless of the server's limits.
pub(crate) const ITEM_BYTES_MAX: usize = 32 << 20;
/// The top-level fields of an event, other than `data`.
const EVENT_FIELDS: [&str; 7] = [
    "id",
    "kind",
    "at",
    "ended_at",
    "person",
    "confidence",
    "attachments",
];

/// The kind of an item, which determines how it is delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Kind {
    /// An event, sent to the event store over HTTPS.
    Event,
    /// Metrics, sent over MQTT.
    Telemetry,
    /// An update of a shadow's `reported` section.
    Report,
    /// Any MQTT message.
    Message,
}

/// An item to send, validated as far as possible on the device.
#[derive(Clone, Debug)]
pub struct Item {
    pub(super) kind: Kind,
    pub(super) id: Option<String>,
    pub(super) topic: Option<String>,
    pub(super) payload: Vec<u8>,
}

/// An item in the queue.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Entry {
    /// The ID that [`Queue::push`](crate::Queue::push) returned.
    pub id: String,
    /// The kind of item.
    pub kind: Kind,
    /// The topic of a message, or the shadow name of a report.
    pub topic: Option<String>,
    /// The payload to send. It includes the ID and timestamp of an event, or the timestamp of telemetry.
    pub payload: Vec<u8>,
    /// When it was queued.
    pub queued_at: SystemTime,
    pub(super) position: i64,
}

/// An item that the server rejected permanently.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct DeadLetter {
    /// The item.
    pub entry: Entry,
    /// The reason for the rejection.
    pub reason: String,
}

impl Item {
    /// Creates an event from an object with any of `id`, `kind`, `at`, `ended_at`, `person`, `confidence`, `data` and
    /// `attachments`.
    ///
    /// Other fields are moved into `data`, which is limited to 8 KiB. The queue adds `id` and `at` if they are missing. The
    /// server deduplicates events by ID.
    ///
    /// ```
    /// use serde_json::json;
    /// use umbel_edge::Item;
    ///
    /// assert!(Item::event(json!({"kind": "door_opened", "door": 3})).is_ok());
    /// assert!(Item::event(json!("door opened")).is_err());
    /// ```
    pub fn event(event: Value) -> Result<Self> {
        let invalid = |reason: &str| Error::invalid("the event", reason);
        let mut fields = object("the event", event)?;
        let mut data = match fields.remove("data") {
            None | Some(Value::Null) => Object::new(),
            Some(data) => object("`data` of the event", data)?,
        };

        let mut event = Object::new();
        for (name, value) in fields {
            if !EVENT_FIELDS.contains(&name.as_str()) {
                if data.get(&name).is_some_and(|existing| *existing != value) {
                    return Err(invalid(&format!(
                        "`{name}` is both in `data` and beside it"
                    )));
                }
                data.insert(name, value);
            } else if !value.is_null() {
                if let Some(rule) = broken_rule(&name, &value) {
                    return Err(invalid(&format!("`{name}` must be {rule}")));
                }
                event.insert(name, value);
            }
        }

        let id = match event.remove("id") {
            None => None,
            Some(Value::String(id)) if is_valid_id(&id) => Some(id),
            Some(Value::Number(id)) => Some(id.to_string()),
            Some(_) => return Err(invalid("`id` must be one line of 1 to 128 bytes")),
        };

        let data = Value::Object(data);
        if data.to_string().len() > DATA_BYTES_MAX {
            return Err(invalid(
                "its data has more than 8 KiB; send large data as `attachments`",
            ));
        }
        event.insert("data".to_owned(), data);

        let item = Self::json(Kind::Event, None, event)?;
        if item.payload.len() > EVENT_BYTES_MAX {
            return Err(invalid("it has more than 3 MiB"));
        }
        Ok(Self { id, ..item })
    }

    /// Creates telemetry from an object in which each number is a metric. The queue adds `timestamp` if it is missing.
    pub fn telemetry(metrics: Value) -> Result<Self> {
        Self::json(Kind::Telemetry, None, object("the telemetry", metrics)?)
    }

    /// Creates an update of the `reported` section of a named shadow, or of the classic shadow for `None`.
    pub fn report(shadow: Option<&str>, reported: Value) -> Result<Self> {
        if let Some(name) = shadow {
            check_name("the shadow", name)?;
        }
        Self::json(Kind::Report, shadow, object("the report", reported)?)
    }

    /// Creates an MQTT message, which is sent unchanged with QoS 1.
    pub fn message(topic: &str, payload: impl Into<Vec<u8>>) -> Result<Self> {
        let is_forbidden = |c: char| c.is_control() || matches!(c, '+' | '#');
        if !(1..=1024).contains(&topic.len()) || topic.contains(is_forbidden) {
            let rule = "it must have 1 to 1,024 bytes, and no +, # or control character";
            return Err(Error::invalid("the topic", rule));
        }
        Self::new(Kind::Message, Some(topic), payload.into())
    }

    fn json(kind: Kind, topic: Option<&str>, fields: Object) -> Result<Self> {
        let text = Value::Object(fields).to_string();
        // The queue parses the item again later, and the parser limits the nesting depth.
        let reparsed = serde_json::from_str::<Value>(&text);
        reparsed.map_err(|error| Error::invalid("the item", error))?;
        Self::new(kind, topic, text.into_bytes())
    }

    fn new(kind: Kind, topic: Option<&str>, payload: Vec<u8>) -> Result<Self> {
        if payload.len() > ITEM_BYTES_MAX {
            return Err(Error::invalid("the item", "it has more than 32 MiB"));
        }
        Ok(Self {
            kind,
            id: None,
            topic: topic.map(str::to_owned),
            payload,
        })
    }
}

impl Kind {
    /// Returns the code that is stored on disk.
    pub(super) const fn code(self) -> u8 {
        match self {
            Self::Event => 0,
            Self::Telemetry => 1,
            Self::Report => 2,
            Self::Message => 3,
        }
    }

    pub(super) fn from_code(code: u8) -> Option<Self> {
        let kinds = [Self::Event, Self::Telemetry, Self::Report, Self::Message];
        kinds.into_iter().find(|kind| kind.code() == code)
    }

    /// Adds the ID and timestamp to a payload. Omits the timestamp if the clock was never set, so that the arrival time applies.
    pub(super) fn stamp(self, payload: Vec<u8>, id: &str, queued_at: i64) -> Vec<u8> {
        let time_field = match self {
            Self::Event => "at",
            Self::Telemetry => "timestamp",
            Self::Report | Self::Message => return payload,
        };
        let Ok(mut fields) = serde_json::from_slice::<Object>(&payload) else {
            return payload;
        };

        if self == Self::Event {
            fields.insert("id".to_owned(), id.into());
        }
        if queued_at >= clock::EARLIEST_VALID_TIME {
            let time = || clock::rfc3339(queued_at).into();
            fields.entry(time_field).or_insert_with(time);
        }
        Value::Object(fields).to_string().into_bytes()
    }
}

fn object(label: &str, value: Value) -> Result<Object> {
    let Value::Object(fields) = value else {
        return Err(Error::invalid(label, "it must be a JSON object"));
    };
    Ok(fields)
}

/// Returns the rule that an event field clearly violates, if any. The server validates the rest.
fn broken_rule(name: &str, value: &Value) -> Option<&'static str> {
    let (is_valid, rule) = match name {
        "kind" | "person" => (value.is_string(), "a string, in quotes"),
        "confidence" => {
            // Same tolerance as the server: a confidence computed as 1 - distance can be slightly
            // out of range.
            let is_in_range = |number: f64| (-0.01..=1.01).contains(&number);
            (
                value.as_f64().is_some_and(is_in_range),
                "a number from 0 to 1",
            )
        },
        "at" | "ended_at" => {
            let starts_with_digit =
                |text: &str| text.trim().starts_with(|c: char| c.is_ascii_digit());
            let is_time = value.is_number() || value.as_str().is_some_and(starts_with_digit);
            (is_time, "a time like 2026-12-05T08:00:00Z")
        },
        "attachments" => (value.is_array(), "a list"),
        _ => return None,
    };

    (!is_valid).then_some(rule)
}

fn is_valid_id(id: &str) -> bool {
    (1..=ID_BYTES_MAX).contains(&id.len()) && !id.contains(char::is_control)
}
