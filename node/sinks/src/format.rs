//! Encodes records as single-line JSON: the Umbel format, optionally in a `CloudEvents` envelope.

use std::fmt::{Display, Write as _};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use umbel_core::{json::write_string, message::Message, streams::Report, time::Timestamp};

use crate::record::{Body, Record, RecordId};

/// Incremented when a field is removed or changes meaning, but not for new fields.
const VERSION: u32 = 1;
/// Content type of [`cloud_event`].
pub(crate) const CLOUD_EVENTS: &str = "application/cloudevents+json";

/// Writes a JSON object field by field, preserving order.
pub(crate) struct JsonObjectWriter(String);

impl JsonObjectWriter {
    pub(crate) fn new() -> Self {
        Self(String::with_capacity(512))
    }

    pub(crate) fn text(&mut self, name: &str, text: &str) -> &mut Self {
        write_string(self.name(name), text);
        self
    }

    /// Adds a value whose `Display` output is JSON.
    pub(crate) fn value(&mut self, name: &str, json: impl Display) -> &mut Self {
        write!(self.name(name), "{json}").expect("writing to a String cannot fail");
        self
    }

    pub(crate) fn number(&mut self, name: &str, number: f64) -> &mut Self {
        self.value(name, serde_json::Value::from(number))
    }

    /// Adds `text` verbatim if it is valid JSON, so that numbers keep their digits. Returns whether
    /// it was added.
    pub(crate) fn json(&mut self, name: &str, text: &str) -> bool {
        // Parse the value fully: nesting that is too deep for us is also too deep for consumers.
        let is_json = serde_json::from_str::<serde_json::Value>(text).is_ok();
        if is_json {
            self.value(name, text.replace(['\n', '\r'], " "));
        }
        is_json
    }

    pub(crate) fn end(mut self) -> String {
        if self.0.is_empty() {
            self.0.push('{');
        }
        self.0 + "}"
    }

    fn name(&mut self, name: &str) -> &mut String {
        self.0.push(if self.0.is_empty() { '{' } else { ',' });
        write_string(&mut self.0, name);
        self.0.push(':');
        &mut self.0
    }
}

/// Encodes a record in the Umbel format.
pub(crate) fn umbel_json(record: &Record) -> String {
    let mut out = JsonObjectWriter::new();
    out.value("version", VERSION)
        .text("id", &record.id.to_string())
        .text("type", kind(record));
    if let Some(device) = record.device() {
        out.text("device", device.as_str());
    }
    out.text("topic", record.topic())
        .text("received_at", &record.received_at().rfc3339())
        .value("late", record.is_late);

    match &record.body {
        Body::Report(report, _) => add_report(&mut out, report),
        Body::Message(message) => add_message(&mut out, message),
    }
    out.end()
}

/// Encodes a structured-mode `CloudEvents` 1.0 event, with the Umbel format as its data.
pub(crate) fn cloud_event(record: &Record) -> String {
    let (source, time) = match &record.body {
        Body::Report(report, _) => (format!("/umbel/streams/{}", report.stream), report.at),
        Body::Message(message) => ("/umbel/mqtt".to_owned(), message.received_at),
    };
    let mut out = JsonObjectWriter::new();
    out.text("specversion", "1.0")
        .text("id", &record.id.to_string())
        .text("source", &source)
        .text("type", &format!("umbel.{}.v{VERSION}", kind(record)))
        .text("subject", &record.key())
        .text("time", &time.rfc3339())
        .text("datacontenttype", "application/json")
        .value("data", umbel_json(record));
    out.end()
}

/// Returns the payload of a message. A report has none, so it uses the Umbel format.
pub(crate) fn raw_payload(record: &Record) -> Bytes {
    match &record.body {
        Body::Message(message) => message.payload.clone(),
        Body::Report(..) => umbel_json(record).into(),
    }
}

/// Content type of [`raw_payload`], as in the `http` action of AWS.
pub(crate) fn plain_content_type(record: &Record) -> &'static str {
    if let Body::Message(message) = &record.body
        && serde_json::from_slice::<serde::de::IgnoredAny>(&message.payload).is_err()
    {
        return "application/octet-stream";
    }
    "application/json"
}

