//! `umbel ctl rollout`, and what is built on rollouts: commands and bulk edits.

mod send;
mod show;

use std::{
    io::{Write as _, stderr},
    time::Duration,
};

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use umbel_core::{
    execution::{ABSENT, Status},
    rollout::Outcome,
};

use self::send::{CommandArgs, EditArgs};
use super::{
    Printed,
    args::limit,
    client::{Client, Method},
    failure::Failure,
    list, noted, print,
    show::{Style, text},
    wanted,
};
use crate::terminal::plain;

/// Between two looks of `--wait`: it doubles up to this.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Looks in a row that may fail: a node restarts, or a shard moves.
const FAILURES_MAX: u32 = 30;
/// Executions whose reasons are summed up below a status.
const REASONS_OF: usize = 1_000;

/// Subcommands for rollouts, commands and bulk edits.
#[derive(Clone, Debug, Subcommand)]
pub enum FleetCommand {
    /// List rollouts and their progress. Use `apply` to define rollouts.
    Rollouts(Length),
    /// Monitor or control a rollout.
    #[command(subcommand)]
    Rollout(RolloutCommand),
    /// Send a command to one device, or to all devices that match a query. An offline device gets it when it reconnects.
    Command(CommandArgs),
    /// List the commands sent to a device, or cancel one.
    Commands {
        /// Device ID.
        device: String,
        /// Cancel the command with this ID.
        #[arg(long, value_name = "ID")]
        cancel: Option<String>,
        #[command(flatten)]
        length: Length,
    },
    /// Edit the records of all devices that match a query. The edit runs as a rollout that you can roll back.
    Edit(EditArgs),
}

/// Pagination options.
#[derive(Clone, Copy, Debug, Args)]
pub struct Length {
    /// Maximum number of entries to list.
    #[arg(long, default_value_t = 100, value_parser = limit)]
    limit: usize,
    /// List all results.
    #[arg(long)]
    all: bool,
}

/// Subcommands of `umbel ctl rollout`.
#[derive(Clone, Debug, Subcommand)]
pub enum RolloutCommand {
    /// Show a rollout's progress, what it is waiting for, and why devices failed.
    Status {
        /// Rollout name.
        name: String,
        /// Wait until the rollout ends or pauses. Exits with code 0 if it completed or rolled back without failures. Exits with 3
        /// otherwise, or if it reached no device.
        #[arg(long)]
        wait: bool,
    },
    /// List a rollout's execution on each device.
    Executions {
        /// Rollout name.
        name: String,
        /// Filter by status, such as `failed`. Can be repeated.
        #[arg(long, value_delimiter = ',')]
        status: Vec<String>,
        #[command(flatten)]
        length: Length,
    },
    /// Start a draft rollout, or start a scheduled rollout early.
    Start(Order),
    /// Pause a rollout, so that it starts on no more devices.
    Pause(Order),
    /// Resume a paused rollout. If a gate paused it, the gate is evaluated again.
    Resume {
        #[command(flatten)]
        order: Order,
        /// Stop waiting for released devices that are offline or have never connected: cancel their executions.
        #[arg(long)]
        skip_absent: bool,
    },
    /// Approve and start the next stage, regardless of its gate.
    Advance(Order),
    /// Abort a rollout and cancel the executions that devices have not received yet.
    Abort {
        #[command(flatten)]
        order: Order,
        /// Also cancel executions in progress.
        #[arg(long)]
        force: bool,
    },
    /// Restore each device's previous configuration, shadow or record.
    Rollback(Order),
}

/// Arguments of a rollout operation.
#[derive(Clone, Debug, Args)]
pub struct Order {
    /// Rollout name.
    name: String,
    /// Reason to record in the rollout's history.
    #[arg(long)]
    reason: Option<String>,
}

pub(super) async fn run(
    client: &Client,
    command: FleetCommand,
    style: Style,
) -> Result<Printed, Failure> {
    match command {
        FleetCommand::Rollouts(Length { limit, all }) => {
            let mut page = list(
                client,
                &["api", "v1", "rollouts"],
                Vec::new(),
                wanted(limit, all),
            )
            .await?;
            for item in std::mem::take(&mut page.items) {
                let name = text(show::member(&item, "name"));
                match client.get(&path(&name, "status"), &[]).await {
                    Err(Failure::Refused { status: 404, .. }) => {},
                    found => page.items.push(found?),
                }
            }
            Ok(page.print(style, show::rollouts))
        },
        FleetCommand::Rollout(command) => rollout(client, command, style).await,
        FleetCommand::Command(args) => send::command(client, args, style).await,
        FleetCommand::Edit(args) => send::edit(client, args, style).await,
        FleetCommand::Commands {
            device,
            cancel: Some(id),
            ..
        } => {
            let path = ["api", "v1", "devices", &device, "commands", &id, "cancel"];
            let found = client
                .send(Method::POST, &path, &[], Some("{}".to_owned()), None)
                .await?;
            Ok(print(style.value(&found, show::command)))
        },
        FleetCommand::Commands { device, length, .. } => {
            let path = ["api", "v1", "devices", &device, "commands"];
            let page = list(client, &path, Vec::new(), wanted(length.limit, length.all)).await?;
            Ok(page.print(style, show::commands))
        },
    }
}

const fn path<'a>(name: &'a str, part: &'a str) -> [&'a str; 5] {
    ["api", "v1", "rollouts", name, part]
}

