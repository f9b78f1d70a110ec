//! `GET /api/v1/cluster/overload`.

use axum::{Json, extract::State};
use umbel_services::{access::Scope, cluster::ClusterOverload};

use crate::{
    api::{Context, openapi::problems::CommonErrors},
    problem::Problem,
};

/// List the nodes that turned clients away in the last minute, and why.
#[umbel_macros::route(
    get,
    path = "/api/v1/cluster/overload",
    permission = Scoped(Cluster, Read),
    operation_id = "getClusterOverload",
    tag = "cluster",
    responses((status = 200, description = "The causes of overload", body = ClusterOverload), CommonErrors)
)]
pub(crate) async fn get(
    State(context): State<Context>,
    scope: Scope,
) -> Result<Json<ClusterOverload>, Problem> {
    Ok(Json(context.services.cluster.overload(&scope).await?))
}
