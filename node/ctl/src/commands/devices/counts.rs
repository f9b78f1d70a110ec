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
    let route = if let Some(group_by) = &filter.by {
        let limit = if filter.all {
            crate::commands::PAGE_SIZE
        } else {
            filter.limit
        };
        query.push(("by", group_by.clone()));
        query.push(("limit", limit.min(crate::commands::PAGE_SIZE).to_string()));
        "counts"
    } else {
        // Without `q`, the path would address a device named `count`.
        if !query.iter().any(|(name, _)| *name == "q") {
            query.push(("q", "*".to_owned()));
        }
        "count"
    };

    let counts = client.get(&["api", "v1", "devices", route], &query).await?;
    let missing_shards = show::items(&counts, "missing_shards").filter_map(Value::as_u64);
    let warning = missing_shards_note(&missing_shards.collect());
    if !warning.is_empty() {
        let count = show::text(counts.get("count").unwrap_or(&Value::Null));
        let warning = warning.trim_end();
        return Err(CommandError::Incomplete(format!(
            "the count is incomplete (at least {count}): {warning}"
        )));
    }

    let out = style.render(
        &counts,
        if filter.by.is_some() {
            values
        } else {
            show_total
        },
    );
    Ok(crate::commands::stdout_output(out))
}

fn show_total(counts: &Value, _: Style) -> String {
    format!("{}\n", show::text(&counts["count"]))
}

fn values(counts: &Value, style: Style) -> String {
    let header = show::text(&counts["by"]).to_uppercase();
    let values = show::items(counts, "items");
    let values = values.map(|item| vec![show::cell(item, "value"), show::cell(item, "count")]);

    let extra_rows = [("others", "(others)"), ("without", "(none)")];
    let extra_rows = extra_rows
        .into_iter()
        .filter(|(name, _)| counts[*name] != 0);
    let extra_rows = extra_rows.map(|(name, label)| {
        let label = Cell::new(label).colored(Color::Faint);
        vec![label, show::cell(counts, name)]
    });

    columns(
        &[&header, "DEVICES"],
        values.chain(extra_rows).collect(),
        style.is_colored,
    )
}
