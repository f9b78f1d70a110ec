//! Retained messages.

use std::ops::RangeInclusive;

use axum::{
    Json,
    response::{IntoResponse, Response},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::Serialize;
use serde_json::{Map, Value};
use umbel_core::message::Message;
use umbel_services::access::data_plane::{GetRetained, ListRetained};

use super::{
    data::DataCaller,
    error::AwsError,
    input::{self, Parameters, Segment},
};
use crate::cursor;

/// AWS allows 1 to 200 topics a page.
const PAGE: RangeInclusive<u64> = 1..=200;
const PAGE_DEFAULT: u64 = 200;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Retained<'a> {
    topic: &'a str,
    /// Base64.
    payload: String,
    qos: u8,
    /// Milliseconds.
    last_modified_time: u64,
    /// Base64 of a JSON array, or null.
    user_properties: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Topics {
    retained_topics: Vec<Summary>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_token: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Summary {
    topic: String,
    payload_size: u64,
    qos: u8,
    /// Milliseconds.
    last_modified_time: u64,
}

pub(super) async fn get(
    DataCaller(data_plane): DataCaller,
    Segment(topic): Segment,
) -> Result<Response, AwsError> {
    input::check_topic(&topic)?;
    let operation = data_plane.authorize(GetRetained(topic.clone())).await?;

    let stored = operation.execute().await?;
    let message = stored.ok_or_else(|| {
        AwsError::not_found(format!("No retained message exists for topic: '{topic}'"))
    })?;

    let retained = Retained {
        topic: &message.topic,
        payload: STANDARD.encode(&message.payload),
        qos: message.qos as u8,
        last_modified_time: message.received_at.millis(),
        user_properties: user_properties(&message),
    };
    Ok(Json(retained).into_response())
}

pub(super) async fn list(
    DataCaller(data_plane): DataCaller,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let operation = data_plane.authorize(ListRetained).await?;
    let limit = parameters.number("maxResults", PAGE_DEFAULT, PAGE)?;
    let limit = usize::try_from(limit).unwrap_or_default();
    let page = operation
        .execute(parameters.next_token()?.as_deref(), limit)
        .await?;

    let retained_topics = page
        .messages
        .into_iter()
        .map(|message| Summary {
            payload_size: message.payload.len() as u64,
            qos: message.qos as u8,
            last_modified_time: message.received_at.millis(),
            topic: message.topic,
        })
        .collect();
    let next_token = page.next.as_deref().map(cursor::encode);
    Ok(Json(Topics {
        retained_topics,
        next_token,
    })
    .into_response())
}

/// Order and repeated names are kept: one object per property.
fn user_properties(message: &Message) -> Option<String> {
    let pairs = &message.properties.as_ref()?.user;
    if pairs.is_empty() {
        return None;
    }
    let entries = pairs
        .iter()
        .map(|(name, value)| {
            Value::Object(Map::from_iter([(
                name.clone(),
                Value::String(value.clone()),
            )]))
        })
        .collect();
    Some(STANDARD.encode(Value::Array(entries).to_string()))
}
