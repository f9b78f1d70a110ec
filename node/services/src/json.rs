//! JSON helpers that the registry events share with the AWS API.

use serde_json::Value;
use umbel_core::{
    catalog::Resource,
    json::{JsonObject, members},
};

/// Merges the fields of two objects.
pub fn merge_objects(mut base: Value, other: Value) -> Value {
    if let (Value::Object(base), Value::Object(other)) = (&mut base, other) {
        base.extend(other);
    }
    base
}

/// Parses a resource's spec into fields.
pub fn spec_fields(resource: &Resource) -> JsonObject {
    members(&resource.spec).unwrap_or_default()
}

/// Returns one field, or null if it is missing.
pub fn spec_field(fields: &JsonObject, name: &str) -> Value {
    fields.get(name).cloned().map_or(Value::Null, Value::from)
}
