//! Publish: one MQTT message over HTTP.

use std::time::Duration;

use axum::{
    Extension, Json,
    http::HeaderMap,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde_json::json;
use umbel_core::{
    message::{Message, Qos},
    time::Timestamp,
};

use super::{
    data::DataCaller,
    error::{AwsError, Exception},
    input::{self, Parameters, Segment},
};
use crate::{limits::PUBLISH_BYTES_MAX, server::layers::RequestId};

pub(super) async fn publish(
    DataCaller(data_plane): DataCaller,
    Extension(request_id): Extension<RequestId>,
    Segment(topic): Segment,
    parameters: Parameters,
    headers: HeaderMap,
    payload: Bytes,
) -> Result<Response, AwsError> {
    input::check_topic(&topic)?;
    let retain = parameters.flag("retain")?;
    let operation = data_plane.authorize_publish(&topic, retain).await?;

    let qos = match parameters.number("qos", 0, 0..=1)? {
        0 => Qos::AtMostOnce,
        _ => Qos::AtLeastOnce,
    };
    let draft = message(
        data_plane.clock().shared(),
        topic,
        &headers,
        &parameters,
        payload,
    )?;

    operation.execute(Message { qos, ..draft }).await??;
    Ok(accepted_response(&request_id))
}

/// Builds the message, without setting the QoS and the retain flag.
pub(super) fn message(
    now: Timestamp,
    topic: String,
    headers: &HeaderMap,
    parameters: &Parameters,
    payload: Bytes,
) -> Result<Message, AwsError> {
    if payload.len() > PUBLISH_BYTES_MAX {
        return Err(AwsError::new(
            Exception::RequestEntityTooLarge,
            format!("the payload exceeds {PUBLISH_BYTES_MAX} bytes"),
        ));
    }

    // The default of 0 is outside the valid range and means no expiry.
    let expiry_seconds = parameters.number("messageExpiry", 0, 1..=u64::from(u32::MAX))?;
    let properties = input::properties(headers, parameters, &payload)?;
    Ok(Message {
        expires_at: (expiry_seconds > 0).then(|| now + Duration::from_secs(expiry_seconds)),
        properties,
        ..Message::from_cluster(topic, payload, Qos::AtMostOnce, now)
    })
}

/// Builds AWS's response to an accepted message.
pub(super) fn accepted_response(request_id: &RequestId) -> Response {
    Json(json!({ "message": "OK", "traceId": request_id.0.as_ref() })).into_response()
}
