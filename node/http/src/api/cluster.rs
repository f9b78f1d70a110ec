//! The cluster, for those who keep it running.
//!
//! What changes something is a POST with a JSON body: a page of the Internet cannot make a browser send that to us without
//! asking first, and we do not answer such questions.

use std::{ops::RangeInclusive, time::Duration};

use axum::{
    Extension, Json,
    body::Body,
    extract::State,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde::Deserialize;
use umbel_core::json::Json as Value;
use utoipa::ToSchema;

use super::{
    Context,
    body::Shape,
    docs::{Always, OnChange},
    input::{Parameters, Segments},
};
use crate::{
    audit::{Change, Streamed},
    guard::Secret,
    operator::{Cluster, Denied, Nodes, Shards, Token},
    problem::{Kind, Problem},
};

/// Longest life of a token: who can wait longer makes another.
const TTL_SECONDS_MAX: u64 = 7 * 24 * 3600;
const TTL_SECONDS_DEFAULT: u64 = 3600;
/// From half a minute, in which a node restarts, to a month.
const REPLACE_AFTER_SECONDS: RangeInclusive<u64> = 30..=30 * 24 * 3600;

/// The path of a node.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct NodePath {
    /// The node's number.
    #[param(minimum = 1, example = 2)]
    node: u64,
}

/// The path of a shard.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct ShardPath {
    /// The shard's number.
    shard: u16,
}

/// Nothing to say; the object is there to be sent as `application/json`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Plain {}

/// How to remove a node.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Removal {
    /// At once, for a node that is lost: the other copies of its shards must do.
    #[serde(default)]
    force: bool,
}

/// Where a shard goes.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Transfer {
    /// The new owner's number.
    to: u64,
}

/// A token wanted.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TokenWanted {
    /// How long it is good.
    #[serde(default = "default_ttl")]
    #[schema(minimum = 1, maximum = 604_800)]
    ttl_seconds: u64,
}

/// When a node that is away is replaced.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Replacement {
    /// After so long other nodes get its copies; null leaves that to an operator.
    #[serde(deserialize_with = "Option::deserialize")]
    #[schema(required, minimum = 30, maximum = 2_592_000)]
    seconds: Option<u64>,
}

/// Done, and what was done.
type Changed = (StatusCode, Extension<Change>);

const fn changed(change: Change) -> Changed {
    (StatusCode::NO_CONTENT, Extension(change))
}

const fn default_ttl() -> u64 {
    TTL_SECONDS_DEFAULT
}

/// The cluster in a few numbers.
#[utoipa::path(
    get,
    path = "/api/v1/cluster",
    operation_id = "getCluster",
    tag = "cluster",
    responses((status = 200, description = "The cluster", body = Cluster), Always)
)]
pub(super) async fn get(State(context): State<Context>) -> Json<Cluster> {
    Json(context.backend.operator().cluster().await)
}

/// Every node, those in trouble first.
#[utoipa::path(
    get,
    path = "/api/v1/cluster/nodes",
    operation_id = "listNodes",
    tag = "cluster",
    responses((status = 200, description = "The nodes", body = Nodes), Always)
)]
pub(super) async fn nodes(State(context): State<Context>) -> Json<Nodes> {
    let mut items = context.backend.operator().nodes().await;
    items.sort_by_key(|node| (node.state, node.id));
    Json(Nodes { items })
}

/// Every shard, those in trouble first.
#[utoipa::path(
    get,
    path = "/api/v1/cluster/shards",
    operation_id = "listShards",
    tag = "cluster",
    responses((status = 200, description = "The shards", body = Shards), Always)
)]
pub(super) async fn shards(State(context): State<Context>) -> Json<Shards> {
    let mut items = context.backend.operator().shards().await;
    items.sort_by_key(|shard| (shard.state, shard.id));
    Json(Shards { items })
}

