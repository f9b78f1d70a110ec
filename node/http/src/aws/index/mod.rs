//! The fleet index: searches things by query.

pub(super) mod aggregations;

use std::collections::BTreeMap;

use axum::{
    Extension,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use umbel_actors::{DeviceView, Filter};
use umbel_core::{
    device::{DeviceRecord, Reason},
    ids::DeviceId,
    query::{Query, QueryError},
    time::Timestamp,
};
use umbel_services::{access::Scope, devices::arn::thing_id};

use super::{
    call::Call,
    error::{AwsError, Exception},
    input::{self, Segment},
    routes::{Route, routes},
    things::find_thing,
    wire::{json_response, parse_body},
};
use crate::{audit::Change, cursor};

/// The only index.
const NAME: &str = "AWS_Things";
/// AWS's maximum page size. Larger requests are clamped.
const PAGE_MAX: usize = 100;
/// Accepted indexing modes. They have no effect.
const MODES: [&str; 3] = ["OFF", "REGISTRY", "REGISTRY_AND_SHADOW"];

pub(super) fn routes() -> Vec<Route> {
    routes! {
        POST "/things/{id}/connectivity-data" => connectivity,
            Scoped(Devices, Read), ("device", "read");
        GET "/indices" => list, Scoped(Devices, Read);
        GET "/indices/{name}" => describe, Scoped(Devices, Read);
        POST "/indices/search" => search, Scoped(Devices, Read), ("index", "read");
        GET "/indexing/config" => configuration, Scoped(Devices, Read);
        POST "/indexing/config" => configure, Scoped(Devices, Write), ("index", "change");
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct SearchIndexRequest {
    index_name: Option<String>,
    query_string: String,
    next_token: Option<String>,
    max_results: Option<usize>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct UpdateIndexingRequest {
    thing_indexing_configuration: Option<ThingIndexingConfiguration>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ThingIndexingConfiguration {
    thing_indexing_mode: String,
}

/// `SearchIndex`. A short page may still have a successor.
async fn search(
    call: Call,
    Extension(scope): Extension<Scope>,
    body: Bytes,
) -> Result<Response, AwsError> {
    let request: SearchIndexRequest = parse_body(&body)?;
    let filter = filter(&call, request.index_name.as_deref(), &request.query_string)?;

    let limit = request.max_results.unwrap_or(PAGE_MAX).min(PAGE_MAX);
    if limit == 0 {
        return Err(AwsError::invalid("maxResults must be 1 or more"));
    }
    let after = request.next_token.filter(|token| !token.is_empty());
    let after = after.map(|token| {
        let id = cursor::decode(&token).and_then(|id| DeviceId::parse(&id).ok());
        id.ok_or_else(|| AwsError::invalid("Invalid nextToken"))
    });

    let page = call
        .services
        .devices
        .list(&scope, filter, after.transpose()?, limit);
    let page = page.await?;
    let things = page.devices.iter();
    let things: Vec<_> = things.map(thing_document).collect();
    let next = page.next.map(|next| cursor::encode(next.as_str()));
    Ok(read_only_response(
        json!({ "things": things, "nextToken": next }),
    ))
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ConnectivityDataRequest {
    include_socket_information: bool,
}

/// `GetThingConnectivityData`.
async fn connectivity(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(thing): Segment,
    body: Bytes,
) -> Result<Response, AwsError> {
    let request: ConnectivityDataRequest = parse_body(&body)?;
    let record = find_thing(&call, &scope, &input::parse_thing_name(&thing)?)
        .await?
        .record;
    let session = record.session.as_ref();
    let socket = session.filter(|_| request.include_socket_information);
    let default_reason = if record.is_connected() {
        "NONE"
    } else {
        "UNKNOWN"
    };

    Ok(read_only_response(json!({
        "thingName": thing,
        "connected": record.is_connected(),
        "timestamp": record.connection_changed_at().map(Timestamp::seconds),
        "disconnectReason": disconnect_reason(&record).unwrap_or(default_reason),
        "clientId": session.map(|_| &thing),
        "keepAliveDuration": session.map(|session| session.keep_alive),
        "cleanSession": session.map(|session| session.clean_start),
        "sessionExpiry": session.map(|session| session.expiry),
        "sourceIp": socket.map(|session| &session.ip),
    })))
}

/// `ListIndices`.
async fn list() -> Result<Response, AwsError> {
    Ok(json_response(json!({ "indexNames": [NAME] })))
}

/// `DescribeIndex`. The index is maintained incrementally, so it is always active.
async fn describe(Segment(name): Segment) -> Result<Response, AwsError> {
    check_index_name(Some(&name))?;
    Ok(json_response(json!({
        "indexName": NAME,
        "indexStatus": "ACTIVE",
        "schema": "REGISTRY_AND_CONNECTIVITY_STATUS",
    })))
}

/// `GetIndexingConfiguration`: lists the searchable fields.
async fn configuration() -> Result<Response, AwsError> {
    let fields = [
        ("thingName", "String"),
        ("thingTypeName", "String"),
        ("thingGroupNames", "String"),
        ("registry.version", "Number"),
        ("connectivity.connected", "Boolean"),
        ("connectivity.timestamp", "Number"),
        ("connectivity.disconnectReason", "String"),
    ];
    let fields = fields.map(|(name, kind)| json!({ "name": name, "type": kind }));

    Ok(json_response(json!({
        "thingIndexingConfiguration": {
            "thingIndexingMode": "REGISTRY",
            "thingConnectivityIndexingMode": "STATUS",
            "deviceDefenderIndexingMode": "OFF",
            "namedShadowIndexingMode": "OFF",
            "managedFields": fields,
            "customFields": [],
        },
        "thingGroupIndexingConfiguration": { "thingGroupIndexingMode": "OFF" },
    })))
}

/// `UpdateIndexingConfiguration`. A no-op for scripts that call it before searching, because
/// indexing is always on.
async fn configure(body: Bytes) -> Result<Response, AwsError> {
    let request: UpdateIndexingRequest = parse_body(&body)?;
    if let Some(indexing) = request.thing_indexing_configuration
        && !MODES.contains(&indexing.thing_indexing_mode.as_str())
    {
        let modes = MODES.join(", ");
        return Err(AwsError::invalid(format!(
            "thingIndexingMode must be one of {modes}"
        )));
    }
    Ok(read_only_response(json!({})))
}

/// Parses a request's query into a device filter.
pub(super) fn filter(call: &Call, index: Option<&str>, query: &str) -> Result<Filter, AwsError> {
    check_index_name(index)?;
    let catalog = &call.services.catalog;
    let invalid = |error: &QueryError| AwsError::new(Exception::InvalidQuery, error.to_string());
    let query = Query::parse_at(query, catalog.now()).map_err(|error| invalid(&error))?;
    query.check_supported().map_err(invalid)?;

    let resolved = catalog
        .resolve_query(&query)
        .map_err(|error| invalid(&error))?;
    // Check again, because a dynamic group's query may use a field that is not available yet.
    resolved.check_supported().map_err(invalid)?;
    let filter = Filter {
        query: Some(resolved),
        ..Filter::default()
    };
    Ok(call.grantor().limit_search(filter, &query)?)
}

/// Builds the response to a read-only POST, which is not audited.
pub(super) fn read_only_response(body: Value) -> Response {
    (Extension(Change::Nothing), json_response(body)).into_response()
}

fn check_index_name(index: Option<&str>) -> Result<(), AwsError> {
    match index {
        None | Some(NAME) => Ok(()),
        Some(name) => Err(AwsError::not_found(format!(
            "there is no index {name}, only {NAME}"
        ))),
    }
}

fn thing_document(device: &DeviceView) -> Value {
    let record = &device.record;
    json!({
        "thingName": device.id.as_str(),
        "thingId": thing_id(device),
        "thingTypeName": record.attributes.device_type,
        "thingGroupNames": record.attributes.groups,
        "attributes": record.attributes.thing_attributes().collect::<BTreeMap<_, _>>(),
        "connectivity": {
            "connected": record.is_connected(),
            "timestamp": record.connection_changed_at().map(Timestamp::millis),
            "disconnectReason": disconnect_reason(record),
        },
    })
}

fn disconnect_reason(record: &DeviceRecord) -> Option<&'static str> {
    matches!(record.reason, Reason::Disconnected(_)).then(|| record.reason.as_str())
}
