//! `POST /heartbeat`: a heartbeat whose path does not name its device.

use axum::{Extension, extract::State, http::HeaderMap, response::Response};
use bytes::Bytes;
use serde_json::Value;
use umbel_core::access::Area;

use super::{Speaker, wire};
use crate::{
    api::{
        Context,
        devices::heartbeat,
        input::{DevicePath, Segments},
    },
    auth::Asker,
    problem::Problem,
    server::Origin,
};

pub(super) async fn send(
    State(context): State<Context>,
    Extension(asker): Extension<Asker>,
    origin: Option<Extension<Origin>>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let value: Value = serde_json::from_slice(&body).unwrap_or_default();
    let speaker = Speaker::of(&asker, Area::Devices, &headers)?;
    let (id, _) = speaker.device(&context, wire::sender(&value)).await?;
    let path = Segments(DevicePath { id });
    heartbeat::send(
        State(context),
        Extension(asker),
        origin,
        path,
        headers,
        body,
    )
    .await
}