/// Moves shards and then clients away from a node, which keeps its copies. It goes on by itself; look at the node to see how
/// far it is. For a restart no drain is needed: SIGTERM hands everything over.
#[utoipa::path(
    post,
    path = "/api/v1/cluster/nodes/{node}/drain",
    operation_id = "drainNode",
    tag = "cluster",
    params(NodePath),
    request_body = Plain,
    responses((status = 204, description = "It is being drained"), OnChange)
)]
pub(super) async fn drain(
    State(context): State<Context>,
    Segments(NodePath { node }): Segments<NodePath>,
    Shape(Plain {}): Shape<Plain>,
) -> Result<StatusCode, Problem> {
    set_draining(&context, node, true).await
}

/// Lets a drained node have shards and clients again.
#[utoipa::path(
    post,
    path = "/api/v1/cluster/nodes/{node}/undrain",
    operation_id = "undrainNode",
    tag = "cluster",
    params(NodePath),
    request_body = Plain,
    responses((status = 204, description = "It gets shards and clients again"), OnChange)
)]
pub(super) async fn undrain(
    State(context): State<Context>,
    Segments(NodePath { node }): Segments<NodePath>,
    Shape(Plain {}): Shape<Plain>,
) -> Result<StatusCode, Problem> {
    set_draining(&context, node, false).await
}

async fn set_draining(context: &Context, node: u64, draining: bool) -> Result<StatusCode, Problem> {
    let operator = context.backend.operator();
    operator.set_draining(node, draining).await?;
    tracing::info!(
        peer = node,
        draining,
        "an operator drains a node or ends that"
    );
    Ok(StatusCode::NO_CONTENT)
}

/// Takes a drained node out of the cluster for ever. Its copies go to other nodes first: it is listed until they have them.
#[utoipa::path(
    post,
    path = "/api/v1/cluster/nodes/{node}/remove",
    operation_id = "removeNode",
    tag = "cluster",
    params(NodePath),
    request_body = Removal,
    responses((status = 204, description = "It is no part of the cluster any more, or will be when others have its copies"), OnChange)
)]
pub(super) async fn remove(
    State(context): State<Context>,
    Segments(NodePath { node }): Segments<NodePath>,
    Shape(Removal { force }): Shape<Removal>,
) -> Result<Changed, Problem> {
    context.backend.operator().remove(node, force).await?;
    tracing::info!(peer = node, force, "an operator removed a node");
    Ok(changed(Change::of("force", Value::Bool(force))))
}

/// Makes another of its replicas the owner of a shard.
#[utoipa::path(
    post,
    path = "/api/v1/cluster/shards/{shard}/transfer",
    operation_id = "transferShard",
    tag = "cluster",
    params(ShardPath),
    request_body = Transfer,
    responses((status = 204, description = "It has a new owner"), OnChange)
)]
pub(super) async fn transfer(
    State(context): State<Context>,
    Segments(ShardPath { shard }): Segments<ShardPath>,
    Shape(Transfer { to }): Shape<Transfer>,
) -> Result<Changed, Problem> {
    context.backend.operator().transfer(shard, to).await?;
    Ok(changed(Change::of("to", Value::from(to))))
}

/// Makes a token with which one new node may join. It is shown this one time.
#[utoipa::path(
    post,
    path = "/api/v1/cluster/tokens",
    operation_id = "createJoinToken",
    tag = "cluster",
    request_body = TokenWanted,
    responses((status = 201, description = "The token", body = Token), OnChange)
)]
pub(super) async fn create_token(
    State(context): State<Context>,
    Shape(TokenWanted { ttl_seconds }): Shape<TokenWanted>,
) -> Result<(StatusCode, Extension<Change>, Json<Token>), Problem> {
    if !(1..=TTL_SECONDS_MAX).contains(&ttl_seconds) {
        let detail = format!("must be from 1 to {TTL_SECONDS_MAX}");
        return Err(Problem::invalid("#/ttl_seconds", "out-of-range", detail));
    }
    let ttl = Duration::from_secs(ttl_seconds);
    let token = context.backend.operator().create_token(ttl).await?;
    tracing::info!(ttl_seconds, "an operator made a token");
    // How long it is good, and never what it is.
    let change = Change::of("ttl_seconds", Value::from(ttl_seconds));
    Ok((StatusCode::CREATED, Extension(change), Json(token)))
}

