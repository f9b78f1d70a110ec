//! Configuration and credentials that a camera fetches before it connects.

use std::sync::Arc;

use axum::{Json, extract::State, http::HeaderMap};
use serde_json::{Value, json};
use umbel_services::cameras::CameraSecretError;

use super::CameraListener;
use crate::{
    api::PathParams,
    problem::{Kind, Problem},
    server::layers::without_port,
};

/// A week.
const WAKEUP_SECONDS: u32 = 604_800;
const STATUS_SECONDS: u32 = 600;

pub(super) async fn configuration(
    State(listener): State<Arc<CameraListener>>,
    PathParams(id): PathParams<String>,
    headers: HeaderMap,
) -> Result<Json<Value>, Problem> {
    let id = listener.cameras.admit(&id).await?;
    let address = listener.address(&headers)?;
    let settings = &listener.cameras.settings;
    let host = without_port(address).trim_matches(['[', ']']);
    let topic = |kind: &str| format!("prod/device/{kind}/hive-cam/{id}");

    Ok(Json(json!({
        "mqtt": {
            "broker": settings.broker.as_deref().unwrap_or(host),
            "port": settings.broker_port,
            "topics": {
                "connect": topic("connection"),
                "disconnect": topic("connection"),
                "status": topic("status"),
                "publish": topic("message"),
                "subscribe": format!("prod/honeycomb/{id}"),
            },
        },
        "timeServer": settings.time_server,
        "wakeupInterval": WAKEUP_SECONDS,
        "statusInterval": STATUS_SECONDS,
        "fileUploadServerUrl": format!("https://{address}/fileservice"),
        "firmwareServerUrl": format!("https://{address}/firmware"),
        "certificateServerUrl": format!("https://{address}"),
    })))
}

/// Returns each value under two names: one from the firmware, and one from the platform's
/// documentation.
pub(super) async fn certificate(
    State(listener): State<Arc<CameraListener>>,
    PathParams(id): PathParams<String>,
) -> Result<Json<Value>, Problem> {
    let camera = listener.cameras.admit(&id).await?;
    let credentials = listener
        .cameras
        .secrets
        .credentials()
        .await
        .map_err(|error| {
            tracing::warn!(%camera, why = ?error, "cannot give the camera a certificate");
            match error {
                CameraSecretError::Missing(error) => {
                    Problem::new(Kind::NotFound).with_detail(error)
                },
                CameraSecretError::Unavailable(error) => {
                    Problem::new(Kind::NoQuorum).with_detail(error)
                },
            }
        })?;

    tracing::info!(%camera, "sent the shared camera certificate to a camera");
    let [certificate, key, ca] =
        [&credentials.certificate, &credentials.key, &credentials.ca].map(|pem| pem.trim());
    Ok(Json(json!({
        "certificatePem": certificate,
        "privateKey": key,
        "caCertificate": ca,
        "clientCert": certificate,
        "clientKey": key,
        "caCert": ca,
    })))
}
