//! `umbel ctl`: the API of a node on the command line.
//!
//! Results go to standard output, everything else to standard error. Exit codes: 0 it was done; 1 it could not be
//! done (no answer, or a fault or overload of the server); 2 it was asked wrongly; 3 there is no such thing, or it is not in
//! the state that was asked for.

use std::{
    collections::BTreeSet,
    io::{IsTerminal, Write, stderr, stdin, stdout},
    process::ExitCode,
};

mod alerts;
mod args;
mod audit;
mod catalog;
pub mod certificates;
pub mod client;
mod clients;
mod cluster;
mod configurations;
mod confirm;
pub(crate) mod connection;
mod controllers;
mod devices;
mod diagnostics;
mod download;
mod events;
pub mod failure;
mod history;
mod legacy;
mod lists;
mod pagination;
pub mod profiles;
pub mod provisioning;
mod rollouts;
mod shadows;
mod show;
mod sinks;
mod sites;
mod streams;
mod table;
pub mod users;
mod yaml;

pub(crate) use certificates::register;

pub use args::{Asker, Command, CtlArgs, Files, Output};
pub use connection::Connection;

use args::SiteCommand;
use client::Client;
use failure::Failure;
use futures_util::future::LocalBoxFuture;
use serde_json::{Value, json};
use show::Style;
use umbel_core::catalog::Kind;

use crate::{
    Exit, output,
    progress::Progress,
    terminal::{plain_lines, plain_output},
};

/// Entries of a page, the most the API gives.
const PAGE: usize = 1000;

/// How often `--watch` looks again.
const WATCH_EVERY: std::time::Duration = std::time::Duration::from_secs(2);

/// What a command comes to.
#[derive(Debug, Default, PartialEq, Eq)]
struct Printed {
    /// For standard output.
    out: String,
    /// For standard error.
    note: String,
}

/// Runs one command and tells how it went.
pub fn run(args: CtlArgs) -> Exit<'static> {
    Box::pin(async move {
        let style = Style {
            output: args.asker.output,
            confirms: !args.yes && stdin().is_terminal() && stderr().is_terminal(),
            is_colored: args.no_color.as_deref().unwrap_or_default().is_empty()
                && stdout().is_terminal(),
        };
        let mut done = execute(&args, style).await;
        while args.command.is_watched() && done.is_ok() {
            if !redraw(&mut done, style) {
                break;
            }
            tokio::time::sleep(WATCH_EVERY).await;
            done = execute(&args, style).await;
        }
        conclude("ctl", done, style)
    })
}

/// Prints the result of `umbel PROGRAM`.
fn conclude(program: &str, done: Result<Printed, Failure>, style: Style) -> ExitCode {
    let (Printed { out, note }, code) = match done {
        Ok(printed) => (printed, 0),
        Err(failure) => {
            let (out, note) = (
                failure.shown().to_owned(),
                format!("umbel {program}: {failure}\n"),
            );
            (Printed { out, note }, failure.exit_code())
        },
    };
    let written = output::print(&style.convert(out));
    drop(stderr().write_all(plain_lines(&note).as_bytes()));
    if let Err(error) = written {
        output::complain(format_args!("{error:#}"));
        return ExitCode::FAILURE;
    }
    ExitCode::from(code)
}

/// Shows a result in place of the one before; false when nobody looks any more.
fn redraw(done: &mut Result<Printed, Failure>, style: Style) -> bool {
    let Ok(printed) = done else { return false };
    // Home and clear below: no flicker, and nothing of a longer page is left.
    let clear = if stdout().is_terminal() && !style.is_structured() {
        "\x1b[H\x1b[2J"
    } else {
        ""
    };
    let page = plain_output(
        &style.convert_next(std::mem::take(&mut printed.out)),
        style.is_colored,
    );
    let text = format!("{clear}{page}");
    let shown = stdout().write_all(text.as_bytes());
    shown.and_then(|()| stdout().flush()).is_ok()
}

async fn execute(args: &CtlArgs, style: Style) -> Result<Printed, Failure> {
    let said = &args.asker.connection;
    if let Some(done) = users::login::run(said, &args.command, style).await {
        return done;
    }
    if let Command::Profile(command) = &args.command
        && let Some(done) = profiles::run_here(command)
    {
        return done;
    }
    dispatch(&Client::of(said)?, args.command.clone(), style).await
}

