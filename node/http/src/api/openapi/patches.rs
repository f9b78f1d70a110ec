//! Derives the schemas of merge patches (RFC 7396). In `NamePatch`, every field of `Name` is
//! optional, and each field that can be removed accepts `null`.

use serde_json::{Map, Value, json};

use super::{generators::values, object};
use crate::api::body::UNSET_MARKER;

const PREFIX: &str = "#/components/schemas/";
const PATCH_BODY: &str = "/patch/requestBody/content/application~1merge-patch+json/schema";
/// These already describe patches, so programs keep using their names.
const ALREADY_PATCHES: [&str; 2] = ["ShadowSections", "SitePace"];

type Schemas = Map<String, Value>;

/// Gives each PATCH operation its own body schema.
pub(super) fn add(document: &mut Value) {
    let mut schemas = std::mem::take(object(document, ["components", "schemas"]));
    for path_item in values(document.get_mut("paths")) {
        if let Some(body) = path_item.pointer_mut(PATCH_BODY) {
            convert(body, &mut schemas);
        }
    }

    if let Some(sections) = schemas.get_mut("ShadowSections") {
        add_unset_marker(sections);
    }
    *object(document, ["components", "schemas"]) = schemas;
}

/// Converts the schema of a value to the schema of its patch. A patch replaces a list as a whole,
/// so items keep their schema.
fn convert(schema: &mut Value, schemas: &mut Schemas) {
    let Value::Object(schema) = schema else {
        return;
    };
    if schema.contains_key("x-atomic") {
        return;
    }
    schema.remove("x-default");
    schema.remove("maxProperties");

    let required = schema.remove("required");
    let required = required.as_ref().and_then(Value::as_array);
    for (keyword, value) in schema {
        match (keyword.as_str(), value) {
            ("$ref", Value::String(reference)) => {
                if let Some(name) =
                    define_patch_schema(reference.trim_start_matches(PREFIX), schemas)
                {
                    *reference = format!("{PREFIX}{name}");
                }
            },
            ("oneOf", Value::Array(variants)) => {
                for variant in variants {
                    convert(variant, schemas);
                }
            },
            ("properties", Value::Object(fields)) => {
                for (name, field) in fields {
                    convert(field, schemas);
                    if !required.is_some_and(|names| names.contains(&name.as_str().into())) {
                        allow_null(field);
                    }
                }
            },
            ("additionalProperties", entry) => {
                convert(entry, schemas);
                allow_null(entry);
            },
            _ => {},
        }
    }
}

/// Defines the patch of a named object, and returns its name. Other schemas need none.
fn define_patch_schema(name: &str, schemas: &mut Schemas) -> Option<String> {
    let source = schemas.get(name)?;
    if source.get("properties").is_none() || ALREADY_PATCHES.contains(&name) {
        return None;
    }
    let patch_name = format!("{name}Patch");
    if schemas.contains_key(&patch_name) {
        return Some(patch_name);
    }

    let mut patch = source.clone();
    // The placeholder ends the recursion of a schema that refers to itself.
    schemas.insert(patch_name.clone(), Value::Null);
    // Of a resource, only the spec is merged.
    if let Some(spec) = patch.pointer_mut("/properties/spec") {
        convert(spec, schemas);
    } else {
        convert(&mut patch, schemas);
        add_unset_marker(&mut patch);
    }
    schemas.insert(patch_name.clone(), patch);
    Some(patch_name)
}

fn allow_null(schema: &mut Value) {
    let Value::Object(keywords) = schema else {
        return;
    };
    if let Some(types) = keywords.get_mut("type") {
        // A list of types already includes null.
        if types.is_string() {
            *types = json!([types.take(), "null"]);
        }
    } else if let Some(reference) = keywords.remove("$ref") {
        keywords.insert(
            "oneOf".to_owned(),
            json!([{"type": "null"}, {"$ref": reference}]),
        );
    }
}

fn add_unset_marker(schema: &mut Value) {
    let marker = json!({
        "type": ["boolean", "null"],
        "description": "Never set this field. It detects a client that sends unset fields as \
                        `null`, which would remove them. Umbel rejects such a PATCH.",
    });
    if let Some(Value::Object(fields)) = schema.get_mut("properties") {
        fields.insert(UNSET_MARKER.to_owned(), marker);
    }
}
