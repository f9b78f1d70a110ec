//! `umbel ctl audit`: lists the audit log.

use clap::Args;
use serde_json::{Map, Value};
use umbel_core::time::Timestamp;

use super::{
    CommandOutput, args,
    client::Client,
    effective_limit,
    failure::CommandError,
    list,
    show::{Style, cell, items, text},
    table::{Cell, Color, columns},
};
use crate::clock;

/// Audit log filter.
#[derive(Clone, Debug, Args)]
pub struct AuditFilter {
    /// Filter by actor: a user name, token:NAME or local.
    #[arg(long, value_name = "NAME")]
    by: Option<String>,
    /// Filter by kind of object, such as device, shadow, client, node, site or group.
    #[arg(long)]
    kind: Option<String>,
    /// Filter by object name.
    #[arg(long)]
    name: Option<String>,
    /// Filter by device, including the objects that belong to it.
    #[arg(long)]
    device: Option<String>,
    /// Start time: an age such as 2h or 7d, or a timestamp such as 2026-11-20T17:14:33Z.
    #[arg(long, value_name = "TIME", value_parser = time)]
    since: Option<Timestamp>,
    /// End time (exclusive).
    #[arg(long, value_name = "TIME", value_parser = time)]
    until: Option<Timestamp>,
    /// Maximum number of entries to list.
    #[arg(long, default_value_t = 100, value_parser = args::limit)]
    limit: usize,
    /// List all results.
    #[arg(long)]
    all: bool,
}

pub(super) async fn run(
    client: &Client,
    filter: AuditFilter,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    list_entries(client, &["api", "v1", "audit"], filter, style, show).await
}

/// Lists audit entries from `path`, which serves the whole log or a subset.
pub(super) async fn list_entries(
    client: &Client,
    path: &[&str],
    filter: AuditFilter,
    style: Style,
    show: fn(&Value, Style) -> String,
) -> Result<CommandOutput, CommandError> {
    let format_time = |timestamp: Option<Timestamp>| timestamp.map(Timestamp::rfc3339);
    let filters = [
        ("by", filter.by),
        ("kind", filter.kind),
        ("name", filter.name),
        ("device", filter.device),
        ("since", format_time(filter.since)),
        ("until", format_time(filter.until)),
    ];
    let query = filters
        .into_iter()
        .filter_map(|(name, text)| Some((name, text?)));

    let limit = effective_limit(filter.limit, filter.all);
    let page = list(client, path, query.collect(), limit).await?;
    Ok(page.print(style, show))
}

/// Parses a timestamp, or a duration before now.
fn time(text: &str) -> Result<Timestamp, String> {
    if let Some(age) = umbel_core::time::parse_span(text) {
        let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let now = clock::now().millis();
        return Ok(Timestamp::from_millis(now.saturating_sub(age)));
    }
    clock::parse(text).ok_or_else(|| "write 2h, 7d, 2026-11-20 or 2026-11-20T17:14:33Z".to_owned())
}

fn show(body: &Value, style: Style) -> String {
    let headers = [
        "AT", "BY", "ACTION", "KIND", "NAME", "DEVICE", "STATUS", "FROM", "CHANGE",
    ];
    let rows = items(body, "items").map(|entry| {
        let status = entry["status"].as_u64().unwrap_or_default();
        let status_text = match entry["count"].as_u64() {
            Some(count) if count > 1 => format!("{status} ({count} times)"),
            _ => status.to_string(),
        };
        let color = if status < 400 {
            Color::None
        } else {
            Color::Bad
        };

        vec![
            cell(entry, "at"),
            cell(entry, "by"),
            cell(entry, "verb"),
            cell(entry, "kind"),
            cell(entry, "name"),
            cell(entry, "device"),
            Cell::new(&status_text).colored(color),
            cell(entry, "address"),
            Cell::new(&format_change(entry)),
        ]
    });

    columns(&headers, rows.collect(), style.is_colored)
}

/// Formats the changed fields on one line: `address: "old" → "new"`.
fn format_change(entry: &Value) -> String {
    const CHARS_MAX: usize = 100;
    let empty = Map::new();
    let object_field = |name: &str| entry[name].as_object().unwrap_or(&empty);
    let before = object_field("before");
    let after = object_field("after");
    let mut names: Vec<_> = before.keys().chain(after.keys()).collect();
    names.sort();
    names.dedup();

    let display = |value: Option<&Value>| value.map_or_else(|| "-".to_owned(), text);
    let changes = names
        .into_iter()
        .map(|name| match (before.get(name), after.get(name)) {
            (None, after) => format!("{name}: {}", display(after)),
            (before, after) => format!("{name}: {} → {}", display(before), display(after)),
        });

    let line = changes.collect::<Vec<_>>().join(", ");
    match line.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{}…", line.get(..end).unwrap_or_default()),
        None => line,
    }
}
