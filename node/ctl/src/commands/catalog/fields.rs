//! `FIELD=VALUE` arguments as a JSON object.

use umbel_core::{
    catalog::document::{self, Format},
    json::{DEPTH_MAX, Json, JsonObject},
};

use super::get_field;
use crate::commands::{client::read_json, failure::CommandError};

pub(super) fn parse_assignments(assignments: &[(String, String)]) -> Result<Json, CommandError> {
    let mut fields = JsonObject::default();
    for (name, text) in assignments {
        let path: Vec<_> = name.split('.').collect();
        if path.contains(&"") || path.len() > DEPTH_MAX {
            return Err(CommandError::Usage(format!(
                "invalid field name `{name}`: write it like `query` or `targets.query`"
            )));
        }

        let value = value(text).ok_or_else(|| {
            CommandError::Usage(format!(
                "{name}: `{text}` is not valid YAML; for a string, write {name}='\"TEXT\"'"
            ))
        })?;
        set(&mut fields, &path, value);
    }
    Ok(Json::Object(fields))
}

/// Only lists, maps and quoted strings are YAML. Queries and topics contain `*`, `#` and `:`, which YAML would interpret.
fn value(text: &str) -> Option<Json> {
    if let Ok(json) = read_json(text.as_bytes()) {
        return Some(json);
    }
    if !text.starts_with(['[', '{', '"']) {
        return Some(Json::Text(text.into()));
    }
    // The reader of resource files gives the value the same meaning as `apply` does.
    let resource_yaml = format!("{{kind: site, name: any, spec: {{value: {text}}}}}");
    let document = document::read(resource_yaml.as_bytes(), Format::Yaml)
        .ok()?
        .pop()?;
    let spec = read_json(document.spec.as_bytes()).ok()?;
    (spec.as_object()?.len() == 1).then(|| get_field(&spec, "value").clone())
}

/// Sets a nested field, and creates the objects above it.
pub(in crate::commands) fn set(fields: &mut JsonObject, path: &[&str], value: Json) {
    match path {
        [] => {},
        [name] => fields.insert(name, value),
        [name, rest @ ..] => {
            let mut inner = fields
                .get(name)
                .and_then(Json::as_object)
                .cloned()
                .unwrap_or_default();
            set(&mut inner, rest, value);
            fields.insert(name, Json::Object(inner));
        },
    }
}
