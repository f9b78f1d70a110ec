//! Prints the effective configuration as TOML, optionally with the origin of each value.

use std::fmt::Write;

use toml::{Table, Value};

use super::{
    LoadedConfig, Origin,
    raw::{SECTIONS, is_section},
};

/// Renders all effective values with secrets redacted. If `shows_origins` is set, each line
/// includes its origin.
pub fn show(loaded: &LoadedConfig, shows_origins: bool) -> String {
    let mut text = String::new();
    let Ok(table) = Table::try_from(&loaded.raw) else {
        return text;
    };

    for (section, value) in &table {
        match value {
            Value::Table(keys) => {
                write_table(&mut text, section, keys, shows_origins.then_some(loaded));
            },
            Value::Array(items) => {
                for keys in items.iter().filter_map(Value::as_table) {
                    write_section(&mut text, &format!("[[{section}]]"), keys, |_| {
                        shows_origins.then(|| origin(loaded, section))
                    });
                }
            },
            Value::String(_)
            | Value::Integer(_)
            | Value::Float(_)
            | Value::Boolean(_)
            | Value::Datetime(_) => {},
        }
    }
    text
}

/// Writes a section, and then the sections in it.
fn write_table(text: &mut String, section: &str, keys: &Table, origins: Option<&LoadedConfig>) {
    let path = |key: &str| format!("{section}.{key}");
    let (nested, own_keys): (Table, Table) = keys
        .clone()
        .into_iter()
        .partition(|(key, _)| is_section(&path(key)));
    write_section(text, &format!("[{section}]"), &own_keys, |key| {
        origins.map(|loaded| origin(loaded, &path(key)))
    });
    write_unset_keys(text, section, keys);

    for (name, value) in &nested {
        if let Some(keys) = value.as_table() {
            write_table(text, &path(name), keys, origins);
        }
    }
}

/// Lists unset keys without a default as comments, since TOML has no null.
fn write_unset_keys(text: &mut String, section: &str, keys: &Table) {
    let schema = SECTIONS.iter().find(|schema| schema.name == section);
    let schema_keys = schema.map_or(&[][..], |schema| schema.keys);
    // The section ends with an empty line.
    for key in schema_keys
        .iter()
        .filter(|key| !keys.contains_key(key.name))
    {
        text.insert_str(
            text.len().saturating_sub(1),
            &format!("# {} is not set\n", key.name),
        );
    }
}

fn write_section(
    text: &mut String,
    header: &str,
    keys: &Table,
    comment_for: impl Fn(&str) -> Option<String>,
) {
    let mut line =
        |line: String| writeln!(text, "{line}").expect("writing to a String cannot fail");
    line(header.to_owned());
    for (key, value) in keys {
        let value_text = if ["password_hash", "client_secret"].contains(&key.as_str()) {
            "\"…\"".to_owned()
        } else {
            value.to_string()
        };
        match comment_for(key) {
            Some(comment_for) => line(format!("{key} = {value_text}  # {comment_for}")),
            None => line(format!("{key} = {value_text}")),
        }
    }
    line(String::new());
}

fn origin(loaded: &LoadedConfig, key: &str) -> String {
    match loaded.origins.get(key) {
        Some(Origin::File(path)) => path.display().to_string(),
        Some(Origin::Environment(name)) => format!("environment {name}"),
        None => "default".to_owned(),
    }
}
