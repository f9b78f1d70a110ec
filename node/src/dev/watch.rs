//! Reports on the nodes of `umbel dev --nodes`: which node exited, when its peers noticed, and
//! which nodes own the shards now.

use std::{collections::BTreeMap, process::ExitStatus, time::Duration};

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::many::Member;
use crate::run::REMOVED;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The last reported state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReportedState {
    Running,
    /// Restarted externally, so another exit is visible only through the cluster.
    Restarted,
    Removed,
    /// The process has exited.
    Exited {
        at: Instant,
        is_noticed: bool,
        is_recovered: bool,
    },
}

/// Polls until the future is dropped, and calls `print` with each line of output.
pub(super) async fn watch(members: &mut [Member], mut print: impl FnMut(&str)) {
    let mut has_reported_replicated = false;
    let mut reported: BTreeMap<u64, ReportedState> = members
        .iter()
        .map(|m| (m.id, ReportedState::Running))
        .collect();
    loop {
        sleep(POLL_INTERVAL).await;
        for member in members.iter_mut() {
            if reported.get(&member.id) == Some(&ReportedState::Running)
                && let Ok(Some(status)) = member.child.try_wait()
            {
                let (line, new_state) = if status.code() == Some(REMOVED.into()) {
                    (format_removed(member.id), ReportedState::Removed)
                } else {
                    (exit_message(member, status), ReportedState::exited(false))
                };
                print(&line);
                reported.insert(member.id, new_state);
            }
        }

        let is_stable = reported
            .values()
            .all(|reported| matches!(reported, ReportedState::Running | ReportedState::Removed));
        if is_stable && has_reported_replicated {
            continue;
        }
        let Some((nodes, cluster)) = fetch_status(members, &reported).await else {
            continue;
        };

        if !has_reported_replicated && is_stable && is_fully_replicated(&cluster) {
            has_reported_replicated = true;
            print(&format_replicated(members, &nodes));
        }
        for member in members.iter() {
            let Some(state) = reported.get_mut(&member.id) else {
                continue;
            };
            if let Some(line) = next_message(state, member.id, &nodes, &cluster) {
                print(&line);
            }
        }
    }
}

impl ReportedState {
    fn exited(is_noticed: bool) -> Self {
        Self::Exited {
            at: Instant::now(),
            is_noticed,
            is_recovered: false,
        }
    }
}

/// Formats the message for an exited node, with the command to restart it.
fn exit_message(member: &Member, status: ExitStatus) -> String {
    let config = member.config_file.display();
    format!(
        "node {} is gone ({status})\n  start it again: umbel node --config {config}",
        member.id
    )
}

/// Returns whether every shard is fully replicated.
fn is_fully_replicated(cluster: &Value) -> bool {
    cluster.get("shards").is_some() && cluster.get("shards_ok") == cluster.get("shards")
}

/// Formats the message for full replication, with instructions for testing failover.
fn format_replicated(members: &[Member], nodes: &Value) -> String {
    let last_member = members.last();
    let kill_hint = last_member.map(|last_member| {
        format!(
            "\n\nTo test failover, kill node {} and watch this output.\n  kill -9 {}\n",
            last_member.id,
            last_member.pid()
        )
    });
    format!(
        "Every shard has its replicas: {} nodes are one broker. {}{}",
        members.len(),
        owners(nodes),
        kill_hint.unwrap_or_default()
    )
}

fn format_removed(id: u64) -> String {
    format!("node {id} was removed from the cluster and has ended")
}

/// Advances a node's reported state and returns the message to print, if any.
fn next_message(
    reported: &mut ReportedState,
    id: u64,
    nodes: &Value,
    cluster: &Value,
) -> Option<String> {
    // A node without a quorum may not know the membership, so a missing entry does not imply
    // removal.
    if node(nodes, id).is_none() && !cluster["meta_leader"].is_u64() {
        return None;
    }

    let (exited_at, is_noticed, is_recovered) = match reported {
        ReportedState::Running | ReportedState::Removed => return None,
        ReportedState::Restarted => {
            let state = node(nodes, id).map(|node| &node["state"]);
            let state = state.and_then(Value::as_str).unwrap_or("removed");
            if is_up(state) {
                return None;
            }
            let line = format!("node {id} is gone again: it is {state}");
            *reported = if state == "removed" {
                ReportedState::Removed
            } else {
                ReportedState::exited(true)
            };
            return Some(line);
        },
        ReportedState::Exited {
            at: exited_at,
            is_noticed,
            is_recovered,
        } => (exited_at, is_noticed, is_recovered),
    };

    let seconds = exited_at.elapsed().as_secs_f64();
    let Some(node) = node(nodes, id) else {
        *reported = ReportedState::Removed;
        return Some(format_removed(id));
    };
    let state = node.get("state")?.as_str()?.to_owned();

    if is_up(&state) && *is_noticed {
        *reported = ReportedState::Restarted;
        return Some(format!("node {id} is back"));
    }
    if !is_up(&state) && !*is_noticed {
        *is_noticed = true;
        return Some(format!(
            "  the others noticed after {seconds:.1} s: it is {state}"
        ));
    }

    let is_served = cluster.get("shards_served") == cluster.get("shards");
    if *is_noticed && !*is_recovered && is_served {
        *is_recovered = true;
        return Some(format!(
            "  every shard is served again after {seconds:.1} s: {}",
            owners(nodes)
        ));
    }
    None
}

