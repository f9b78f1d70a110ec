//! Endpoints for cluster operations.
//!
//! Every change is a POST with a JSON body. This prevents CSRF: a cross-origin request needs a CORS
//! preflight, which the API never approves.

mod artifacts;
mod backup;
mod connections;
mod overload;
mod repair;
pub(super) mod usage;

use std::{ops::RangeInclusive, time::Duration};

use axum::{
    Extension, Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use serde::Deserialize;
use umbel_core::json::Json as Value;
use umbel_services::cluster::{Cluster, LOCAL_DATA, Nodes, OperatorError, Shards, Token};
use utoipa::ToSchema;

use super::{
    Context,
    body::JsonBody,
    input::PathParams,
    openapi::problems::{ChangeErrors, CommonErrors},
    routes::{Route, routes},
};
use crate::{
    audit::Change,
    problem::{Kind, Problem},
};

/// Maximum lifetime of a join token.
const TTL_SECONDS_MAX: u64 = 7 * 24 * 3600;
const TTL_SECONDS_DEFAULT: u64 = 3600;
/// Ranges from 30 seconds, enough for a node restart, to 30 days.
const REPLACE_AFTER_SECONDS: RangeInclusive<u64> = 30..=30 * 24 * 3600;

pub(super) fn routes() -> Vec<Route> {
    routes![
        get,
        nodes,
        usage::get,
        overload::get,
        connections::get,
        connections::rebalance,
        drain,
        undrain,
        remove,
        shards,
        transfer,
        create_token,
        rotate_gossip_key,
        set_replace_after,
        repair::repair,
        repair::set_replicas,
        artifacts::status,
        backup::status,
        backup::backup,
        backup::backup_with_keys
    ]
}

/// The path of a node.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct NodePath {
    /// The node ID.
    #[param(minimum = 1, example = 2)]
    node: u64,
}

/// The path of a shard.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct ShardPath {
    /// The shard number.
    shard: u16,
}

/// An empty object. It lets the request have the content type `application/json`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = EmptyRequest)]
pub(super) struct Plain {}

/// Options for removing a node.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Removal {
    /// Remove a lost node immediately. Its shards then rely on their remaining replicas. Its history, the attachments on its
    /// disk, its undelivered sink records and its dead letters are lost.
    #[serde(default)]
    force: bool,
}

/// The target of a shard transfer.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Transfer {
    /// The node ID of the new owner.
    to: u64,
}

/// A request for a join token.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TokenWanted {
    /// The lifetime of the token.
    #[serde(default = "default_ttl")]
    #[schema(minimum = 1, maximum = 604_800)]
    ttl_seconds: u64,
}

/// The delay before an unreachable node is replaced.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Replacement {
    /// Seconds until the node's replicas move to other nodes. Null disables automatic replacement.
    #[serde(deserialize_with = "Option::deserialize")]
    #[schema(required, minimum = 30, maximum = 2_592_000)]
    seconds: Option<u64>,
}

/// An empty response with its audit record.
type AuditedResponse = (StatusCode, Extension<Change>);

const fn audited_no_content(change: Change) -> AuditedResponse {
    (StatusCode::NO_CONTENT, Extension(change))
}

const fn default_ttl() -> u64 {
    TTL_SECONDS_DEFAULT
}

/// Get a summary of the cluster.
#[umbel_macros::route(
    get,
    path = "/api/v1/cluster",
    permission = Scoped(Cluster, Read),
    open_to_network,
    diagnostic,
    operation_id = "getCluster",
    tag = "cluster",
    responses((status = 200, description = "The cluster", body = Cluster), CommonErrors)
)]
pub(super) async fn get(State(context): State<Context>) -> Json<Cluster> {
    Json(context.services.cluster.cluster().await)
}

/// List nodes.
///
/// Unhealthy nodes come first.
#[umbel_macros::route(
    get,
    path = "/api/v1/cluster/nodes",
    permission = Scoped(Cluster, Read),
    open_to_network,
    diagnostic,
    operation_id = "listNodes",
    tag = "cluster",
    responses((status = 200, description = "The nodes", body = Nodes), CommonErrors)
)]
pub(super) async fn nodes(State(context): State<Context>) -> Json<Nodes> {
    let mut items = context.services.cluster.nodes().await;
    items.sort_by_key(|node| (node.state, node.id));
    Json(Nodes { items })
}