/// The event that a connection test sends. It has no data.
pub(crate) fn test_event(id: RecordId, now: Timestamp) -> String {
    let mut out = JsonObjectWriter::new();
    out.text("specversion", "1.0")
        .text("id", &id.to_string())
        .text("source", "/umbel/sinks")
        .text("type", &format!("umbel.test.v{VERSION}"))
        .text("time", &now.rfc3339());
    out.end()
}

const fn kind(record: &Record) -> &'static str {
    match record.body {
        Body::Report(..) => "report",
        Body::Message(_) => "message",
    }
}

fn add_report(out: &mut JsonObjectWriter, report: &Report) {
    let mut metrics = JsonObjectWriter::new();
    for (name, value) in report.readings.iter() {
        metrics.number(name, value);
    }
    out.text("stream", &report.stream)
        .text("at", &report.at.rfc3339())
        .value("metrics", metrics.end());

    if let Some(event) = &report.event {
        let mut inner = JsonObjectWriter::new();
        // The data is syntactically JSON, but a lone surrogate or a number like 1e999 would break
        // consumers.
        if !inner.text("kind", &event.kind).json("data", &event.data) {
            inner.text("data_text", &event.data);
        }
        out.value("event", inner.end());
    }
}

fn add_message(out: &mut JsonObjectWriter, message: &Message) {
    if let Some(client) = &message.publisher {
        out.text("client", client.as_str());
    }
    out.value("qos", message.qos as u8)
        .value("retain", message.retain);
    match str::from_utf8(&message.payload) {
        Ok(text) if out.json("payload", text) => {},
        Ok(text) => _ = out.text("payload_text", text),
        Err(_) => _ = out.text("payload_base64", &BASE64.encode(&message.payload)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::record::tests::{ID, message, report};

    fn record(body: Body) -> Record {
        let (id, is_late) = (ID, true);
        Record {
            id,
            is_late,
            body,
            row_ids: None,
        }
    }

    #[test]
    fn a_report_is_the_same_in_our_format_and_in_an_event() {
        let record = record(Body::Report(report("d", &[("a\"b", 21.5)]), "t".to_owned()));
        let time = "2026-12-05T08:00:30.311Z";
        let ours = json!({
            "version": 1, "id": "00000000000000ab-2", "type": "report", "device": "d", "topic": "t",
            "received_at": time, "late": true, "stream": "s", "at": time, "metrics": {"a\"b": 21.5},
        });
        let event = json!({
            "specversion": "1.0", "id": ours["id"], "source": "/umbel/streams/s", "type": "umbel.report.v1",
            "subject": "d", "time": time, "datacontenttype": "application/json", "data": ours,
        });
        assert_eq!(umbel_json(&record).parse::<Value>().unwrap(), ours);
        assert_eq!(cloud_event(&record).parse::<Value>().unwrap(), event);
    }

    #[test]
    fn unparsable_event_data_is_sent_as_text() {
        for (data, member) in [
            ("[1]", "data"),
            (r#""\ud83d""#, "data_text"),
            ("1e999", "data_text"),
        ] {
            let mut report = report("d", &[]);
            let (kind, data) = ("k".to_owned(), data.to_owned());
            report.event = Some(Box::new(umbel_core::streams::Event { kind, data }));
            let read: Value = umbel_json(&record(Body::Report(report, "t".to_owned())))
                .parse()
                .unwrap();
            assert!(read["event"].get(member).is_some(), "{read}");
        }
    }

    #[test]
    fn a_payload_is_json_text_or_base64_and_cannot_inject_fields() {
        let deep = "[".repeat(200) + &"]".repeat(200);
        for (payload, member, value) in [
            (&b"{\n\"a\":1}"[..], "payload", json!({"a": 1})),
            (
                br#"1,"late":false"#,
                "payload_text",
                json!(r#"1,"late":false"#),
            ),
            (b"", "payload_text", json!("")),
            (deep.as_bytes(), "payload_text", json!(deep)),
            (b"\xff\0", "payload_base64", json!("/wA=")),
        ] {
            let line = umbel_json(&record(Body::Message(message("t", payload))));
            let read: Value = line.parse().unwrap();
            assert_eq!((&read[member], &read["late"]), (&value, &json!(true)));
            assert!(!line.contains('\n'));
        }
    }
}
