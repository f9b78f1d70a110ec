//! `umbel ctl config`: what devices should run, who says so, and how far they are.

use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};

use super::{
    Printed, catalog,
    client::{Client, Method},
    failure::Failure,
    noted, print,
    show::{Style, cell, items, text},
    table::{Cell, Color, columns, pairs},
};

/// What the API adds to what a device should run.
const ADDED: [&str; 4] = ["config_version", "updated_at", "origin", "reported"];

/// Arguments of `umbel ctl config`.
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct ConfigArgs {
    /// Device whose configuration to show. Without a device, show how many devices are in sync.
    pub device: Option<String>,
    /// Subcommand to run.
    #[command(subcommand)]
    pub command: Option<ConfigCommand>,
}

/// Subcommands of `umbel ctl config`.
#[derive(Clone, Debug, Subcommand)]
pub enum ConfigCommand {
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
    args: ConfigArgs,
    style: Style,
) -> Result<Printed, Failure> {
    match (args.device, args.command) {
        (_, Some(ConfigCommand::Diff { name, old, new })) => {
            let path = ["api", "v1", "configurations", &name];
            let found = client.get(&path, &[]).await?;
            let of = |version: &str| {
                let all = found.pointer("/spec/versions").unwrap_or(&Value::Null);
                all.get(version).cloned().ok_or_else(|| {
                    let known = all.as_object().into_iter().flat_map(Map::keys);
                    let known: Vec<_> = known.map(String::as_str).collect();
                    let known = known.join(", ");
                    Failure::Usage(format!(
                        "{name} has no version {version}; there are {known}"
                    ))
                })
            };
            Ok(print(catalog::compared(&of(&old)?, &of(&new)?)?))
        },
        (_, Some(ConfigCommand::Activate { name, version })) => {
            let path = ["api", "v1", "configurations", &name];
            let body = json!({ "spec": { "active": version } }).to_string();
            client
                .send(Method::PATCH, &path, &[], Some(body), None)
                .await?;
            Ok(noted(format!("devices of {name} get {version}\n")))
        },
        (Some(device), None) => {
            let path = ["api", "v1", "devices", &device, "config"];
            let query = [("origin", "true".to_owned())];
            let found = client.get(&path, &query).await?;
            Ok(print(style.value(&found, of_device)))
        },
        (None, None) => {
            let path = ["api", "v1", "cluster", "configurations"];
            let found = client.get(&path, &[]).await?;
            Ok(print(style.value(&found, progress)))
        },
    }
}

/// What a device should run beside what it has.
fn of_device(found: &Value, style: Style) -> String {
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
            ("should run", wanted),
            ("since", cell(found, "updated_at")),
            ("runs", runs.colored(color)),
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
        // Somebody else made it, or it is what the device had before.
        None => found
            .as_object()
            .into_iter()
            .flat_map(Map::keys)
            .filter(|name| !ADDED.contains(&name.as_str()))
            .map(|name| (format!("/{}", escaped(name)), String::new()))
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
    let head = ["MEMBER", "SHOULD BE", "REPORTED", "FROM"];
    out.push_str(&columns(&head, rows.collect(), style.is_colored));
    out
}

fn escaped(name: &str) -> String {
    name.replace('~', "~0").replace('/', "~1")
}

fn progress(found: &Value, style: Style) -> String {
    let mut rows = vec![
        ("follow", cell(found, "following")),
        ("do not yet", cell(found, "waiting")),
        ("left alone", cell(found, "left_alone")),
        ("cannot", cell(found, "misfits")),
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
        out.push_str(&columns(
            &["DEVICE", "WHY IT GETS NONE"],
            stuck,
            style.is_colored,
        ));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_shown_with_who_says_what_and_what_it_has() {
        let found = json!({
            "config_version": "v2.3", "updated_at": "2026-12-24T08:00:00Z", "a": {"b/c": 1}, "d": "x",
            "origin": {"/a/b~1c": "cameras v2.3", "/d": "device"},
            "reported": {"version": "v2.2", "a": {"b/c": 2}}
        });
        let shown = of_device(&found, Style::default());
        let lines: Vec<Vec<_>> = shown
            .lines()
            .map(|line| line.split_whitespace().collect())
            .collect();
        assert!(lines.contains(&vec!["runs", "v2.2"]), "{shown}");
        let of_camera = vec!["/a/b~1c", "1", "2", "cameras", "v2.3"];
        assert!(lines.contains(&of_camera), "{shown}");
        assert!(lines.contains(&vec!["/d", "x", "device"]), "{shown}");
    }
}