/// List shards.
///
/// Unhealthy shards come first.
#[umbel_macros::route(
    get,
    path = "/api/v1/cluster/shards",
    permission = Scoped(Cluster, Read),
    open_to_network,
    diagnostic,
    operation_id = "listShards",
    tag = "cluster",
    responses((status = 200, description = "The shards", body = Shards), CommonErrors)
)]
pub(super) async fn shards(State(context): State<Context>) -> Json<Shards> {
    let mut items = context.services.cluster.shards().await;
    items.sort_by_key(|shard| (shard.state, shard.id));
    Json(Shards { items })
}

/// Drain a node.
///
/// Moves shard ownership and then clients to other nodes. The node keeps its replicas and its data. The drain runs in the background, and the
/// node's state shows the progress. A restart needs no drain, because a node hands everything over on SIGTERM.
#[umbel_macros::route(
    post,
    path = "/api/v1/cluster/nodes/{node}/drain",
    permission = Scoped(Cluster, Write),
    audit = ("node", "drain"),
    open_to_network,
    operation_id = "drainNode",
    tag = "cluster",
    params(NodePath),
    request_body = Plain,
    responses((status = 204, description = "The drain has started"), ChangeErrors)
)]
pub(super) async fn drain(
    State(context): State<Context>,
    PathParams(NodePath { node }): PathParams<NodePath>,
    JsonBody(Plain {}): JsonBody<Plain>,
) -> Result<StatusCode, Problem> {
    set_draining(&context, node, true).await
}

/// Return a drained node to service.
#[umbel_macros::route(
    post,
    path = "/api/v1/cluster/nodes/{node}/undrain",
    permission = Scoped(Cluster, Write),
    audit = ("node", "undrain"),
    open_to_network,
    operation_id = "undrainNode",
    tag = "cluster",
    params(NodePath),
    request_body = Plain,
    responses((status = 204, description = "The node accepts shards and clients again"), ChangeErrors)
)]
pub(super) async fn undrain(
    State(context): State<Context>,
    PathParams(NodePath { node }): PathParams<NodePath>,
    JsonBody(Plain {}): JsonBody<Plain>,
) -> Result<StatusCode, Problem> {
    set_draining(&context, node, false).await
}

async fn set_draining(context: &Context, node: u64, draining: bool) -> Result<StatusCode, Problem> {
    let cluster = &context.services.cluster;
    cluster.set_draining(node, draining).await?;
    tracing::info!(
        peer = node,
        draining,
        "an operator started or canceled a node drain"
    );
    Ok(StatusCode::NO_CONTENT)
}

/// Remove a drained node permanently.
///
/// The node stays in the list until its replicas, history, attachments, undelivered sink records and dead letters have moved to
/// other nodes. Its `why` shows the progress. If the node cannot hand them over, for example because it is down, the response is
/// 409.
#[umbel_macros::route(
    post,
    path = "/api/v1/cluster/nodes/{node}/remove",
    permission = Scoped(Cluster, Write),
    audit = ("node", "remove"),
    open_to_network,
    operation_id = "removeNode",
    tag = "cluster",
    params(NodePath),
    request_body = Removal,
    responses(
        (
            status = 204,
            description = "The node was removed, or will be after its replicas and its data have moved",
            headers(("Umbel-Data-Lost" = String, description = "After a forced removal: the data of the node that is lost"))
        ),
        ChangeErrors
    )
)]
pub(super) async fn remove(
    State(context): State<Context>,
    PathParams(NodePath { node }): PathParams<NodePath>,
    JsonBody(Removal { force }): JsonBody<Removal>,
) -> Result<Response, Problem> {
    let is_data_lost = context.services.cluster.remove(node, force).await?;
    let lost = is_data_lost.then_some(LOCAL_DATA);
    tracing::info!(peer = node, force, lost, "an operator removed a node");
    let header = lost.map(|lost| [("umbel-data-lost", lost)]);
    Ok((
        header,
        audited_no_content(Change::field("force", Value::Bool(force))),
    )
        .into_response())
}

/// Transfer the ownership of a shard to another replica.
#[umbel_macros::route(
    post,
    path = "/api/v1/cluster/shards/{shard}/transfer",
    permission = Scoped(Cluster, Write),
    audit = ("shard", "transfer"),
    open_to_network,
    operation_id = "transferShard",
    tag = "cluster",
    params(ShardPath),
    request_body = Transfer,
    responses((status = 204, description = "The shard has a new owner"), ChangeErrors)
)]
pub(super) async fn transfer(
    State(context): State<Context>,
    PathParams(ShardPath { shard }): PathParams<ShardPath>,
    JsonBody(Transfer { to }): JsonBody<Transfer>,
) -> Result<AuditedResponse, Problem> {
    context.services.cluster.transfer(shard, to).await?;
    Ok(audited_no_content(Change::field("to", Value::from(to))))
}