fn dispatch(
    client: &Client,
    command: Command,
    style: Style,
) -> LocalBoxFuture<'_, Result<Printed, Failure>> {
    let resource = |(kind, verb)| Box::pin(catalog::run(client, kind, verb, style));
    match command {
        // They need no server, or another one.
        Command::Login(_) | Command::Logout | Command::Context { .. } => {
            Box::pin(async { Ok(Printed::default()) })
        },
        Command::Status => Box::pin(cluster::status::run(client, style)),
        Command::Device(args) => Box::pin(devices::run(client, *args, style)),
        Command::Send(args) => Box::pin(rollouts::command(client, args.verb(), style)),
        Command::Site(SiteCommand::Zones { site }) => {
            Box::pin(async move { sites::zones(client, &site, style).await })
        },
        Command::Site(SiteCommand::Resource(verb)) => resource((Kind::Site, verb)),
        Command::Group(verb) => resource((Kind::Group, verb)),
        Command::AlertRule(verb) => resource((Kind::AlertRule, verb)),
        Command::Policy(verb) => resource((Kind::Policy, verb)),
        Command::Resource(command) => resource(command.split()),
        Command::Apply(files) => {
            Box::pin(async move { catalog::apply(client, &files, style).await })
        },
        Command::Diff(files) => Box::pin(async move { catalog::diff(client, &files).await }),
        Command::Shadow(args) => Box::pin(shadows::run(client, args, style)),
        Command::Client(args) => Box::pin(clients::run(client, args, style)),
        Command::Trace(args) => Box::pin(diagnostics::run(client, args, style)),
        Command::Configuration(args) => Box::pin(configurations::run(client, args, style)),
        Command::Rollout(args) => Box::pin(rollouts::run(client, args, style)),
        Command::Stream(args) => Box::pin(streams::run(client, args, style)),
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

/// Entries of a list, and whether there are more.
struct Listed {
    items: Vec<Value>,
    is_more: bool,
    /// Shards that nobody could read.
    missing: BTreeSet<u64>,
    /// What stands in the configuration of the node that was asked, and not in the catalog.
    configured: Value,
}

impl Listed {
    fn print(self, style: Style, show: impl Fn(&Value, Style) -> String) -> Printed {
        let mut note = String::new();
        let mut body = json!({ "items": self.items });
        if self.is_more {
            note.push_str("there are more: use --limit or --all\n");
        }
        note.push_str(&missing(&self.missing));
        if let (Some(body), false) = (body.as_object_mut(), self.missing.is_empty()) {
            body.insert("missing_shards".to_owned(), json!(self.missing));
        }
        if let (Some(body), false) = (body.as_object_mut(), self.configured.is_null()) {
            body.insert("configured".to_owned(), self.configured);
        }
        let out = style.value(&body, show);
        Printed { out, note }
    }
}

/// What to say of shards that nobody could read.
fn missing(shards: &BTreeSet<u64>) -> String {
    if shards.is_empty() {
        return String::new();
    }
    let shards: Vec<_> = shards.iter().map(u64::to_string).collect();
    let shards = shards.join(", ");
    format!("incomplete result, these shards are unavailable: {shards}\n")
}

/// Most entries to list.
const fn wanted(limit: usize, all: bool) -> usize {
    if all { usize::MAX } else { limit }
}

/// Pages until `limit` entries are there.
async fn list(
    client: &Client,
    path: &[&str],
    filter: Vec<(&'static str, String)>,
    limit: usize,
) -> Result<Listed, Failure> {
    let mut items = Vec::new();
    let mut missing = BTreeSet::new();
    let mut configured = Value::Null;
    let mut cursor = None;
    let mut progress = Progress::start();
    loop {
        progress.update(format_args!("read {} entries", items.len()));
        let mut query = filter.clone();
        query.push(("limit", PAGE.min(limit - items.len()).to_string()));
        query.extend(cursor.map(|cursor| ("cursor", cursor)));
        let mut page = client.get(path, &query).await?;
        if let Some(Value::Array(entries)) = page.get_mut("items").map(Value::take) {
            items.extend(entries);
        }
        if let Some(of_page) = page.get_mut("configured") {
            configured = of_page.take();
        }
        missing.extend(show::items(&page, "missing_shards").filter_map(Value::as_u64));
        cursor = page.get("next").and_then(Value::as_str).map(str::to_owned);
        if cursor.is_none() || items.len() >= limit {
            return Ok(Listed {
                items,
                is_more: cursor.is_some(),
                missing,
                configured,
            });
        }
    }
}

fn noted(note: String) -> Printed {
    Printed {
        note,
        ..Printed::default()
    }
}

fn print(out: String) -> Printed {
    Printed {
        out,
        ..Printed::default()
    }
}

#[cfg(test)]
mod tests;
