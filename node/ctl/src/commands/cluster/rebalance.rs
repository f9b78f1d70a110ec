//! `umbel ctl cluster rebalance`: requests steps until the gateways have equal shares of the
//! connections, and stops if the disconnects have no effect.

use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, post};
use crate::{
    commands::{CommandOutput, client::Client, failure::CommandError, show::Style, stdout_output},
    progress::Progress,
};

/// Time for the clients of one step to reconnect.
const RECONNECT_TIMEOUT: Duration = Duration::from_mins(1);
/// A load balancer may return the clients of a small step to their nodes by chance.
const STEPS_WITHOUT_PROGRESS_MAX: u32 = 3;

/// Arguments of `umbel ctl cluster rebalance`.
#[derive(Clone, Debug, Args)]
pub struct RebalanceArgs {
    /// Maximum number of disconnects per second in the whole cluster.
    #[arg(long, default_value_t = 100)]
    rate: u32,
    /// Only show the connections of each node, and how many would move.
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run(
    client: &Client,
    args: RebalanceArgs,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let mut balance = read_balance(client).await?;
    let mut disconnected = 0;
    let mut progress = Progress::start();
    let mut lowest_surplus = u64_field(&balance, "surplus");
    let mut stalled_steps = 0;

    while lowest_surplus > 0 && !args.dry_run {
        if stalled_steps == STEPS_WITHOUT_PROGRESS_MAX {
            let reason = "the clients return to their previous nodes: use a load balancer that prefers the node with the fewest \
                       connections, or set `cluster.gateway_address` for MQTT 5 clients";
            return Err(stopped(disconnected, reason));
        }

        let path = ["api", "v1", "cluster", "connections", "rebalance"];
        let step = post(client, &path, json!({ "rate": args.rate })).await?;
        let moved = u64_field(&step, "disconnected");
        disconnected += moved;
        progress.update(format_args!(
            "disconnected {disconnected} clients; waiting for them to reconnect"
        ));

        // Absent clients lower the mean, so the next step would disconnect too many.
        let min_connections = total_connections(&balance).saturating_sub(moved / 10);
        let Some(new_balance) = wait_for_total(client, min_connections).await? else {
            let reason = "the clients of the last step have not reconnected within a minute";
            return Err(stopped(disconnected, reason));
        };
        balance = new_balance;

        let surplus = u64_field(&balance, "surplus");
        stalled_steps = if surplus < lowest_surplus {
            0
        } else {
            stalled_steps + 1
        };
        lowest_surplus = lowest_surplus.min(surplus);
    }

    if let Some(fields) = balance.as_object_mut() {
        fields.insert("disconnected".to_owned(), disconnected.into());
    }
    Ok(stdout_output(
        style.render(&balance, |balance, _| describe(balance)),
    ))
}

async fn read_balance(client: &Client) -> Result<Value, CommandError> {
    client
        .get(&["api", "v1", "cluster", "connections"], &[])
        .await
}

/// Returns the balance once the cluster has `min_connections` connections, or `None` on timeout.
async fn wait_for_total(
    client: &Client,
    min_connections: u64,
) -> Result<Option<Value>, CommandError> {
    let started_at = Instant::now();
    while started_at.elapsed() < RECONNECT_TIMEOUT {
        sleep(POLL_INTERVAL).await;
        let balance = read_balance(client).await?;
        if total_connections(&balance) >= min_connections {
            return Ok(Some(balance));
        }
    }
    Ok(None)
}

fn stopped(disconnected: u64, reason: &str) -> CommandError {
    CommandError::Refused {
        status: 409,
        detail: format!("the rebalance stopped after {disconnected} disconnects, because {reason}"),
    }
}

fn u64_field(value: &Value, field: &str) -> u64 {
    value[field].as_u64().unwrap_or_default()
}

fn list<'a>(value: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    value[field].as_array().into_iter().flatten()
}

fn total_connections(balance: &Value) -> u64 {
    list(balance, "items")
        .map(|item| u64_field(item, "connections"))
        .sum()
}

fn describe(balance: &Value) -> String {
    let counts = list(balance, "items").map(|item| {
        format!(
            "node {}: {} connections\n",
            item["node"], item["connections"]
        )
    });
    let missing = list(balance, "missing_nodes").map(|node| {
        format!("node {node}: ignored, because it does not respond or is still joining\n")
    });

    let summary = match u64_field(balance, "surplus") {
        0 => format!(
            "balanced; {} clients were disconnected\n",
            balance["disconnected"]
        ),
        surplus => format!("a rebalance would move {surplus} connections\n"),
    };
    counts.chain(missing).chain([summary]).collect()
}
