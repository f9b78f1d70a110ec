//! Answers as tables.

use serde_json::Value;
use umbel_core::json::{Json, write_string, write_value};

use super::{
    Output,
    client::read_json,
    table::{Cell, Color, columns, pairs},
    yaml,
};
use crate::{clock, terminal::plain_json};

/// How results are printed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Style {
    pub(super) output: Output,
    /// Whether bulk actions ask for confirmation.
    pub(super) confirms: bool,
    pub(super) is_colored: bool,
}

impl Style {
    /// Whether the output is JSON or YAML. Commands produce JSON for both.
    pub(super) fn is_structured(self) -> bool {
        self.output != Output::Table
    }

    /// Converts JSON for `-o yaml`. Other output, such as a diff, is not changed.
    pub(super) fn convert(self, out: String) -> String {
        if self.output != Output::Yaml {
            return out;
        }
        read_json(out.as_bytes()).map_or(out, |json| yaml::document(&json))
    }

    /// Converts one document of a series.
    pub(super) fn convert_next(self, out: String) -> String {
        let separator = if self.output == Output::Yaml {
            "---\n"
        } else {
            ""
        };
        format!("{separator}{}", self.convert(out))
    }

    /// The value itself as JSON, or what `show` makes of it.
    pub(super) fn value(self, value: &Value, show: impl Fn(&Value, Self) -> String) -> String {
        if self.is_structured() {
            pretty(value)
        } else {
            show(value, self)
        }
    }
}

pub(super) fn devices(body: &Value, style: Style) -> String {
    let head = [
        "ID",
        "STATE",
        "SINCE",
        "REASON",
        "TYPE",
        "SITE",
        "REGION",
        "LAST SEEN",
    ];
    let rows = items(body, "items").map(|device| {
        vec![
            cell(device, "id"),
            presence(device),
            cell(device, "since"),
            cell(device, "reason"),
            cell(device, "type"),
            cell(device, "site"),
            cell(device, "region"),
            cell(device, "last_seen"),
        ]
    });
    columns(&head, rows.collect(), style.is_colored)
}

pub(super) fn device(device: &Value, style: Style) -> String {
    let mut rows = vec![
        ("id", cell(device, "id")),
        ("state", presence(device)),
        ("since", cell(device, "since")),
        ("reason", cell(device, "reason")),
        ("evidence", cell(device, "evidence")),
        ("last seen", cell(device, "last_seen")),
        ("last error", cell(&device["last_error"], "message")),
        ("type", cell(device, "type")),
        ("site", cell(device, "site")),
        ("region", cell(device, "region")),
        ("groups", names(&device["groups"])),
        ("tags", entries(&device["tags"])),
        ("attributes", entries(&device["attributes"])),
        ("revision", cell(device, "revision")),
        ("configuration", cell(device, "configuration")),
        ("epoch", cell(device, "epoch")),
        ("known since", cell(device, "created_at")),
    ];
    let at = &device["location"];
    let blocked = device["blocked_until"].as_str();
    rows.extend(blocked.map(|until| {
        (
            "blocked until",
            Cell::new(&clock::with_age(until, clock::now())),
        )
    }));
    let inventory = [
        ("maintenance", &device["maintenance"]),
        ("zone", &at["zone"]),
        ("floor", &at["floor"]),
        ("place", &at["description"]),
        ("position", &at["gps"]),
        ("firmware", &device["firmware_version"]),
        ("capabilities", &device["capabilities"]),
        ("models", &device["cv_model_versions"]),
        ("network", &device["network"]),
    ];
    rows.extend(
        inventory
            .into_iter()
            .filter_map(|(name, value)| match value {
                Value::Null | Value::Bool(false) => None,
                Value::Array(_) => Some((name, names(value))),
                Value::Object(_) => Some((name, entries(value))),
                Value::Bool(true) | Value::Number(_) | Value::String(_) => {
                    Some((name, Cell::new(&text(value))))
                },
            }),
    );
    let session = &device["session"];
    if session.is_object() {
        rows.extend([
            ("session since", cell(session, "connected_at")),
            ("protocol", cell(session, "protocol")),
            ("keep alive", cell(session, "keep_alive_seconds")),
            ("session expiry", cell(session, "expiry_seconds")),
            ("address", cell(session, "ip")),
            ("listener", cell(session, "listener")),
            ("principal", cell(session, "principal")),
        ]);
    }
    pairs(rows, style.is_colored) + &super::streams::latest_values(&device["metrics"], style)
}

pub(super) fn shadow(shadow: &Json, style: Style) -> String {
    let member = |name: &str| match shadow {
        Json::Object(members) => members.get(name).unwrap_or(&Json::Null),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::Text(_) | Json::Array(_) => {
            &Json::Null
        },
    };
    if style.is_structured() {
        return pretty_document(shadow);
    }
    let rows = ["device", "name", "version"].map(|name| {
        let value = Value::from(member(name).clone());
        (name, Cell::new(&text(&value)))
    });
    let mut out = pairs(rows.into(), style.is_colored);
    for section in ["desired", "reported", "delta"] {
        out.extend(["\n", section, "\n", &pretty_document(member(section))]);
    }
    out
}

