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
    backoff::{Backoff, Jitter},
    catalog::Kind,
    rollouts::{Outcome, execution::Status},
};

pub(super) use self::send::{CommandArgs, CommandVerb, RunOptions};
pub(super) use self::send::{command, edit};
use super::{
    CommandOutput, catalog,
    client::{Client, Method},
    confirm::{self, confirm},
    failure::CommandError,
    list,
    pagination::Page,
    show::{Style, text},
    stderr_output, stdout_output,
};
use crate::terminal::escape_text;

/// Maximum poll interval of `--wait`. The interval doubles up to this value.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Consecutive failed polls to tolerate, for example while a node restarts or a shard moves.
const FAILURES_MAX: u32 = 30;
/// Maximum number of executions in the summary of reasons.
const REASON_SAMPLE_SIZE: usize = 1_000;

/// Subcommands of `umbel ctl rollout`.
#[derive(Clone, Debug, Subcommand)]
pub enum RolloutCommand {
    #[command(flatten)]
    Resource(catalog::Verb),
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
        page: Page,
    },
    /// Start a draft rollout, or start a scheduled rollout early.
    Start(OperationArgs),
    /// Pause a rollout, so that it starts on no more devices.
    Pause(OperationArgs),
    /// Resume a paused rollout. If a gate paused it, the gate is evaluated again.
    Resume {
        #[command(flatten)]
        order: OperationArgs,
        /// Stop waiting for released devices that are offline or have never connected: cancel their executions.
        #[arg(long)]
        skip_absent: bool,
    },
    /// Approve and start the next stage, regardless of its gate.
    Advance(OperationArgs),
    /// Abort a rollout and cancel the executions that devices have not received yet.
    Abort {
        #[command(flatten)]
        order: OperationArgs,
        /// Also cancel executions in progress.
        #[arg(long)]
        force: bool,
    },
    /// Restore each device's previous configuration, shadow or record.
    Rollback(OperationArgs),
}

/// Arguments of a rollout operation.
#[derive(Clone, Debug, Args)]
pub struct OperationArgs {
    /// Rollout name.
    name: String,
    /// Reason to record in the rollout's history.
    #[arg(long)]
    reason: Option<String>,
}

async fn list_rollouts(
    client: &Client,
    page: &Page,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let mut listing = list(
        client,
        &["api", "v1", "rollouts"],
        Vec::new(),
        page.entries_to_read(),
    )
    .await?;

    for item in std::mem::take(&mut listing.items) {
        let name = text(show::get_field(&item, "name"));
        match client.get(&path(&name, "status"), &[]).await {
            Err(CommandError::Refused { status: 404, .. }) => {},
            status => listing.items.push(status?),
        }
    }
    Ok(page.sort_and_limit(listing)?.print(style, show::rollouts))
}

/// Asks before an operation that changes more devices. Stopping a rollout never waits for an answer.
async fn confirm_operation(
    client: &Client,
    name: &str,
    operation: &str,
    style: Style,
) -> Result<(), CommandError> {
    if !style.needs_confirmation || ["pause", "abort"].contains(&operation) {
        return Ok(());
    }

    let targets = if operation == "start" {
        let rollout = client.get(&["api", "v1", "rollouts", name], &[]).await?;
        catalog::rollout_targets(client, name, show::get_field(&rollout, "spec")).await
    } else {
        // The query can match other devices by now, so count the executions.
        let status = client.get(&path(name, "status"), &[]).await?;
        let counts = show::get_field(&status, "counts").as_object();
        confirm::devices(counts.map(|counts| counts.values().filter_map(Value::as_u64).sum()))
    };

    confirm(
        style,
        &format!("This runs `{operation}` on rollout {name}, which targets {targets}."),
    )
}

const fn path<'a>(name: &'a str, part: &'a str) -> [&'a str; 5] {
    ["api", "v1", "rollouts", name, part]
}

pub(super) async fn run(
    client: &Client,
    command: RolloutCommand,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let skips_absent = matches!(
        command,
        RolloutCommand::Resume {
            skip_absent: true,
            ..
        }
    );
    let (operation, OperationArgs { name, reason }, force) = match command {
        RolloutCommand::Resource(catalog::Verb::List(page)) => {
            return list_rollouts(client, &page, style).await;
        },
        RolloutCommand::Resource(verb) => {
            return catalog::run(client, Kind::Rollout, verb, style).await;
        },
        RolloutCommand::Status { name, wait } => return status(client, &name, wait, style).await,
        RolloutCommand::Executions { name, status, page } => {
            let filter = status
                .into_iter()
                .map(|status| ("status", status))
                .collect();
            let page = page
                .list(client, &path(&name, "executions"), filter)
                .await?;
            return Ok(page.print(style, show::executions));
        },
        RolloutCommand::Start(args) => ("start", args, false),
        RolloutCommand::Pause(args) => ("pause", args, false),
        RolloutCommand::Resume { order: args, .. } => ("resume", args, false),
        RolloutCommand::Advance(args) => ("advance", args, false),
        RolloutCommand::Abort { order: args, force } => ("abort", args, force),
        RolloutCommand::Rollback(args) => ("rollback", args, false),
    };

    confirm_operation(client, &name, operation, style).await?;
    // Release 0.2 rejects a field that it does not know.
    let body = if skips_absent {
        json!({ "reason": reason, "skip_absent": true })
    } else {
        json!({ "reason": reason, "force": force })
    };
    let body = body.to_string();
    let rollout = client
        .send(Method::POST, &path(&name, operation), &[], Some(body), None)
        .await?;

    if style.is_structured() {
        return Ok(stdout_output(style.render(&rollout, show::status)));
    }
    Ok(stderr_output(format!(
        "rollout {name}: {}\n",
        show::line(&rollout)
    )))
}

