//! `umbel ctl shadow history`, `clear-history` and `revert`.

use clap::Args;
use serde_json::{Value, json};
use umbel_core::json::Json;

use super::{
    CommandOutput,
    client::{Client, Method},
    failure::CommandError,
    shadows::{schema_warning, show_written},
    show::{Style, author_cell, cell, items, pretty_document, text},
    table::{Cell, columns},
};

/// Arguments that select a shadow.
#[derive(Clone, Debug, Args)]
pub struct ShadowArgs {
    /// Device ID.
    device: String,
    /// Shadow name. The default is the classic shadow.
    #[arg(default_value = "$classic")]
    name: String,
}

/// Options of `umbel ctl shadow revert`.
#[derive(Clone, Debug, Args)]
pub struct RevertArgs {
    #[command(flatten)]
    shadow: ShadowArgs,
    /// Version to restore, or 0 for an empty state. The default undoes the latest change, unless the device only cleared values in it.
    #[arg(long, value_name = "VERSION")]
    to: Option<u64>,
    /// Undo only the change that created this version.
    #[arg(long, value_name = "VERSION", conflicts_with = "to")]
    change: Option<u64>,
    /// Revert only if the shadow has this version.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
}

impl ShadowArgs {
    fn path(&self, action: &'static str) -> [&str; 7] {
        [
            "api",
            "v1",
            "devices",
            &self.device,
            "shadows",
            &self.name,
            action,
        ]
    }
}

pub(super) async fn history(
    client: &Client,
    shadow: &ShadowArgs,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let document = client.get_document(&shadow.path("versions"), &[]).await?;
    let stdout = if style.is_structured() {
        pretty_document(&document)
    } else {
        let rows = list(&document, "items").iter().flat_map(rows);
        columns(
            &["VERSION", "TIME", "AUTHOR", "FOLLOWED", "CHANGE"],
            rows.collect(),
            style.is_colored,
        )
    };

    let stderr = match number(&document, "dropped") {
        0 => String::new(),
        dropped => format!(
            "older changes that are no longer stored or are outside your scope: {dropped}\n"
        ),
    };
    Ok(CommandOutput { stdout, stderr })
}

pub(super) async fn revert(
    client: &Client,
    args: &RevertArgs,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let (action, version) = match args.to {
        Some(version) => ("revert", Some(version)),
        None => ("undo", args.change),
    };
    let body = Some(json!({ "version": version }).to_string());
    let path = args.shadow.path(action);
    let response = client
        .send(Method::POST, &path, &[], body, args.if_version)
        .await?;

    let mut stderr = schema_warning(&response);
    for field in items(&response, "restored") {
        stderr.extend([
            &text(&field["pointer"]),
            " returns to ",
            &field["value"].to_string(),
            "\n",
        ]);
    }
    for pointer in items(&response, "skipped").map(text) {
        stderr.extend([
            &pointer,
            " stays as it is, because a later change replaced it\n",
        ]);
    }
    let reason = if args.to.is_some() {
        ""
    } else {
        " has no known earlier value and"
    };
    for pointer in items(&response, "removed").map(text) {
        stderr.extend([&pointer, reason, " was removed, which sends no delta: the device keeps its value until you set another\n"]);
    }
    Ok(CommandOutput {
        stdout: style.render(&response, show_written),
        stderr,
    })
}

pub(super) async fn clear(
    client: &Client,
    shadow: &ShadowArgs,
) -> Result<CommandOutput, CommandError> {
    client
        .send(Method::DELETE, &shadow.path("versions"), &[], None, None)
        .await?;
    Ok(CommandOutput {
        stdout: String::new(),
        stderr: format!(
            "deleted the history of the shadow {} of {}\n",
            shadow.name, shadow.device
        ),
    })
}

/// Returns one row for each changed field. Only the first has the version, the time and the author.
fn rows(version: &Json) -> Vec<Vec<Cell>> {
    let summary = Value::from(version.clone());
    let status_field = match summary.get("status").and_then(Value::as_str) {
        Some("pending" | "superseded") => "status",
        _ => "followed_at",
    };
    let mut first_row_cells = Some([
        cell(&summary, "version"),
        cell(&summary, "at"),
        author_cell(&summary),
        cell(&summary, status_field),
    ]);

    let rows = describe(version).into_iter().map(|line| {
        let leading_cells = first_row_cells
            .take()
            .unwrap_or_else(|| [""; 4].map(Cell::new));
        leading_cells
            .into_iter()
            .chain([Cell::new(&line)])
            .collect()
    });
    rows.collect()
}

fn describe(version: &Json) -> Vec<String> {
    let field_text = |object: &Json, name: &str| {
        field(object, name).map_or_else(|| "(not set)".to_owned(), Json::to_text)
    };
    if field(version, "author").is_none() {
        return vec![format!("earlier state: {}", field_text(version, "desired"))];
    }

    let is_hidden = field(version, "before_hidden").is_some();
    let changes = list(version, "changes").iter().map(|change| {
        format!(
            "{}: {} -> {}",
            string_field(change, "pointer"),
            if is_hidden {
                "(hidden)".to_owned()
            } else {
                field_text(change, "before")
            },
            field_text(change, "after")
        )
    });
    let mut lines: Vec<_> = changes.collect();

    if field(version, "deleted") == Some(&Json::Bool(true)) {
        lines.push("deleted the shadow".to_owned());
    }
    if let Some(restored_version) = field(version, "restored_from") {
        lines.push(format!("restored version {}", restored_version.to_text()));
    }
    if let Some(warning) = field(version, "warning") {
        lines.push(format!(
            "warning: {} {}",
            string_field(warning, "pointer"),
            string_field(warning, "detail")
        ));
    }
    if lines.is_empty() {
        lines.push("no visible difference".to_owned());
    }
    lines
}

fn field<'a>(object: &'a Json, name: &str) -> Option<&'a Json> {
    object.as_object()?.get(name)
}

fn list<'a>(object: &'a Json, name: &str) -> &'a [Json] {
    field(object, name).map_or_default(Json::one_or_more)
}

fn string_field<'a>(object: &'a Json, name: &str) -> &'a str {
    field(object, name)
        .and_then(Json::as_str)
        .unwrap_or_default()
}

fn number(object: &Json, name: &str) -> u64 {
    match field(object, name) {
        Some(Json::Number(number)) => number.as_u64().unwrap_or_default(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use umbel_core::json::members;

    use super::*;

    #[test]
    fn a_hidden_value_is_not_shown_as_unset() {
        let version =
            r#"{"author":{},"before_hidden":true,"changes":[{"pointer":"/a","after":2}]}"#;
        assert_eq!(
            describe(&Json::Object(members(version).unwrap())),
            ["/a: (hidden) -> 2"]
        );
    }

    #[test]
    fn a_removal_of_hidden_values_has_a_row() {
        let version = members(r#"{"author":{},"changes":[]}"#).unwrap();
        assert_eq!(rows(&Json::Object(version)).len(), 1);
    }

    #[test]
    fn a_diff_keeps_every_digit_and_names_the_restored_version() {
        let version = r#"{"author":{},"restored_from":2,"changes":[{"pointer":"/a","before":89010303310033979663}]}"#;
        assert_eq!(
            describe(&Json::Object(members(version).unwrap())),
            [
                "/a: 89010303310033979663 -> (not set)",
                "restored version 2"
            ]
        );
    }
}
