//! Endpoints for the distribution of client connections.

use std::num::NonZeroU32;

use axum::{Extension, Json, extract::State};
use serde::Deserialize;
use umbel_core::json::Json as Value;
use umbel_services::cluster::{ConnectionBalance, RebalanceResult};
use utoipa::ToSchema;

use crate::{
    api::{
        Context,
        body::JsonBody,
        openapi::problems::{ChangeErrors, CommonErrors},
    },
    audit::Change,
    problem::Problem,
};

const RATE_MAX: u32 = 10_000;
const RATE_DEFAULT: u32 = 100;

/// Options for a step of a rebalance.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RebalanceRequest {
    /// Maximum number of disconnects per second in the whole cluster. Default: 100.
    #[serde(default = "default_rate")]
    #[schema(minimum = 1, maximum = 10_000)]
    rate: u32,
}

const fn default_rate() -> u32 {
    RATE_DEFAULT
}

/// Get the number of connections of each gateway.
#[umbel_macros::route(
    get,
    path = "/api/v1/cluster/connections",
    permission = Scoped(Cluster, Read),
    operation_id = "getConnectionBalance",
    tag = "cluster",
    responses((status = 200, description = "The distribution", body = ConnectionBalance), CommonErrors)
)]
pub(crate) async fn get(State(context): State<Context>) -> Json<ConnectionBalance> {
    Json(context.services.cluster.connection_balance().await)
}

/// Run one step of a connection rebalance.
///
/// Gateways with more than their share disconnect their oldest connections, for at most five seconds. Sessions are kept, and no
/// wills are published. Wait until the clients have reconnected, and repeat the request while `surplus` falls.
#[umbel_macros::route(
    post,
    path = "/api/v1/cluster/connections/rebalance",
    permission = Scoped(Cluster, Write),
    audit = ("connections", "rebalance"),
    operation_id = "rebalanceConnections",
    tag = "cluster",
    request_body = RebalanceRequest,
    responses((status = 200, description = "The step has ended", body = RebalanceResult), ChangeErrors)
)]
pub(crate) async fn rebalance(
    State(context): State<Context>,
    JsonBody(RebalanceRequest { rate }): JsonBody<RebalanceRequest>,
) -> Result<(Extension<Change>, Json<RebalanceResult>), Problem> {
    let Some(rate) = NonZeroU32::new(rate).filter(|rate| rate.get() <= RATE_MAX) else {
        let detail = format!("must be from 1 to {RATE_MAX}");
        return Err(Problem::invalid("#/rate", "out-of-range", detail));
    };
    let result = context.services.cluster.rebalance(rate).await?;
    let change = Change::field("disconnected", Value::from(result.disconnected));
    Ok((Extension(change), Json(result)))
}
