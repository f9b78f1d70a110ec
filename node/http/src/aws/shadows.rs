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
    policy::Action,
    shadow::{self, Origin, Reply, ShadowKind, Verb},
};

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
    caller: DataCaller,
    Segment(thing): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let thing = input::thing(&thing)?;
    let shadow = parameters.shadow()?;
    caller
        .authorize_shadow(Action::GetThingShadow, &thing, shadow.as_ref())
        .await?;
    call_shadow(&caller, &thing, shadow, Verb::Get, Bytes::new()).await
}

pub(super) async fn update(
    caller: DataCaller,
    Segment(thing): Segment,
    parameters: Parameters,
    payload: Bytes,
) -> Result<Response, AwsError> {
    let thing = input::thing(&thing)?;
    let shadow = parameters.shadow()?;
    caller
        .authorize_shadow(Action::UpdateThingShadow, &thing, shadow.as_ref())
        .await?;
    call_shadow(&caller, &thing, shadow, Verb::Update, payload).await
}

pub(super) async fn delete(
    caller: DataCaller,
    Segment(thing): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let thing = input::thing(&thing)?;
    let shadow = parameters.shadow()?;
    caller
        .authorize_shadow(Action::DeleteThingShadow, &thing, shadow.as_ref())
        .await?;
    call_shadow(&caller, &thing, shadow, Verb::Delete, Bytes::new()).await
}

pub(super) async fn list_named(
    caller: DataCaller,
    Segment(thing): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let thing = input::thing(&thing)?;
    caller
        .authorize(Action::ListNamedShadowsForThing, thing.as_str())
        .await?;

    let limit = parameters.number("pageSize", PAGE_DEFAULT, PAGE)?;
    let after = parameters
        .next_token()?
        .map(|name| ShadowName::parse(&name))
        .transpose()
        .map_err(|_error| AwsError::invalid("Invalid nextToken"))?;
    let limit = usize::try_from(limit).unwrap_or_default();

    let page = caller
        .services
        .devices
        .named_shadows(&thing, after, limit)
        .await?;
    let names = Names {
        results: page.names.into_iter().map(String::from).collect(),
        timestamp: caller.services.clock.wall().seconds(),
        next_token: page.next.map(|name| cursor::encode(name.as_str())),
    };
    Ok(Json(names).into_response())
}

async fn call_shadow(
    caller: &DataCaller,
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

    match caller.services.devices.shadow(thing, request).await? {
        Reply::Accepted(document) => {
            let json = HeaderValue::from_static("application/json");
            Ok(([(header::CONTENT_TYPE, json)], document).into_response())
        },
        Reply::Rejected(rejection) => {
            let error = rejection.error;
            Err(AwsError::from_code(error.code, error.message))
        },
    }
}
