//! Packet traces of one device. Every node records, because the device may connect to any of them.
//! A read merges all parts.

use std::{collections::BTreeMap, time::Duration};

use axum::{Extension, Json, extract::State};
use serde::{Deserialize, Serialize};
use umbel_core::{
    ids::{ClientId, NodeId},
    json::Json as Value,
    time::{Timestamp, parse_span},
};
use umbel_mqtt::broker::diagnostics::{
    self as broker, DiagnosticsResponse, TRACES_MAX, TraceSettings,
};
use umbel_services::{
    access::Principal,
    clients::{
        Diagnosis,
        traces::{self, latest_settings},
    },
    time::Moment,
};
use utoipa::ToSchema;

use super::{
    super::{
        Context,
        body::JsonBody,
        input::{DevicePath, Parameters, PathParams},
    },
    Payload,
};
use crate::{
    api::openapi::problems::{ChangeErrors, ResourceErrors},
    audit::Change,
    cursor,
    problem::{Kind, Problem},
};

const DEFAULT_DURATION: Duration = Duration::from_mins(5);
const DURATION_MAX: Duration = Duration::from_hours(1);

/// Options for a trace.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewTrace {
    /// The duration of the trace, at most one hour.
    #[schema(default = "5m", example = "5m")]
    duration: Option<String>,
    /// Whether to record the first 256 bytes of each payload. Fleet provisioning payloads are never recorded.
    #[serde(default)]
    payloads: bool,
}

/// The recorded MQTT activity of a device.
#[derive(Serialize, ToSchema)]
pub(super) struct Trace {
    /// Whether the trace is recording.
    running: bool,
    /// When the trace started. Omitted if there is no trace. A trace is readable for one hour after it ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    started_at: Option<Moment>,
    /// When the trace ends or ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    until: Option<Moment>,
    /// Oldest first.
    items: Vec<TraceEntry>,
    /// Number of entries overwritten by newer ones. Each node keeps 1,000 entries.
    overwritten: u64,
    /// Pass this value as `cursor` to get only newer entries.
    cursor: String,
    /// Nodes that did not respond or are not recording.
    missing_nodes: Vec<u64>,
}

/// An entry of a trace.
#[derive(Serialize, ToSchema)]
struct TraceEntry {
    /// The timestamp.
    at: Moment,
    /// The node ID.
    node: u64,
    /// The type of event.
    event: TraceEvent,
    /// The topic or topic filter. Can be empty.
    topic: String,
    /// Human-readable details, such as sizes and reasons.
    detail: String,
    /// The start of the payload, if the trace records payloads.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<Payload>,
}

/// The type of event.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum TraceEvent {
    Connect,
    Connected,
    Subscribe,
    Unsubscribe,
    Publish,
    Deliver,
    Acknowledge,
    Ping,
    Refused,
    Dropped,
    Disconnected,
}

/// Start a trace of a device.
///
/// Replaces the previous trace. The device does not have to be registered, so you can trace one that is always rejected.
#[umbel_macros::route(
    post,
    path = "/api/v1/devices/{id}/trace",
    permission = Device(Clients, Write),
    audit = ("trace", "start"),
    operation_id = "startTrace",
    tag = "clients",
    params(DevicePath),
    request_body = NewTrace,
    responses((status = 200, description = "The trace is running", body = Trace), ChangeErrors)
)]
pub(super) async fn start(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    JsonBody(body): JsonBody<NewTrace>,
) -> Result<(Extension<Change>, Json<Trace>), Problem> {
    let duration = body
        .duration
        .as_deref()
        .map_or(Some(DEFAULT_DURATION), parse_span);
    let duration = duration
        .filter(|duration| !duration.is_zero() && *duration <= DURATION_MAX)
        .ok_or_else(|| {
            Problem::invalid(
                "#/duration",
                "malformed",
                "must be a duration like `30s` or `5m`, and at most one hour",
            )
        })?;

    let client = ClientId::from(id);

    let now = context.services.clock.shared();
    let settings = TraceSettings {
        started_at: now,
        ends_at: now + duration,
        has_payloads: body.payloads,
    };
    let diagnosis = traces::start(&context.services, &principal, &client, settings).await?;
    if diagnosis
        .responses
        .values()
        .any(|response| *response == DiagnosticsResponse::Full)
    {
        traces::stop(&context.services, client).await?;
        let detail =
            format!("{TRACES_MAX} traces are already running: stop one, or wait until one ends");
        return Err(Problem::new(Kind::Conflict).with_detail(detail));
    }

    let change = Extension(Change::field("payloads", Value::Bool(body.payloads)));
    Ok((change, Json(Trace::from_diagnosis(diagnosis, &[], now))))
}

