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
        let who = ["at", "door", "by", "address", "device"].map(|member| cell(entry, member));
        let what = ["outcome", "count", "why"].map(|member| cell(entry, member).colored(color));
        who.into_iter().chain(what).collect()
    });
    let head = [
        "AT", "METHOD", "BY", "FROM", "DEVICE", "OUTCOME", "TIMES", "WHY",
    ];
    columns(&head, rows.collect(), style.is_colored)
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
        let read = crate::text_file::read(&file);
        read.map_err(|error| CommandError::Usage(format!("{}: {error}", file.display())))
    });
    let attempt = json!({ "parameters": parameters, "certificate": certificate.transpose()? });
    let path = ["api", "v1", "templates", template, "test"];
    let tried = post(client, &path, attempt).await?;
    let shown = style.render(&tried, show);
    if tried.get("allowed") == Some(&Value::Bool(true)) {
        return Ok(stdout_output(shown));
    }
    let whys = items(&tried, "refusals").map(|one| text(&one["why"]));
    Err(CommandError::Partial {
        shown,
        status: 409,
        refused: format!(
            "the device would be refused: {}",
            whys.collect::<Vec<_>>().join("; ")
        ),
    })
}

fn show(tried: &Value, style: Style) -> String {
    let device = &tried["device"];
    let mut rows = Vec::new();
    if device.is_object() {
        let list = |member: &str| {
            let all = device[member].as_array().into_iter().flatten();
            Cell::new(&all.map(text).collect::<Vec<_>>().join(", "))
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
            ("groups", list("groups")),
            ("policies", list("policies")),
            ("certificate", cell(device, "certificate")),
            ("configuration", entries(&device["configuration"])),
        ];
    }
    if tried["hook"].is_string() {
        rows.push(("hook", cell(tried, "hook")));
    }
    let mut shown = pairs(rows, style.is_colored);
    let refusals = items(tried, "refusals");
    let refusals =
        refusals.map(|one| vec![cell(one, "code").colored(Color::Bad), cell(one, "why")]);
    let refusals: Vec<_> = refusals.collect();
    if !refusals.is_empty() {
        shown.push_str(&columns(&["REFUSED", "WHY"], refusals, style.is_colored));
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn template_test_shows_the_device_and_rejection_reasons() {
        let tried = json!({
            "allowed": false,
            "refusals": [{"code": "AccessDenied", "why": "the certificate is revoked"}],
            "device": {
                "id": "lamp-1", "exists": false, "changes": {"type": "lamp", "attributes": {"serial": "1"}},
                "groups": [], "policies": ["device", "lamps"], "certificate": "active", "configuration": {},
            },
            "hook": "inventory",
        });
        let shown = show(&tried, Style::default());
        for part in [
            "lamp-1",
            "serial=1",
            "device, lamps",
            "inventory",
            "is revoked",
        ] {
            assert!(shown.contains(part), "{part}: {shown}");
        }
        assert_eq!(assignment("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert!(assignment("a").is_err());
    }
}
