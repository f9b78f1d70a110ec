//! Formats API responses as tables.

use serde_json::Value;
use umbel_core::json::{Json, write_string, write_value};

use super::{
    Output,
    client::read_json,
    table::{Cell, columns},
    yaml,
};
use crate::{clock, terminal::escape_json};

/// Output options.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Style {
    pub(super) output: Output,
    /// Whether bulk actions ask for confirmation.
    pub(super) needs_confirmation: bool,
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

    /// Formats a value as JSON, or with `show` for table output.
    pub(super) fn render(self, value: &Value, show: impl Fn(&Value, Self) -> String) -> String {
        if self.is_structured() {
            pretty(value)
        } else {
            show(value, self)
        }
    }
}

/// Formats list items with one column per (header, field) pair.
pub(super) fn field_table(body: &Value, fields: &[(&str, &str)], style: Style) -> String {
    let header: Vec<_> = fields.iter().map(|(header, _)| *header).collect();
    let rows =
        items(body, "items").map(|item| fields.iter().map(|(_, name)| cell(item, name)).collect());
    columns(&header, rows.collect(), style.is_colored)
}

pub(super) fn entries(value: &Value) -> Cell {
    let fields = value.as_object().into_iter().flatten();
    let entries: Vec<_> = fields
        .map(|(name, value)| format!("{name}={}", text(value)))
        .collect();
    Cell::new(&entries.join(", "))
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

/// The author of a change, with the identity that an app has authenticated as.
pub(super) fn author_cell(change: &Value) -> Cell {
    let author = &change["author"];
    let name = format!("{} {}", text(&author["kind"]), text(&author["name"]));
    match author["principal"].as_str() {
        Some(principal) => Cell::new(&format!("{name} ({principal})")),
        None => Cell::new(name.trim()),
    }
}

pub(super) fn exact_cell(value: &Value, name: &str) -> Cell {
    Cell::new(&value.get(name).map_or_default(text))
}

pub(super) fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

pub(super) fn pretty(value: &Value) -> String {
    escape_json(&format!("{value:#}\n"))
}

/// Pretty-prints a document whose numbers may exceed the precision of native types.
pub(super) fn pretty_document(json: &Json) -> String {
    let mut out = String::new();
    write_pretty(&mut out, json, 0);
    out.push('\n');
    escape_json(&out)
}

fn write_pretty(out: &mut String, json: &Json, depth: usize) {
    let new_line = |out: &mut String, depth: usize| {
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
                new_line(out, depth + 1);
                write_pretty(out, item, depth + 1);
            }
            new_line(out, depth);
            out.push(']');
        },
        Json::Object(fields) if !fields.is_empty() => {
            out.push('{');
            for (index, (name, value)) in fields.iter().enumerate() {
                if index > 0 {
                    out.push(',');
                }
                new_line(out, depth + 1);
                write_string(out, name);
                out.push_str(": ");
                write_pretty(out, value, depth + 1);
            }
            new_line(out, depth);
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