/// Get the trace of a device.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/trace",
    // Message payloads are otherwise visible only to clients, so read permission is not enough.
    permission = Device(Clients, Write),
    operation_id = "readTrace",
    tag = "clients",
    params(DevicePath, ("cursor" = Option<String>, Query, description = "The `cursor` of the previous response")),
    responses((status = 200, description = "The trace", body = Trace), ResourceErrors)
)]
pub(super) async fn read(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
    parameters: Parameters,
) -> Result<Json<Trace>, Problem> {
    parameters.reject_repeats()?;
    let after: Vec<(NodeId, u64)> = parameters
        .parse_cursor(|key| serde_json::from_str(key).ok())?
        .unwrap_or_default();
    let client = ClientId::from(id);
    let now = context.services.clock.shared();
    let mut diagnosis = traces::read(&context.services, &principal, &client, &after).await?;

    if let Some(settings) = latest_settings(&diagnosis) {
        let lacks_trace = |response: &DiagnosticsResponse| node_trace(response, settings).is_none();
        // Start the trace on nodes that have started or joined since.
        if now < settings.ends_at && diagnosis.responses.values().any(lacks_trace) {
            let restart = traces::start(&context.services, &principal, &client, settings).await?;
            let not_tracing = restart
                .responses
                .iter()
                .filter(|(_, response)| lacks_trace(response));
            diagnosis
                .missing_nodes
                .extend(not_tracing.map(|(node, _)| *node));
        }
    }

    Ok(Json(Trace::from_diagnosis(diagnosis, &after, now)))
}

/// Stop a trace early.
///
/// The recorded entries remain readable.
#[umbel_macros::route(
    delete,
    path = "/api/v1/devices/{id}/trace",
    permission = Device(Clients, Write),
    audit = ("trace", "stop"),
    operation_id = "stopTrace",
    tag = "clients",
    params(DevicePath),
    responses((status = 200, description = "No trace is running", body = Trace), ResourceErrors)
)]
pub(super) async fn stop(
    State(context): State<Context>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
) -> Result<Json<Trace>, Problem> {
    let diagnosis = traces::stop(&context.services, id.into()).await?;
    Ok(Json(Trace::from_diagnosis(
        diagnosis,
        &[],
        context.services.clock.shared(),
    )))
}

fn node_trace(
    response: &DiagnosticsResponse,
    settings: TraceSettings,
) -> Option<&broker::NodeTrace> {
    match response {
        DiagnosticsResponse::Trace(trace) => trace
            .as_ref()
            .filter(|trace| trace.settings.started_at == settings.started_at),
        DiagnosticsResponse::Full | DiagnosticsResponse::Backlogs(_) => None,
    }
}

impl Trace {
    fn from_diagnosis(diagnosis: Diagnosis, after: &[(NodeId, u64)], now: Timestamp) -> Self {
        let settings = latest_settings(&diagnosis);
        let mut positions: BTreeMap<_, _> = after.iter().copied().collect();
        let mut items = Vec::new();
        let mut overwritten = 0;

        for (node, response) in &diagnosis.responses {
            let Some(trace) = settings.and_then(|settings| node_trace(response, settings)) else {
                continue;
            };
            overwritten += trace.overwritten;
            positions.extend(trace.entries.last().map(|last| (*node, last.number)));
            items.extend(
                trace
                    .entries
                    .iter()
                    .map(|entry| TraceEntry::new(*node, entry)),
            );
        }

        // The sort is stable, so entries from the same node and millisecond keep their order.
        items.sort_by_key(|entry| entry.at);
        let positions: Vec<_> = positions.into_iter().collect();
        Self {
            running: settings.is_some_and(|settings| now < settings.ends_at),
            started_at: settings.map(|settings| settings.started_at.into()),
            until: settings.map(|settings| settings.ends_at.into()),
            items,
            overwritten,
            cursor: cursor::encode(&serde_json::json!(positions).to_string()),
            missing_nodes: diagnosis
                .missing_nodes
                .into_iter()
                .map(|node| node.0)
                .collect(),
        }
    }
}

impl TraceEntry {
    fn new(node: NodeId, entry: &broker::TraceEntry) -> Self {
        let event = match entry.event {
            broker::TraceEvent::Connect => TraceEvent::Connect,
            broker::TraceEvent::Connected => TraceEvent::Connected,
            broker::TraceEvent::Subscribe => TraceEvent::Subscribe,
            broker::TraceEvent::Unsubscribe => TraceEvent::Unsubscribe,
            broker::TraceEvent::Publish => TraceEvent::Publish,
            broker::TraceEvent::Deliver => TraceEvent::Deliver,
            broker::TraceEvent::Acknowledge => TraceEvent::Acknowledge,
            broker::TraceEvent::Ping => TraceEvent::Ping,
            broker::TraceEvent::Refused => TraceEvent::Refused,
            broker::TraceEvent::Dropped => TraceEvent::Dropped,
            broker::TraceEvent::Disconnected => TraceEvent::Disconnected,
        };

        Self {
            at: entry.at.into(),
            node: node.0,
            event,
            topic: entry.topic.clone(),
            detail: entry.detail.clone(),
            payload: entry
                .payload
                .as_deref()
                .map(|bytes| Payload::from_bytes(bytes, true)),
        }
    }
}
