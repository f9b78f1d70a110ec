//! Wire format of boxes. The first generation sends flat events in `events`. Later ones wrap each
//! message as `[{"header": …}, {"data": …}]`, alone or in `messages`. The header contains a secret
//! and is never stored.

use bytes::Bytes;
use serde_json::{Map, Value};
use umbel_core::{
    events::{Data, EventPart},
    ids::{DeviceId, EventId, PersonId},
};
use umbel_services::events::{InlineAttachment, ParsedEvent};

use crate::api::{body, events::ingest};

/// Maximum picture size. Boxes aim for 50 KiB but may send more.
pub(super) const IMAGE_BYTES_MAX: usize = 256 << 10;
/// Maximum clip size.
pub(super) const VIDEO_BYTES_MAX: usize = 16 << 20;

/// Maximum number of oversized fields dropped from an event.
const DROPPED_FIELDS_MAX: usize = 4;

/// Fields that may contain a person's name. They are stored only for a box in development mode.
const PERSON_NAME_FIELDS: [&str; 7] = [
    "person_name",
    "display_name",
    "user_name",
    "employee_name",
    "full_name",
    "story",
    "debug",
];

fn envelope_field<'a>(message: &'a Value, field: &str) -> Option<&'a Value> {
    message.as_array()?.iter().find_map(|part| part.get(field))
}

/// Returns the device ID that a body or message claims.
pub(super) fn sender(body: &Value) -> Option<&str> {
    let header_sender = || envelope_field(body, "header")?.get("from");
    let data_sender = || envelope_field(body, "data")?.get("device_id");
    body.get("device_id")
        .or_else(header_sender)
        .or_else(data_sender)?
        .as_str()
}

/// A body without its envelope, if it has one.
pub(crate) fn strip_envelope(body: Bytes) -> Bytes {
    if !body.trim_ascii_start().starts_with(b"[") {
        return body;
    }

    let message: Value = serde_json::from_slice(&body).unwrap_or_default();
    let Some(mut data) = envelope_field(&message, "data")
        .and_then(Value::as_object)
        .cloned()
    else {
        return body;
    };
    if let Some(sender) = sender(&message) {
        data.entry("device_id").or_insert_with(|| sender.into());
    }
    body::bytes(&data)
}

/// The events of a body, each with its envelope if it has one.
pub(super) fn messages(mut body: Value) -> Result<Vec<Value>, &'static str> {
    if envelope_field(&body, "data").is_some() || body.get("event_id").is_some() {
        return Ok(vec![body]);
    }
    let mut take_field = |field: &str| body.get_mut(field).map(Value::take);
    match take_field("events").or_else(|| take_field("messages")) {
        Some(Value::Array(messages)) => Ok(messages),
        _ => Err(
            r#"the body must have a list `events` or `messages`, or be [{"header": …}, {"data": …}]"#,
        ),
    }
}

/// Returns a message's event ID.
pub(super) fn event_id_of(message: &Value) -> Option<String> {
    let event = envelope_field(message, "data").unwrap_or(message);
    Some(event.get("event_id")?.as_str()?.to_owned())
}

/// Parses the messages of one request.
pub(super) struct Reader<'a> {
    pub(super) device: &'a DeviceId,
    pub(super) keeps_person_names: bool,
    /// Set on the media route, where a message may carry only an event's files.
    pub(super) is_media: bool,
}

