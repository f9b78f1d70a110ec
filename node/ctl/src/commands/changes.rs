//! `umbel ctl changes`.

use std::{
    io::{IsTerminal as _, Write as _, stdout},
    time::Duration,
};

use clap::Args;
use serde_json::Value;
use umbel_core::json::Json;

use super::{
    CommandOutput,
    client::Client,
    failure::CommandError,
    show::{Style, author_cell, cell, items, pretty_document, text},
    stdout_output,
    table::{Cell, columns, pairs},
};
use crate::terminal::escape_output;

const WAIT_SECONDS: u8 = 20;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Options of `umbel ctl changes`.
#[derive(Clone, Debug, Args)]
pub struct ChangeArgs {
    /// Start after this cursor, or at `oldest` or `now`. Default: oldest, or now with --follow.
    #[arg(long)]
    cursor: Option<String>,
    /// Maximum number of changes per page.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
    /// Print each further page, and wait for new changes.
    #[arg(long)]
    follow: bool,
    /// Print only how far back the feed reaches.
    #[arg(long, conflicts_with_all = ["cursor", "follow"])]
    retention: bool,
}

pub(super) async fn run(
    client: &Client,
    args: ChangeArgs,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    if args.retention {
        let retention = client
            .get(&["api", "v1", "changes", "retention"], &[])
            .await?;
        return Ok(stdout_output(style.render(&retention, show_retention)));
    }

    let start_cursor = if args.follow { "now" } else { "oldest" };
    let start_cursor = args.cursor.as_deref().unwrap_or(start_cursor);
    // The first request does not wait, so that every retry has a real cursor.
    let mut document = fetch(client, start_cursor, args.limit, 0).await?;
    let mut is_header_printed = false;

    loop {
        let page = Value::from(document.clone());
        let cursor = field(&page, "/cursor");

        let unavailable: Vec<_> = items(&page, "unavailable_shards").map(text).collect();
        if !unavailable.is_empty() {
            let shards = unavailable.join(", ");
            crate::output::print_error(format_args!(
                "these shards are unavailable, and their changes follow later: {shards}"
            ));
        }

        let mut out = show(&document, &page, style);
        if !args.follow {
            let stderr_text = if page.get("more") == Some(&Value::Bool(true)) {
                format!("there are more changes: continue with --cursor {cursor}\n")
            } else {
                String::new()
            };
            return Ok(CommandOutput {
                stdout: out,
                stderr: stderr_text,
            });
        }

        if items(&page, "items").next().is_some() {
            if std::mem::replace(&mut is_header_printed, true) && !style.is_structured() {
                out = out.split_inclusive('\n').skip(1).collect();
            }
            let out = style.convert_next(out);
            let out = escape_output(&out, stdout().is_terminal());
            if stdout().write_all(out.as_bytes()).is_err() {
                return Ok(CommandOutput::default());
            }
        }
        document = fetch_with_retries(client, &cursor, args.limit).await?;
    }
}

fn show_retention(retention: &Value, style: Style) -> String {
    let unavailable: Vec<_> = items(retention, "unavailable_shards").map(text).collect();
    let since = if !unavailable.is_empty() {
        Cell::new("unknown: a shard owner did not respond, or an upgrade is not final")
    } else if retention["complete_since"].is_null() {
        Cell::new("the start of the log")
    } else {
        cell(retention, "complete_since")
    };
    let mut rows = vec![("complete since", since)];
    if !unavailable.is_empty() {
        rows.push(("unavailable shards", Cell::new(&unavailable.join(", "))));
    }
    pairs(rows, style.is_colored)
}

async fn fetch(
    client: &Client,
    cursor: &str,
    limit: u16,
    wait_seconds: u8,
) -> Result<Json, CommandError> {
    let query = [
        ("cursor", cursor.to_owned()),
        ("limit", limit.to_string()),
        ("wait", wait_seconds.to_string()),
    ];
    client.get_document(&["api", "v1", "changes"], &query).await
}

async fn fetch_with_retries(
    client: &Client,
    cursor: &str,
    limit: u16,
) -> Result<Json, CommandError> {
    let mut is_reported = false;
    loop {
        let error = match fetch(client, cursor, limit, WAIT_SECONDS).await {
            Ok(document) => return Ok(document),
            Err(error) => error,
        };

        if !is_temporary(&error) {
            crate::output::print_error(format_args!("the feed stopped at --cursor {cursor}"));
            return Err(error);
        }
        if !std::mem::replace(&mut is_reported, true) {
            crate::output::print_error(format_args!("{error}; retrying with --cursor {cursor}"));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

const fn is_temporary(error: &CommandError) -> bool {
    matches!(
        error,
        CommandError::NoResponse { .. }
            | CommandError::Refused {
                status: 408 | 429 | 502..=504,
                ..
            }
    )
}

/// `document` is the same page, with every digit of its numbers.
fn show(document: &Json, page: &Value, style: Style) -> String {
    if style.is_structured() {
        return pretty_document(document);
    }

    let rows = items(page, "items").map(|change| {
        let field = |pointer| field(change, pointer);
        let detail = match field("/kind").as_str() {
            "shadow" if change.get("deleted") == Some(&Value::Bool(true)) => {
                format!("{} deleted", field("/shadow"))
            },
            "shadow" => format!("{} version {}", field("/shadow"), field("/version")),
            "presence" => format!("{} ({})", field("/state"), field("/reason")),
            "attributes" => format!("revision {}", field("/revision")),
            _ => String::new(),
        };

        vec![
            cell(change, "at"),
            cell(change, "device"),
            cell(change, "kind"),
            Cell::new(&detail),
            author_cell(change),
        ]
    });

    columns(
        &["TIME", "DEVICE", "KIND", "CHANGE", "AUTHOR"],
        rows.collect(),
        style.is_colored,
    )
}

fn field(value: &Value, pointer: &str) -> String {
    value.pointer(pointer).map_or_default(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_retries_a_restart_but_not_an_expired_cursor() {
        let response = |status| CommandError::Refused {
            status,
            detail: String::new(),
        };
        let no_response = CommandError::NoResponse {
            server: String::new(),
            detail: String::new(),
        };
        assert!(is_temporary(&no_response) && is_temporary(&response(503)));
        assert!(!is_temporary(&response(410)) && !is_temporary(&response(401)));
    }

    #[test]
    fn the_retention_is_unknown_while_a_shard_is_unavailable() {
        let show = |shards: &[u16]| {
            let retention =
                serde_json::json!({ "complete_since": null, "unavailable_shards": shards });
            show_retention(&retention, Style::default())
        };
        assert!(show(&[]).contains("the start of the log"));
        assert!(show(&[0, 1]).contains("unknown"));
    }
}
