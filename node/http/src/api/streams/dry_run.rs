//! `POST /api/v1/streams/{name}/test`: decodes a test message without publishing or storing it.

use std::collections::BTreeMap;

use axum::{Extension, Json, extract::State, http::HeaderMap};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use umbel_core::{
    access::{Area, Verb},
    controllers::SensorTopic,
    ids::{ClientId, Name},
    message::{Message, Qos},
    streams::{Author, DecodeError, Decoded, F2_SENSORS, FieldSampler, Report, Stream},
    time::Timestamp,
    topic::device_scope,
};
use umbel_services::{
    access::{Principal, Scope},
    time::Moment,
};
use utoipa::ToSchema;

use crate::{
    api::{Context, body, input::PathParams, openapi::problems::ChangeErrors},
    audit::Change,
    problem::Problem,
};

/// Default client ID of the test message.
const CLIENT: &str = "test-client";

/// The path of a stream.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct StreamPath {
    /// The name.
    #[param(value_type = String, pattern = "^[a-zA-Z0-9_][a-zA-Z0-9_.:@+=,-]{0,127}$", example = "telemetry")]
    name: Name,
}

/// A test message.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct StreamTrial {
    /// The topic. For a heartbeat, use `umbel/devices/{id}/heartbeat`. Default: the stream's first topic.
    #[schema(example = "umbel/devices/lamp/telemetry")]
    topic: Option<String>,
    /// The payload as text.
    #[schema(example = "{\"watts\": 7.5}")]
    payload: Option<String>,
    /// The payload in Base64, instead of `payload`.
    payload_base64: Option<String>,
    /// The client ID of the publisher. Default: `test-client`. Policies are not checked.
    client: Option<String>,
}

/// The result of a stream test. `device`, `metrics` and `event` come from the last report, which is usually the only one.
#[derive(Default, Serialize, ToSchema)]
pub(super) struct StreamTried {
    /// The device that the values belong to.
    device: Option<String>,
    /// The metric values by name.
    metrics: BTreeMap<String, f64>,
    /// The decoded event.
    event: Option<DecodedEvent>,
    /// All decoded reports.
    reports: Vec<DecodedReport>,
    /// The first error. The result can still contain reports.
    error: Option<String>,
    /// The booleans and texts that neither the stream nor any type declares.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    unstored_fields: Vec<String>,
}

/// The measurements of one device at one time.
#[derive(Serialize, ToSchema)]
pub(super) struct DecodedReport {
    /// The device ID.
    device: String,
    /// The timestamp.
    at: Moment,
    /// The metric values by name.
    metrics: BTreeMap<String, f64>,
    /// The decoded event.
    event: Option<DecodedEvent>,
    /// The booleans and texts that the stream or any type declares, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(required = false)]
    states: BTreeMap<String, serde_json::Value>,
}

/// An event decoded from a message.
#[derive(Clone, Serialize, ToSchema)]
pub(super) struct DecodedEvent {
    /// The event kind.
    kind: String,
    /// The data that is stored with the event.
    #[schema(value_type = Value)]
    data: Box<RawValue>,
}

impl From<Report> for DecodedReport {
    fn from(report: Report) -> Self {
        let readings = report.readings.iter();
        Self {
            device: report.device.to_string(),
            at: report.at.into(),
            states: report
                .state_values()
                .map(|(name, value)| (name.clone(), value.to_json()))
                .collect(),
            metrics: readings
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
            event: report.event.and_then(|event| {
                let data = RawValue::from_string(event.data).ok()?;
                let kind = event.kind;
                Some(DecodedEvent { kind, data })
            }),
        }
    }
}

impl From<Decoded> for StreamTried {
    fn from(decoded: Decoded) -> Self {
        let reports: Vec<DecodedReport> = decoded.reports.into_iter().map(Into::into).collect();
        let last_report = reports.last();
        let device = last_report.map(|last_report| last_report.device.clone());
        Self {
            device: device.or_else(|| decoded.device.map(Into::into)),
            metrics: last_report.map_or_default(|last_report| last_report.metrics.clone()),
            event: last_report.and_then(|last_report| last_report.event.clone()),
            error: decoded.error.as_ref().map(DecodeError::to_string),
            reports,
            unstored_fields: Vec::new(),
        }
    }
}

