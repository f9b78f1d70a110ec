//! Shadows over REST.

use std::ops::RangeInclusive;

use axum::{
    Json,
    http::{HeaderValue, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::Serialize;
use umbel_core::{
    ids::{DeviceId, ShadowName},
    shadow::{self, Origin, Reply, ShadowKind, Verb},
};
use umbel_services::access::data_plane::{DataPlane, ListNamedShadows};

use super::{
    data::DataCaller,
    error::AwsError,
    input::{self, Parameters, Segment},
};
use crate::cursor;

/// AWS allows 1 to 100 names a page.
const PAGE: RangeInclusive<u64> = 1..=100;
const PAGE_DEFAULT: u64 = 25;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Names {
    results: Vec<String>,
    /// Seconds.
    timestamp: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_token: Option<String>,
}

pub(super) async fn get(
    DataCaller(data_plane): DataCaller,
    Segment(thing): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let thing = input::parse_thing_name(&thing)?;
    let shadow = parameters.shadow()?;
    call_shadow(&data_plane, &thing, shadow, Verb::Get, Bytes::new()).await
}

pub(super) async fn update(
    DataCaller(data_plane): DataCaller,
    Segment(thing): Segment,
    parameters: Parameters,
    payload: Bytes,
) -> Result<Response, AwsError> {
    let thing = input::parse_thing_name(&thing)?;
    let shadow = parameters.shadow()?;
    call_shadow(&data_plane, &thing, shadow, Verb::Update, payload).await
}

pub(super) async fn delete(
    DataCaller(data_plane): DataCaller,
    Segment(thing): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let thing = input::parse_thing_name(&thing)?;
    let shadow = parameters.shadow()?;
    call_shadow(&data_plane, &thing, shadow, Verb::Delete, Bytes::new()).await
}

pub(super) async fn list_named(
    DataCaller(data_plane): DataCaller,
    Segment(thing): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let thing = input::parse_thing_name(&thing)?;
    let operation = data_plane.authorize(ListNamedShadows(thing)).await?;

    let limit = parameters.number("pageSize", PAGE_DEFAULT, PAGE)?;
    let after = parameters
        .next_token()?
        .map(|name| ShadowName::parse(&name))
        .transpose()
        .map_err(|_error| AwsError::invalid("Invalid nextToken"))?;
    let limit = usize::try_from(limit).unwrap_or_default();

    let page = operation.execute(after, limit).await?;
    let names = Names {
        results: page.names.into_iter().map(String::from).collect(),
        timestamp: data_plane.clock().wall().seconds(),
        next_token: page.next.map(|name| cursor::encode(name.as_str())),
    };
    Ok(Json(names).into_response())
}

async fn call_shadow(
    data_plane: &DataPlane,
    thing: &DeviceId,
    name: Option<ShadowName>,
    verb: Verb,
    payload: Bytes,
) -> Result<Response, AwsError> {
    let request = shadow::Request {
        shadow: name.map_or(ShadowKind::Classic, ShadowKind::Named),
        verb,
        payload,
        origin: Origin::Http,
    };

    match data_plane.shadow(thing, request).await?? {
        Reply::Accepted(document) => {
            let content_type = HeaderValue::from_static("application/json");
            Ok(([(header::CONTENT_TYPE, content_type)], document).into_response())
        },
        Reply::Rejected(rejection) => {
            let error = rejection.error;
            Err(AwsError::from_code(error.code, error.message))
        },
    }
}
