//! Endpoints for the redundancy of shards.

use axum::{Extension, Json, extract::State};
use serde::Deserialize;
use umbel_core::{ids::NodeId, json::Json as Value};
use umbel_services::cluster::RepairReport;
use utoipa::ToSchema;

use super::{AuditedResponse, audited_no_content};
use crate::{
    api::{Context, body::JsonBody, openapi::problems::ChangeErrors},
    audit::Change,
    problem::Problem,
};

/// The nodes to give up.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RepairRequest {
    /// The IDs of all nodes that will never run again.
    #[schema(min_items = 1)]
    lost_nodes: Vec<u64>,
    /// Let a shard without an intact replica start empty. By default, such a shard stays unavailable.
    #[serde(default)]
    allow_empty: bool,
    /// Only report what the repair would do.
    #[serde(default)]
    dry_run: bool,
}

/// The number of replicas per shard.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReplicaCount {
    /// 3 or 5.
    #[schema(minimum = 3, maximum = 5)]
    replicas: u8,
}

/// Repair the shards that have lost their quorum.
///
/// Bans the lost nodes, and rebuilds each shard without quorum from its best surviving replica. This can lose acknowledged
/// writes. The rebuild runs in the background, and the shard list shows the progress. The response is 409 if a named node is
/// running, if another node is down, or if the meta group has no quorum.
#[umbel_macros::route(
    post,
    path = "/api/v1/cluster/repair",
    permission = Scoped(Cluster, Write),
    audit = ("shard", "repair"),
    operation_id = "repairCluster",
    tag = "cluster",
    request_body = RepairRequest,
    responses((status = 200, description = "The shards that are rebuilt", body = RepairReport), ChangeErrors)
)]
pub(crate) async fn repair(
    State(context): State<Context>,
    JsonBody(RepairRequest {
        lost_nodes,
        allow_empty,
        dry_run,
    }): JsonBody<RepairRequest>,
) -> Result<(Extension<Change>, Json<RepairReport>), Problem> {
    if lost_nodes.is_empty() {
        return Err(Problem::invalid(
            "#/lost_nodes",
            "out-of-range",
            "must name at least one node",
        ));
    }

    let lost_node_ids = lost_nodes.into_iter().map(NodeId).collect();
    let report = context
        .services
        .cluster
        .repair(lost_node_ids, allow_empty, dry_run)
        .await?;

    let change = if dry_run {
        Change::field("dry_run", Value::Bool(true))
    } else {
        let nodes = report.lost_nodes.iter().copied().map(Value::from);
        Change::field("lost_nodes", Value::Array(nodes.collect()))
    };
    Ok((Extension(change), Json(report)))
}

/// Set the number of replicas per shard.
///
/// Five replicas on five or more nodes tolerate two failed nodes. The cluster adds or removes replicas in the background.
#[umbel_macros::route(
    post,
    path = "/api/v1/cluster/replicas",
    permission = Scoped(Cluster, Write),
    audit = ("replicas", "change"),
    operation_id = "setReplicas",
    tag = "cluster",
    request_body = ReplicaCount,
    responses((status = 204, description = "The number was set"), ChangeErrors)
)]
pub(crate) async fn set_replicas(
    State(context): State<Context>,
    JsonBody(ReplicaCount { replicas }): JsonBody<ReplicaCount>,
) -> Result<AuditedResponse, Problem> {
    if !matches!(replicas, 3 | 5) {
        return Err(Problem::invalid(
            "#/replicas",
            "out-of-range",
            "must be 3 or 5",
        ));
    }

    context.services.cluster.set_replicas(replicas).await?;
    Ok(audited_no_content(Change::field(
        "replicas",
        Value::from(u64::from(replicas)),
    )))
}
