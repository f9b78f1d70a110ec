//! Commands that report whether a node is safe to stop. The server decides.

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{BLOCKED_TIMEOUT, POLL_INTERVAL, find_node};
use crate::commands::{
    CommandOutput, client::Client, failure::CommandError, show::items, stderr_output,
};

pub(super) async fn check(client: &Client, node: u64) -> Result<CommandOutput, CommandError> {
    let status = find_node(client, node)
        .await?
        .ok_or_else(|| CommandError::Refused {
            status: 404,
            detail: format!("there is no node {node}"),
        })?;
    if status.get("safe_to_stop") == Some(&Value::Bool(true)) {
        return Ok(stderr_output(format!("node {node} is safe to stop\n")));
    }

    let reason = stop_blocker(&status).unwrap_or("the server's release cannot check this");
    Err(CommandError::Refused {
        status: 409,
        detail: format!("do not stop node {node}: {reason}"),
    })
}

/// Waits briefly until a drained node is safe to stop.
pub(super) async fn after_drain(client: &Client, node: u64) -> Result<CommandOutput, CommandError> {
    let drained_text = format!("node {node} owns no shard and has no client");
    let next_steps = format!("`umbel ctl node remove {node}`, or `umbel ctl node undrain {node}`");
    let deadline = Instant::now() + BLOCKED_TIMEOUT;

    loop {
        let node_list = client.get(&["api", "v1", "cluster", "nodes"], &[]).await?;
        let nodes = || items(&node_list, "items");
        let Some(reason) = nodes()
            .find(|status| status["id"] == node)
            .and_then(stop_blocker)
        else {
            let hint = stop_advice(&node_list, node);
            return Ok(stderr_output(format!(
                "{drained_text}{hint} {next_steps}\n"
            )));
        };
        let detail = format!("{drained_text}, but do not stop it: {reason}");

        // One of two nodes is never safe to stop, but its removal starts with a drain.
        let has_two_nodes = |role: &str| {
            nodes()
                .filter(|status| items(status, "roles").any(|name| name == role))
                .count()
                == 2
        };
        let is_other_down = nodes().any(|status| status["id"] != node && status["state"] == "down");
        if !is_other_down && (has_two_nodes("shards") || has_two_nodes("voter")) {
            return Ok(stderr_output(format!(
                "warning: {detail}. You can run {next_steps}\n"
            )));
        }

        if is_other_down || Instant::now() > deadline {
            return Err(CommandError::Refused {
                status: 409,
                detail,
            });
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The check covers one stop, and another drained node may be about to stop too.
fn stop_advice(node_list: &Value, node: u64) -> String {
    let is_other_drained = items(node_list, "items").any(|status| {
        status["id"] != node && status["draining"] == true && status["state"] != "down"
    });
    if is_other_drained {
        format!(
            "\nwarning: another node is drained too, and stopping both can end a quorum. Run \
             `umbel ctl node safe-to-stop {node}` right before the stop. You can also run"
        )
    } else {
        ": stop it,".to_owned()
    }
}

pub(super) fn stop_blocker(node: &Value) -> Option<&str> {
    node.get("stop_blocked")?.as_str()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::stop_advice;

    #[test]
    fn a_second_drain_warns_about_stopping_both_nodes() {
        let list = json!({ "items": [{ "id": 2, "draining": true, "state": "drained" }] });
        assert!(stop_advice(&list, 2).contains("stop it"));
        assert!(stop_advice(&list, 3).contains("stopping both can end a quorum"));
    }
}
