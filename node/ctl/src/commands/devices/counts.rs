//! Device counts.

use serde_json::Value;

use super::args::DeviceFilter;
use crate::commands::{
    CommandOutput,
    client::Client,
    failure::CommandError,
    missing_shards_note,
    show::{self, Style},
    table::{Cell, Color, columns},
};

/// Counts the matching devices, optionally grouped by a field.
pub(crate) async fn run(
    client: &Client,
    filter: &DeviceFilter,
    mut query: Vec<(&'static str, String)>,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let route = if let Some(by) = &filter.by {
        let limit = if filter.all {
            crate::commands::PAGE_SIZE
        } else {
            filter.limit
        };
        query.push(("by", by.clone()));
        query.push(("limit", limit.min(crate::commands::PAGE_SIZE).to_string()));
        "counts"
    } else {
        // Without `q`, the path would address a device named `count`.
        if !query.iter().any(|(name, _)| *name == "q") {
            query.push(("q", "*".to_owned()));
        }
        "count"
    };
    let counted = client.get(&["api", "v1", "devices", route], &query).await?;
    let shards = show::items(&counted, "missing_shards").filter_map(Value::as_u64);
    let note = missing_shards_note(&shards.collect());
    if !note.is_empty() {
        let (count, note) = (
            show::text(counted.get("count").unwrap_or(&Value::Null)),
            note.trim_end(),
        );
        return Err(CommandError::Incomplete(format!(
            "the count is incomplete (at least {count}): {note}"
        )));
    }
    let out = style.render(&counted, if filter.by.is_some() { values } else { number });
    Ok(crate::commands::stdout_output(out))
}

fn number(counted: &Value, _: Style) -> String {
    format!("{}\n", show::text(&counted["count"]))
}

fn values(counted: &Value, style: Style) -> String {
    let by = show::text(&counted["by"]).to_uppercase();
    let values = show::items(counted, "items");
    let values = values.map(|item| vec![show::cell(item, "value"), show::cell(item, "count")]);
    let more = [("others", "(others)"), ("without", "(none)")];
    let more = more.into_iter().filter(|(name, _)| counted[*name] != 0);
    let more = more.map(|(name, shown)| {
        let shown = Cell::new(shown).colored(Color::Faint);
        vec![shown, show::cell(counted, name)]
    });
    columns(
        &[&by, "DEVICES"],
        values.chain(more).collect(),
        style.is_colored,
    )
}
