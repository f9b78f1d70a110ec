//! Numbers of devices.

use serde_json::Value;

use super::args::DeviceFilter;
use crate::commands::{
    Printed,
    client::Client,
    failure::Failure,
    missing,
    show::{self, Style},
    table::{Cell, Color, columns},
};

/// Counts the devices that a list would have, by the values of a field if one is named.
pub(crate) async fn run(
    client: &Client,
    filter: &DeviceFilter,
    mut query: Vec<(&'static str, String)>,
    style: Style,
) -> Result<Printed, Failure> {
    let route = if let Some(by) = &filter.by {
        let limit = if filter.all {
            crate::commands::PAGE
        } else {
            filter.limit
        };
        query.push(("by", by.clone()));
        query.push(("limit", limit.min(crate::commands::PAGE).to_string()));
        "counts"
    } else {
        // Without a query it is a device that is called so.
        if !query.iter().any(|(name, _)| *name == "q") {
            query.push(("q", "*".to_owned()));
        }
        "count"
    };
    let counted = client.get(&["api", "v1", "devices", route], &query).await?;
    let shards = show::items(&counted, "missing_shards").filter_map(Value::as_u64);
    let note = missing(&shards.collect());
    if !note.is_empty() {
        let (count, note) = (
            show::text(counted.get("count").unwrap_or(&Value::Null)),
            note.trim_end(),
        );
        return Err(Failure::Incomplete(format!(
            "the count is incomplete (at least {count}): {note}"
        )));
    }
    let out = style.value(&counted, if filter.by.is_some() { values } else { number });
    Ok(crate::commands::print(out))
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
