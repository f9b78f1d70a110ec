//! `umbel ctl configuration`: versions of device configurations, and their delivery.

use clap::Subcommand;
use serde_json::{Map, Value, json};
use umbel_core::{catalog::Kind, json::escape_token};

use super::{
    CommandOutput, catalog,
    client::{Client, Method},
    failure::CommandError,
    show::{Style, cell, items, text},
    stderr_output, stdout_output,
    table::{Cell, Color, columns, pairs},
};

/// Fields that the API adds to the desired configuration.
const METADATA_FIELDS: [&str; 4] = ["config_version", "updated_at", "origin", "reported"];

/// Subcommands of `umbel ctl configuration`.
#[derive(Clone, Debug, Subcommand)]
pub enum ConfigurationCommand {
    #[command(flatten)]
    Resource(catalog::Verb),
    /// Show how many devices are in sync, or one device's values and their sources.
    Status {
        /// Device ID.
        device: Option<String>,
    },
    #[command(flatten)]
    Version(VersionCommand),
}

/// Subcommands for the versions of a configuration.
#[derive(Clone, Debug, Subcommand)]
pub enum VersionCommand {
    /// Show the differences between two versions of a configuration.
    Diff {
        /// Configuration name.
        name: String,
        /// First version, such as v2.3.
        old: String,
        /// Second version.
        new: String,
    },
    /// Make a version the active one for devices. To roll back, activate an older version.
    Activate {
        /// Configuration name.
        name: String,
        /// Version to activate, such as v2.3.
        version: String,
    },
}

pub(super) async fn run(
    client: &Client,
    command: ConfigurationCommand,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    match command {
        ConfigurationCommand::Resource(verb) => {
            catalog::run(client, Kind::Configuration, verb, style).await
        },

        ConfigurationCommand::Version(VersionCommand::Diff { name, old, new }) => {
            let path = ["api", "v1", "configurations", &name];
            let found = client.get(&path, &[]).await?;
            let of = |version: &str| {
                let all = found.pointer("/spec/versions").unwrap_or(&Value::Null);
                all.get(version).cloned().ok_or_else(|| {
                    let known = all.as_object().into_iter().flat_map(Map::keys);
                    let known: Vec<_> = known.map(String::as_str).collect();
                    let known = known.join(", ");
                    CommandError::Usage(format!(
                        "{name} has no version {version}; there are {known}"
                    ))
                })
            };
            Ok(stdout_output(catalog::diff_values(&of(&old)?, &of(&new)?)?))
        },
        ConfigurationCommand::Version(VersionCommand::Activate { name, version }) => {
            let write = catalog::Write {
                method: Method::PATCH,
                kind: Kind::Configuration,
                name: &name,
                spec: json!({ "active": version }).to_string(),
                revision: None,
            };
            write.send(client, style).await?;
            Ok(stderr_output(format!("devices of {name} get {version}\n")))
        },
        ConfigurationCommand::Status {
            device: Some(device),
        } => {
            let path = ["api", "v1", "devices", &device, "config"];
            let query = [("origin", "true".to_owned())];
            let found = client.get(&path, &query).await?;
            Ok(stdout_output(style.render(&found, show_device)))
        },
        ConfigurationCommand::Status { device: None } => {
            let path = ["api", "v1", "cluster", "configurations"];
            let found = client.get(&path, &[]).await?;
            Ok(stdout_output(style.render(&found, progress)))
        },
    }
}

/// Formats a device's desired and reported configuration side by side.
fn show_device(found: &Value, style: Style) -> String {
    let reported = &found["reported"];
    let (wanted, runs) = (cell(found, "config_version"), cell(reported, "version"));
    let is_there = found["config_version"] == reported["version"];
    let color = if is_there {
        Color::Good
    } else {
        Color::Warning
    };
    let mut out = pairs(
        vec![
            ("desired", wanted),
            ("since", cell(found, "updated_at")),
            ("reported", runs.colored(color)),
        ],
        style.is_colored,
    );
    let origins = found["origin"].as_object();
    let said = origins.filter(|origins| !origins.is_empty());
    let places: Vec<(String, String)> = match said {
        Some(said) => said
            .iter()
            .map(|(place, origin)| (place.clone(), text(origin)))
            .collect(),
        // No origins: another writer set the document, or it is the device's previous
        // configuration.
        None => found
            .as_object()
            .into_iter()
            .flat_map(Map::keys)
            .filter(|name| !METADATA_FIELDS.contains(&name.as_str()))
            .map(|name| (format!("/{}", escape_token(name)), String::new()))
            .collect(),
    };
    let value = |value: Option<&Value>| Cell::new(&value.map(text).unwrap_or_default());
    let rows = places.iter().map(|(place, origin)| {
        let (wanted, has) = (found.pointer(place), reported.pointer(place));
        vec![
            Cell::new(place),
            value(wanted),
            value(has),
            Cell::new(origin),
        ]
    });
    out.push('\n');
    let head = ["FIELD", "DESIRED", "REPORTED", "FROM"];
    out.push_str(&columns(&head, rows.collect(), style.is_colored));
    out
}

fn progress(found: &Value, style: Style) -> String {
    let mut rows = vec![
        ("in sync", cell(found, "following")),
        ("pending", cell(found, "waiting")),
        ("skipped", cell(found, "left_alone")),
        ("failed", cell(found, "misfits")),
    ];
    if found["complete"] == json!(false) {
        let more = Cell::new("not all devices were checked since the last change");
        rows.push(("", more.colored(Color::Warning)));
    }
    let mut out = pairs(rows, style.is_colored);
    let stuck: Vec<_> = items(found, "stuck")
        .map(|one| vec![cell(one, "id"), cell(one, "reason")])
        .collect();
    if !stuck.is_empty() {
        out.push('\n');
        out.push_str(&columns(&["DEVICE", "REASON"], stuck, style.is_colored));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_status_shows_desired_reported_and_origin() {
        let found = json!({
            "config_version": "v2.3", "updated_at": "2026-12-24T08:00:00Z", "a": {"b/c": 1}, "d": "x",
            "origin": {"/a/b~1c": "cameras v2.3", "/d": "device"},
            "reported": {"version": "v2.2", "a": {"b/c": 2}}
        });
        let shown = show_device(&found, Style::default());
        let lines: Vec<Vec<_>> = shown
            .lines()
            .map(|line| line.split_whitespace().collect())
            .collect();
        assert!(lines.contains(&vec!["reported", "v2.2"]), "{shown}");
        let of_camera = vec!["/a/b~1c", "1", "2", "cameras", "v2.3"];
        assert!(lines.contains(&of_camera), "{shown}");
        assert!(lines.contains(&vec!["/d", "x", "device"]), "{shown}");
    }
}
