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
        is_mended: bool,
    },
}

/// Polls until the future is dropped, and calls `tell` with each line of output.
pub(super) async fn watch(members: &mut [Member], mut tell: impl FnMut(&str)) {
    let mut is_complete = false;
    let mut told: BTreeMap<u64, ReportedState> = members
        .iter()
        .map(|m| (m.id, ReportedState::Running))
        .collect();
    loop {
        sleep(POLL_INTERVAL).await;
        for member in members.iter_mut() {
            if told.get(&member.id) == Some(&ReportedState::Running)
                && let Ok(Some(ended)) = member.child.try_wait()
            {
                let (line, now) = if ended.code() == Some(REMOVED.into()) {
                    (format_removed(member.id), ReportedState::Removed)
                } else {
                    (gone(member, ended), ReportedState::gone(false))
                };
                tell(&line);
                told.insert(member.id, now);
            }
        }
        let is_quiet = told
            .values()
            .all(|told| matches!(told, ReportedState::Running | ReportedState::Removed));
        if is_quiet && is_complete {
            continue;
        }
        let Some((nodes, cluster)) = fetch_status(members, &told).await else {
            continue;
        };
        if !is_complete && is_quiet && is_fully_replicated(&cluster) {
            is_complete = true;
            tell(&format_replicated(members, &nodes));
        }
        for member in members.iter() {
            let Some(state) = told.get_mut(&member.id) else {
                continue;
            };
            if let Some(line) = next_message(state, member.id, &nodes, &cluster) {
                tell(&line);
            }
        }
    }
}

impl ReportedState {
    fn gone(is_noticed: bool) -> Self {
        Self::Exited {
            at: Instant::now(),
            is_noticed,
            is_mended: false,
        }
    }
}

/// Formats the message for an exited node, with the command to restart it.
fn gone(member: &Member, ended: ExitStatus) -> String {
    let config = member.config.display();
    format!(
        "node {} is gone ({ended})\n  start it again: umbel node --config {config}",
        member.id
    )
}

/// Returns whether every shard is fully replicated.
fn is_fully_replicated(cluster: &Value) -> bool {
    cluster.get("shards").is_some() && cluster.get("shards_ok") == cluster.get("shards")
}

/// Formats the message for full replication, with instructions for testing failover.
fn format_replicated(members: &[Member], nodes: &Value) -> String {
    let last = members.last();
    let kill = last.map(|last| {
        format!(
            "\n\nTo test failover, kill node {} and watch this output.\n  kill -9 {}\n",
            last.id,
            last.pid()
        )
    });
    format!(
        "Every shard has its replicas: {} nodes are one broker. {}{}",
        members.len(),
        owners(nodes),
        kill.unwrap_or_default()
    )
}

fn format_removed(id: u64) -> String {
    format!("node {id} was removed from the cluster and has ended")
}

/// Advances a node's reported state and returns the message to print, if any.
fn next_message(
    told: &mut ReportedState,
    id: u64,
    nodes: &Value,
    cluster: &Value,
) -> Option<String> {
    // A node without a quorum may not know the membership, so a missing entry does not imply
    // removal.
    if node(nodes, id).is_none() && !cluster["meta_leader"].is_u64() {
        return None;
    }
    let (at, is_noticed, is_mended) = match told {
        ReportedState::Running | ReportedState::Removed => return None,
        ReportedState::Restarted => {
            let state = node(nodes, id).map(|node| &node["state"]);
            let state = state.and_then(Value::as_str).unwrap_or("removed");
            if is_up(state) {
                return None;
            }
            let line = format!("node {id} is gone again: it is {state}");
            *told = if state == "removed" {
                ReportedState::Removed
            } else {
                ReportedState::gone(true)
            };
            return Some(line);
        },
        ReportedState::Exited {
            at,
            is_noticed,
            is_mended,
        } => (at, is_noticed, is_mended),
    };
    let took = at.elapsed().as_secs_f64();
    let Some(node) = node(nodes, id) else {
        *told = ReportedState::Removed;
        return Some(format_removed(id));
    };
    let state = node.get("state")?.as_str()?.to_owned();
    if is_up(&state) && *is_noticed {
        *told = ReportedState::Restarted;
        return Some(format!("node {id} is back"));
    }
    if !is_up(&state) && !*is_noticed {
        *is_noticed = true;
        return Some(format!(
            "  the others noticed after {took:.1} s: it is {state}"
        ));
    }
    let is_served = cluster.get("shards_served") == cluster.get("shards");
    if *is_noticed && !*is_mended && is_served {
        *is_mended = true;
        return Some(format!(
            "  every shard is served again after {took:.1} s: {}",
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
    let owner = |node: &Value| {
        let (id, owned) = (node.get("id")?.as_u64()?, node.get("owned")?.as_u64()?);
        (owned > 0).then(|| format!("node {id} owns {owned}"))
    };
    let owners: Vec<_> = items(nodes).filter_map(owner).collect();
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
    told: &BTreeMap<u64, ReportedState>,
) -> Option<(Value, Value)> {
    let runs = |member: &&Member| {
        let told = told.get(&member.id);
        matches!(
            told,
            Some(ReportedState::Running | ReportedState::Restarted)
        )
    };
    for member in members.iter().filter(runs) {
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
    fn messages_for(told: &mut ReportedState, states: &[Option<&str>]) -> Vec<String> {
        let looks = states.iter().filter_map(|state| {
            let items: Vec<_> = state
                .iter()
                .map(|s| json!({ "id": 3, "state": s }))
                .collect();
            let (nodes, cluster) = (json!({ "items": items }), json!({ "meta_leader": 1 }));
            next_message(told, 3, &nodes, &cluster)
        });
        let first = |line: String| line.lines().next().unwrap_or_default().trim().to_owned();
        let cut = |line: String| line.split(" after ").next().unwrap_or_default().to_owned();
        looks.map(first).map(cut).collect()
    }

    #[test]
    fn an_externally_restarted_node_is_reported_as_back() {
        let mut node = ReportedState::gone(false);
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
        let mut node = ReportedState::gone(true);
        let (nodes, cluster) = (json!({ "items": [] }), json!({ "meta_leader": null }));
        assert_eq!(next_message(&mut node, 3, &nodes, &cluster), None);
        assert_ne!(node, ReportedState::Removed);
    }

    #[test]
    fn removal_of_a_dead_node_is_reported_once() {
        let mut node = ReportedState::gone(true);
        assert_eq!(
            messages_for(&mut node, &[Some("down"), None, None]),
            [
                "every shard is served again",
                "node 3 was removed from the cluster and has ended"
            ]
        );
    }
}
