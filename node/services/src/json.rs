//! JSON helpers that the registry events share with the AWS API.

use serde_json::Value;
use umbel_core::{
    catalog::Resource,
    json::{Members, members},
};

/// The members of two objects.
pub fn both(mut one: Value, other: Value) -> Value {
    if let (Value::Object(one), Value::Object(other)) = (&mut one, other) {
        one.extend(other);
    }
    one
}

/// What a resource says.
pub fn said(resource: &Resource) -> Members {
    members(&resource.spec).unwrap_or_default()
}

/// One member of it; null if it is not there.
pub fn member(said: &Members, name: &str) -> Value {
    said.get(name).cloned().map_or(Value::Null, Value::from)
}
