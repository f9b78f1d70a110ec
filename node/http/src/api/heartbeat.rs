//! `POST /api/v1/devices/{id}/heartbeat`: a device that holds no connection says that it is there, and how it is.

use axum::{
    Extension, Json,
    extract::State,
    http::HeaderMap,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use umbel_core::{
    device::{Heartbeat, Speaker},
    json::{self, Json as Value},
    stream::repair_payload,
};
use utoipa::ToSchema;

use super::{
    Context, body,
    docs::OnChange,
    input::{DevicePath, Segments},
};
use crate::{
    audit::Change,
    guard::{Asker, Proof},
    limits::{HEARTBEAT_BYTES_MAX, HEARTBEAT_VALUES_MAX},
    problem::{Kind, Problem},
    serve::Origin,
    time::Moment,
};

/// The body of a heartbeat: any JSON object, or `{}`. Long strings and arrays are truncated to fit 64 values and 2 KiB.
#[derive(Deserialize, ToSchema)]
#[schema(as = HeartbeatRequest, example = json!({
    "status": "operational",
    "metrics": {"cpu_percent": 45.2, "memory_percent": 62.1, "temperature_c": 52.0},
    "queue_depth": 0
}))]
pub(super) struct Words {}

/// The acknowledgement of a heartbeat.
#[derive(Serialize, ToSchema)]
pub(super) struct Acknowledged {
    /// Always `true`.
    ack: bool,
    /// The server time, for devices without a clock.
    server_time: Moment,
    /// The desired configuration version: `config_version` in the `desired` section of the shadow `config`.
    config_version: Option<String>,
    /// Whether the shadow `config` has desired values that the device has not reported yet.
    config_update_available: bool,
    /// Why the body of the heartbeat was truncated, repaired or not stored. Omitted if it was stored in full.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    not_kept: Option<String>,
}

/// Send a heartbeat for a device without MQTT.
///
/// The device is online from its first heartbeat until it misses three. While it has an MQTT connection, only that connection
/// determines its presence.
///
/// A device can authenticate with its own certificate. A local caller on the node's machine can act as any device. Other callers
/// can send heartbeats only for known devices.
#[utoipa::path(
    post,
    path = "/api/v1/devices/{id}/heartbeat",
    operation_id = "sendHeartbeat",
    tag = "devices",
    params(DevicePath),
    request_body = Words,
    responses((status = 200, description = "The heartbeat was recorded", body = Acknowledged), OnChange)
)]
pub(super) async fn send(
    State(context): State<Context>,
    Extension(asker): Extension<Asker>,
    origin: Option<Extension<Origin>>,
    Segments(DevicePath { id }): Segments<DevicePath>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let backend = context.backend.as_ref();
    if !backend.takes_heartbeats() {
        let detail = "heartbeats require release 0.2 or later on every node";
        return Err(Problem::new(Kind::NotOwner).with_detail(detail));
    }
    let (words, is_repaired) = read(&headers, &body)?;
    let (said, is_shortened) = fitted(&words)?;
    let own = asker.caller().filter(|caller| caller.device == id);
    let heartbeat = Heartbeat {
        principal: match own {
            Some(caller) => caller.principal.clone(),
            None => asker.principal.name.as_ref().to_owned(),
        },
        ip: origin.map_or_else(String::new, |Extension(Origin(ip))| {
            ip.to_canonical().to_string()
        }),
        speaker: match (own, &asker.principal.by) {
            (Some(_), _) => Speaker::Itself,
            // As with MQTT, who is on this machine may be any device.
            (None, Proof::Local) => Speaker::Claim,
            (None, _) => Speaker::Other,
        },
    };
    let noted = backend.heartbeat(&id, heartbeat, said).await?;
    let noted = noted.ok_or_else(|| Problem::not_found("device", id.as_str()))?;
    let not_kept = if noted.is_unkept {
        Some("this node has reached its limit of devices whose heartbeat data it stores".to_owned())
    } else if is_shortened {
        Some(format!(
            "long texts and arrays were shortened to fit {HEARTBEAT_VALUES_MAX} values and {HEARTBEAT_BYTES_MAX} bytes"
        ))
    } else {
        is_repaired.then(|| {
            "the body is not valid JSON in UTF-8: its invalid values were replaced".to_owned()
        })
    };
    let answer = Acknowledged {
        ack: true,
        server_time: backend.now().into(),
        config_version: noted.configuration.version,
        config_update_available: noted.configuration.is_waiting,
        not_kept,
    };
    // An entry in the audit log for each would be a commit for each.
    Ok((Extension(Change::Nothing), Json(answer)).into_response())
}

/// Returns the body, and whether it had to be repaired. A `NaN` or a Latin-1 byte must not make its device offline.
fn read(headers: &HeaderMap, bytes: &Bytes) -> Result<(Value, bool), Problem> {
    let object = |bytes: Bytes| {
        let bytes = super::faces::wire::unwrapped(bytes);
        body::object(headers, &bytes, body::JSON).map(Value::Object)
    };
    match object(bytes.clone()) {
        Ok(words) => Ok((words, false)),
        Err(problem) => {
            let repaired = repair_payload(bytes).and_then(|text| object(Bytes::from(text)).ok());
            repaired.map(|words| (words, true)).ok_or(problem)
        },
    }
}

/// Returns the body to store, and whether it had to be shortened. A stack trace must not make its device offline.
fn fitted(words: &Value) -> Result<(Option<String>, bool), Problem> {
    let mut fitted = said(words).map(|text| (text, false));
    for items in [32, 16, 8, 4, 2, 1] {
        if fitted.is_err() {
            fitted = said(&shortened(words, items * 32, items)).map(|text| (text, true));
        }
    }
    fitted
}

