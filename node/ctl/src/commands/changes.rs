//! `umbel ctl changes`.

use std::io::{IsTerminal as _, Write as _, stdout};

use clap::Args;
use serde_json::Value;
use umbel_core::json::Json;

use super::{
    CommandOutput,
    client::Client,
    failure::CommandError,
    show::{Style, cell, items, pretty_document, text},
    table::{Cell, columns},
};
use crate::terminal::escape_output;

const WAIT_SECONDS: u8 = 20;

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
}

pub(super) async fn run(
    client: &Client,
    args: ChangeArgs,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let start = if args.follow { "now" } else { "oldest" };
    let wait = if args.follow { WAIT_SECONDS } else { 0 };
    let mut cursor = args.cursor.unwrap_or_else(|| start.to_owned());
    loop {
        let query = [
            ("cursor", cursor),
            ("limit", args.limit.to_string()),
            ("wait", wait.to_string()),
        ];
        let document = client.document(&["api", "v1", "changes"], &query).await?;
        let page = Value::from(document.clone());
        cursor = field(&page, "/cursor");

        let unavailable: Vec<_> = items(&page, "unavailable_shards").map(text).collect();
        if !unavailable.is_empty() {
            let shards = unavailable.join(", ");
            crate::output::print_error(format_args!(
                "these shards are unavailable, and their changes follow later: {shards}"
            ));
        }

        let out = show(&document, &page, style);
        if !args.follow {
            let note = if page.get("more") == Some(&Value::Bool(true)) {
                format!("there are more changes: continue with --cursor {cursor}\n")
            } else {
                String::new()
            };
            return Ok(CommandOutput { out, note });
        }
        if items(&page, "items").next().is_some() {
            let out = style.convert_next(out);
            let out = escape_output(&out, stdout().is_terminal());
            if stdout().write_all(out.as_bytes()).is_err() {
                return Ok(CommandOutput::default());
            }
        }
    }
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
        let author = format!("{} {}", field("/author/kind"), field("/author/name"));
        vec![
            cell(change, "at"),
            cell(change, "device"),
            cell(change, "kind"),
            Cell::new(&detail),
            Cell::new(&author),
        ]
    });
    columns(
        &["TIME", "DEVICE", "KIND", "CHANGE", "AUTHOR"],
        rows.collect(),
        style.is_colored,
    )
}

fn field(value: &Value, pointer: &str) -> String {
    value.pointer(pointer).map(text).unwrap_or_default()
}
