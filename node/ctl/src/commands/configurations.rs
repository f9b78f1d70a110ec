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
            let response = client.get(&path, &[]).await?;
            let get_version = |version: &str| {
                let versions = response.pointer("/spec/versions").unwrap_or(&Value::Null);
                versions.get(version).cloned().ok_or_else(|| {
                    let names = versions.as_object().into_iter().flat_map(Map::keys);
                    let names: Vec<_> = names.map(String::as_str).collect();
                    let names = names.join(", ");
                    CommandError::Usage(format!(
                        "{name} has no version {version}; there are {names}"
                    ))
                })
            };

            Ok(stdout_output(catalog::diff_values(
                &get_version(&old)?,
                &get_version(&new)?,
            )?))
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
            let response = client.get(&path, &query).await?;
            Ok(stdout_output(style.render(&response, show_device)))
        },
        ConfigurationCommand::Status { device: None } => {
            let path = ["api", "v1", "cluster", "configurations"];
            let response = client.get(&path, &[]).await?;
            Ok(stdout_output(style.render(&response, show_progress)))
        },
    }
}

/// Formats a device's desired and reported configuration side by side.
fn show_device(config: &Value, style: Style) -> String {
    let reported = &config["reported"];
    let desired = cell(config, "config_version");
    let running_version = cell(reported, "version");
    let is_in_sync = config["config_version"] == reported["version"];
    let color = if is_in_sync {
        Color::Good
    } else {
        Color::Warning
    };
    let mut out = pairs(
        vec![
            ("desired", desired),
            ("since", cell(config, "updated_at")),
            ("reported", running_version.colored(color)),
        ],
        style.is_colored,
    );

    let origins = config["origin"].as_object();
    let known_origins = origins.filter(|origins| !origins.is_empty());
    let fields: Vec<(String, String)> = match known_origins {
        Some(known_origins) => known_origins
            .iter()
            .map(|(pointer, origin)| (pointer.clone(), text(origin)))
            .collect(),
        // No origins: another writer set the document, or it is the device's previous
        // configuration.
        None => config
            .as_object()
            .into_iter()
            .flat_map(Map::keys)
            .filter(|name| !METADATA_FIELDS.contains(&name.as_str()))
            .map(|name| (format!("/{}", escape_token(name)), String::new()))
            .collect(),
    };

    let value = |value: Option<&Value>| Cell::new(&value.map_or_default(text));
    let rows = fields.iter().map(|(pointer, origin)| {
        let desired = config.pointer(pointer);
        let actual = reported.pointer(pointer);
        vec![
            Cell::new(pointer),
            value(desired),
            value(actual),
            Cell::new(origin),
        ]
    });

    out.push('\n');
    let headers = ["FIELD", "DESIRED", "REPORTED", "FROM"];
    out.push_str(&columns(&headers, rows.collect(), style.is_colored));
    out
}

fn show_progress(status: &Value, style: Style) -> String {
    let mut rows = vec![
        ("in sync", cell(status, "following")),
        ("pending", cell(status, "waiting")),
        ("skipped", cell(status, "left_alone")),
        ("failed", cell(status, "misfits")),
    ];
    if status["complete"] == json!(false) {
        let warning = Cell::new("not all devices were checked since the last change");
        rows.push(("", warning.colored(Color::Warning)));
    }
    let mut out = pairs(rows, style.is_colored);

    let stuck: Vec<_> = items(status, "stuck")
        .map(|device| vec![cell(device, "id"), cell(device, "reason")])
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
        let response = json!({
            "config_version": "v2.3", "updated_at": "2026-12-24T08:00:00Z", "a": {"b/c": 1}, "d": "x",
            "origin": {"/a/b~1c": "cameras v2.3", "/d": "device"},
            "reported": {"version": "v2.2", "a": {"b/c": 2}}
        });
        let output = show_device(&response, Style::default());
        let lines: Vec<Vec<_>> = output
            .lines()
            .map(|line| line.split_whitespace().collect())
            .collect();
        assert!(lines.contains(&vec!["reported", "v2.2"]), "{output}");
        let camera_row = vec!["/a/b~1c", "1", "2", "cameras", "v2.3"];
        assert!(lines.contains(&camera_row), "{output}");
        assert!(lines.contains(&vec!["/d", "x", "device"]), "{output}");
    }
}
