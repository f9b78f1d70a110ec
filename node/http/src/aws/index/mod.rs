//! The fleet index: things by a query.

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
use umbel_services::{access::Scope, catalog::CatalogService, devices::arn::thing_id};

use super::{
    call::Call,
    error::{AwsError, Exception},
    input::{self, Segment},
    routes::{Route, routes},
    things::found,
    wire::{answer, shape},
};
use crate::{audit::Change, cursor};

/// The one there is.
const NAME: &str = "AWS_Things";
/// What AWS gives on a page at most; whoever asks for more gets this.
const PAGE_MAX: usize = 100;
/// What scripts may set. It changes nothing.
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
struct Search {
    index_name: Option<String>,
    query_string: String,
    next_token: Option<String>,
    max_results: Option<usize>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Configuration {
    thing_indexing_configuration: Option<OfThings>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct OfThings {
    thing_indexing_mode: String,
}

/// `SearchIndex`. A page may hold fewer than it could and still have a next one.
async fn search(
    call: Call,
    Extension(scope): Extension<Scope>,
    body: Bytes,
) -> Result<Response, AwsError> {
    let said: Search = shape(&body)?;
    let catalog = &call.services.catalog;
    let filter = filter(catalog, said.index_name.as_deref(), &said.query_string)?;
    let filter = scope.narrow(filter);
    let limit = said.max_results.unwrap_or(PAGE_MAX).min(PAGE_MAX);
    if limit == 0 {
        return Err(AwsError::invalid("maxResults must be 1 or more"));
    }
    let after = said.next_token.filter(|token| !token.is_empty());
    let after = after.map(|token| {
        let id = cursor::decode(&token).and_then(|id| DeviceId::parse(&id).ok());
        id.ok_or_else(|| AwsError::invalid("Invalid nextToken"))
    });
    let page = call
        .services
        .devices
        .list(filter, after.transpose()?, limit);
    let page = page.await?;
    let things = page.devices.iter().filter(|device| scope.has(device));
    let things: Vec<_> = things.map(shown).collect();
    let next = page.next.map(|next| cursor::encode(next.as_str()));
    Ok(looked(json!({ "things": things, "nextToken": next })))
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Connectivity {
    include_socket_information: bool,
}

/// `GetThingConnectivityData`.
async fn connectivity(
    call: Call,
    Extension(scope): Extension<Scope>,
    Segment(thing): Segment,
    body: Bytes,
) -> Result<Response, AwsError> {
    let wanted: Connectivity = shape(&body)?;
    let record = found(&call, &scope, &input::thing(&thing)?).await?.record;
    let session = record.session.as_ref();
    let socket = session.filter(|_| wanted.include_socket_information);
    let otherwise = if record.is_connected() {
        "NONE"
    } else {
        "UNKNOWN"
    };
    Ok(looked(json!({
        "thingName": thing,
        "connected": record.is_connected(),
        "timestamp": record.connection_changed().map(Timestamp::seconds),
        "disconnectReason": disconnect_reason(&record).unwrap_or(otherwise),
        "clientId": session.map(|_| &thing),
        "keepAliveDuration": session.map(|session| session.keep_alive),
        "cleanSession": session.map(|session| session.clean),
        "sessionExpiry": session.map(|session| session.expiry),
        "sourceIp": socket.map(|session| &session.ip),
    })))
}

/// `ListIndices`.
async fn list() -> Result<Response, AwsError> {
    Ok(answer(json!({ "indexNames": [NAME] })))
}

/// `DescribeIndex`. It is made while devices change, so it is always there.
async fn describe(Segment(name): Segment) -> Result<Response, AwsError> {
    is_known(Some(&name))?;
    Ok(answer(json!({
        "indexName": NAME,
        "indexStatus": "ACTIVE",
        "schema": "REGISTRY_AND_CONNECTIVITY_STATUS",
    })))
}

/// `GetIndexingConfiguration`: what things can be asked for.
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
    Ok(answer(json!({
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

/// `UpdateIndexingConfiguration`. Scripts call it before they search; it changes nothing, for what can be kept always is.
async fn configure(body: Bytes) -> Result<Response, AwsError> {
    let said: Configuration = shape(&body)?;
    if let Some(of_things) = said.thing_indexing_configuration
        && !MODES.contains(&of_things.thing_indexing_mode.as_str())
    {
        let modes = MODES.join(", ");
        return Err(AwsError::invalid(format!(
            "thingIndexingMode must be one of {modes}"
        )));
    }
    Ok(looked(json!({})))
}

/// What a query of a request asks for.
pub(super) fn filter(
    catalog: &CatalogService,
    index: Option<&str>,
    query: &str,
) -> Result<Filter, AwsError> {
    is_known(index)?;
    let wrong = |error: &QueryError| AwsError::new(Exception::InvalidQuery, error.to_string());
    let query = Query::parse_at(query, catalog.now()).map_err(|error| wrong(&error))?;
    query.answerable().map_err(wrong)?;
    let query = catalog.asked(&query).map_err(|error| wrong(&error))?;
    // The query of a group may ask for what no device has yet.
    query.answerable().map_err(wrong)?;
    Ok(Filter {
        query: Some(query),
        ..Filter::default()
    })
}

/// An answer to a question that came as a POST: nothing was changed.
pub(super) fn looked(body: Value) -> Response {
    (Extension(Change::Nothing), answer(body)).into_response()
}

fn is_known(index: Option<&str>) -> Result<(), AwsError> {
    match index {
        None | Some(NAME) => Ok(()),
        Some(name) => Err(AwsError::not_found(format!(
            "there is no index {name}, only {NAME}"
        ))),
    }
}

fn shown(device: &DeviceView) -> Value {
    let record = &device.record;
    json!({
        "thingName": device.id.as_str(),
        "thingId": thing_id(device),
        "thingTypeName": record.attributes.device_type,
        "thingGroupNames": record.attributes.groups,
        "attributes": record.attributes.of_thing().collect::<BTreeMap<_, _>>(),
        "connectivity": {
            "connected": record.is_connected(),
            "timestamp": record.connection_changed().map(Timestamp::millis),
            "disconnectReason": disconnect_reason(record),
        },
    })
}

fn disconnect_reason(record: &DeviceRecord) -> Option<&'static str> {
    matches!(record.reason, Reason::Disconnected(_)).then(|| record.reason.as_str())
}