impl Reader<'_> {
    pub(super) fn read(&self, message: Value) -> ParsedEvent {
        if sender(&message).is_some_and(|sender| sender != self.device.as_str()) {
            return Err(format!(
                "the event is not from the device `{}`",
                self.device
            ));
        }

        let sent_at = envelope_field(&message, "header").and_then(|header| header.get("timestamp"));
        // A clip's send time is not the time of its event.
        let sent_at = sent_at.filter(|_| !self.is_media).cloned();
        let mut event = event_fields(message)?;
        let id = event.text(&["event_id"])?.ok_or("`event_id` is missing")?;
        let kind = event.text(&["event_type"])?;
        if kind.is_none() && !self.is_media {
            return Err("`event_type` is missing".to_owned());
        }

        let person = event.person()?;
        let at = event.take(&["timestamp"]).or(sent_at).unwrap_or_default();
        let metadata_confidence = event
            .0
            .get("metadata")
            .and_then(|metadata| metadata.get("confidence"));
        // The field stays in the data even if it is invalid.
        let metadata_confidence =
            metadata_confidence.and_then(|value| ingest::confidence(value).ok()?);
        let confidence = event.take(&["confidence"]).unwrap_or_default();

        let image = event.file(&["image"], "image", "image/jpeg", IMAGE_BYTES_MAX);
        let clip = event.file(
            &["video_clip", "video"],
            "video",
            "video/mp4",
            VIDEO_BYTES_MAX,
        );
        if self.is_media && !matches!(image, Ok(Some(_))) && !matches!(clip, Ok(Some(_))) {
            clip.and(image)?;
            return Err("the event has neither `video_clip` nor `image`".to_owned());
        }

        let files = [
            event.or_placeholder("image", image),
            event.or_placeholder("video_clip", clip),
        ];
        let at = event.or_placeholder("timestamp", ingest::time("timestamp", &at));
        let confidence = event.or_placeholder("confidence", ingest::confidence(&confidence));
        let part = EventPart {
            kind: kind.filter(|kind| !self.is_media || !is_media_type(kind)),
            at,
            person,
            confidence: confidence.or(metadata_confidence),
            data: self.data(event.0)?,
            ..EventPart::new(EventId::parse(&id).map_err(|error| error.to_string())?)
        };
        Ok((part, files.into_iter().flatten().collect()))
    }

    fn data(&self, mut fields: Map<String, Value>) -> Result<Data, String> {
        fields
            .retain(|name, value| !value.is_null() && name != "device_id" && name != "auth_token");
        if !self.keeps_person_names {
            drop_names(&mut fields);
        }

        // A box never resends a rejected event, so drop the largest fields and keep the event.
        let mut by_size: Vec<_> = fields
            .iter()
            .map(|(name, value)| (value.to_string().len(), name.clone()))
            .collect();
        by_size.sort_unstable();
        for (_, name) in by_size.into_iter().rev().take(DROPPED_FIELDS_MAX) {
            if Data::from_fields(&fields).is_ok() {
                break;
            }
            fields.insert(name, "(too large to keep)".into());
        }
        Data::from_fields(&fields).map_err(|error| error.to_string())
    }
}

/// Returns `true` if the type describes the media rather than the event.
fn is_media_type(kind: &str) -> bool {
    ["video", "video_clip", "image", "media"].contains(&kind)
}

fn drop_names(fields: &mut Map<String, Value>) {
    fields.retain(|name, _| {
        !PERSON_NAME_FIELDS
            .iter()
            .any(|field| field.eq_ignore_ascii_case(name))
    });

    let mut pending: Vec<_> = fields.values_mut().collect();
    while let Some(value) = pending.pop() {
        match value {
            Value::Object(fields) => drop_names(fields),
            Value::Array(items) => pending.extend(items),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {},
        }
    }
}

/// The fields of an event. Reading a field removes it.
struct EventFields(Map<String, Value>);

fn event_fields(mut message: Value) -> Result<EventFields, &'static str> {
    let mut parts = message.as_array_mut().into_iter().flatten();
    let data = parts.find_map(|part| part.get_mut("data").map(Value::take));
    let Value::Object(fields) = data.unwrap_or(message) else {
        return Err("an event must be a JSON object");
    };
    Ok(EventFields(fields))
}

impl EventFields {
    /// Removes all these fields and returns the first non-empty value.
    fn take(&mut self, names: &[&str]) -> Option<Value> {
        let values: Vec<_> = names
            .iter()
            .filter_map(|name| self.0.remove(*name))
            .collect();
        values
            .into_iter()
            .find(|value| !value.is_null() && *value != "")
    }