async fn status(
    client: &Client,
    name: &str,
    wait: bool,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let is_settled = |rollout: &Value| {
        let state = text(show::get_field(rollout, "state"));
        ["draft", "paused", "aborted", "rolled_back", "done"].contains(&state.as_str())
    };
    let rollout = if wait {
        poll_until(client, &path(name, "status"), is_settled, show::line).await?
    } else {
        client.get(&path(name, "status"), &[]).await?
    };

    let unsuccessful_statuses = Status::FAILURES.into_iter().chain([Status::Skipped]);
    let unsuccessful_statuses =
        unsuccessful_statuses.filter(|status| show::count(&rollout, *status) != Some(0));
    let filter: Vec<_> = unsuccessful_statuses
        .map(|status| ("status", status.as_str().to_owned()))
        .collect();
    let mut executions = Ok(Vec::new());
    if !filter.is_empty() {
        executions = list(
            client,
            &path(name, "executions"),
            filter,
            REASON_SAMPLE_SIZE,
        )
        .await
        .map(|page| page.items);
    }

    // The status is useful without the executions, but the exit code of `--wait` depends on them.
    let executions = if wait {
        executions?
    } else {
        executions.unwrap_or_default()
    };
    let sampled_executions = [
        executions.clone(),
        stalled_executions(client, name, &rollout).await,
    ]
    .concat();
    let output = style.render(&rollout, |rollout, style| {
        show::status(rollout, style) + &show::reasons(&sampled_executions, style)
    });

    let has_failed = Status::FAILURES.iter().any(|status| {
        show::count(&rollout, *status) > Some(0)
            || executions
                .iter()
                .any(|execution| show::get_field(execution, "status") == status.as_str())
    });
    // Release 0.2 sends no outcome, and a scoped user gets no counts.
    let reached_no_device = show::get_field(&rollout, "outcome") == Outcome::NoDevices.as_str()
        || show::count(&rollout, Status::Succeeded) == Some(0);

    let reason = match text(show::get_field(&rollout, "state")).as_str() {
        _ if !wait => return Ok(stdout_output(output)),
        "done" if !has_failed && reached_no_device => {
            format!("rollout {name} reached no device: check its targets")
        },
        "done" | "rolled_back" if !has_failed => return Ok(stdout_output(output)),
        "done" | "rolled_back" => format!("rollout {name} failed on some devices"),
        state => format!("rollout {name} is {state}"),
    };
    Err(CommandError::Unsuccessful { output, reason })
}

/// Some of the executions that have a reason for waiting. The status is worth showing without them.
async fn stalled_executions(client: &Client, name: &str, rollout: &Value) -> Vec<Value> {
    let open_statuses = [
        Status::Queued,
        Status::Sent,
        Status::InProgress,
        Status::Reverting,
    ]
    .into_iter();
    let open_statuses = open_statuses.filter(|status| show::count(rollout, *status) > Some(0));
    let filter: Vec<_> = open_statuses
        .map(|status| ("status", status.as_str().to_owned()))
        .collect();
    if filter.is_empty() {
        return Vec::new();
    }

    let page = list(
        client,
        &path(name, "executions"),
        filter,
        REASON_SAMPLE_SIZE,
    )
    .await;
    let mut items = page.map_or_default(|page| page.items);
    items.retain(|execution| show::get_field(execution, "reason").is_string());
    items
}

/// Polls `path` until `is_finished` holds, and prints progress to standard error.
async fn poll_until(
    client: &Client,
    path: &[&str],
    is_finished: impl Fn(&Value) -> bool,
    format_line: impl Fn(&Value) -> String,
) -> Result<Value, CommandError> {
    let backoff = Backoff {
        first: POLL_INTERVAL_MAX / 16,
        max: POLL_INTERVAL_MAX,
        jitter: Jitter::None,
    };
    let mut polls = 0;
    let mut failures = 0;
    let mut last_line = String::new();
    let mut status = client.get(path, &[]).await?;

    while !is_finished(&status) {
        let current_line = format_line(&status);
        if current_line != last_line {
            drop(writeln!(stderr(), "{}", escape_text(&current_line)));
            last_line = current_line;
        }

        tokio::time::sleep(backoff.delay(polls, 0)).await;
        polls += 1;
        match client.get(path, &[]).await {
            Ok(new_status) => (status, failures) = (new_status, 0),
            Err(
                CommandError::NoResponse { .. }
                | CommandError::Refused {
                    status: 429 | 500..,
                    ..
                },
            ) if failures < FAILURES_MAX => failures += 1,
            Err(error) => return Err(error),
        }
    }
    Ok(status)
}