async fn rollout(
    client: &Client,
    command: RolloutCommand,
    style: Style,
) -> Result<Printed, Failure> {
    let skips = matches!(
        command,
        RolloutCommand::Resume {
            skip_absent: true,
            ..
        }
    );
    let (word, Order { name, reason }, force) = match command {
        RolloutCommand::Status { name, wait } => return status(client, &name, wait, style).await,
        RolloutCommand::Executions {
            name,
            status,
            length,
        } => {
            let filter = status
                .into_iter()
                .map(|status| ("status", status))
                .collect();
            let page = list(
                client,
                &path(&name, "executions"),
                filter,
                wanted(length.limit, length.all),
            )
            .await?;
            return Ok(page.print(style, show::executions));
        },
        RolloutCommand::Start(order) => ("start", order, false),
        RolloutCommand::Pause(order) => ("pause", order, false),
        RolloutCommand::Resume { order, .. } => ("resume", order, false),
        RolloutCommand::Advance(order) => ("advance", order, false),
        RolloutCommand::Abort { order, force } => ("abort", order, force),
        RolloutCommand::Rollback(order) => ("rollback", order, false),
    };
    // Release 0.2 rejects a field that it does not know.
    let body = if skips {
        json!({ "reason": reason, "skip_absent": true })
    } else {
        json!({ "reason": reason, "force": force })
    };
    let body = body.to_string();
    let found = client
        .send(Method::POST, &path(&name, word), &[], Some(body), None)
        .await?;
    if style.is_json {
        return Ok(print(style.value(&found, show::status)));
    }
    Ok(noted(format!("rollout {name}: {}\n", show::line(&found))))
}

async fn status(client: &Client, name: &str, wait: bool, style: Style) -> Result<Printed, Failure> {
    let is_still = |found: &Value| {
        let state = text(show::member(found, "state"));
        ["draft", "paused", "aborted", "rolled_back", "done"].contains(&state.as_str())
    };
    let found = if wait {
        follow(client, &path(name, "status"), is_still, show::line).await?
    } else {
        client.get(&path(name, "status"), &[]).await?
    };
    let unwell = Status::FAILURES.into_iter().chain([Status::Skipped]);
    let unwell = unwell.filter(|status| show::count(&found, *status) != Some(0));
    let filter: Vec<_> = unwell
        .map(|status| ("status", status.as_str().to_owned()))
        .collect();
    let mut listed = Ok(Vec::new());
    if !filter.is_empty() {
        listed = list(client, &path(name, "executions"), filter, REASONS_OF)
            .await
            .map(|page| page.items);
    }
    // The status is worth showing without them; a verdict is not.
    let listed = if wait {
        listed?
    } else {
        listed.unwrap_or_default()
    };
    let explained = [listed.clone(), absent(client, name, &found).await].concat();
    let shown = style.value(&found, |found, style| {
        show::status(found, style) + &show::reasons(&explained, style)
    });
    let has_failed = Status::FAILURES.iter().any(|status| {
        show::count(&found, *status) > Some(0)
            || listed
                .iter()
                .any(|one| show::member(one, "status") == status.as_str())
    });
    // Release 0.2 sends no outcome, and a scoped user gets no counts.
    let reached_none = show::member(&found, "outcome") == Outcome::NoDevices.as_str()
        || show::count(&found, Status::Succeeded) == Some(0);
    let why = match text(show::member(&found, "state")).as_str() {
        _ if !wait => return Ok(print(shown)),
        "done" if !has_failed && reached_none => {
            format!("rollout {name} reached no device: check its targets")
        },
        "done" | "rolled_back" if !has_failed => return Ok(print(shown)),
        "done" | "rolled_back" => format!("rollout {name} failed on some devices"),
        state => format!("rollout {name} is {state}"),
    };
    Err(Failure::Unsuccessful { shown, why })
}

/// Some of the executions that wait for an absent device. The status is worth showing without them.
async fn absent(client: &Client, name: &str, found: &Value) -> Vec<Value> {
    let waiting = [Status::Queued, Status::Sent, Status::Reverting].into_iter();
    let waiting = waiting.filter(|status| show::count(found, *status) > Some(0));
    let filter: Vec<_> = waiting
        .map(|status| ("status", status.as_str().to_owned()))
        .collect();
    if filter.is_empty() {
        return Vec::new();
    }
    let page = list(client, &path(name, "executions"), filter, REASONS_OF).await;
    let mut items = page.map(|page| page.items).unwrap_or_default();
    items.retain(|one| show::member(one, "code") == ABSENT);
    items
}

/// Reads something until it is over, and tells on standard error how it goes.
async fn follow(
    client: &Client,
    path: &[&str],
    is_over: impl Fn(&Value) -> bool,
    line: impl Fn(&Value) -> String,
) -> Result<Value, Failure> {
    let (mut pause, mut failures, mut told) = (PAUSE_MAX / 16, 0, String::new());
    let mut found = client.get(path, &[]).await?;
    while !is_over(&found) {
        let now = line(&found);
        if now != told {
            drop(writeln!(stderr(), "{}", plain(&now)));
            told = now;
        }
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(pause * 2);
        match client.get(path, &[]).await {
            Ok(next) => (found, failures) = (next, 0),
            Err(
                Failure::NoAnswer { .. }
                | Failure::Refused {
                    status: 429 | 500..,
                    ..
                },
            ) if failures < FAILURES_MAX => failures += 1,
            Err(failure) => return Err(failure),
        }
    }
    Ok(found)
}
