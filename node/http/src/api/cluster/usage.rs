//! `GET /api/v1/cluster/usage`.

use axum::{Json, extract::State};
use umbel_services::{access::Scope, cluster::ClusterUsage};

use crate::{
    api::{Context, input::Parameters, openapi::problems::CommonErrors},
    problem::Problem,
};

/// Get the CPU, memory, disk and message rates of each node.
///
/// Each node takes a sample every 5 seconds and keeps one hour in memory. A restart clears its samples.
#[umbel_macros::route(
    get,
    path = "/api/v1/cluster/usage",
    permission = Scoped(Cluster, Read),
    operation_id = "getClusterUsage",
    tag = "cluster",
    params(("limit" = Option<usize>, Query, minimum = 1, maximum = 1000, description = "Only this many of the newest samples per node. Default: all")),
    responses((status = 200, description = "The samples", body = ClusterUsage), CommonErrors)
)]
pub(crate) async fn get(
    State(context): State<Context>,
    scope: Scope,
    parameters: Parameters,
) -> Result<Json<ClusterUsage>, Problem> {
    let scope = scope.require_unrestricted("message rates")?;
    parameters.reject_repeats()?;
    let limit = parameters
        .first_value("limit")
        .map_or(Ok(usize::MAX), |_| parameters.limit())?;
    Ok(Json(context.services.cluster.usage(scope, limit).await))
}
