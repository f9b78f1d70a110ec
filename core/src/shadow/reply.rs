//! Serializes shadow responses and events directly to bytes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    document::{Document, Section, Shadow},
    error::ShadowError,
    request::Update,
    tree::{Object, write_timestamp},
};
use crate::{
    json::{Json, JsonObject, write_fields, write_list, write_string, write_u64, write_value},
    time::Timestamp,
};

/// The response to a shadow request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The request succeeded. Holds the response body.
    Accepted(Bytes),
    /// The request was rejected and had no effect.
    Rejected(Rejection),
}

/// An error with the body sent to MQTT clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    pub error: ShadowError,
    /// The error as JSON.
    pub body: Bytes,
}

/// Writes a JSON object field by field.
struct BodyWriter {
    text: String,
}

impl BodyWriter {
    fn with_capacity(bytes: usize) -> Self {
        let mut text = String::with_capacity(bytes);
        text.push('{');
        Self { text }
    }

    /// Appends a key and returns the buffer for writing its value. `name` must not need escaping.
    fn write_key(&mut self, name: &str) -> &mut String {
        if !self.text.ends_with('{') {
            self.text.push(',');
        }
        self.text.push('"');
        self.text.push_str(name);
        self.text.push_str("\":");
        &mut self.text
    }

    fn number(&mut self, name: &str, value: u64) {
        write_u64(self.write_key(name), value);
    }

    fn object(&mut self, name: &str, write: impl FnOnce(&mut Self)) {
        self.write_key(name).push('{');
        write(self);
        self.text.push('}');
    }

    fn finish(mut self, token: Option<&str>) -> Bytes {
        if let Some(token) = token {
            write_string(self.write_key("clientToken"), token);
        }
        self.text.push('}');
        self.text.into()
    }

    fn state(&mut self, document: &Document, delta: Option<&Object>) {
        let sections = sections(document);
        self.object("state", |body| {
            for (name, section) in sections {
                body.write_key(name).push_str(section.json());
            }
            if let Some(delta) = delta {
                delta.write_state(body.write_key("delta"));
            }
        });
    }

    fn metadata(&mut self, document: &Document) {
        let sections = sections(document);
        self.object("metadata", |body| {
            for (name, section) in sections {
                section.tree().write_metadata(body.write_key(name));
            }
        });
    }
}

fn sections(document: &Document) -> impl Iterator<Item = (&'static str, &Section)> {
    let desired = document
        .desired
        .as_ref()
        .map(|section| ("desired", section));
    desired.into_iter().chain(
        document
            .reported
            .as_ref()
            .map(|section| ("reported", section)),
    )
}

/// Estimates the body size, which avoids reallocation in most cases.
fn estimate_size(document: &Document) -> usize {
    256 + document.bytes() * 4
}

pub(super) fn encode_get_accepted(
    shadow: &Shadow,
    document: &Document,
    now: Timestamp,
    token: Option<&str>,
    has_metadata: bool,
) -> Bytes {
    let mut body = BodyWriter::with_capacity(estimate_size(document));
    body.state(document, document.delta().as_ref());
    if has_metadata {
        body.metadata(document);
    }
    body.number("version", shadow.version());
    body.number("timestamp", now.seconds());
    body.finish(token)
}

/// Encodes `update/accepted`: the state from the request, including nulls, with its new timestamps.
pub(super) fn encode_update_accepted(
    update: &Update,
    version: u64,
    now: Timestamp,
    token: Option<&str>,
    has_metadata: bool,
) -> Bytes {
    let mut body = BodyWriter::with_capacity(1024);
    let timestamp = now.seconds();

    match update.state() {
        None => {
            body.write_key("state").push_str("null");
            if has_metadata {
                write_timestamp(body.write_key("metadata"), timestamp);
            }
        },
        Some(state) => {
            write_fields(body.write_key("state"), state.iter(), write_value);
            if has_metadata {
                write_patch_metadata(body.write_key("metadata"), state, timestamp);
            }
        },
    }

    body.number("version", version);
    body.number("timestamp", timestamp);
    body.finish(token)
}

fn write_patch_metadata(out: &mut String, fields: &JsonObject, timestamp: u64) {
    write_fields(out, fields.iter(), |out, value| {
        write_value_metadata(out, value, timestamp);
    });
}

fn write_value_metadata(out: &mut String, value: &Json, timestamp: u64) {
    match value {
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::Text(_) => {
            write_timestamp(out, timestamp);
        },
        Json::Array(items) => {
            write_list(out, items.iter(), |out, item| {
                write_value_metadata(out, item, timestamp);
            });
        },
        Json::Object(fields) => write_patch_metadata(out, fields, timestamp),
    }
}

pub(super) fn encode_delta(
    delta: &Object,
    version: u64,
    now: Timestamp,
    token: Option<&str>,
    has_metadata: bool,
) -> Bytes {
    let mut body = BodyWriter::with_capacity(1024);
    body.number("version", version);
    body.number("timestamp", now.seconds());
    delta.write_state(body.write_key("state"));
    if has_metadata {
        delta.write_metadata(body.write_key("metadata"));
    }
    body.finish(token)
}

/// Encodes `update/documents`. `previous` is null for the first version and after a deletion.
pub(super) fn encode_documents(
    previous: &Shadow,
    current: &Shadow,
    now: Timestamp,
    token: Option<&str>,
    has_metadata: bool,
) -> Bytes {
    let capacity = [previous, current]
        .into_iter()
        .filter_map(Shadow::document)
        .map(estimate_size)
        .sum();
    let mut body = BodyWriter::with_capacity(capacity);

    for (name, shadow) in [("previous", previous), ("current", current)] {
        let Some(document) = shadow.document() else {
            body.write_key(name).push_str("null");
            continue;
        };
        body.object(name, |body| {
            body.state(document, None);
            if has_metadata {
                body.metadata(document);
            }
            body.number("version", shadow.version());
        });
    }

    body.number("timestamp", now.seconds());
    body.finish(token)
}

pub(super) fn encode_delete_accepted(version: u64, now: Timestamp, token: Option<&str>) -> Bytes {
    let mut body = BodyWriter::with_capacity(128);
    body.number("version", version);
    body.number("timestamp", now.seconds());
    body.finish(token)
}

pub(super) fn encode_rejection(
    error: ShadowError,
    now: Timestamp,
    token: Option<&str>,
) -> Rejection {
    let mut body = BodyWriter::with_capacity(192);
    body.number("code", error.code.into());
    write_string(body.write_key("message"), &error.message);
    // AWS omits the timestamp when the shadow does not exist.
    if error.code != 404 {
        body.number("timestamp", now.seconds());
    }

    Rejection {
        body: body.finish(token),
        error,
    }
}
