//! Endpoints for quarantined devices, whose actor failed repeatedly.

use axum::{
    Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use umbel_services::access::Scope;

use super::model::Quarantine;
use crate::{
    api::{
        Context,
        input::{ClientPath, PathParams},
        openapi::problems::{CommonErrors, ResourceErrors},
    },
    problem::Problem,
};

const QUARANTINED: &str = "quarantined device";

/// List quarantined devices with the reasons.
///
/// Quarantine is rare, and is caused by a bug in Umbel.
#[umbel_macros::route(
    get,
    path = "/api/v1/quarantine",
    permission = Scoped(Devices, Read),
    open_to_network,
    operation_id = "listQuarantine",
    tag = "operation",
    responses((status = 200, description = "The devices", body = Quarantine), CommonErrors)
)]
pub(crate) async fn list(
    State(context): State<Context>,
    scope: Scope,
) -> Result<Json<Quarantine>, Problem> {
    let quarantined = context.services.devices.quarantined(&scope).await?;
    let items = quarantined.into_iter().map(Into::into).collect();
    Ok(Json(Quarantine { items }))
}

/// Release a device from quarantine.
///
/// The next request for the device restarts its actor.
#[umbel_macros::route(
    delete,
    path = "/api/v1/quarantine/{id}",
    permission = Device(Devices, Write),
    audit = ("device", "release"),
    open_to_network,
    operation_id = "releaseFromQuarantine",
    tag = "operation",
    params(ClientPath),
    responses((status = 204, description = "The device was released"), ResourceErrors)
)]
pub(crate) async fn release(
    State(context): State<Context>,
    PathParams(path): PathParams<ClientPath>,
) -> Result<Response, Problem> {
    let id = path.client(QUARANTINED)?;
    if context.services.fleet.release_from_quarantine(&id).await? {
        tracing::info!(client = %id, "an operator released a device from quarantine");
        Ok(StatusCode::NO_CONTENT.into_response())
    } else {
        Err(Problem::not_found(QUARANTINED, id.as_str()))
    }
}
