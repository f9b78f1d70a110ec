//! `umbel ctl`: the command-line client of a node's API.
//!
//! Results go to standard output and everything else to standard error. Exit codes:
//!
//! - 0: success
//! - 1: failure (no response, server error or overload)
//! - 2: invalid usage or request
//! - 3: the object does not exist or is not in the required state

use std::{
    collections::BTreeSet,
    io::{IsTerminal, Write, stderr, stdin, stdout},
    process::ExitCode,
};

mod alerts;
mod args;
mod artifacts;
mod audit;
mod catalog;
pub mod certificates;
mod changes;
pub mod client;
mod clients;
mod cluster;
mod configurations;
mod confirm;
pub(crate) mod connection;
mod controllers;
mod customers;
mod devices;
mod diagnostics;
mod download;
mod events;
pub mod failure;
mod history;
pub mod import;
mod legacy;
mod lists;
mod pagination;
pub mod profiles;
pub mod provisioning;
mod retry;
mod rollouts;
mod rules;
mod shadow_history;
mod shadows;
mod shared_subscriptions;
mod show;
mod sinks;
mod sites;
mod streams;
mod table;
pub mod users;
mod yaml;

pub(crate) use certificates::register;

pub use args::{ClientArgs, Command, CtlArgs, Files, Output};
pub use connection::Connection;

use args::SiteCommand;
use client::Client;
use failure::CommandError;
use futures_util::future::LocalBoxFuture;
use serde_json::{Value, json};
use show::Style;
use umbel_core::catalog::Kind;

use crate::{
    Exit, output,
    progress::Progress,
    terminal::{escape_lines, escape_output},
};

/// The largest page size that the API allows.
const PAGE_SIZE: usize = 1000;

const WATCH_INTERVAL: std::time::Duration = std::time::Duration::from_secs(2);

#[derive(Debug, Default, PartialEq, Eq)]
struct CommandOutput {
    /// Text for standard output.
    stdout: String,
    /// Text for standard error.
    stderr: String,
}

/// Runs one command and returns its exit code.
pub fn run(args: CtlArgs) -> Exit<'static> {
    Box::pin(async move {
        let style = Style {
            output: args.client.output,
            needs_confirmation: !args.yes
                && args.client.output == Output::Table
                && stdin().is_terminal()
                && stdout().is_terminal()
                && stderr().is_terminal(),
            is_colored: args.no_color.as_deref().unwrap_or_default().is_empty()
                && stdout().is_terminal(),
        };

        let mut result = execute(&args, style).await;
        while args.command.is_watched() && result.is_ok() {
            if !redraw(&mut result, style) {
                break;
            }
            tokio::time::sleep(WATCH_INTERVAL).await;
            result = execute(&args, style).await;
        }
        print_result("ctl", result, style)
    })
}

/// Prints the result of `umbel PROGRAM`.
fn print_result(
    program: &str,
    result: Result<CommandOutput, CommandError>,
    style: Style,
) -> ExitCode {
    let (
        CommandOutput {
            stdout: stdout_text,
            stderr: stderr_text,
        },
        code,
    ) = match result {
        Ok(output) => (output, 0),
        Err(error) => {
            let stdout_text = error.stdout_text().to_owned();
            let stderr_text = format!("umbel {program}: {error}\n");
            (
                CommandOutput {
                    stdout: stdout_text,
                    stderr: stderr_text,
                },
                error.exit_code(),
            )
        },
    };

    let write_result = output::print(&style.convert(stdout_text));
    drop(stderr().write_all(escape_lines(&stderr_text).as_bytes()));
    if let Err(error) = write_result {
        output::print_error(format_args!("{error:#}"));
        return ExitCode::FAILURE;
    }
    ExitCode::from(code)
}

