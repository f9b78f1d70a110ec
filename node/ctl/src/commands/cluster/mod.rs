//! Nodes and shards: what is there, and changing it.

mod settings;
mod show;
pub(super) mod status;

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    Printed,
    args::{ReplaceAfter, replace_after, span},
    client::{Client, Method},
    failure::Failure,
    noted, print,
    show::Style,
};
use crate::progress::Progress;

/// How often it is looked at what was begun.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A drain that takes longer is looked at by hand: nothing is lost when the command ends.
const DRAIN_MAX: Duration = Duration::from_hours(1);

/// Subcommands of `umbel ctl node`.
#[derive(Clone, Debug, Subcommand)]
pub enum NodeCommand {
    /// List the cluster's nodes with their status and problems.
    List(NodeFilter),
    #[command(flatten)]
    Change(NodeChange),
}

/// Arguments of `umbel ctl node list`.
#[derive(Clone, Debug, Args)]
pub struct NodeFilter {
    /// Refresh the output every few seconds.
    #[arg(long)]
    pub(super) watch: bool,
}

/// Changes of a node's membership.
#[derive(Clone, Debug, Subcommand)]
pub enum NodeChange {
    /// Move shard ownership and clients off a node before a long stop or removal. The node keeps its replicas. A restart needs no
    /// drain: SIGTERM hands everything over within seconds.
    Drain {
        /// Node ID.
        node: u64,
        /// Wait until the node owns no shards and has no clients.
        #[arg(long)]
        wait: bool,
    },
    /// Let a drained node own shards and accept clients again.
    Undrain {
        /// Node ID.
        node: u64,
    },
    /// Permanently remove a drained node from the cluster. Its replicas move to other nodes first. The node cannot rejoin with
    /// the same ID.
    Remove {
        /// Node ID.
        node: u64,
        /// Remove a lost node immediately. Its shards rely on their remaining replicas.
        #[arg(long)]
        force: bool,
        /// Wait until the node is removed.
        #[arg(long)]
        wait: bool,
    },
}

/// Subcommands of `umbel ctl shard`.
#[derive(Clone, Debug, Subcommand)]
pub enum ShardCommand {
    /// List the shards with their owners and replicas. Unavailable shards come first.
    List(ShardFilter),
    /// Transfer the ownership of a shard to another of its replicas.
    Transfer(Transfer),
}

/// Arguments of `umbel ctl shard list`.
#[derive(Clone, Debug, Args)]
pub struct ShardFilter {
    /// Refresh the output every few seconds.
    #[arg(long)]
    pub(super) watch: bool,
    /// List only unhealthy shards.
    #[arg(long)]
    trouble: bool,
}

/// Arguments of `umbel ctl shard transfer`.
#[derive(Clone, Debug, Args)]
pub struct Transfer {
    /// Shard number.
    shard: u16,
    /// ID of the new owner node.
    node: u64,
}

/// Subcommands of `umbel ctl cluster`.
#[derive(Clone, Debug, Subcommand)]
pub enum ClusterCommand {
    /// Create a join token for one node. The token is shown only once.
    JoinToken {
        /// Lifetime of the token, such as 10m, 1h or 1d.
        #[arg(long, default_value = "1h", value_parser = span)]
        ttl: Duration,
    },
    #[command(flatten)]
    Setting(SettingCommand),
}

/// Cluster-wide settings.
#[derive(Clone, Debug, Subcommand)]
pub enum SettingCommand {
    /// Rotate the gossip encryption key, periodically or after a possible leak. No node restarts or loses access. An offline node
    /// gets the new key when it returns.
    RotateGossipKey {
        /// Wait until the nodes reject the old key (about 20 seconds).
        #[arg(long)]
        wait: bool,
        /// Only show when the key was created and whether a rotation is in progress.
        #[arg(long, conflicts_with = "wait")]
        dry_run: bool,
    },
    /// Set how long a node can be down before its replicas move to other nodes. Without a time, show the current setting.
    ReplaceAfter {
        /// A duration such as 10m, 6h or 2d. With `never`, the initial setting, you replace a node manually with `node remove
        /// --force`.
        #[arg(value_name = "TIME", value_parser = replace_after)]
        after: Option<ReplaceAfter>,
    },
}

pub(super) async fn node(
    client: &Client,
    command: NodeCommand,
    style: Style,
) -> Result<Printed, Failure> {
    match command {
        NodeCommand::List(_) => {
            let nodes = client.get(&["api", "v1", "cluster", "nodes"], &[]).await?;
            Ok(print(style.value(&nodes, show::nodes)))
        },
        NodeCommand::Change(NodeChange::Drain { node, wait }) => {
            change_node(client, node, "drain", json!({})).await?;
            if wait {
                watched(client, node, is_drained).await?;
                return Ok(noted(format!(
                    "node {node} owns no shard and has no client: stop it, `umbel ctl node remove {node}`, or `umbel ctl node undrain \
                     {node}`\n"
                )));
            }
            Ok(noted(format!(
                "the shards and clients of node {node} are moving to other nodes; `umbel ctl node list --watch` shows the progress\n"
            )))
        },
        NodeCommand::Change(NodeChange::Undrain { node }) => {
            change_node(client, node, "undrain", json!({})).await?;
            let told = format!("node {node} accepts shards and clients again\n");
            Ok(noted(told))
        },
        NodeCommand::Change(NodeChange::Remove { node, force, wait }) => {
            remove(client, node, force, wait).await
        },
    }
}

