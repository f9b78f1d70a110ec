//! Nodes and shards: what is there, and changing it.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    Command, Printed, TokenCommand,
    client::{Client, Method},
    failure::Failure,
    noted, print, settings,
    show::Style,
    show_cluster,
};

/// How often it is looked at what was begun.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A drain that takes longer is looked at by hand: nothing is lost when the command ends.
const DRAIN_MAX: Duration = Duration::from_hours(1);

#[expect(clippy::too_many_lines, reason = "a table: it names every command")]
pub(super) async fn run(
    client: &Client,
    command: Command,
    style: Style,
) -> Result<Printed, Failure> {
    match command {
        Command::Nodes { .. } => {
            let nodes = client.get(&["api", "v1", "cluster", "nodes"], &[]).await?;
            Ok(print(style.value(&nodes, show_cluster::nodes)))
        },
        Command::Shards { trouble, .. } => {
            let mut shards = client.get(&["api", "v1", "cluster", "shards"], &[]).await?;
            if trouble && let Some(items) = shards.get_mut("items").and_then(Value::as_array_mut) {
                items.retain(|shard| shard["state"] != "ok");
            }
            Ok(print(style.value(&shards, show_cluster::shards)))
        },
        Command::Drain { node, wait } => {
            change_node(client, node, "drain", json!({})).await?;
            if wait {
                watched(client, node, is_drained).await?;
                return Ok(noted(format!(
                    "node {node} owns no shard and has no client: stop it, `umbel ctl remove {node}`, or `umbel ctl undrain \
                     {node}`\n"
                )));
            }
            Ok(noted(format!(
                "the shards and clients of node {node} are moving to other nodes; `umbel ctl nodes --watch` shows the progress\n"
            )))
        },
        Command::Undrain { node } => {
            change_node(client, node, "undrain", json!({})).await?;
            let told = format!("node {node} accepts shards and clients again\n");
            Ok(noted(told))
        },
        Command::Remove { node, force, wait } => remove(client, node, force, wait).await,
        Command::Transfer { shard, node } => {
            let number = shard.to_string();
            let path = ["api", "v1", "cluster", "shards", &number, "transfer"];
            post(client, &path, json!({ "to": node })).await?;
            Ok(noted(format!("node {node} owns shard {shard}\n")))
        },
        Command::Token {
            command: TokenCommand::Create { ttl },
        } => {
            let (path, ttl) = (["api", "v1", "cluster", "tokens"], ttl.as_secs());
            let made = post(client, &path, json!({ "ttl_seconds": ttl })).await?;
            Ok(print(style.value(&made, show_cluster::token)))
        },
        Command::RotateGossipKey { dry_run: true, .. } => {
            settings::show_gossip_key(client, style).await
        },
        Command::RotateGossipKey { wait, .. } => settings::rotate_gossip_key(client, wait).await,
        Command::ReplaceAfter { after } => settings::replace_after(client, after, style).await,
        Command::Status
        | Command::Login(_)
        | Command::Logout
        | Command::Context { .. }
        | Command::Devices(_)
        | Command::Device { .. }
        | Command::Shadow { .. }
        | Command::Clients { .. }
        | Command::Config(_)
        | Command::Controllers { .. }
        | Command::Enrollments(_)
        | Command::Profile { .. }
        | Command::Events(_)
        | Command::Stream { .. }
        | Command::Sites(_)
        | Command::Zones { .. }
        | Command::Provisioning { .. }
        | Command::Fleet(_)
        | Command::Sink { .. }
        | Command::History(_)
        | Command::Audit(_)
        | Command::Certificates(_)
        | Command::Certificate { .. }
        | Command::Delete { .. }
        | Command::Get(_)
        | Command::Apply(_)
        | Command::Diff(_)
        | Command::Trace(_)
        | Command::Alerting(_)
        | Command::Kick { .. } => Err(Failure::Usage("not a command of the cluster".to_owned())),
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
                    "node {node}, which received the request, is removed and has exited; run `umbel ctl nodes` against another node\n"
                )));
            },
            watched => watched?,
        }
    } else if find(client, node).await.ok().flatten().is_some() {
        return Ok(noted(format!(
            "the replicas of node {node} move to other nodes, then it is removed and exits (exit \
             code 3); `umbel ctl nodes --watch` shows the progress\n"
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
    let began = Instant::now();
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
