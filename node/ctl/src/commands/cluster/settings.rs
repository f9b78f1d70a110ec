//! Cluster-wide settings: the gossip encryption key, the replica count and automatic node replacement.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, post};
use crate::{
    commands::{
        CommandOutput,
        args::ReplaceAfter,
        client::Client,
        failure::CommandError,
        show::{Style, text},
        stderr_output, stdout_output,
    },
    progress::Progress,
};
use umbel_core::time::span_text;

/// A rotation takes 20 seconds, and a little more when the leader changes.
const ROTATION_TIMEOUT: Duration = Duration::from_mins(2);
/// Replicas per shard before release 0.4.
const REPLICAS: u64 = 3;

async fn cluster(client: &Client) -> Result<Value, CommandError> {
    client.get(&["api", "v1", "cluster"], &[]).await
}

async fn gossip_key(client: &Client) -> Result<Value, CommandError> {
    Ok(get_field(&cluster(client).await?, "gossip_key"))
}

fn get_field(value: &Value, name: &str) -> Value {
    value.get(name).cloned().unwrap_or_default()
}

/// Shows the status of the gossip key, but not the key.
pub(super) async fn show_gossip_key(
    client: &Client,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let key = gossip_key(client).await?;
    Ok(stdout_output(style.render(&key, |key, _| {
        let created_at = text(&key["created_at"]);
        if key.is_null() {
            "this node is standalone and has no gossip key\n".to_owned()
        } else if is_rotating(key) {
            format!("the key created at {created_at} is replacing the previous key\n")
        } else {
            format!("gossip is encrypted with the key created at {created_at}\n")
        }
    })))
}

fn is_rotating(key: &Value) -> bool {
    key["rotating"] == true
}

pub(super) async fn rotate_gossip_key(
    client: &Client,
    wait: bool,
) -> Result<CommandOutput, CommandError> {
    let old_created_at = get_field(&gossip_key(client).await?, "created_at");
    let path = ["api", "v1", "cluster", "gossip-key", "rotate"];
    post(client, &path, json!({})).await?;

    if !wait {
        return Ok(stderr_output(
            "every node has a new key, encrypts gossip with it in 10 seconds, and refuses the old \
             one after 10 more; `umbel ctl cluster rotate-gossip-key --dry-run` shows the progress\n"
                .to_owned(),
        ));
    }

    let started_at = Instant::now();
    let mut progress = Progress::start();
    loop {
        let key = gossip_key(client).await?;
        // A lagging node still reports the old key.
        if get_field(&key, "created_at") != old_created_at && !is_rotating(&key) {
            let message = "gossip is encrypted with a new key, and the old one is refused\n";
            return Ok(stderr_output(message.to_owned()));
        }
        if started_at.elapsed() > ROTATION_TIMEOUT {
            let detail = "the rotation is not finished yet; it continues in the background, and both keys work until then";
            return Err(CommandError::Refused {
                status: 503,
                detail: detail.to_owned(),
            });
        }

        progress.update("waiting until all nodes reject the old key (about 20s)");
        sleep(POLL_INTERVAL).await;
    }
}

/// Shows the setting, or changes it.
pub(super) async fn replace_after(
    client: &Client,
    delay: Option<ReplaceAfter>,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    if let Some(delay) = delay {
        let seconds = match delay {
            ReplaceAfter::Never => None,
            ReplaceAfter::Span(delay) => Some(delay.as_secs()),
        };
        let path = ["api", "v1", "cluster", "replace-after"];
        post(client, &path, json!({ "seconds": seconds })).await?;
        let cluster = cluster(client).await?;
        return Ok(stderr_output(explain_replace_after(seconds, &cluster)));
    }

    let cluster = cluster(client).await?;
    let seconds = get_field(&cluster, "replace_after_seconds").as_u64();
    let stderr = explain_replace_after(seconds, &cluster);

    let body = json!({ "replace_after_seconds": seconds });
    let stdout = style.render(&body, |_, _| {
        let text = seconds.map_or_else(|| "never".to_owned(), span);
        format!("{text}\n")
    });
    Ok(CommandOutput { stdout, stderr })
}

/// Shows the number of replicas per shard, or changes it.
pub(super) async fn replicas(
    client: &Client,
    count: Option<u8>,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    if let Some(count) = count {
        post(
            client,
            &["api", "v1", "cluster", "replicas"],
            json!({ "replicas": count }),
        )
        .await?;
        return Ok(stderr_output(format!(
            "each shard gets {count} replicas, at most one per node; `umbel ctl shard list --trouble` shows the progress\n"
        )));
    }

    let count = replica_count(&cluster(client).await?);
    Ok(stdout_output(
        style.render(&json!({ "replicas": count }), |_, _| format!("{count}\n")),
    ))
}

fn replica_count(cluster: &Value) -> u64 {
    get_field(cluster, "replicas").as_u64().unwrap_or(REPLICAS)
}

fn span(seconds: u64) -> String {
    span_text(Duration::from_secs(seconds))
}

fn explain_replace_after(seconds: Option<u64>, cluster: &Value) -> String {
    let Some(seconds) = seconds else {
        return "a node that is down keeps its replicas until it is removed\n".to_owned();
    };

    let spare_note = match get_field(cluster, "nodes").as_u64() {
        Some(nodes) if nodes <= replica_count(cluster) => {
            format!(
                "; with {nodes} nodes there is no spare node, so this takes effect when you add one"
            )
        },
        _ => String::new(),
    };
    let span = span(seconds);
    format!(
        "when a node is down for {span}, its replicas move to other nodes; it gets replicas again when it returns{spare_note}\n"
    )
}
