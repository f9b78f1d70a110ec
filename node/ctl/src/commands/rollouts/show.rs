//! Formats rollouts and executions as tables.

use std::{cmp::Reverse, collections::BTreeMap};

use serde_json::Value;
use umbel_core::rollouts::execution::Status;

use crate::commands::{
    show::{Style, cell, items, text},
    table::{Cell, Color, columns, pairs},
};

/// Maximum number of distinct reasons shown below a status.
const REASONS_MAX: usize = 10;

pub(super) fn get_field<'a>(found: &'a Value, name: &str) -> &'a Value {
    &found[name]
}

pub(super) fn count(found: &Value, status: Status) -> Option<u64> {
    get_field(get_field(found, "counts"), status.as_str()).as_u64()
}

fn counts(found: &Value) -> String {
    let counts = Status::ALL.into_iter().filter_map(|status| {
        let count = count(found, status).filter(|count| *count > 0)?;
        Some(format!("{count} {status}"))
    });
    counts.collect::<Vec<_>>().join(", ")
}

fn stage(found: &Value) -> String {
    format!("{} of {}", found["stage"], found["stages"])
}

/// Formats a rollout state or an execution status as a colored cell.
fn colored(found: &Value, name: &str) -> Cell {
    // The outcome of a finished rollout decides the color of its state.
    let outcome = found["outcome"].as_str();
    cell(found, name).colored(
        match outcome.or_else(|| found[name].as_str()).unwrap_or_default() {
            "done" | "succeeded" => Color::Good,
            "paused" | "rolling_back" | "rolled_back" | "skipped" | "partial" | "no_devices" => {
                Color::Warning
            },
            "aborting" | "aborted" | "failed" | "rejected" | "timed_out" | "expired" => Color::Bad,
            _ => Color::None,
        },
    )
}

fn reason(execution: &Value) -> String {
    let parts = ["code", "reason"]
        .iter()
        .filter_map(|name| execution[*name].as_str());
    parts.collect::<Vec<_>>().join(": ")
}

/// Summarizes a rollout on one line.
pub(super) fn line(found: &Value) -> String {
    let line = format!(
        "{}, stage {}: {}",
        text(&found["state"]),
        stage(found),
        counts(found)
    );
    line.trim_end_matches(": ").to_owned()
}

pub(super) fn rollouts(body: &Value, style: Style) -> String {
    let rows = items(body, "items").map(|one| {
        vec![
            cell(one, "name"),
            cell(one, "action"),
            colored(one, "state"),
            cell(one, "outcome"),
            Cell::new(&stage(one)),
            Cell::new(&counts(one)),
        ]
    });
    columns(
        &["NAME", "ACTION", "STATE", "OUTCOME", "STAGE", "DEVICES"],
        rows.collect(),
        style.is_colored,
    )
}

pub(super) fn status(found: &Value, style: Style) -> String {
    let mut rows = vec![
        ("rollout", cell(found, "name")),
        ("state", colored(found, "state")),
    ];
    for (label, name) in [
        ("outcome", "outcome"),
        ("because", "reason"),
        ("waits for", "waits_for"),
    ] {
        rows.extend(found.get(name).map(|_| (label, cell(found, name))));
    }
    for artifact in items(found, "artifacts") {
        let [name, version, sha256] =
            ["name", "version", "sha256"].map(|field| text(get_field(artifact, field)));
        rows.push((
            "artifact",
            Cell::new(&format!("{name}, version {version}, SHA-256 {sha256}")),
        ));
    }
    rows.push(("stage", Cell::new(&stage(found))));
    rows.extend(
        found
            .get("counts")
            .map(|_| ("devices", Cell::new(&counts(found)))),
    );
    let history = items(found, "history").map(|one| {
        ["at", "by", "state", "stage", "reason"]
            .map(|name| cell(one, name))
            .into()
    });
    let history = columns(
        &["WHEN", "BY", "STATE", "STAGE", "REASON"],
        history.collect(),
        style.is_colored,
    );
    format!("{}\n{history}", pairs(rows, style.is_colored))
}

/// Groups executions by reason, most frequent first.
pub(super) fn reasons(executions: &[Value], style: Style) -> String {
    if executions.is_empty() {
        return String::new();
    }
    let mut sums = BTreeMap::new();
    for one in executions {
        sums.entry((text(&one["status"]), reason(one)))
            .or_insert((0_u32, one))
            .0 += 1;
    }
    let mut sums: Vec<_> = sums.into_values().collect();
    sums.sort_by_key(|(count, _)| Reverse(*count));
    // At the sample limit, the counts are lower bounds.
    let more = if executions.len() < super::REASON_SAMPLE_SIZE {
        ""
    } else {
        "+"
    };
    let rows = sums.into_iter().take(REASONS_MAX).map(|(count, one)| {
        vec![
            Cell::new(&format!("{count}{more}")),
            colored(one, "status"),
            cell(one, "device"),
            Cell::new(&reason(one)),
        ]
    });
    format!(
        "\n{}",
        columns(
            &["DEVICES", "STATUS", "EXAMPLE", "REASON"],
            rows.collect(),
            style.is_colored
        )
    )
}

fn table(body: &Value, style: Style, first: [(&str, &str); 2]) -> String {
    let rows = items(body, "items").map(|one| {
        let rest = [
            colored(one, "status"),
            cell(one, "updated_at"),
            Cell::new(&reason(one)),
        ];
        first
            .iter()
            .map(|(_, name)| cell(one, name))
            .chain(rest)
            .collect()
    });
    let head = [
        &first.map(|(head, _)| head)[..],
        &["STATUS", "SINCE", "REASON"],
    ]
    .concat();
    columns(&head, rows.collect(), style.is_colored)
}

pub(super) fn executions(body: &Value, style: Style) -> String {
    table(
        body,
        style,
        [("DEVICE", "device"), ("ATTEMPTS", "attempts")],
    )
}

pub(super) fn commands(body: &Value, style: Style) -> String {
    table(body, style, [("ID", "id"), ("COMMAND", "command")])
}

pub(super) fn command(found: &Value, style: Style) -> String {
    let names = [
        "id", "device", "command", "status", "deadline", "code", "reason", "result",
    ];
    let there = names.into_iter().filter(|name| found.get(name).is_some());
    pairs(
        there.map(|name| (name, colored(found, name))).collect(),
        style.is_colored,
    )
}