fn is_up(state: &str) -> bool {
    !matches!(state, "down" | "unreachable" | "removed")
}

/// Formats the number of shards that each node owns.
fn owners(nodes: &Value) -> String {
    let describe_owner = |node: &Value| {
        let id = node.get("id")?.as_u64()?;
        let owned_shards = node.get("owned")?.as_u64()?;
        (owned_shards > 0).then(|| format!("node {id} owns {owned_shards}"))
    };
    let owners: Vec<_> = items(nodes).filter_map(describe_owner).collect();
    owners.join(", ")
}

fn node(nodes: &Value, id: u64) -> Option<&Value> {
    items(nodes).find(|node| node.get("id").and_then(Value::as_u64) == Some(id))
}

fn items(nodes: &Value) -> impl Iterator<Item = &Value> {
    let items = nodes.get("items").and_then(Value::as_array);
    items.into_iter().flatten()
}

/// Fetches the node list and cluster status from any running node.
async fn fetch_status(
    members: &[Member],
    reported: &BTreeMap<u64, ReportedState>,
) -> Option<(Value, Value)> {
    let is_running = |member: &&Member| {
        let reported = reported.get(&member.id);
        matches!(
            reported,
            Some(ReportedState::Running | ReportedState::Restarted)
        )
    };
    for member in members.iter().filter(is_running) {
        let client = member.client().ok()?;
        let nodes = client.get(&["api", "v1", "cluster", "nodes"], &[]).await;
        let cluster = client.get(&["api", "v1", "cluster"], &[]).await;
        if let (Ok(nodes), Ok(cluster)) = (nodes, cluster) {
            return Some((nodes, cluster));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the messages printed as successive polls see a node in these states.
    fn messages_for(reported: &mut ReportedState, states: &[Option<&str>]) -> Vec<String> {
        let messages = states.iter().filter_map(|state| {
            let items: Vec<_> = state
                .iter()
                .map(|s| json!({ "id": 3, "state": s }))
                .collect();
            let (nodes, cluster) = (json!({ "items": items }), json!({ "meta_leader": 1 }));
            next_message(reported, 3, &nodes, &cluster)
        });
        let first_line = |line: String| line.lines().next().unwrap_or_default().trim().to_owned();
        let strip_duration =
            |line: String| line.split(" after ").next().unwrap_or_default().to_owned();
        messages.map(first_line).map(strip_duration).collect()
    }

    #[test]
    fn an_externally_restarted_node_is_reported_as_back() {
        let mut node = ReportedState::exited(false);
        let (down, up) = (Some("down"), Some("up"));
        assert_eq!(
            messages_for(&mut node, &[up, down, down, up, up, up]),
            [
                "the others noticed",
                "every shard is served again",
                "node 3 is back"
            ]
        );
        assert_eq!(node, ReportedState::Restarted);
        assert_eq!(
            messages_for(
                &mut node,
                &[Some("draining"), Some("unreachable"), down, up]
            ),
            [
                "node 3 is gone again: it is unreachable",
                "every shard is served again",
                "node 3 is back"
            ]
        );
    }

    #[test]
    fn a_node_is_not_reported_as_removed_without_a_meta_leader() {
        let mut node = ReportedState::exited(true);
        let (nodes, cluster) = (json!({ "items": [] }), json!({ "meta_leader": null }));
        assert_eq!(next_message(&mut node, 3, &nodes, &cluster), None);
        assert_ne!(node, ReportedState::Removed);
    }

    #[test]
    fn removal_of_a_dead_node_is_reported_once() {
        let mut node = ReportedState::exited(true);
        assert_eq!(
            messages_for(&mut node, &[Some("down"), None, None]),
            [
                "every shard is served again",
                "node 3 was removed from the cluster and has ended"
            ]
        );
    }
}
