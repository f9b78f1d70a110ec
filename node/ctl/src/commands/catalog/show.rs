//! Formats resources as tables, documents and diffs.

use serde_json::{Value, json};
use similar::TextDiff;
use umbel_core::{configurations::Version, json::Json};

use super::{
    super::{
        failure::CommandError,
        show::{Style, cell, items, pretty, pretty_document, text},
        table::{Cell, columns},
    },
    get_field, parse_lossy,
    plan::Step,
};
use crate::terminal::escape_lines;

/// Formats a resource list as a table.
pub(super) fn resources(body: &Value, style: Style) -> String {
    let has = |member: &str| items(body, "items").any(|one| one.get(member).is_some());
    let is_mixed = has("hidden_by") || body.get("configured").is_some();
    let mut wanted = vec![
        ("NAME", "name"),
        ("REVISION", "revision"),
        ("CHANGED", "changed_at"),
        ("BY", "changed_by"),
        ("DEVICES", "device_count"),
        ("LAST USED", "last_used_at"),
    ];
    let is_extra = |member: &str| ["device_count", "last_used_at"].contains(&member);
    wanted.retain(|(_, member)| !is_extra(member) || has(member));
    let is_versioned = items(body, "items").any(|one| active(one).is_some());
    let has_files = items(body, "items").any(|one| one.pointer("/spec/sha256").is_some());
    let row = |one: &Value, from: String| {
        let shown = |member: &str| match member {
            "changed_at" if one["revision"] == 0 => Cell::new("built in"),
            _ => cell(one, member),
        };
        let mut cells: Vec<_> = wanted.iter().map(|(_, member)| shown(member)).collect();
        cells.extend(is_mixed.then(|| Cell::new(&from)));
        cells.extend(is_versioned.then(|| Cell::new(&active(one).unwrap_or_default())));
        if has_files {
            cells.extend(artifact_cells(one));
        }
        cells.push(cell(&one["spec"], "description"));
        cells
    };
    let defined = items(body, "items").map(|one| {
        let hidden = one.get("hidden_by").map(place);
        let hidden = hidden.map(|place| format!("the catalog, hidden by {place}"));
        row(one, hidden.unwrap_or_else(|| "the catalog".to_owned()))
    });
    let configured = items(body, "configured").map(|one| row(one, place(one)));
    let head = wanted.iter().map(|(word, _)| *word);
    let head = head
        .chain(is_mixed.then_some("FROM"))
        .chain(is_versioned.then_some("ACTIVE"))
        .chain(
            ["VERSION", "BYTES", "DEVICE TYPES", "FILE"]
                .into_iter()
                .filter(|_| has_files),
        )
        .chain(["DESCRIPTION"]);
    let head: Vec<_> = head.collect();
    columns(&head, defined.chain(configured).collect(), style.is_colored)
}

fn artifact_cells(artifact: &Value) -> [Cell; 4] {
    let spec = &artifact["spec"];
    let types: Vec<_> = items(spec, "device_types").map(text).collect();
    let types = if types.is_empty() {
        "all".to_owned()
    } else {
        types.join(", ")
    };
    [
        cell(spec, "version"),
        cell(spec, "size"),
        Cell::new(&types),
        cell(artifact, "file"),
    ]
}

/// Returns the active version of a configuration.
fn active(one: &Value) -> Option<String> {
    let versions = one["spec"].get("versions")?.as_object()?;
    let said = one["spec"].get("active").map(text);
    said.or_else(|| {
        let versions = versions
            .keys()
            .filter_map(|name| name.parse::<Version>().ok());
        versions.max().map(|latest| latest.to_string())
    })
}

/// Formats the configuration file and node that define a resource.
fn place(place: &Value) -> String {
    format!("{} of node {}", text(&place["file"]), place["node"])
}

