//! `umbel ctl provisioning`: the provisioning log and template tests.

pub mod device;

use std::path::PathBuf;

use clap::Subcommand;
use serde_json::{Map, Value, json};

use super::{
    CommandOutput,
    args::assignment,
    audit::{self, AuditFilter},
    client::Client,
    cluster::post,
    failure::CommandError,
    show::{Style, cell, entries, items, text},
    stdout_output,
    table::{Cell, Color, columns, pairs},
};

/// Subcommands of `umbel ctl provisioning`.
#[derive(Clone, Debug, Subcommand)]
pub enum ProvisioningCommand {
    /// List certificate requests with their provisioning method and the reason for any rejection, newest first.
    Log(AuditFilter),
    /// Show what a template would create for a device, or all reasons why it would fail. Creates nothing and calls no hooks.
    Test {
        /// Template name.
        template: String,
        /// A parameter that the device sends. Can be repeated.
        #[arg(short, long = "parameter", value_name = "NAME=VALUE", value_parser = assignment)]
        parameters: Vec<(String, String)>,
        /// Also check whether Umbel would accept this bootstrap or manufacturer certificate (PEM).
        #[arg(long, value_name = "FILE")]
        certificate: Option<PathBuf>,
    },
}

pub(super) async fn run(
    client: &Client,
    command: ProvisioningCommand,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    match command {
        ProvisioningCommand::Log(filter) => {
            audit::list_entries(
                client,
                &["api", "v1", "provisioning", "log"],
                filter,
                style,
                show_log,
            )
            .await
        },
        ProvisioningCommand::Test {
            template,
            parameters,
            certificate,
        } => test_template(client, &template, parameters, certificate, style).await,
    }
}

fn show_log(log: &Value, style: Style) -> String {
    let rows = items(log, "items").map(|entry| {
        let color = if entry["why"].is_string() {
            Color::Bad
        } else {
            Color::None
        };
        let source_cells =
            ["at", "door", "by", "address", "device"].map(|field| cell(entry, field));
        let outcome_cells =
            ["outcome", "count", "why"].map(|field| cell(entry, field).colored(color));
        source_cells.into_iter().chain(outcome_cells).collect()
    });

    let headers = [
        "AT", "METHOD", "BY", "FROM", "DEVICE", "OUTCOME", "TIMES", "WHY",
    ];
    columns(&headers, rows.collect(), style.is_colored)
}

async fn test_template(
    client: &Client,
    template: &str,
    parameters: Vec<(String, String)>,
    certificate: Option<PathBuf>,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let parameters: Map<_, _> = parameters
        .into_iter()
        .map(|(name, value)| (name, Value::from(value)))
        .collect();
    let certificate = certificate.map(|file| {
        let pem = crate::text_file::read(&file);
        pem.map_err(|error| CommandError::Usage(format!("{}: {error}", file.display())))
    });

    let body = json!({ "parameters": parameters, "certificate": certificate.transpose()? });
    let path = ["api", "v1", "templates", template, "test"];
    let result = post(client, &path, body).await?;
    let output = style.render(&result, show);
    if result.get("allowed") == Some(&Value::Bool(true)) {
        return Ok(stdout_output(output));
    }

    let reasons = items(&result, "refusals").map(|rejection| text(&rejection["why"]));
    Err(CommandError::Partial {
        output,
        status: 409,
        refused: format!(
            "the device would be refused: {}",
            reasons.collect::<Vec<_>>().join("; ")
        ),
    })
}

fn show(result: &Value, style: Style) -> String {
    let device = &result["device"];
    let mut rows = Vec::new();
    if device.is_object() {
        let list_cell = |field: &str| {
            let values = device[field].as_array().into_iter().flatten();
            Cell::new(&values.map(text).collect::<Vec<_>>().join(", "))
        };
        rows = vec![
            ("device", cell(device, "id")),
            ("exists", cell(device, "exists")),
            ("type", cell(&device["changes"], "type")),
            (
                "attributes",
                entries(
                    device
                        .pointer("/changes/attributes")
                        .unwrap_or(&Value::Null),
                ),
            ),
            ("groups", list_cell("groups")),
            ("policies", list_cell("policies")),
            ("certificate", cell(device, "certificate")),
            ("configuration", entries(&device["configuration"])),
        ];
    }
    if result["hook"].is_string() {
        rows.push(("hook", cell(result, "hook")));
    }

    let mut output = pairs(rows, style.is_colored);
    let rejections = items(result, "refusals");
    let rejections = rejections.map(|rejection| {
        vec![
            cell(rejection, "code").colored(Color::Bad),
            cell(rejection, "why"),
        ]
    });
    let rejections: Vec<_> = rejections.collect();
    if !rejections.is_empty() {
        output.push_str(&columns(&["REFUSED", "WHY"], rejections, style.is_colored));
    }
    output
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn template_test_shows_the_device_and_rejection_reasons() {
        let dry_run = json!({
            "allowed": false,
            "refusals": [{"code": "AccessDenied", "why": "the certificate is revoked"}],
            "device": {
                "id": "lamp-1", "exists": false, "changes": {"type": "lamp", "attributes": {"serial": "1"}},
                "groups": [], "policies": ["device", "lamps"], "certificate": "active", "configuration": {},
            },
            "hook": "inventory",
        });
        let output = show(&dry_run, Style::default());
        for part in [
            "lamp-1",
            "serial=1",
            "device, lamps",
            "inventory",
            "is revoked",
        ] {
            assert!(output.contains(part), "{part}: {output}");
        }
        assert_eq!(assignment("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert!(assignment("a").is_err());
    }
}
