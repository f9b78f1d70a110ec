//! What devices send: their latest values, how streams are doing, and what a stream makes of a payload.

mod status;
mod trial;

use std::collections::BTreeMap;

use axum::{Json, extract::State};
use serde::Serialize;
use utoipa::ToSchema;

pub(super) use self::trial::{decode_frame, payload as trial_payload};
use super::{
    Context,
    docs::OnDevice,
    input::{DevicePath, Segments},
    routes::{Route, routes},
};
use crate::{
    model::{LatestValue, latest_values},
    problem::Problem,
};

pub(super) fn routes() -> Vec<Route> {
    routes![latest, status::list, trial::attempt]
}

/// What a device measured last.
#[derive(Serialize, ToSchema)]
struct LatestValues {
    /// By name. Kept in the memory of the device's owner: empty after its shard moved, until it reports again.
    metrics: BTreeMap<String, LatestValue>,
}

/// The latest value of each metric of a device. It need not be registered if it has any.
#[utoipa::path(
    get,
    path = "/api/v1/devices/{id}/metrics",
    operation_id = "getLatestValues",
    tag = "devices",
    params(DevicePath),
    responses((status = 200, description = "Its latest values", body = LatestValues), OnDevice)
)]
async fn latest(
    State(context): State<Context>,
    Segments(DevicePath { id }): Segments<DevicePath>,
) -> Result<Json<LatestValues>, Problem> {
    let metrics = latest_values(context.backend.latest(&id).await?);
    if metrics.is_empty() && context.backend.device(&id).await?.is_none() {
        return Err(Problem::not_found("device", id.as_str()));
    }
    Ok(Json(LatestValues { metrics }))
}