/// Seals gossip between nodes with a new key. All nodes get it at once, seal with it 10 seconds later, and refuse the old one
/// after 10 more: `gossip_key.rotating` of the cluster says how far it is. It goes on by itself.
#[utoipa::path(
    post,
    path = "/api/v1/cluster/gossip-key/rotate",
    operation_id = "rotateGossipKey",
    tag = "cluster",
    request_body = Plain,
    responses((status = 204, description = "The nodes have a new key"), OnChange)
)]
pub(super) async fn rotate_gossip_key(
    State(context): State<Context>,
    Shape(Plain {}): Shape<Plain>,
) -> Result<StatusCode, Problem> {
    context.backend.operator().rotate_gossip_key().await?;
    tracing::info!("an operator rotates the gossip key");
    Ok(StatusCode::NO_CONTENT)
}

/// Says how long a node may be away before other nodes get its copies.
#[utoipa::path(
    post,
    path = "/api/v1/cluster/replace-after",
    operation_id = "setReplaceAfter",
    tag = "cluster",
    request_body = Replacement,
    responses((status = 204, description = "So it is from now on"), OnChange)
)]
pub(super) async fn set_replace_after(
    State(context): State<Context>,
    Shape(Replacement { seconds }): Shape<Replacement>,
) -> Result<Changed, Problem> {
    if seconds.is_some_and(|seconds| !REPLACE_AFTER_SECONDS.contains(&seconds)) {
        let (least, most) = (REPLACE_AFTER_SECONDS.start(), REPLACE_AFTER_SECONDS.end());
        let detail = format!("must be from {least} to {most}, or null");
        return Err(Problem::invalid("#/seconds", "out-of-range", detail));
    }
    let after = seconds.map(Duration::from_secs);
    context.backend.operator().set_replace_after(after).await?;
    tracing::info!(
        seconds,
        "an operator said when a node that is away is replaced"
    );
    let seconds = seconds.map_or(Value::Null, Value::from);
    Ok(changed(Change::of("seconds", seconds)))
}

/// Everything the cluster holds, as `umbel restore` reads it. The connection breaks if it cannot be brought to its end.
#[utoipa::path(
    get,
    path = "/api/v1/cluster/backup",
    operation_id = "backup",
    tag = "cluster",
    responses(
        (status = 200, description = "The backup", body = String, content_type = "application/octet-stream"),
        Always
    )
)]
pub(super) async fn backup(
    State(context): State<Context>,
    parameters: Parameters,
) -> Result<Response, Problem> {
    parameters.only(&[], &[])?;
    saved(&context, None).await
}

/// What opens the secrets of a backup.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Passphrase {
    /// Whoever restores it has to know it.
    #[schema(min_length = 12)]
    passphrase: String,
}

/// The same with what opens the keys of authorities, under a passphrase.
#[utoipa::path(
    post,
    path = "/api/v1/cluster/backup",
    operation_id = "backupWithKeys",
    tag = "cluster",
    request_body = Passphrase,
    responses(
        (status = 200, description = "The backup", body = String, content_type = "application/octet-stream"),
        OnChange
    )
)]
pub(super) async fn backup_with_keys(
    State(context): State<Context>,
    Shape(Passphrase { passphrase }): Shape<Passphrase>,
) -> Result<Response, Problem> {
    saved(&context, Some(Secret::new(passphrase))).await
}

async fn saved(context: &Context, passphrase: Option<Secret>) -> Result<Response, Problem> {
    let parts = context.backend.operator().backup(passphrase).await?;
    let kind = HeaderValue::from_static("application/octet-stream");
    let (streamed, parts) = Streamed::watch(parts);
    let body = Body::from_stream(parts);
    Ok((Extension(streamed), [(header::CONTENT_TYPE, kind)], body).into_response())
}

impl From<Denied> for Problem {
    fn from(denied: Denied) -> Self {
        let kind = match &denied {
            Denied::NotFound(_) => Kind::NotFound,
            Denied::Conflict(_) => Kind::Conflict,
            Denied::NoQuorum(_) => Kind::NoQuorum,
            // The cause is for the log, which has it already.
            Denied::Internal(_) => return Self::new(Kind::Internal),
        };
        Self::new(kind).with_detail(denied.to_string())
    }
}
