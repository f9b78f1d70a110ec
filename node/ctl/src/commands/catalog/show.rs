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
    let has_field =
        |field: &str| items(body, "items").any(|resource| resource.get(field).is_some());
    let shows_origin = has_field("hidden_by") || body.get("configured").is_some();
    let mut fields = vec![
        ("NAME", "name"),
        ("REVISION", "revision"),
        ("CHANGED", "changed_at"),
        ("BY", "changed_by"),
        ("DEVICES", "device_count"),
        ("LAST USED", "last_used_at"),
    ];
    let is_optional_column = |field: &str| ["device_count", "last_used_at"].contains(&field);
    fields.retain(|(_, field)| !is_optional_column(field) || has_field(field));
    let is_versioned = items(body, "items").any(|resource| active(resource).is_some());
    let has_files = items(body, "items").any(|resource| resource.pointer("/spec/sha256").is_some());

    let row = |resource: &Value, origin: String| {
        let field_cell = |field: &str| match field {
            "changed_at" if resource["revision"] == 0 => Cell::new("built in"),
            _ => cell(resource, field),
        };
        let mut cells: Vec<_> = fields.iter().map(|(_, field)| field_cell(field)).collect();
        cells.extend(shows_origin.then(|| Cell::new(&origin)));
        cells.extend(is_versioned.then(|| Cell::new(&active(resource).unwrap_or_default())));
        if has_files {
            cells.extend(artifact_cells(resource));
        }
        cells.push(cell(&resource["spec"], "description"));
        cells
    };

    let catalog_rows = items(body, "items").map(|resource| {
        let hidden_note = resource.get("hidden_by").map(format_location);
        let hidden_note = hidden_note.map(|location| format!("the catalog, hidden by {location}"));
        row(
            resource,
            hidden_note.unwrap_or_else(|| "the catalog".to_owned()),
        )
    });
    let config_file_rows =
        items(body, "configured").map(|resource| row(resource, format_location(resource)));

    let headers = fields.iter().map(|(header, _)| *header);
    let headers = headers
        .chain(shows_origin.then_some("FROM"))
        .chain(is_versioned.then_some("ACTIVE"))
        .chain(
            ["VERSION", "BYTES", "DEVICE TYPES", "FILE"]
                .into_iter()
                .filter(|_| has_files),
        )
        .chain(["DESCRIPTION"]);
    let headers: Vec<_> = headers.collect();
    columns(
        &headers,
        catalog_rows.chain(config_file_rows).collect(),
        style.is_colored,
    )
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
fn active(resource: &Value) -> Option<String> {
    let versions = resource["spec"].get("versions")?.as_object()?;
    let explicit = resource["spec"].get("active").map(text);
    explicit.or_else(|| {
        let versions = versions
            .keys()
            .filter_map(|name| name.parse::<Version>().ok());
        versions.max().map(|latest| latest.to_string())
    })
}

/// Formats the configuration file and node that define a resource.
fn format_location(location: &Value) -> String {
    format!("{} of node {}", text(&location["file"]), location["node"])
}

/// Returns a note if the responding node's configuration overrides the resource.
pub(super) fn override_note(resource: &Json) -> String {
    let hidden_by = get_field(resource, "hidden_by");
    if matches!(hidden_by, Json::Null) {
        return String::new();
    }
    let location = format_location(&Value::from(hidden_by.clone()));
    format!(
        "it is in the catalog, and {location} defines the same name and takes precedence there\n"
    )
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
    let fields = ["id", "user", "made_at", "ends_at", "address", "agent"];
    let rows = items(body, "items").map(|session| {
        let cells = fields.iter().map(|field| cell(session, field));
        cells.collect()
    });
    let headers = ["SESSION", "USER", "SINCE", "EXPIRES", "ADDRESS", "CLIENT"];
    columns(&headers, rows.collect(), style.is_colored)
}

/// Formats a resource as a document that `apply` accepts.
pub(super) fn resource(resource: &Json, style: Style) -> Result<String, CommandError> {
    if style.is_structured() {
        return Ok(pretty_document(resource));
    }
    let document = ["kind", "name", "spec"].map(|name| {
        let value = Value::from(get_field(resource, name).clone());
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
    let old = yaml(old)?;
    let new = yaml(new)?;
    let diff = TextDiff::from_lines(&old, &new);
    Ok(diff.unified_diff().to_string())
}

/// Returns a unified diff of a step. Empty if it changes nothing.
pub(super) fn diff_step(step: &Step) -> Result<String, CommandError> {
    if step.is_unchanged() {
        return Ok(String::new());
    }

    let name = format!("{} {}", step.document.kind, step.document.name);
    let old_spec = step.old_spec.as_deref();
    let old = old_spec.map_or_else(|| Ok(String::new()), |spec| yaml(&parse_lossy(spec)))?;
    let new = yaml(&parse_lossy(&step.new_spec))?;
    let suffix = if old_spec.is_none() { " (new)" } else { "" };

    let diff = TextDiff::from_lines(&old, &new);
    let diff = diff.unified_diff().to_string();
    Ok(format!("{name}{suffix}\n{diff}"))
}

/// Formats the result of an apply, one line per resource.
pub(super) fn applied(outcomes: &[(&Step, &str)], style: Style) -> String {
    if style.is_structured() {
        let items = outcomes.iter().map(|(step, outcome)| {
            json!({
                "kind": step.document.kind.singular(),
                "name": step.document.name.as_str(),
                "outcome": outcome,
            })
        });
        return pretty(&json!({ "items": items.collect::<Vec<_>>() }));
    }

    let lines = outcomes.iter().map(|(step, outcome)| {
        let kind = step.document.kind;
        let name = &step.document.name;
        format!("{kind} {name} {outcome}\n")
    });
    lines.collect()
}