/// Returns a note if the responding node's configuration overrides the resource.
pub(super) fn override_note(found: &Json) -> String {
    let by = get_field(found, "hidden_by");
    if matches!(by, Json::Null) {
        return String::new();
    }
    let place = place(&Value::from(by.clone()));
    format!("it is in the catalog, and {place} defines the same name and takes precedence there\n")
}

/// Formats the new token and the warnings of a resource, for standard error.
pub(super) fn notes(resource: &Value) -> String {
    let label = format!("{} {}", text(&resource["kind"]), text(&resource["name"]));
    let token = resource["token"]
        .as_str()
        .map(|token| format!("{label}, shown this once: {token}\n"));
    let warnings = items(resource, "warnings").map(|warning| {
        format!(
            "warning: {label}: {}\n",
            escape_lines(&text(warning)).trim_end()
        )
    });
    token.into_iter().chain(warnings).collect()
}

/// Formats user sessions as a table.
pub(super) fn sessions(body: &Value, style: Style) -> String {
    let members = ["id", "user", "made_at", "ends_at", "address", "agent"];
    let rows = items(body, "items").map(|one| {
        let cells = members.iter().map(|member| cell(one, member));
        cells.collect()
    });
    let head = ["SESSION", "USER", "SINCE", "EXPIRES", "ADDRESS", "CLIENT"];
    columns(&head, rows.collect(), style.is_colored)
}

/// Formats a resource as a document that `apply` accepts.
pub(super) fn resource(found: &Json, style: Style) -> Result<String, CommandError> {
    if style.is_structured() {
        return Ok(pretty_document(found));
    }
    let document = ["kind", "name", "spec"].map(|name| {
        let value = Value::from(get_field(found, name).clone());
        (name.to_owned(), value)
    });
    yaml(
        &document
            .into_iter()
            .collect::<serde_json::Map<_, _>>()
            .into(),
    )
}

fn yaml(value: &Value) -> Result<String, CommandError> {
    let text = serde_saphyr::to_string(value);
    let text = text.map_err(|error| CommandError::Usage(format!("invalid YAML: {error}")))?;
    // Terminal control characters need escapes. Fall back to JSON, which has them and is valid
    // YAML.
    if escape_lines(&text) == text {
        Ok(text)
    } else {
        Ok(pretty(value))
    }
}

/// Returns a unified diff of two values. Empty if they are equal.
pub(in super::super) fn diff_values(old: &Value, new: &Value) -> Result<String, CommandError> {
    let (old, new) = (yaml(old)?, yaml(new)?);
    let diff = TextDiff::from_lines(&old, &new);
    Ok(diff.unified_diff().to_string())
}

/// Returns a unified diff of a step. Empty if it changes nothing.
pub(super) fn diff_step(step: &Step) -> Result<String, CommandError> {
    if step.is_unchanged() {
        return Ok(String::new());
    }
    let name = format!("{} {}", step.document.kind, step.document.name);
    let before = step.before.as_deref();
    let (old, new) = (
        before.map_or_else(|| Ok(String::new()), |spec| yaml(&parse_lossy(spec)))?,
        yaml(&parse_lossy(&step.after))?,
    );
    let is_new = if before.is_none() { " (new)" } else { "" };
    let diff = TextDiff::from_lines(&old, &new);
    let diff = diff.unified_diff().to_string();
    Ok(format!("{name}{is_new}\n{diff}"))
}

/// Formats the result of an apply, one line per resource.
pub(super) fn applied(done: &[(&Step, &str)], style: Style) -> String {
    if style.is_structured() {
        let items = done.iter().map(|(step, outcome)| {
            json!({
                "kind": step.document.kind.singular(),
                "name": step.document.name.as_str(),
                "outcome": outcome,
            })
        });
        return pretty(&json!({ "items": items.collect::<Vec<_>>() }));
    }
    let lines = done.iter().map(|(step, outcome)| {
        let (kind, name) = (step.document.kind, &step.document.name);
        format!("{kind} {name} {outcome}\n")
    });
    lines.collect()
}
