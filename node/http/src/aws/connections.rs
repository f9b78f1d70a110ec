//! The AWS connections API: inspect clients, list subscriptions, send direct messages and
//! disconnect.

use std::{net::SocketAddr, ops::RangeInclusive};

use axum::{
    Extension, Json,
    http::HeaderMap,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::Serialize;
use serde_json::json;
use umbel_core::policy::client_may_publish;
use umbel_mqtt::broker::Kick;
use umbel_services::{
    access::data_plane::{DeleteConnection, GetConnection, ListSubscriptions, SendDirectMessage},
    clients::Client,
};

use super::{
    data::DataCaller,
    error::{AwsError, Exception},
    input::{self, Parameters, Segment},
    publish,
};
use crate::{cursor, server::layers::RequestId};

const SUBSCRIPTIONS_PAGE: RangeInclusive<u64> = 1..=200;
const SUBSCRIPTIONS_PAGE_DEFAULT: u64 = 20;
/// Seconds that AWS waits for a confirmation.
const CONFIRMATION: RangeInclusive<u64> = 1..=20;
const CONFIRMATION_DEFAULT: u64 = 10;

/// Fields that do not apply are absent.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Connection {
    client_id: String,
    connected: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    thing_name: Option<String>,
    clean_session: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    source_ip: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    source_port: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    target_ip: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    target_port: Option<u16>,
    keep_alive_duration: u16,
    /// Milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    connected_since: Option<u64>,
    /// Milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    disconnected_since: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    disconnect_reason: Option<String>,
    session_expiry: u32,
}

impl Connection {
    fn new(client: Client, with_socket: bool) -> Self {
        let Client {
            id,
            kind,
            connected,
            session,
            port,
            target: target_address,
            ..
        } = client;
        let target_address = target_address.filter(|_| with_socket);
        let target_address =
            target_address.and_then(|target_address| target_address.parse::<SocketAddr>().ok());
        let disconnected_millis = client.disconnected_at.map(|at| at.0.millis());

        Self {
            connected,
            thing_name: (kind == "device").then(|| id.clone()),
            client_id: id,
            // AWS's flag means that the session ends with the connection. An MQTT 5 session can
            // start clean and still persist.
            clean_session: session.expiry_seconds == 0,
            source_ip: session.ip.filter(|_| with_socket),
            source_port: port.filter(|_| with_socket),
            target_ip: target_address.map(|target_address| target_address.ip().to_string()),
            target_port: target_address.map(|target_address| target_address.port()),
            keep_alive_duration: session.keep_alive_seconds,
            connected_since: session
                .connected_at
                .filter(|_| connected)
                .map(|at| at.0.millis()),
            disconnected_since: disconnected_millis.filter(|_| !connected),
            disconnect_reason: client.disconnect_reason.filter(|_| !connected),
            session_expiry: session.expiry_seconds,
        }
    }
}

pub(super) async fn get(
    DataCaller(data_plane): DataCaller,
    Segment(client_id): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let client_id = input::client(&client_id)?;
    let operation = data_plane.authorize(GetConnection(client_id)).await?;
    let with_socket = parameters.flag("includeSocketInformation")?;
    let details = operation.execute().await?.ok_or_else(unknown)?;
    Ok(Json(Connection::new(details, with_socket)).into_response())
}

pub(super) async fn delete(
    DataCaller(data_plane): DataCaller,
    Segment(client_id): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let client_id = input::client(&client_id)?;
    let operation = data_plane.authorize(DeleteConnection(client_id)).await?;

    let options = Kick {
        clean_session: parameters.flag("cleanSession")?,
        prevent_will: parameters.flag("preventWillMessage")?,
    };
    if !operation.execute(options).await {
        return Err(unknown());
    }
    Ok(Json(json!({})).into_response())
}

pub(super) async fn subscriptions(
    DataCaller(data_plane): DataCaller,
    Segment(client_id): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let client_id = input::client(&client_id)?;
    let operation = data_plane.authorize(ListSubscriptions(client_id)).await?;
    let limit = parameters.number("maxResults", SUBSCRIPTIONS_PAGE_DEFAULT, SUBSCRIPTIONS_PAGE)?;
    let limit = usize::try_from(limit).unwrap_or_default();
    let after = parameters.next_token()?;

    let subscriptions = operation.execute().await.ok_or_else(unknown)?;
    let mut after_cursor = subscriptions.into_iter().filter(|subscription| {
        after
            .as_ref()
            .is_none_or(|after| subscription.filter > *after)
    });
    let page: Vec<_> = after_cursor.by_ref().take(limit).collect();
    let has_more = after_cursor.next().is_some();
    let next = page
        .last()
        .filter(|_| has_more)
        .map(|last| cursor::encode(&last.filter));

    let items: Vec<_> = page
        .iter()
        .map(|subscription| json!({ "topicFilter": subscription.filter, "qos": subscription.qos as u8 }))
        .collect();
    let body = match next {
        Some(token) => json!({ "subscriptions": items, "nextToken": token }),
        None => json!({ "subscriptions": items }),
    };
    Ok(Json(body).into_response())
}

/// `SendDirectMessage`: to one client, subscribed or not.
pub(super) async fn send(
    DataCaller(data_plane): DataCaller,
    Extension(request_id): Extension<RequestId>,
    Segment(client_id): Segment,
    parameters: Parameters,
    headers: HeaderMap,
    payload: Bytes,
) -> Result<Response, AwsError> {
    let client_id = input::client(&client_id)?;
    let operation = data_plane.authorize(SendDirectMessage(client_id)).await?;

    let topic = parameters
        .get("topic")
        .ok_or_else(|| AwsError::invalid("topic is missing"))?;
    input::check_topic(topic)?;
    if !client_may_publish(topic) {
        return Err(AwsError::new(Exception::Forbidden, "Forbidden"));
    }

    parameters.number("timeout", CONFIRMATION_DEFAULT, CONFIRMATION)?;
    let wants_confirmation = parameters.flag("confirmation")?;
    let now = data_plane.clock().shared();
    let message = publish::message(now, topic.to_owned(), &headers, &parameters, payload)?;
    if wants_confirmation {
        // Reject the request rather than confirm an unverified delivery.
        return Err(AwsError::invalid(
            "confirmation is not supported by this server",
        ));
    }

    if operation.execute(message).await {
        Ok(publish::accepted_response(&request_id))
    } else {
        Err(unknown())
    }
}

fn unknown() -> AwsError {
    AwsError::not_found("The client is not connected")
}
