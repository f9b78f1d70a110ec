//! Telemetry endpoints: latest values, stream status and stream tests.

mod dry_run;
pub(super) mod model;
mod status;

use std::collections::BTreeMap;

use axum::{Json, extract::State};
use serde::Serialize;
use utoipa::ToSchema;

pub(super) use self::dry_run::{decode_frame, payload as trial_payload};
use self::model::{LatestState, LatestValue, latest_states, latest_values};
use super::{
    Context,
    input::{DevicePath, PathParams},
    openapi::problems::DeviceErrors,
    routes::{Route, routes},
};
use crate::problem::Problem;

pub(super) fn routes() -> Vec<Route> {
    routes![latest, status::list, dry_run::attempt]
}

/// The latest metric values of a device.
#[derive(Serialize, ToSchema)]
struct LatestValues {
    /// The values by metric name. The shard owner keeps them in memory, so they are empty after the shard moves, until the device
    /// reports again.
    metrics: BTreeMap<String, LatestValue>,
    /// The booleans and texts that the device's type or a stream declares, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(required = false)]
    states: BTreeMap<String, LatestState>,
}

/// Get the latest value of each metric of a device.
///
/// A device that has values does not have to be registered.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/{id}/metrics",
    permission = Device(Devices, Read),
    end_user,
    operation_id = "getLatestValues",
    tag = "devices",
    params(DevicePath),
    responses((status = 200, description = "The latest values", body = LatestValues), DeviceErrors)
)]
async fn latest(
    State(context): State<Context>,
    PathParams(DevicePath { id }): PathParams<DevicePath>,
) -> Result<Json<LatestValues>, Problem> {
    let metrics = latest_values(context.services.fleet.latest(&id).await?);
    let states = latest_states(context.services.fleet.latest_states(&id).await?);
    if metrics.is_empty() && states.is_empty() && context.services.devices.get(&id).await?.is_none()
    {
        return Err(Problem::not_found("device", id.as_str()));
    }
    Ok(Json(LatestValues { metrics, states }))
}