pub(super) fn shadows(body: &Value, style: Style) -> String {
    let rows = items(body, "items").map(|name| vec![Cell::new(&text(name))]);
    columns(&["NAME"], rows.collect(), style.is_colored)
}

/// The items of a list, with a column for each heading and member.
pub(super) fn members(body: &Value, wanted: &[(&str, &str)], style: Style) -> String {
    let head: Vec<_> = wanted.iter().map(|(head, _)| *head).collect();
    let rows =
        items(body, "items").map(|item| wanted.iter().map(|(_, name)| cell(item, name)).collect());
    columns(&head, rows.collect(), style.is_colored)
}

pub(super) fn written(shadow: &Value, style: Style) -> String {
    pairs(vec![("version", cell(shadow, "version"))], style.is_colored)
}

pub(super) fn clients(body: &Value, style: Style) -> String {
    let head = [
        "ID",
        "KIND",
        "CONNECTED",
        "SINCE",
        "MQTT",
        "ADDRESS",
        "FILTERS",
        "INFLIGHT",
        "QUEUED",
    ];
    let rows = items(body, "items").map(|client| {
        let session = &client["session"];
        let is_connected = client["connected"].as_bool().unwrap_or_default();
        let connected = if is_connected {
            Cell::new("yes").colored(Color::Good)
        } else {
            Cell::new("no").colored(Color::Faint)
        };
        vec![
            cell(client, "id"),
            cell(client, "kind"),
            connected,
            cell(session, "connected_at"),
            cell(session, "protocol"),
            cell(session, "ip"),
            cell(client, "subscriptions"),
            cell(client, "inflight"),
            cell(client, "queued"),
        ]
    });
    columns(&head, rows.collect(), style.is_colored)
}

fn presence(device: &Value) -> Cell {
    let state = text(&device["state"]);
    let color = match state.as_str() {
        "online" => Color::Good,
        "stale" => Color::Warning,
        "offline" => Color::Bad,
        _ => Color::Faint,
    };
    if device["flapping"].as_bool().unwrap_or_default() {
        return Cell::new(&format!("{state} (flapping)")).colored(Color::Warning);
    }
    Cell::new(&state).colored(color)
}

pub(super) fn entries(value: &Value) -> Cell {
    let members = value.as_object().into_iter().flatten();
    let entries: Vec<_> = members
        .map(|(name, value)| format!("{name}={}", text(value)))
        .collect();
    Cell::new(&entries.join(", "))
}

fn names(value: &Value) -> Cell {
    let names = value.as_array().into_iter().flatten().map(text);
    Cell::new(&names.collect::<Vec<_>>().join(", "))
}

pub(super) fn items<'a>(body: &'a Value, name: &str) -> impl Iterator<Item = &'a Value> {
    body.get(name)
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
}

/// A field as a cell. A time gets its age. The field's name decides, so that user data is never reformatted.
pub(super) fn cell(value: &Value, name: &str) -> Cell {
    const TIMES: [&str; 7] = [
        "at",
        "since",
        "last_seen",
        "last_used",
        "not_before",
        "not_after",
        "deadline",
    ];
    if name.ends_with("_at") || TIMES.contains(&name) {
        return Cell::new(&clock::with_age(&text(&value[name]), clock::now()));
    }
    exact_cell(value, name)
}

pub(super) fn exact_cell(value: &Value, name: &str) -> Cell {
    Cell::new(&value.get(name).map(text).unwrap_or_default())
}

pub(super) fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

pub(super) fn pretty(value: &Value) -> String {
    plain_json(&format!("{value:#}\n"))
}

/// A document: its numbers may have more digits than any type of ours.
pub(super) fn pretty_document(json: &Json) -> String {
    let mut out = String::new();
    write_pretty(&mut out, json, 0);
    out.push('\n');
    plain_json(&out)
}

fn write_pretty(out: &mut String, json: &Json, depth: usize) {
    let line = |out: &mut String, depth: usize| {
        out.push('\n');
        out.extend(std::iter::repeat_n("  ", depth));
    };
    match json {
        Json::Array(items) if !items.is_empty() => {
            out.push('[');
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    out.push(',');
                }
                line(out, depth + 1);
                write_pretty(out, item, depth + 1);
            }
            line(out, depth);
            out.push(']');
        },
        Json::Object(members) if !members.is_empty() => {
            out.push('{');
            for (index, (name, value)) in members.iter().enumerate() {
                if index > 0 {
                    out.push(',');
                }
                line(out, depth + 1);
                write_string(out, name);
                out.push_str(": ");
                write_pretty(out, value, depth + 1);
            }
            line(out, depth);
            out.push('}');
        },
        Json::Null
        | Json::Bool(_)
        | Json::Number(_)
        | Json::Text(_)
        | Json::Array(_)
        | Json::Object(_) => write_value(out, json),
    }
}
