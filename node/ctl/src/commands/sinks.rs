//! `umbel ctl sink`: sink status and dead letters.

use clap::Subcommand;
use serde_json::Value;
use umbel_core::catalog::Kind;

use super::{
    CommandOutput, args, catalog,
    client::{Client, Method},
    confirm::confirm,
    failure::CommandError,
    show::{Style, cell, items, text},
    stdout_output,
    table::{Cell, Color, columns},
};

/// Subcommands of `umbel ctl sink`.
#[derive(Clone, Debug, Subcommand)]
pub enum SinkCommand {
    #[command(flatten)]
    Resource(catalog::Verb),
    /// Test the connection to the destination. Exits with code 3 if the test fails.
    Test {
        /// Sink name.
        name: String,
    },
    /// List the oldest dead letters with the reason for each. `-o json` includes the records.
    DeadLetters {
        /// Sink name.
        name: String,
        /// Maximum number of dead letters to list.
        #[arg(long, default_value_t = 100, value_parser = args::limit)]
        limit: usize,
    },
    /// Send all dead letters again.
    Retry {
        /// Sink name.
        name: String,
    },
    /// Delete all dead letters.
    Purge {
        /// Sink name.
        name: String,
    },
}

pub(super) async fn run(
    client: &Client,
    command: SinkCommand,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let (body, stdout) = match &command {
        SinkCommand::Resource(verb) => {
            return catalog::run(client, Kind::Sink, verb.clone(), style).await;
        },
        SinkCommand::Test { name } => return test(client, name, style).await,
        SinkCommand::DeadLetters { name, limit } => {
            let query = [("limit", limit.min(&1000).to_string())];
            let body = client.get(&path(name), &query).await?;
            let stdout = style.render(&body, dead_letters);
            (body, stdout)
        },
        SinkCommand::Retry { name } => {
            let path = [&path(name)[..], &["retry"]].concat();
            let body = client.send(Method::POST, &path, &[], None, None).await?;
            let stdout = style.render(&body, |body, _| count_summary(body, "to be sent again"));
            (body, stdout)
        },
        SinkCommand::Purge { name } => {
            confirm(
                style,
                &format!("This deletes all dead letters of sink {name}."),
            )?;
            let body = client
                .send(Method::DELETE, &path(name), &[], None, None)
                .await?;
            let stdout = style.render(&body, |body, _| count_summary(body, "deleted"));
            (body, stdout)
        },
    };

    let stderr = missing_nodes_note(&body);
    Ok(CommandOutput { stdout, stderr })
}

async fn test(client: &Client, name: &str, style: Style) -> Result<CommandOutput, CommandError> {
    let path = ["api", "v1", "sinks", name, "test"];
    let result = client.send(Method::POST, &path, &[], None, None).await?;
    let output = style.render(&result, |result, _| text(&result["detail"]) + "\n");
    if result.get("ok") == Some(&Value::Bool(true)) {
        return Ok(stdout_output(output));
    }
    Err(CommandError::Unsuccessful {
        output,
        reason: format!("the test of sink {name} failed"),
    })
}

const fn path(name: &str) -> [&str; 5] {
    ["api", "v1", "sinks", name, "dead-letters"]
}

fn count_summary(body: &Value, outcome: &str) -> String {
    let plural = if body["count"] == 1 { "" } else { "s" };
    format!("{} dead letter{plural} {outcome}\n", body["count"])
}

/// Formats a note about nodes that did not respond.
pub(super) fn missing_nodes_note(body: &Value) -> String {
    let nodes: Vec<_> = items(body, "missing_nodes").map(text).collect();
    if nodes.is_empty() {
        return String::new();
    }
    format!("without node {}, which did not answer\n", nodes.join(", "))
}

fn dead_letters(body: &Value, style: Style) -> String {
    let fields = ["at", "node", "device", "topic", "reason"];
    let rows = items(body, "items").map(|dead_letter| {
        fields
            .iter()
            .map(|field| cell(dead_letter, field))
            .collect()
    });
    columns(
        &["AT", "NODE", "DEVICE", "TOPIC", "REASON"],
        rows.collect(),
        style.is_colored,
    )
}

/// All sinks, summed over the nodes.
pub(super) fn table(body: &Value, style: Style) -> String {
    let headers = [
        "NAME",
        "TYPE",
        "STATE",
        "WAITING",
        "LAG",
        "OUT",
        "IN",
        "RETRIES",
        "DROPPED",
        "SKIPPED",
        "DEAD",
        "LAST ERROR",
    ];

    let to_row = |sink: &Value| {
        let status = &sink["status"];
        let color = match status["state"].as_str() {
            Some("ok") => Color::Good,
            Some("failing") => Color::Bad,
            _ => Color::Warning,
        };
        let state = if status["state"] == "ok" && status["warning"].is_string() {
            Cell::new("no input").colored(Color::Warning)
        } else {
            cell(status, "state").colored(color)
        };
        let lag = status["lag_seconds"].as_f64().unwrap_or_default();

        let mut cells = vec![
            cell(sink, "name"),
            cell(&sink["spec"], "type"),
            state,
            cell(status, "waiting"),
            Cell::new(&format!("{lag:.0}s")),
        ];
        let count_fields = [
            "delivered",
            "received",
            "retries",
            "dropped",
            "skipped",
            "dead_letters",
        ];
        cells.extend(count_fields.iter().map(|field| cell(status, field)));

        let error = status.get("last_error").map(|error| {
            let at = text(&error["at"]);
            let detail = text(&error["detail"]);
            format!("{at} node {}: {detail}", error["node"])
        });
        cells.push(Cell::new(&error.unwrap_or_default()));
        cells
    };

    let first = items(body, "items").next();
    let warning = first.map_or_default(|first| missing_nodes_note(&first["status"]));
    columns(
        &headers,
        items(body, "items").map(to_row).collect(),
        style.is_colored,
    ) + &warning
}