/// Create a join token.
///
/// One new node can join with the token. Only this response contains it.
#[umbel_macros::route(
    post,
    path = "/api/v1/cluster/tokens",
    permission = Secrets,
    audit = ("join-token", "create"),
    operation_id = "createJoinToken",
    tag = "cluster",
    request_body = TokenWanted,
    responses((status = 201, description = "The token", body = Token), ChangeErrors)
)]
pub(super) async fn create_token(
    State(context): State<Context>,
    JsonBody(TokenWanted { ttl_seconds }): JsonBody<TokenWanted>,
) -> Result<(StatusCode, Extension<Change>, Json<Token>), Problem> {
    if !(1..=TTL_SECONDS_MAX).contains(&ttl_seconds) {
        let detail = format!("must be from 1 to {TTL_SECONDS_MAX}");
        return Err(Problem::invalid("#/ttl_seconds", "out-of-range", detail));
    }

    let ttl = Duration::from_secs(ttl_seconds);
    let token = context.services.cluster.create_token(ttl).await?;
    tracing::info!(ttl_seconds, "an operator created a join token");

    // Audit the lifetime, never the token.
    let change = Change::field("ttl_seconds", Value::from(ttl_seconds));
    Ok((StatusCode::CREATED, Extension(change), Json(token)))
}

/// Rotate the gossip encryption key.
///
/// All nodes receive the new key immediately, encrypt with it after 10 seconds, and reject the old key after 10 more. The
/// rotation runs in the background. `gossip_key.rotating` in the cluster summary shows whether it is still running.
#[umbel_macros::route(
    post,
    path = "/api/v1/cluster/gossip-key/rotate",
    permission = Scoped(Cluster, Write),
    audit = ("gossip-key", "rotate"),
    operation_id = "rotateGossipKey",
    tag = "cluster",
    request_body = Plain,
    responses((status = 204, description = "The nodes have a new key"), ChangeErrors)
)]
pub(super) async fn rotate_gossip_key(
    State(context): State<Context>,
    JsonBody(Plain {}): JsonBody<Plain>,
) -> Result<StatusCode, Problem> {
    context.services.cluster.rotate_gossip_key().await?;
    tracing::info!("an operator rotated the gossip key");
    Ok(StatusCode::NO_CONTENT)
}

/// Set the delay before an unreachable node is replaced.
///
/// After this delay, the node's replicas move to other nodes.
#[umbel_macros::route(
    post,
    path = "/api/v1/cluster/replace-after",
    permission = Scoped(Cluster, Write),
    audit = ("replace-after", "change"),
    operation_id = "setReplaceAfter",
    tag = "cluster",
    request_body = Replacement,
    responses((status = 204, description = "The delay was set"), ChangeErrors)
)]
pub(super) async fn set_replace_after(
    State(context): State<Context>,
    JsonBody(Replacement { seconds }): JsonBody<Replacement>,
) -> Result<AuditedResponse, Problem> {
    if seconds.is_some_and(|seconds| !REPLACE_AFTER_SECONDS.contains(&seconds)) {
        let min = REPLACE_AFTER_SECONDS.start();
        let max = REPLACE_AFTER_SECONDS.end();
        let detail = format!("must be from {min} to {max}, or null");
        return Err(Problem::invalid("#/seconds", "out-of-range", detail));
    }

    let delay = seconds.map(Duration::from_secs);
    context.services.cluster.set_replace_after(delay).await?;
    tracing::info!(
        seconds,
        "an operator set the delay after which an unreachable node is replaced"
    );

    let seconds = seconds.map_or(Value::Null, Value::from);
    Ok(audited_no_content(Change::field("seconds", seconds)))
}

impl From<OperatorError> for Problem {
    fn from(error: OperatorError) -> Self {
        let kind = match &error {
            OperatorError::NotFound(_) => Kind::NotFound,
            OperatorError::Conflict(_) => Kind::Conflict,
            OperatorError::NoQuorum(_) => Kind::NoQuorum,
            // The cause is already logged.
            OperatorError::Internal(_) => return Self::new(Kind::Internal),
        };
        Self::new(kind).with_detail(error.to_string())
    }
}
