//! `POST /heartbeat`: a heartbeat whose path does not name its device.

use axum::{Extension, extract::State, http::HeaderMap, response::Response};
use bytes::Bytes;
use serde_json::Value;
use umbel_core::access::Area;

use super::{DeviceCaller, wire};
use crate::{
    api::{
        Context,
        devices::heartbeat,
        input::{DevicePath, PathParams},
    },
    auth::AuthContext,
    problem::Problem,
    server::ClientAddress,
};

pub(super) async fn send(
    State(context): State<Context>,
    Extension(auth): Extension<AuthContext>,
    client_address: Option<Extension<ClientAddress>>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let value: Value = serde_json::from_slice(&body).unwrap_or_default();
    let caller = DeviceCaller::new(&auth, Area::Devices, &headers)?;
    let (id, _) = caller.device(&context, wire::sender(&value)).await?;

    let path = PathParams(DevicePath { id });
    heartbeat::send(
        State(context),
        Extension(auth),
        client_address,
        path,
        headers,
        body,
    )
    .await
}