/// The value with texts of at most `bytes`, and arrays of at most `items`.
fn shortened(value: &Value, bytes: usize, items: usize) -> Value {
    let part = |value| shortened(value, bytes, items);
    match value {
        Value::Object(members) => {
            let members = members
                .iter()
                .map(|(name, value)| (std::sync::Arc::clone(name), part(value)));
            Value::Object(members.collect())
        },
        Value::Array(all) => Value::Array(all.iter().take(items).map(part).collect()),
        // Both ends stay: a stack trace has its message at one of them.
        Value::Text(text) if text.len() > bytes => {
            let start = text.get(..text.floor_char_boundary(bytes / 2));
            let end = text.get(text.ceil_char_boundary(text.len() - bytes / 2)..);
            let (start, end) = (start.unwrap_or_default(), end.unwrap_or_default());
            Value::Text(format!("{start}…{end}").into())
        },
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Text(_) => value.clone(),
    }
}

/// The text of a heartbeat that is within the limits; `None` if it is empty.
fn said(words: &Value) -> Result<Option<String>, Problem> {
    let values = count(words);
    let mut text = String::new();
    json::write_value(&mut text, words);
    if values > HEARTBEAT_VALUES_MAX || text.len() > HEARTBEAT_BYTES_MAX {
        return Err(too_much(words));
    }
    Ok(Some(text).filter(|text| text != "{}"))
}

fn count(value: &Value) -> usize {
    match value {
        Value::Object(members) => members.iter().map(|(_, value)| count(value)).sum(),
        Value::Array(items) => items.iter().map(count).sum(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Text(_) => 1,
    }
}

/// Names the first value that finds no room.
fn too_much(words: &Value) -> Problem {
    let mut all = Vec::new();
    places("#".to_owned(), words, &mut all);
    let mut bytes = 0;
    let mut fits = |(index, (place, value)): &(usize, (String, &Value))| {
        let mut text = String::new();
        json::write_value(&mut text, value);
        // Its name, quotes, colon and comma.
        let name = place.rsplit('/').next().unwrap_or_default();
        bytes += text.len() + name.len() + 4;
        *index < HEARTBEAT_VALUES_MAX && bytes <= HEARTBEAT_BYTES_MAX
    };
    let first = all.into_iter().enumerate().find(|one| !fits(one));
    let place = first.map_or_else(|| "#".to_owned(), |(_, (place, _))| place);
    let detail = format!(
        "a heartbeat can have at most {HEARTBEAT_VALUES_MAX} values and \
         {HEARTBEAT_BYTES_MAX} bytes: the limit is exceeded at `{place}`"
    );
    Problem::invalid(place, "too-much", detail)
}

/// Every value without parts, and where it stands.
fn places<'a>(at: String, value: &'a Value, all: &mut Vec<(String, &'a Value)>) {
    match value {
        Value::Object(members) => {
            for (name, value) in members.iter() {
                places(format!("{at}/{}", body::escaped(name)), value, all);
            }
        },
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                places(format!("{at}/{index}"), item, all);
            }
        },
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Text(_) => all.push((at, value)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(words: &serde_json::Value) -> Result<Option<String>, String> {
        let words = Value::Object(body::members(words));
        said(&words).map_err(|problem| problem.errors[0].pointer.clone())
    }

    #[test]
    fn long_errors_are_shortened_and_the_metrics_stay() {
        let trace = format!("Traceback{}OSError", "é".repeat(5000));
        let words = serde_json::json!({"errors": vec![trace; 100], "metrics": {"cpu": 45}});
        let (text, is_shortened) = fitted(&Value::Object(body::members(&words))).unwrap();
        let text = text.unwrap();
        assert!(is_shortened && text.len() <= HEARTBEAT_BYTES_MAX);
        for part in ["Traceback", "OSError", r#""cpu":45"#] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn an_invalid_value_is_repaired_and_the_others_stay() {
        let mut headers = HeaderMap::new();
        headers.insert("content-type", "application/json".parse().unwrap());
        for (value, kept) in [
            (b"NaN".as_slice(), Some("NaN")),
            (b"None".as_slice(), None),
            (b"\"5 \xb0C\"".as_slice(), Some("5 °C")),
            (b"\"two\nlines\"".as_slice(), Some("two\nlines")),
            (br#""cut \ud83d""#.as_slice(), Some(r"cut \ud83d")),
        ] {
            let sent = [br#"{"a":"#.as_slice(), value, br#","b":1}"#.as_slice()].concat();
            let (words, is_repaired) = read(&headers, &Bytes::from(sent)).unwrap();
            assert!(is_repaired, "{kept:?}");
            assert_eq!(
                serde_json::Value::from(words),
                serde_json::json!({"a": kept, "b": 1})
            );
        }
        assert!(read(&headers, &Bytes::from_static(b"{\"a\":")).is_err());
    }

    #[test]
    fn what_is_too_much_is_named() {
        assert_eq!(judged(&serde_json::json!({})), Ok(None));
        let metrics = |count: usize| {
            let metrics = (0..count).map(|n| (format!("m{n:02}"), n.into()));
            serde_json::json!({"metrics": metrics.collect::<serde_json::Map<_, _>>()})
        };
        assert!(judged(&metrics(64)).is_ok());
        assert_eq!(judged(&metrics(65)), Err("#/metrics/m64".to_owned()));
        let long = serde_json::json!({"a": 1, "log/1": "x".repeat(2048), "z": 1});
        assert_eq!(judged(&long), Err("#/log~11".to_owned()));
    }
}
