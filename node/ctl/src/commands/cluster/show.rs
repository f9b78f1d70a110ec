//! Formats node and shard status as tables.

use serde_json::Value;

use crate::commands::{
    show::{Style, cell, items, text},
    table::{Cell, Color, columns},
};

/// Maximum number of reasons in one cell.
const REASONS_MAX: usize = 3;

pub(super) fn nodes(body: &Value, style: Style) -> String {
    let headers = [
        "NODE", "STATE", "META", "OWNS", "REPLICAS", "LAG", "CLIENTS", "ZONE", "ROLES", "ADDRESS",
        "VERSION", "NAME", "STOP", "WHY",
    ];

    let rows = items(body, "items").map(|node| {
        let is_me = node["is_me"].as_bool().unwrap_or_default();
        let id = format!("{}{}", text(&node["id"]), if is_me { "*" } else { "" });
        vec![
            Cell::new(&id),
            state_cell(&node["state"]),
            cell(node, "meta"),
            cell(node, "owned"),
            cell(node, "copies"),
            lag_cell(&node["lag"]),
            cell(node, "connections"),
            cell(node, "zone"),
            Cell::new(&list(&node["roles"])),
            cell(node, "address"),
            cell(node, "version"),
            cell(node, "name"),
            match node["safe_to_stop"].as_bool() {
                Some(true) => Cell::new("safe"),
                Some(false) => Cell::new("unsafe").colored(Color::Warning),
                None => Cell::new(""),
            },
            Cell::new(&reasons(&node["why"])),
        ]
    });

    columns(&headers, rows.collect(), style.is_colored)
}

pub(super) fn shards(body: &Value, style: Style) -> String {
    let headers = ["SHARD", "STATE", "OWNER", "TERM", "REPLICAS", "LAG", "WHY"];
    let rows = items(body, "items").map(|shard| {
        let owner = text(&shard["owner"]);
        let has_preferred_owner =
            shard["owner"] == shard["preferred"] || shard["preferred"].is_null();
        let owner = match (owner.is_empty(), has_preferred_owner) {
            (true, _) => Cell::new("nobody").colored(Color::Bad),
            (false, true) => Cell::new(&owner),
            (false, false) => {
                let text = format!("{owner} (should be {})", text(&shard["preferred"]));
                Cell::new(&text).colored(Color::Warning)
            },
        };

        let max_lag = items(shard, "copies").filter_map(|replica| replica["lag"].as_u64());
        let max_lag = max_lag.max().map_or(Value::Null, Value::from);
        let replicas: Vec<_> = items(shard, "copies").map(format_replica).collect();

        vec![
            cell(shard, "id"),
            state_cell(&shard["state"]),
            owner,
            Cell::new(&term(&shard["term"])),
            Cell::new(&replicas.join(", ")),
            lag_cell(&max_lag),
            Cell::new(&reasons(&shard["why"])),
        ]
    });

    columns(&headers, rows.collect(), style.is_colored)
}

/// Formats only the token, so that scripts can capture it.
pub(super) fn token(body: &Value, _style: Style) -> String {
    format!("{}\n", text(&body["token"]))
}

/// Formats the election count of a term. The low bits are the owner's node ID, which has its own
/// column.
fn term(value: &Value) -> String {
    const NODE_BITS: u32 = 24;
    let term_counter = value.as_u64().map(|term| term >> NODE_BITS);
    term_counter.map_or_else(String::new, |term_counter| term_counter.to_string())
}

fn format_replica(replica: &Value) -> String {
    format!("{} {}", text(&replica["node"]), text(&replica["role"]))
}

fn state_cell(value: &Value) -> Cell {
    let name = text(value);
    let color = match name.as_str() {
        "up" | "ok" => Color::Good,
        "down" | "unreachable" | "no-quorum" | "no-owner" => Color::Bad,
        _ => Color::Warning,
    };
    Cell::new(&name).colored(color)
}

/// Highlights a replica that lags far behind. A lag of one batch is normal.
fn lag_cell(value: &Value) -> Cell {
    const LAG_WARNING_THRESHOLD: u64 = 1000;
    let cell = Cell::new(&text(value));
    if value
        .as_u64()
        .is_some_and(|entries| entries >= LAG_WARNING_THRESHOLD)
    {
        cell.colored(Color::Warning)
    } else {
        cell
    }
}

fn list(value: &Value) -> String {
    joined(value, ",")
}

/// Formats the first reasons. JSON output has all of them.
fn reasons(value: &Value) -> String {
    let reasons: Vec<_> = value.as_array().into_iter().flatten().map(text).collect();
    let first_reasons = reasons
        .iter()
        .take(REASONS_MAX)
        .cloned()
        .collect::<Vec<_>>();
    match reasons.len().saturating_sub(REASONS_MAX) {
        0 => first_reasons.join("; "),
        omitted => format!("{}; and {omitted} more", first_reasons.join("; ")),
    }
}

fn joined(value: &Value, separator: &str) -> String {
    let texts: Vec<_> = value.as_array().into_iter().flatten().map(text).collect();
    texts.join(separator)
}
