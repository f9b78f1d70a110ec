//! Device counts, which shard owners compute without reading records.

use axum::{
    Extension, Json,
    extract::State,
    response::{IntoResponse, Response},
};
use umbel_actors::ClusterTally;
use umbel_services::access::{Grantor, Principal, Scope};

use super::{
    super::{Context, input::Parameters},
    count_model::{DeviceCount, DeviceCounts},
    filter::{DeviceFilterParams, parse_device_filter},
};
use crate::{
    api::openapi::problems::CommonErrors,
    problem::{Kind, Problem},
};

/// Selects the devices to count.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "describes what `filter` reads")]
struct CountParams {
    /// A device query, or `*` for all devices. Without this parameter, the path refers to a device named `count`.
    #[param(
        min_length = 1,
        max_length = 1024,
        example = "state:offline AND site:hq"
    )]
    q: String,
}

/// Parameters for counting devices by a field.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "describes what `counts` reads")]
struct GroupByParams {
    /// The query field to group by, such as `site`, `state` or `attributes.model`. Without this parameter, the path refers to a
    /// device named `counts`.
    #[param(min_length = 1, max_length = 140, example = "site")]
    by: String,
    /// A device query in the AWS fleet indexing syntax.
    #[param(
        required = false,
        min_length = 1,
        max_length = 1024,
        example = "state:offline"
    )]
    q: String,
    /// Maximum number of values to return.
    #[param(minimum = 1, maximum = 1000, default = 100, required = false)]
    limit: u16,
}

/// Count devices.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/count",
    permission = Scoped(Devices, Read),
    operation_id = "countDevices",
    tag = "devices",
    params(CountParams, DeviceFilterParams),
    responses((status = 200, description = "The number of devices", body = DeviceCount), CommonErrors)
)]
pub(crate) async fn count(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let filter = parse_device_filter(&parameters, &context.services, &principal)?;
    let tally = reject_unreliable_zero(
        context
            .services
            .devices
            .count_devices(&scope, filter, None)
            .await?,
    )?;
    Ok(Json(DeviceCount::from(tally)).into_response())
}

/// Count devices by the value of a field.
///
/// The most frequent value comes first.
#[umbel_macros::route(
    get,
    path = "/api/v1/devices/counts",
    permission = Scoped(Devices, Read),
    operation_id = "countDevicesBy",
    tag = "devices",
    params(GroupByParams, DeviceFilterParams),
    responses((status = 200, description = "The number of devices per value", body = DeviceCounts), CommonErrors)
)]
pub(crate) async fn counts(
    State(context): State<Context>,
    Extension(principal): Extension<Principal>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Response, Problem> {
    let catalog = &context.services.catalog;
    let filter = parse_device_filter(&parameters, &context.services, &principal)?;
    let group_by = parameters.first_value("by").unwrap_or_default();
    let field = catalog
        .parse_grouping_field(group_by)
        .map_err(|cause| Problem::invalid("query:by", "malformed", cause))?;
    let filter =
        Grantor::new(&context.services, &principal.permissions).limit_grouping(filter, &field)?;
    let limit = parameters.limit()?;

    let tally = reject_unreliable_zero(
        context
            .services
            .devices
            .count_devices(&scope, filter, Some(group_by.to_owned()))
            .await?,
    )?;
    Ok(Json(DeviceCounts::new(group_by, tally, limit)).into_response())
}

/// Rejects a count of zero while shards are unavailable: a script would take it for "no such devices".
fn reject_unreliable_zero(cluster_tally: ClusterTally) -> Result<ClusterTally, Problem> {
    if cluster_tally.tally.count > 0 || cluster_tally.missing.is_empty() {
        return Ok(cluster_tally);
    }
    Err(Problem::new(Kind::NoQuorum).with_detail(format!(
        "the number of devices is unknown: {} shards have no leader. Retry, or run `umbel ctl shard list`",
        cluster_tally.missing.len()
    )))
}