/// Replaces the previous `--watch` output. Returns false if standard output is closed.
fn redraw(result: &mut Result<CommandOutput, CommandError>, style: Style) -> bool {
    let Ok(output) = result else { return false };

    // Move the cursor home and clear the screen, so that nothing of a longer page remains.
    let clear = if stdout().is_terminal() && !style.is_structured() {
        "\x1b[H\x1b[2J"
    } else {
        ""
    };
    let page = escape_output(
        &style.convert_next(std::mem::take(&mut output.stdout)),
        style.is_colored,
    );

    let text = format!("{clear}{page}");
    let write_result = stdout().write_all(text.as_bytes());
    write_result.and_then(|()| stdout().flush()).is_ok()
}

async fn execute(args: &CtlArgs, style: Style) -> Result<CommandOutput, CommandError> {
    let connection = &args.client.connection;
    if let Some(result) = users::login::run(connection, &args.command, style).await {
        return result;
    }
    if let Command::Profile(command) = &args.command
        && let Some(result) = profiles::run_offline(command)
    {
        return result;
    }
    dispatch(&Client::from_args(connection)?, args.command.clone(), style).await
}

fn dispatch(
    client: &Client,
    command: Command,
    style: Style,
) -> LocalBoxFuture<'_, Result<CommandOutput, CommandError>> {
    let run_resource_verb = |(kind, verb)| Box::pin(catalog::run(client, kind, verb, style));

    match command {
        // `execute` handles these. They need no server, or a different one.
        Command::Login(_) | Command::Logout | Command::Context { .. } => {
            Box::pin(async { Ok(CommandOutput::default()) })
        },
        Command::Status => Box::pin(cluster::status::run(client, style)),
        Command::Device(args) => Box::pin(devices::run(client, *args, style)),
        Command::Send(args) => Box::pin(rollouts::command(client, args.verb(), style)),
        Command::Site(SiteCommand::Zones { site }) => {
            Box::pin(async move { sites::zones(client, &site, style).await })
        },
        Command::Site(SiteCommand::Resource(verb)) => run_resource_verb((Kind::Site, verb)),
        Command::Group(verb) => run_resource_verb((Kind::Group, verb)),
        Command::AlertRule(verb) => run_resource_verb((Kind::AlertRule, verb)),
        Command::Policy(verb) => run_resource_verb((Kind::Policy, verb)),
        Command::Resource(command) => run_resource_verb(command.split()),
        Command::Apply(files) => {
            Box::pin(async move { catalog::apply(client, &files, style).await })
        },
        Command::Diff(files) => Box::pin(async move { catalog::diff(client, &files).await }),
        Command::Customer(args) => Box::pin(customers::run(client, args, style)),
        Command::Shadow(args) => Box::pin(shadows::run(client, args, style)),
        Command::Changes(args) => Box::pin(changes::run(client, args, style)),
        Command::Client(args) => Box::pin(clients::run(client, args, style)),
        Command::Pool(args) => Box::pin(shared_subscriptions::run(client, args, style)),
        Command::Trace(args) => Box::pin(diagnostics::run(client, args, style)),
        Command::Configuration(args) => Box::pin(configurations::run(client, args, style)),
        Command::Rollout(args) => Box::pin(rollouts::run(client, args, style)),
        Command::Stream(args) => Box::pin(streams::run(client, args, style)),
        Command::Rule(args) => Box::pin(rules::run(client, args, style)),
        Command::Artifact(args) => Box::pin(artifacts::run(client, args, style)),
        Command::Authorizer(verb) => Box::pin(catalog::run(client, Kind::Authorizer, verb, style)),
        Command::Sink(args) => Box::pin(sinks::run(client, args, style)),
        Command::Event(args) => Box::pin(events::run(client, args, style)),
        Command::Profile(args) => Box::pin(profiles::run(client, args, style)),
        Command::Controller(args) => Box::pin(controllers::run(client, args, style)),
        Command::Enrollment(args) => Box::pin(lists::run(client, args, style)),
        Command::History(args) => Box::pin(history::run(client, args, style)),
        Command::Alert(args) => Box::pin(alerts::run(client, args, style)),
        Command::Channel(args) => Box::pin(alerts::channel(client, args, style)),
        Command::Certificate(args) => Box::pin(certificates::run(client, args, style)),
        Command::Provisioning(args) => Box::pin(provisioning::run(client, args, style)),
        Command::Audit(args) => Box::pin(audit::run(client, args, style)),
        Command::Node(args) => Box::pin(cluster::node(client, args, style)),
        Command::Shard(args) => Box::pin(cluster::shard(client, args, style)),
        Command::Cluster(args) => Box::pin(cluster::run(client, args, style)),
        Command::SiteLink(args) => Box::pin(sites::run(client, args, style)),
        Command::Legacy(args) => Box::pin(legacy::run(client, args, style)),
    }
}