/// Test a stream with a message.
///
/// Also works for a disabled stream. Nothing is published or stored.
#[umbel_macros::route(
    post,
    path = "/api/v1/streams/{name}/test",
    permission = Scoped(Catalog(Kind::Stream), Read),
    audit = ("stream", "test"),
    operation_id = "testStream",
    tag = "catalog",
    params(StreamPath),
    request_body = StreamTrial,
    responses((status = 200, description = "The result", body = StreamTried), ChangeErrors)
)]
pub(super) async fn attempt(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    PathParams(StreamPath { name }): PathParams<StreamPath>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<(Extension<Change>, Json<StreamTried>), Problem> {
    let request: StreamTrial = body::parse_body(&headers, &body)?;
    let stored_stream = context
        .services
        .catalog
        .read(|catalog| catalog.stream(&name));
    let stream = stored_stream.ok_or_else(|| Problem::not_found("stream", name.as_str()))?;

    let result = match request.into_message(&stream, context.services.clock.wall()) {
        Ok(message) if name.as_str() == F2_SENSORS => {
            decode_frame(&context, &principal, &stream, &message)
                .await?
                .map(Into::into)
        },
        Ok(message) => try_message(&stream, &message),
        Err(reason) => Err(reason),
    };
    let result = result.unwrap_or_else(|reason| StreamTried {
        error: Some(reason),
        ..StreamTried::default()
    });
    Ok((Extension(Change::Nothing), Json(result)))
}

impl StreamTrial {
    fn into_message(self, stream: &Stream, now: Timestamp) -> Result<Message, String> {
        let payload = payload(self.payload, self.payload_base64)?;
        let client_id = ClientId::parse(self.client.as_deref().unwrap_or(CLIENT));
        let client_id = client_id.map_err(|error| error.to_string())?;
        let example_topics = stream.example_topics(client_id.as_str());
        let topic = self.topic.or_else(|| example_topics.first().cloned());

        Ok(Message {
            publisher: Some(client_id),
            ..Message::from_cluster(
                topic.unwrap_or_default(),
                payload.into(),
                Qos::AtMostOnce,
                now,
            )
        })
    }
}

/// Returns a test message's payload from its text or base64 form.
pub(crate) fn payload(text: Option<String>, base64: Option<String>) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(_), Some(_)) => {
            Err("`payload` and `payload_base64` are mutually exclusive".to_owned())
        },
        (None, Some(base64)) => {
            let decoded = STANDARD.decode(base64);
            decoded.map_err(|error| format!("`payload_base64` is not valid base64: {error}"))
        },
        (text, None) => Ok(text.unwrap_or_default().into_bytes()),
    }
}

/// Decodes a sensor frame with the current controller metadata.
pub(crate) async fn decode_frame(
    context: &Context,
    principal: &Principal,
    stream: &Stream,
    message: &Message,
) -> Result<Result<Decoded, String>, Problem> {
    let scope = Scope(principal.permissions.scope(Area::Devices, Verb::Read))
        .require_unrestricted("the controller tables")?;
    let Some(topic) = SensorTopic::parse(&message.topic) else {
        let example = "tele/f2-02005e1000a1/sensor-mode/J1/sensor-1";
        return Ok(Err(format!(
            "the stream does not match this topic; it matches topics such as `{example}`"
        )));
    };

    let store = context.services.fleet.controllers();
    let decoded = umbel_services::streams::decode_frame(&store, scope, stream, topic, message);
    Ok(Ok(decoded.await?))
}

fn try_message(stream: &Stream, message: &Message) -> Result<StreamTried, String> {
    let mut result = StreamTried::from(decode(stream, message)?);
    let sample = FieldSampler::from(stream).sample(|stream| decode(stream, message).ok());
    let names = sample
        .iter()
        .flat_map(Report::state_values)
        .map(|(name, _)| name);
    let is_stored = |name: &String| {
        result
            .reports
            .iter()
            .any(|report| report.states.contains_key(name))
    };
    result.unstored_fields = names.filter(|name| !is_stored(name)).cloned().collect();
    Ok(result)
}

fn decode(stream: &Stream, message: &Message) -> Result<Decoded, String> {
    let is_heartbeat = stream.accepts_heartbeats() && message.topic.ends_with("/heartbeat");
    let decoded = match device_scope(&message.topic).filter(|_| is_heartbeat) {
        Some(device) => Some(stream.decode_heartbeat(&device, message)),
        None => stream.decode_message(message, Author::Trusted),
    };
    decoded.ok_or_else(|| {
        format!(
            "the stream does not match this topic; it matches topics such as `{}`",
            stream
                .example_topics(message.publisher.as_ref().map_or(CLIENT, ClientId::as_str))
                .join("`, `")
        )
    })
}