    fn text(&mut self, names: &[&str]) -> Result<Option<String>, String> {
        match self.take(names) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(Value::Number(number)) => Ok(Some(number.to_string())),
            Some(_) => Err(format!("`{}` must be a string", names.join("` or `"))),
        }
    }

    /// Extracts the person ID. Deleting the person would miss an ID that is overlooked or not
    /// trimmed.
    fn person(&mut self) -> Result<Option<PersonId>, String> {
        let mut candidates = Vec::new();
        let id_fields = ["user_id", "person_id", "employee_id"];
        for name in id_fields {
            candidates.extend(self.text(&[name])?);
        }

        // These stay in the data.
        for parent in ["recognition", "metadata"]
            .map(|parent| self.0.get(parent))
            .into_iter()
            .flatten()
        {
            let nested_ids = id_fields.iter().filter_map(|name| match parent.get(name)? {
                Value::String(text) => Some(text.clone()),
                Value::Number(number) => Some(number.to_string()),
                Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => None,
            });
            candidates.extend(nested_ids.filter(|id| PersonId::parse(id.trim()).is_ok()));
        }

        let ids = candidates
            .iter()
            .map(String::as_str)
            .map(str::trim)
            .filter(|id| !id.is_empty());
        // Prefer the first ID other than `unknown`.
        let preferred_id = ids.min_by_key(|id| id.eq_ignore_ascii_case("unknown"));
        let person = preferred_id.map(PersonId::parse).transpose();
        person.map_err(|error| error.to_string())
    }

    /// Replaces an invalid field with a note, because a box never resends a rejected event.
    fn or_placeholder<T>(&mut self, field: &str, parsed: Result<Option<T>, String>) -> Option<T> {
        parsed.unwrap_or_else(|reason| {
            let placeholder = format!("(left out: {reason})");
            self.0.insert(field.to_owned(), placeholder.into());
            None
        })
    }

    fn file(
        &mut self,
        fields: &[&str],
        name: &str,
        content_type: &str,
        bytes_max: usize,
    ) -> Result<Option<InlineAttachment>, String> {
        let field = fields.first().unwrap_or(&name);
        let Some(text) = self.take(fields) else {
            return Ok(None);
        };
        let bytes = ingest::decode_base64(field, text.as_str().unwrap_or("?"))?;
        if bytes.len() > bytes_max {
            return Err(format!("`{field}` exceeds {bytes_max} bytes"));
        }

        Ok(Some(InlineAttachment {
            name: name.to_owned(),
            content_type: content_type.to_owned(),
            bytes,
        }))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(message: Value, keeps_names: bool) -> Result<EventPart, String> {
        let device = &DeviceId::parse("box").unwrap();
        let reader = Reader {
            device,
            keeps_person_names: keeps_names,
            is_media: false,
        };
        reader.read(message).map(|(part, _)| part)
    }

    #[test]
    fn names_are_kept_only_in_development_mode_and_keys_never() {
        let message = json!([
            {"header": {"from": "box", "auth_token": "secret", "timestamp": "2026-12-05T09:10:00+01:00"}},
            {"data": {"event_id": "e", "event_type": "face_recognition", "person_id": "EMP-1", "person_name": "N",
                "story": "N came", "metadata": {"confidence": 0.7, "faces": [{"Display_Name": "N"}]}}},
        ]);
        let part = read(message.clone(), false).unwrap();
        let expected = json!({"metadata": {"confidence": 0.7, "faces": [{}]}});
        assert_eq!(Value::from(part.data.fields()), expected);
        assert_eq!(part.at.unwrap().rfc3339(), "2026-12-05T08:10:00Z");
        assert_eq!(
            read(message, true).unwrap().data.fields()["person_name"],
            "N"
        );
    }

    #[test]
    fn invalid_event_error_names_the_field() {
        for (field, value, expected) in [
            ("event_id", json!(""), "`event_id` is missing"),
            ("event_id", json!("x".repeat(129)), "longer than 128"),
            ("event_type", json!(null), "`event_type` is missing"),
            ("user_id", json!({}), "`user_id` must be a string"),
            ("device_id", json!("other"), "not from the device `box`"),
        ] {
            let mut event = json!({"event_id": "e", "event_type": "liveness_fail"});
            event[field] = value;
            let error = read(event, false).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn person_id_is_found_in_any_id_field() {
        for mut event in [
            json!({"employee_id": 17}),
            json!({"user_id": "Unknown", "person_id": "17"}),
            json!({"user_id": " 17\n", "person_id": "18"}),
        ] {
            event["event_id"] = json!("e");
            event["event_type"] = json!("facial_id");
            let part = read(event, false).unwrap();
            assert_eq!(part.person.unwrap().as_str(), "17");
        }
    }

    #[test]
    fn invalid_field_becomes_a_note_and_the_event_is_kept() {
        for (field, value, expected) in [
            ("timestamp", json!("-24h"), "`timestamp` must be a time"),
            ("confidence", json!(-0.02), "from 0 to 1"),
            ("image", json!("no base64!"), "`image` is not base64"),
            ("image", json!("A".repeat(400_000)), "exceeds 262144 bytes"),
        ] {
            let mut event = json!({"event_id": "e", "event_type": "liveness_fail"});
            event[field] = value;
            let fields = read(event, false).unwrap().data.fields();
            assert!(
                fields[field].as_str().unwrap().contains(expected),
                "{fields:?}"
            );
        }
    }
}
