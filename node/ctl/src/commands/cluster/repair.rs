//! `umbel ctl cluster repair`.

use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{LOCAL_DATA, POLL_INTERVAL, post};
use crate::{
    commands::{
        CommandOutput,
        client::Client,
        confirm::confirm,
        failure::CommandError,
        show::{Style, cell, items},
        table::{Cell, columns},
    },
    progress::Progress,
};

/// Maximum wait for the shards. The repair continues after the command exits.
const REPAIR_TIMEOUT: Duration = Duration::from_mins(10);

/// Arguments of `umbel ctl cluster repair`.
#[derive(Clone, Debug, Args)]
pub struct RepairArgs {
    /// IDs of all nodes that will never run again, separated by commas.
    #[arg(long, required = true, value_delimiter = ',', value_name = "NODES")]
    lost: Vec<u64>,
    /// Let a shard without an intact replica start empty. By default, such a shard stays unavailable.
    #[arg(long)]
    allow_empty: bool,
    /// Only list the shards and what they may lose.
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run(
    client: &Client,
    args: RepairArgs,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let path = ["api", "v1", "cluster", "repair"];
    let body = |dry_run: bool| json!({ "lost_nodes": args.lost, "allow_empty": args.allow_empty, "dry_run": dry_run });
    let effect = format!("A repair bans each lost node permanently, and loses {LOCAL_DATA}.");

    let plan = post(client, &path, body(true)).await?;
    if args.dry_run {
        return Ok(CommandOutput {
            stdout: style.render(&plan, table),
            stderr: format!("Nothing was changed. {effect}\n"),
        });
    }
    confirm(style, &(table(&plan, style) + &effect))?;

    let mut report = post(client, &path, body(false)).await?;
    copy_last_changes(&plan, &mut report);

    let skipped = items(&report, "skipped")
        .filter(|shard| shard["in_progress"] == false)
        .count();
    wait_for_shards(client, skipped).await?;
    if skipped > 0 {
        let detail = format!(
            "the lost nodes are banned, but {skipped} shards stay unavailable: --dry-run gives the reasons"
        );
        return Err(CommandError::Refused {
            status: 409,
            detail,
        });
    }

    Ok(CommandOutput {
        stdout: style.render(&report, table),
        stderr: "The lost nodes are banned, and all shards are available. Stop no node until `umbel ctl shard list --trouble` is empty.\n".to_owned(),
    })
}

/// Only the dry run has these times.
fn copy_last_changes(plan: &Value, report: &mut Value) {
    let shards = report.get_mut("shards").and_then(Value::as_array_mut);
    for shard in shards.into_iter().flatten() {
        let is_same = |planned: &&Value| {
            ["id", "source", "loss"]
                .iter()
                .all(|field| planned.get(field) == shard.get(field))
        };
        if let Some(planned) = items(plan, "shards").find(is_same) {
            shard.clone_from(planned);
        }
    }
}

async fn wait_for_shards(client: &Client, skipped_shards: usize) -> Result<(), CommandError> {
    let deadline = Instant::now() + REPAIR_TIMEOUT;
    let mut progress = Progress::start();

    loop {
        let shards = client.get(&["api", "v1", "cluster", "shards"], &[]).await?;
        let unavailable_shards = items(&shards, "items")
            .filter(|shard| shard["state"] == "no-quorum" || shard["state"] == "no-owner")
            .count();
        if unavailable_shards <= skipped_shards {
            return Ok(());
        }

        if Instant::now() > deadline {
            let detail = format!(
                "{unavailable_shards} shards are still unavailable, and the repair continues: see `umbel ctl shard list --trouble`"
            );
            return Err(CommandError::Refused {
                status: 503,
                detail,
            });
        }
        progress.update(format_args!("waiting for {unavailable_shards} shards"));
        sleep(POLL_INTERVAL).await;
    }
}

fn table(report: &Value, _style: Style) -> String {
    let rows = items(report, "shards").map(|shard| {
        let loss = match shard["loss"].as_str() {
            Some("recent-writes") => "the last writes, which only the lost nodes had stored",
            Some("all") => "ALL DATA: no replica survives",
            _ => "ANY AMOUNT: this replica was still catching up",
        };
        let last_change = if shard["last_change_at"].is_null() {
            Cell::new("unknown")
        } else {
            cell(shard, "last_change_at")
        };
        vec![
            cell(shard, "id"),
            cell(shard, "source"),
            last_change,
            Cell::new(loss),
        ]
    });

    let skipped = items(report, "skipped").map(|shard| {
        vec![
            cell(shard, "id"),
            Cell::new("SKIPPED"),
            Cell::new(""),
            cell(shard, "why"),
        ]
    });

    let rows: Vec<_> = rows.chain(skipped).collect();
    if rows.is_empty() {
        return "no shard needs a rebuild\n".to_owned();
    }
    // The confirmation prompt escapes color codes.
    columns(
        &["SHARD", "FROM NODE", "LAST CHANGE", "MAY LOSE"],
        rows,
        false,
    )
}
