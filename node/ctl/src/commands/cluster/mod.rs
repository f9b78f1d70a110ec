//! `umbel ctl node`, `umbel ctl shard` and `umbel ctl cluster`.

mod rebalance;
mod repair;
mod safe_stop;
mod settings;
mod show;
pub(super) mod status;

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    CommandOutput,
    args::{ReplaceAfter, replace_after, span},
    client::{Client, Method},
    failure::CommandError,
    show::{Style, items},
    stderr_output, stdout_output,
};
use crate::progress::Progress;

/// Poll interval of `--wait`.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum wait for a drain. The drain continues after the command exits.
const DRAIN_TIMEOUT: Duration = Duration::from_hours(1);
/// Time after which `--wait` reports a blocked removal. It outlasts a failover or a restart.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(30);
/// The data that a forced removal loses.
const LOCAL_DATA: &str =
    "its history, the attachments on its disk, its undelivered sink records and its dead letters";

/// Subcommands of `umbel ctl node`.
#[derive(Clone, Debug, Subcommand)]
pub enum NodeCommand {
    /// List the cluster's nodes with their status and problems.
    List(NodeFilter),
    /// Check that every shard keeps its quorum if this node stops now. Exits with 3 otherwise.
    SafeToStop {
        /// Node ID.
        node: u64,
    },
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
    /// Move shard ownership and clients off a node before a long stop or removal. The node keeps its replicas and its data. A restart needs no
    /// drain: SIGTERM hands everything over within seconds.
    Drain {
        /// Node ID.
        node: u64,
        /// Wait until the node owns no shards and has no clients. Fails if the node is then not safe to stop.
        #[arg(long)]
        wait: bool,
    },
    /// Let a drained node own shards and accept clients again.
    Undrain {
        /// Node ID.
        node: u64,
    },
    /// Permanently remove a drained node from the cluster. Its replicas, history, attachments, undelivered sink records and dead
    /// letters move to other nodes first, so the node must be running. It cannot rejoin with the same ID.
    Remove {
        /// Node ID.
        node: u64,
        /// Remove a lost node immediately. Its shards rely on their remaining replicas. Its history, the attachments on its
        /// disk, its undelivered sink records and its dead letters are lost.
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
    /// Move client connections until all nodes have an equal share, for example after you add a node. Nodes with too many
    /// connections disconnect clients, and keep their sessions. Press Ctrl-C to stop.
    Rebalance(rebalance::RebalanceArgs),
    /// Ban lost nodes, and rebuild each shard without quorum from its best surviving replica. This can lose acknowledged writes.
    Repair(repair::RepairArgs),
    /// Set the number of replicas per shard. Without a number, show the current setting.
    Replicas {
        /// 3 tolerates one failed node. 5 tolerates two, and needs five nodes.
        count: Option<u8>,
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
) -> Result<CommandOutput, CommandError> {
    match command {
        NodeCommand::List(_) => {
            let nodes = client.get(&["api", "v1", "cluster", "nodes"], &[]).await?;
            Ok(stdout_output(style.render(&nodes, show::nodes)))
        },
        NodeCommand::SafeToStop { node } => safe_stop::check(client, node).await,
        NodeCommand::Change(NodeChange::Drain { node, wait }) => {
            change_node(client, node, "drain", json!({})).await?;
            if wait {
                wait_for_node(client, node, is_drained).await?;
                return safe_stop::after_drain(client, node).await;
            }

            let status = find_node(client, node).await.ok().flatten();
            let warning = status
                .as_ref()
                .and_then(safe_stop::stop_blocker)
                .map_or_else(String::new, |reason| format!("warning: {reason}\n"));
            Ok(stderr_output(format!(
                "the shards and clients of node {node} are moving to other nodes; `umbel ctl node list --watch` shows the progress\n{warning}"
            )))
        },
        NodeCommand::Change(NodeChange::Undrain { node }) => {
            change_node(client, node, "undrain", json!({})).await?;
            let message = format!("node {node} accepts shards and clients again\n");
            Ok(stderr_output(message))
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
) -> Result<CommandOutput, CommandError> {
    match command {
        ShardCommand::List(ShardFilter {
            trouble: unhealthy_only,
            ..
        }) => {
            let mut shards = client.get(&["api", "v1", "cluster", "shards"], &[]).await?;
            if unhealthy_only
                && let Some(items) = shards.get_mut("items").and_then(Value::as_array_mut)
            {
                items.retain(|shard| shard["state"] != "ok");
            }
            Ok(stdout_output(style.render(&shards, show::shards)))
        },
        ShardCommand::Transfer(Transfer { shard, node }) => {
            let number = shard.to_string();
            let path = ["api", "v1", "cluster", "shards", &number, "transfer"];
            post(client, &path, json!({ "to": node })).await?;
            Ok(stderr_output(format!("node {node} owns shard {shard}\n")))
        },
    }
}

pub(super) async fn run(
    client: &Client,
    command: ClusterCommand,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    match command {
        ClusterCommand::JoinToken { ttl } => {
            let path = ["api", "v1", "cluster", "tokens"];
            let ttl = ttl.as_secs();
            let token = post(client, &path, json!({ "ttl_seconds": ttl })).await?;
            Ok(stdout_output(style.render(&token, show::token)))
        },
        ClusterCommand::Repair(args) => Box::pin(repair::run(client, args, style)).await,
        ClusterCommand::Replicas { count } => settings::replicas(client, count, style).await,
        ClusterCommand::Rebalance(args) => Box::pin(rebalance::run(client, args, style)).await,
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

async fn remove(
    client: &Client,
    node: u64,
    force: bool,
    wait: bool,
) -> Result<CommandOutput, CommandError> {
    // The command often runs against the node being removed, which exits as soon as the removal
    // completes.
    let is_serving_node = wait
        && find_node(client, node)
            .await?
            .as_ref()
            .is_some_and(|status| status["is_me"] == true);
    change_node(client, node, "remove", json!({ "force": force })).await?;

    let loss_note = if force {
        format!("Data that only node {node} stored is lost: {LOCAL_DATA}.\n")
    } else {
        String::new()
    };
    if wait {
        match wait_for_node(client, node, |status| status.is_none()).await {
            Err(CommandError::NoResponse { .. }) if is_serving_node => {
                return Ok(stderr_output(format!(
                    "node {node}, which received the request, is removed and has exited; run `umbel ctl node list` against another node\n{loss_note}"
                )));
            },
            result => result?,
        }
    } else if !force && find_node(client, node).await.ok().flatten().is_some() {
        return Ok(stderr_output(format!(
            "the data and the replicas of node {node} move to other nodes, then it is removed and exits (exit \
             code 3); `umbel ctl node list --watch` shows the progress\n"
        )));
    }

    Ok(stderr_output(format!(
        "node {node} is removed from the cluster, and its ID is never reused. If it runs, it \
         exits (exit code 3).\n{loss_note}To use its machine again, empty its data folder and let it join \
         with a new token.\n"
    )))
}

async fn change_node(
    client: &Client,
    node: u64,
    verb: &'static str,
    body: Value,
) -> Result<Value, CommandError> {
    let path = ["api", "v1", "cluster", "nodes", &node.to_string(), verb];
    post(client, &path, body).await
}

pub(super) async fn post(
    client: &Client,
    path: &[&str],
    body: Value,
) -> Result<Value, CommandError> {
    let body = Some(body.to_string());
    client.send(Method::POST, path, &[], body, None).await
}

/// Returns the status of a node, or `None` if it is not a member.
async fn find_node(client: &Client, node: u64) -> Result<Option<Value>, CommandError> {
    let nodes = client.get(&["api", "v1", "cluster", "nodes"], &[]).await?;
    let items = nodes.get("items").and_then(Value::as_array);
    let status = items
        .into_iter()
        .flatten()
        .find(|status| status["id"] == node);
    Ok(status.cloned())
}

/// Polls a draining node until `is_done` holds or the node is removed.
async fn wait_for_node(
    client: &Client,
    node: u64,
    is_done: impl Fn(Option<&Value>) -> bool,
) -> Result<(), CommandError> {
    let started_at = Instant::now();
    let mut progress = Progress::start();
    let mut unblocked_at = started_at;

    loop {
        let status = find_node(client, node).await?;
        if is_done(status.as_ref()) {
            return Ok(());
        }
        let Some(status) = status else { return Ok(()) };

        if status.get("draining") == Some(&Value::Bool(false)) {
            let detail = format!("the drain of node {node} was cancelled");
            return Err(CommandError::Refused {
                status: 409,
                detail,
            });
        }

        match status.get("removal_blocked").and_then(Value::as_str) {
            None => unblocked_at = Instant::now(),
            Some(reason) if unblocked_at.elapsed() > BLOCKED_TIMEOUT => {
                let detail = format!(
                    "the removal is blocked: {reason}. It continues once the cause is fixed. `umbel ctl node undrain {node}` cancels \
                     it, and `umbel ctl node remove {node} --force` loses what remains of {LOCAL_DATA}"
                );
                return Err(CommandError::Refused {
                    status: 409,
                    detail,
                });
            },
            Some(_) => {},
        }

        if started_at.elapsed() > DRAIN_TIMEOUT {
            let detail =
                format!("node {node} is not done yet; the operation continues in the background");
            return Err(CommandError::Refused {
                status: 503,
                detail,
            });
        }

        let [shards, replicas, clients] = ["owned", "copies", "connections"]
            .map(|field| status.get(field).unwrap_or(&Value::Null));
        // The data moves after the replicas, and the last reason describes that.
        let handover = items(&status, "why").last().and_then(Value::as_str);
        match handover.filter(|_| *replicas == 0 && *clients == 0) {
            Some(handover) => progress.update(format_args!("node {node}: {handover}")),
            None => progress.update(format_args!(
                "node {node} has {shards} shards, {replicas} replicas and {clients} clients"
            )),
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether a node owns no shard and has no client. An unresponsive node is assumed to have
/// clients, unless it is down.
fn is_drained(status: Option<&Value>) -> bool {
    status.is_none_or(|status| {
        let is_empty = status["connections"] == 0 && !status["version"].is_null();
        // A node of release 0.1 does not report `drained`.
        let is_drained = status["drained"]
            .as_bool()
            .unwrap_or_else(|| status["owned"] == 0 && status["state"] != "draining");
        is_drained && (is_empty || status["state"] == "down")
    })
}