/// Items collected from a paginated list.
struct ListResult {
    items: Vec<Value>,
    has_more: bool,
    /// Unavailable shards.
    missing_shards: BTreeSet<u64>,
    /// Entries defined in the responding node's configuration rather than in the catalog.
    configured: Value,
}

impl ListResult {
    fn print(self, style: Style, show: impl Fn(&Value, Style) -> String) -> CommandOutput {
        let mut stderr = String::new();
        let mut body = json!({ "items": self.items });
        if self.has_more {
            stderr.push_str("there are more: use --limit or --all\n");
        }
        stderr.push_str(&missing_shards_note(&self.missing_shards));

        if let (Some(body), false) = (body.as_object_mut(), self.missing_shards.is_empty()) {
            body.insert("missing_shards".to_owned(), json!(self.missing_shards));
        }
        if let (Some(body), false) = (body.as_object_mut(), self.configured.is_null()) {
            body.insert("configured".to_owned(), self.configured);
        }

        let stdout = style.render(&body, show);
        CommandOutput { stdout, stderr }
    }
}

/// Formats the warning about unavailable shards.
fn missing_shards_note(shards: &BTreeSet<u64>) -> String {
    if shards.is_empty() {
        return String::new();
    }
    let shards: Vec<_> = shards.iter().map(u64::to_string).collect();
    let shards = shards.join(", ");
    format!("incomplete result, these shards are unavailable: {shards}\n")
}

/// Combines `--limit` and `--all` into the maximum number of entries.
const fn effective_limit(limit: usize, is_unlimited: bool) -> usize {
    if is_unlimited { usize::MAX } else { limit }
}

/// Fetches pages until it has `limit` entries or the list ends.
async fn list(
    client: &Client,
    path: &[&str],
    filter: Vec<(&'static str, String)>,
    limit: usize,
) -> Result<ListResult, CommandError> {
    let mut items = Vec::new();
    let mut missing_shards = BTreeSet::new();
    let mut configured = Value::Null;
    let mut cursor = None;
    let mut progress = Progress::start();

    loop {
        progress.update(format_args!("read {} entries", items.len()));
        let mut query = filter.clone();
        query.push(("limit", PAGE_SIZE.min(limit - items.len()).to_string()));
        query.extend(cursor.map(|cursor| ("cursor", cursor)));
        let mut page = client.get(path, &query).await?;

        if let Some(Value::Array(entries)) = page.get_mut("items").map(Value::take) {
            items.extend(entries);
        }
        if let Some(page_configured) = page.get_mut("configured") {
            configured = page_configured.take();
        }
        missing_shards.extend(show::items(&page, "missing_shards").filter_map(Value::as_u64));

        cursor = page.get("next").and_then(Value::as_str).map(str::to_owned);
        if cursor.is_none() || items.len() >= limit {
            return Ok(ListResult {
                items,
                has_more: cursor.is_some(),
                missing_shards,
                configured,
            });
        }
    }
}

fn stderr_output(stderr: String) -> CommandOutput {
    CommandOutput {
        stderr,
        ..CommandOutput::default()
    }
}

fn stdout_output(out: String) -> CommandOutput {
    CommandOutput {
        stdout: out,
        ..CommandOutput::default()
    }
}

#[cfg(test)]
mod tests;
