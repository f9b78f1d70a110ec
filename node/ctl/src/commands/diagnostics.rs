//! `umbel ctl trace`: what a device does on MQTT, line by line as it happens.

use std::{
    io::{Write as _, stderr},
    time::Duration,
};

use clap::Args;
use serde_json::{Value, json};

use super::{
    Printed,
    client::{Client, Method},
    failure::Failure,
    noted,
    show::{self, Style},
};
use crate::{
    output,
    terminal::{plain_json, plain_lines},
};

const LOOK_EVERY: Duration = Duration::from_millis(500);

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
) -> Result<Printed, Failure> {
    let path = ["api", "v1", "devices", &args.id, "trace"];
    if !args.read {
        let body = json!({ "duration": args.duration, "payloads": args.payloads }).to_string();
        client
            .send(Method::POST, &path, &[], Some(body), None)
            .await?;
        note(&format!(
            "tracing {} for {}; Ctrl-C stops it",
            args.id, args.duration
        ));
    }
    let is_over = tokio::select! {
        ended = follow(client, &path, style) => ended?,
        _ = tokio::signal::ctrl_c() => false,
    };
    if !is_over && !args.read {
        client.send(Method::DELETE, &path, &[], None, None).await?;
    }
    Ok(noted(String::new()))
}

/// Whether the trace ended; not so if nobody reads the output any more.
async fn follow(client: &Client, path: &[&str], style: Style) -> Result<bool, Failure> {
    let (mut query, mut missing) = (Vec::new(), json!([]));
    loop {
        let trace = client.get(path, &query).await?;
        if trace.get("started_at").is_none() {
            note("there is no trace of this device");
        }
        let lines = show::items(&trace, "items").map(|entry| {
            if style.is_structured() {
                style.convert_next(format!("{}\n", plain_json(&entry.to_string())))
            } else {
                line(entry)
            }
        });
        if output::print(&lines.collect::<String>()).is_err() {
            return Ok(false);
        }
        if let Some(now) = trace.get("missing_nodes").filter(|now| **now != missing) {
            missing = now.clone();
            note(&format!(
                "the trace lacks the entries of these nodes: {missing}"
            ));
        }
        if trace.get("running") != Some(&Value::Bool(true)) {
            if let Some(lost) = trace
                .get("overwritten")
                .and_then(Value::as_u64)
                .filter(|lost| *lost > 0)
            {
                note(&format!("the first {lost} entries are no longer kept"));
            }
            return Ok(true);
        }
        query = vec![("cursor", text(&trace, "/cursor").to_owned())];
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// What a device wrote must not steer the terminal, nor look like another entry.
fn line(entry: &Value) -> String {
    let node = entry.get("node").unwrap_or(&Value::Null);
    let rest =
        ["/topic", "/detail", "/payload/text", "/payload/base64"].map(|part| text(entry, part));
    let rest: Vec<_> = rest.into_iter().filter(|part| !part.is_empty()).collect();
    let (at, event, rest) = (
        text(entry, "/at"),
        text(entry, "/event"),
        rest.join("  ").replace('\n', " "),
    );
    plain_lines(&format!("{at}  node {node}  {event:<12}  {rest}\n"))
}

fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

fn note(line: &str) {
    drop(stderr().write_all(plain_lines(&format!("{line}\n")).as_bytes()));
}
