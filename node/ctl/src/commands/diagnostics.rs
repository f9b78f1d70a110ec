//! `umbel ctl trace`: prints a device's MQTT activity live.

use std::{
    io::{Write as _, stderr},
    time::Duration,
};

use clap::Args;
use serde_json::{Value, json};

use super::{
    CommandOutput,
    client::{Client, Method},
    failure::CommandError,
    show::{self, Style},
    stderr_output,
};
use crate::{
    output,
    terminal::{escape_json, escape_lines},
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// `umbel ctl trace`
#[derive(Clone, Debug, Args)]
pub struct TraceArgs {
    /// Device ID, or the client ID with which the device tries to connect.
    id: String,
    /// Duration of the trace, at most one hour.
    #[arg(long = "for", value_name = "TIME", default_value = "5m")]
    duration: String,
    /// Also show the first 256 bytes of each payload.
    #[arg(long)]
    payloads: bool,
    /// Show a trace that is running or ended within the last hour, instead of starting one.
    #[arg(long, conflicts_with_all = ["duration", "payloads"])]
    read: bool,
}

/// Prints entries until the trace ends. Ctrl-C stops one that was started here.
pub(super) async fn run(
    client: &Client,
    args: TraceArgs,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let path = ["api", "v1", "devices", &args.id, "trace"];
    if !args.read {
        let body = json!({ "duration": args.duration, "payloads": args.payloads }).to_string();
        client
            .send(Method::POST, &path, &[], Some(body), None)
            .await?;
        print_note(&format!(
            "tracing {} for {}; Ctrl-C stops it",
            args.id, args.duration
        ));
    }

    let is_finished = tokio::select! {
        ended = follow(client, &path, style) => ended?,
        _ = tokio::signal::ctrl_c() => false,
    };
    if !is_finished && !args.read {
        client.send(Method::DELETE, &path, &[], None, None).await?;
    }
    Ok(stderr_output(String::new()))
}

/// Prints new entries. Returns true when the trace ends, and false if writing the output fails.
async fn follow(client: &Client, path: &[&str], style: Style) -> Result<bool, CommandError> {
    let mut query = Vec::new();
    let mut missing_nodes = json!([]);
    loop {
        let trace = client.get(path, &query).await?;
        if trace.get("started_at").is_none() {
            print_note("there is no trace of this device");
        }

        let lines = show::items(&trace, "items").map(|entry| {
            if style.is_structured() {
                style.convert_next(format!("{}\n", escape_json(&entry.to_string())))
            } else {
                format_entry(entry)
            }
        });
        if output::print(&lines.collect::<String>()).is_err() {
            return Ok(false);
        }

        if let Some(current_missing) = trace
            .get("missing_nodes")
            .filter(|current_missing| **current_missing != missing_nodes)
        {
            missing_nodes = current_missing.clone();
            print_note(&format!(
                "the trace lacks the entries of these nodes: {missing_nodes}"
            ));
        }
        if trace.get("running") != Some(&Value::Bool(true)) {
            if let Some(overwritten_count) = trace
                .get("overwritten")
                .and_then(Value::as_u64)
                .filter(|overwritten_count| *overwritten_count > 0)
            {
                print_note(&format!(
                    "the first {overwritten_count} entries are no longer kept"
                ));
            }
            return Ok(true);
        }

        query = vec![("cursor", text(&trace, "/cursor").to_owned())];
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Formats an entry. Device data is escaped, so that it cannot control the terminal or forge
/// another entry.
fn format_entry(entry: &Value) -> String {
    let node = entry.get("node").unwrap_or(&Value::Null);
    let details =
        ["/topic", "/detail", "/payload/text", "/payload/base64"].map(|part| text(entry, part));
    let details: Vec<_> = details
        .into_iter()
        .filter(|part| !part.is_empty())
        .collect();
    let time = text(entry, "/at");
    let event = text(entry, "/event");
    let details = details.join("  ").replace('\n', " ");
    escape_lines(&format!("{time}  node {node}  {event:<12}  {details}\n"))
}

fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

fn print_note(line: &str) {
    drop(stderr().write_all(escape_lines(&format!("{line}\n")).as_bytes()));
}