pub(super) async fn shard(
    client: &Client,
    command: ShardCommand,
    style: Style,
) -> Result<Printed, Failure> {
    match command {
        ShardCommand::List(ShardFilter { trouble, .. }) => {
            let mut shards = client.get(&["api", "v1", "cluster", "shards"], &[]).await?;
            if trouble && let Some(items) = shards.get_mut("items").and_then(Value::as_array_mut) {
                items.retain(|shard| shard["state"] != "ok");
            }
            Ok(print(style.value(&shards, show::shards)))
        },
        ShardCommand::Transfer(Transfer { shard, node }) => {
            let number = shard.to_string();
            let path = ["api", "v1", "cluster", "shards", &number, "transfer"];
            post(client, &path, json!({ "to": node })).await?;
            Ok(noted(format!("node {node} owns shard {shard}\n")))
        },
    }
}

pub(super) async fn run(
    client: &Client,
    command: ClusterCommand,
    style: Style,
) -> Result<Printed, Failure> {
    match command {
        ClusterCommand::JoinToken { ttl } => {
            let (path, ttl) = (["api", "v1", "cluster", "tokens"], ttl.as_secs());
            let made = post(client, &path, json!({ "ttl_seconds": ttl })).await?;
            Ok(print(style.value(&made, show::token)))
        },
        ClusterCommand::Setting(SettingCommand::RotateGossipKey { dry_run: true, .. }) => {
            settings::show_gossip_key(client, style).await
        },
        ClusterCommand::Setting(SettingCommand::RotateGossipKey { wait, .. }) => {
            settings::rotate_gossip_key(client, wait).await
        },
        ClusterCommand::Setting(SettingCommand::ReplaceAfter { after }) => {
            settings::replace_after(client, after, style).await
        },
    }
}

async fn remove(client: &Client, node: u64, force: bool, wait: bool) -> Result<Printed, Failure> {
    // Typed on the machine that is taken out, mostly: its node ends as soon as it is removed.
    let answers = wait
        && find(client, node)
            .await?
            .as_ref()
            .is_some_and(|found| found["is_me"] == true);
    change_node(client, node, "remove", json!({ "force": force })).await?;
    if wait {
        match watched(client, node, |found| found.is_none()).await {
            Err(Failure::NoAnswer { .. }) if answers => {
                return Ok(noted(format!(
                    "node {node}, which received the request, is removed and has exited; run `umbel ctl node list` against another node\n"
                )));
            },
            watched => watched?,
        }
    } else if find(client, node).await.ok().flatten().is_some() {
        return Ok(noted(format!(
            "the replicas of node {node} move to other nodes, then it is removed and exits (exit \
             code 3); `umbel ctl node list --watch` shows the progress\n"
        )));
    }
    Ok(noted(format!(
        "node {node} is removed from the cluster, and its ID is never reused. If it runs, it \
         exits (exit code 3).\nTo use its machine again, empty its data folder and let it join \
         with a new token.\n"
    )))
}

async fn change_node(
    client: &Client,
    node: u64,
    verb: &'static str,
    body: Value,
) -> Result<Value, Failure> {
    let path = ["api", "v1", "cluster", "nodes", &node.to_string(), verb];
    post(client, &path, body).await
}

pub(super) async fn post(client: &Client, path: &[&str], body: Value) -> Result<Value, Failure> {
    let body = Some(body.to_string());
    client.send(Method::POST, path, &[], body, None).await
}

/// A node as the cluster sees it; none if it is no part of it.
async fn find(client: &Client, node: u64) -> Result<Option<Value>, Failure> {
    let nodes = client.get(&["api", "v1", "cluster", "nodes"], &[]).await?;
    let items = nodes.get("items").and_then(Value::as_array);
    let found = items.into_iter().flatten().find(|one| one["id"] == node);
    Ok(found.cloned())
}

/// Waits until a node that is drained is as it should be. One that was removed meanwhile always is.
async fn watched(
    client: &Client,
    node: u64,
    is_done: impl Fn(Option<&Value>) -> bool,
) -> Result<(), Failure> {
    let (began, mut progress) = (Instant::now(), Progress::start());
    loop {
        let found = find(client, node).await?;
        if is_done(found.as_ref()) {
            return Ok(());
        }
        let Some(found) = found else { return Ok(()) };
        if found.get("draining") == Some(&Value::Bool(false)) {
            let detail = format!("the drain of node {node} was cancelled");
            return Err(Failure::Refused {
                status: 409,
                detail,
            });
        }
        if began.elapsed() > DRAIN_MAX {
            let detail =
                format!("node {node} is not done yet; the operation continues in the background");
            return Err(Failure::Refused {
                status: 503,
                detail,
            });
        }
        let [shards, replicas, clients] = ["owned", "copies", "connections"]
            .map(|field| found.get(field).unwrap_or(&Value::Null));
        progress.update(format_args!(
            "node {node} has {shards} shards, {replicas} replicas and {clients} clients"
        ));
        sleep(LOOK_EVERY).await;
    }
}

/// Whether a node owns no shard and has no client. One that says nothing has clients for all anybody knows, unless it is
/// down.
fn is_drained(found: Option<&Value>) -> bool {
    found.is_none_or(|found| {
        let is_empty = found["connections"] == 0 && !found["version"].is_null();
        // A node of release 0.1 does not say whether it is drained.
        let is_drained = found["drained"]
            .as_bool()
            .unwrap_or_else(|| found["owned"] == 0 && found["state"] != "draining");
        is_drained && (is_empty || found["state"] == "down")
    })
}
