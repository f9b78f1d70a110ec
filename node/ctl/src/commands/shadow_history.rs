//! `umbel ctl shadow history` and `umbel ctl shadow revert`.

use clap::Args;
use serde_json::{Value, json};
use umbel_core::json::Json;

use super::{
    CommandOutput,
    client::{Client, Method},
    failure::CommandError,
    shadows::{schema_warning, show_written},
    show::{Style, cell, items, pretty_document, text},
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
    /// Version to restore, or 0 for an empty state. The default undoes the latest change.
    #[arg(long, value_name = "VERSION")]
    to: Option<u64>,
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
    let document = client.document(&shadow.path("versions"), &[]).await?;
    let out = if style.is_structured() {
        pretty_document(&document)
    } else {
        let rows = list(&document, "items").iter().flat_map(rows);
        columns(
            &["VERSION", "TIME", "AUTHOR", "FOLLOWED", "CHANGE"],
            rows.collect(),
            style.is_colored,
        )
    };
    let note = match number(&document, "dropped") {
        0 => String::new(),
        dropped => format!("older changes that are no longer stored: {dropped}\n"),
    };
    Ok(CommandOutput { out, note })
}

pub(super) async fn revert(
    client: &Client,
    args: &RevertArgs,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let version = if let Some(version) = args.to {
        version
    } else {
        let document = client.document(&args.shadow.path("versions"), &[]).await?;
        list(&document, "items")
            .get(1)
            .map_or(0, |previous| number(previous, "version"))
    };

    let body = json!({ "version": version }).to_string();
    let path = args.shadow.path("revert");
    let written = client
        .send(Method::POST, &path, &[], Some(body), args.if_version)
        .await?;

    let mut note = schema_warning(&written);
    for pointer in items(&written, "removed").map(text) {
        note.extend([pointer.as_str(), " was removed, which sends no delta: the device keeps its value until you set another\n"]);
    }
    Ok(CommandOutput {
        out: style.render(&written, show_written),
        note,
    })
}

/// Returns one row for each changed field. Only the first has the version, the time and the author.
fn rows(version: &Json) -> Vec<Vec<Cell>> {
    let summary = Value::from(version.clone());
    let author = ["/author/kind", "/author/name"]
        .map(|pointer| summary.pointer(pointer).map(text).unwrap_or_default())
        .join(" ");
    let followed = match summary.get("status").and_then(Value::as_str) {
        Some("pending" | "superseded") => "status",
        _ => "followed_at",
    };
    let mut first = Some([
        cell(&summary, "version"),
        cell(&summary, "at"),
        Cell::new(author.trim()),
        cell(&summary, followed),
    ]);

    let rows = describe(version).into_iter().map(|line| {
        let start = first.take().unwrap_or_else(|| [""; 4].map(Cell::new));
        start.into_iter().chain([Cell::new(&line)]).collect()
    });
    rows.collect()
}

fn describe(version: &Json) -> Vec<String> {
    let value = |object: &Json, name: &str| {
        field(object, name).map_or_else(|| "(not set)".to_owned(), Json::to_text)
    };
    if field(version, "author").is_none() {
        return vec![format!("earlier state: {}", value(version, "desired"))];
    }

    let changes = list(version, "changes").iter().map(|change| {
        format!(
            "{}: {} -> {}",
            string(change, "pointer"),
            value(change, "before"),
            value(change, "after")
        )
    });
    let mut lines: Vec<_> = changes.collect();
    if field(version, "deleted") == Some(&Json::Bool(true)) {
        lines.push("deleted the shadow".to_owned());
    }
    if let Some(restored) = field(version, "restored_from") {
        lines.push(format!("restored version {}", restored.to_text()));
    }
    if let Some(warning) = field(version, "warning") {
        lines.push(format!(
            "warning: {} {}",
            string(warning, "pointer"),
            string(warning, "detail")
        ));
    }
    lines
}

fn field<'a>(object: &'a Json, name: &str) -> Option<&'a Json> {
    object.as_object()?.get(name)
}

fn list<'a>(object: &'a Json, name: &str) -> &'a [Json] {
    field(object, name)
        .map(Json::one_or_more)
        .unwrap_or_default()
}

fn string<'a>(object: &'a Json, name: &str) -> &'a str {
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
