//! The certificate service for F2 controllers: `POST /issue` and `GET /health`. It is
//! wire-compatible with the service that it replaces, and has no authentication.

use std::sync::Arc;

use axum::{
    Extension, Json, Router,
    extract::State,
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use bytes::Bytes;
use serde_json::{Value, json};
use umbel_core::{controllers::Mac, text};
use umbel_services::provisioning::{F2Issuer, enrolment::EnrolmentError};

use crate::{
    limits::Limits,
    server::{ClientAddress, ListenerRole, layers, policy::PolicyTable},
};

/// A request has one short field.
const BODY_BYTES_MAX: usize = 4 << 10;
/// Most connections wait for RSA key generation, or are rejected immediately if its queue is full.
pub const CONNECTIONS_MAX: usize = 256;

/// The service as a router.
pub fn router(issuer: Arc<F2Issuer>, limits: &Limits) -> Router {
    let health = json!({ "status": "ok", "message": "Certificate generation service is running" });
    let router = Router::new()
        .route("/issue", post(issue))
        .route("/health", get(async move || Json(health)))
        .with_state(issuer);

    let limits = Limits {
        body_bytes_max: BODY_BYTES_MAX,
        ..limits.clone()
    };
    layers::with_middleware(
        router,
        PolicyTable::default(),
        ListenerRole::F2Certificates,
        &limits,
    )
}

async fn issue(
    State(issuer): State<Arc<F2Issuer>>,
    client_address: Option<Extension<ClientAddress>>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    // Any web page can make a local browser post here.
    if headers.contains_key(header::ORIGIN) {
        return error_response(
            StatusCode::FORBIDDEN,
            &json!("This service does not answer web pages"),
        );
    }

    let ip = client_address.map(|Extension(ClientAddress(address))| address);
    let mac_text = match parse_mac_field(&body) {
        Ok(mac_text) => mac_text,
        Err((kind, reason)) => {
            issuer.record_malformed("the body must be JSON with the string field `mac`", ip);
            let detail = json!([{ "type": kind, "loc": ["body", "mac"], "msg": reason }]);
            return error_response(StatusCode::UNPROCESSABLE_ENTITY, &detail);
        },
    };
    let Some(mac) = Mac::with_colons(&mac_text) else {
        issuer.record_malformed("`mac` must be like 02:00:5e:10:00:a1, with its colons", ip);
        return error_response(StatusCode::BAD_REQUEST, &json!("Invalid MAC format"));
    };

    match issuer.issue(mac, ip).await {
        Ok(credentials) => {
            let expires_at = credentials.expires_at.rfc3339();
            Json(json!({
                "mac": mac_text,
                "client_cert": credentials.certificate.trim_end(),
                "private_key": credentials.key.trim_end(),
                "ca_cert": credentials.ca_bundle.trim_end(),
                "expires_at": format!("{}Z", expires_at.get(..19).unwrap_or_default()),
            }))
            .into_response()
        },
        Err(EnrolmentError { status, reason }) => {
            let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            error_response(status, &reason.into())
        },
    }
}

/// Returns the `mac` field, or the type and message of a validation error.
fn parse_mac_field(body: &[u8]) -> Result<String, (&'static str, &'static str)> {
    let text = text::decode(body).ok();
    let json = text.and_then(|text| serde_json::from_str::<Value>(&text).ok());
    let json = json.ok_or(("json_invalid", "JSON decode error"))?;
    let mac = json.get("mac").ok_or(("missing", "Field required"))?;
    let mac = mac
        .as_str()
        .ok_or(("string_type", "Input should be a valid string"))?;
    Ok(mac.to_owned())
}

fn error_response(status: StatusCode, detail: &Value) -> Response {
    let mut response = (status, Json(json!({ "detail": detail }))).into_response();
    if status == StatusCode::SERVICE_UNAVAILABLE {
        response
            .headers_mut()
            .insert(header::RETRY_AFTER, HeaderValue::from_static("2"));
    }
    response
}
