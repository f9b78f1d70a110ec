//! Builds and validates the state of a shadow update.

use bytes::Bytes;
use umbel_core::{
    json::escape_token,
    json::{Json as Value, JsonObject},
};

pub(super) fn update_payload(state: JsonObject, if_version: Option<u64>) -> Bytes {
    let version = if_version.map_or_else(String::new, |version| format!(r#","version":{version}"#));
    format!(r#"{{"state":{}{version}}}"#, Value::Object(state).to_text()).into()
}

/// The sections of an update that turns `current` into `wanted`.
pub(super) fn replacement(current: Option<&JsonObject>, wanted: &JsonObject) -> JsonObject {
    let mut state = wanted.clone();
    let nothing = JsonObject::default();
    for name in ["desired", "reported"] {
        let old = current.and_then(|current| current.get(name)?.as_object());
        let old = old.unwrap_or(&nothing);
        let section = match state.remove(name) {
            None | Some(Value::Null) if old.is_empty() => continue,
            None | Some(Value::Null) => Value::Null,
            Some(Value::Object(new)) => Value::Object(JsonObject::replacement_patch(old, &new)),
            // The shadow service rejects the invalid section.
            Some(other) => other,
        };
        state.insert(name, section);
    }
    state
}

/// Returns the pointer to the first invalid field: one outside the sections, a section that is not
/// an object, or a null in an array.
pub(super) fn find_invalid_field(state: &JsonObject) -> Option<String> {
    fn null_in_array(value: &Value, pointer: &str, is_inside: bool) -> Option<String> {
        let below = |part: &str, value, is_inside| {
            let pointer = format!("{pointer}/{}", escape_token(part));
            null_in_array(value, &pointer, is_inside)
        };
        match value {
            Value::Null if is_inside => Some(pointer.to_owned()),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::Text(_) => None,
            Value::Array(items) => (0..)
                .zip(items)
                .find_map(|(at, item): (usize, _)| below(&at.to_string(), item, true)),
            Value::Object(members) => members
                .iter()
                .find_map(|(name, value)| below(name, value, is_inside)),
        }
    }

    state.iter().find_map(|(name, section)| {
        let pointer = format!("#/{}", escape_token(name));
        let is_section = matches!(name.as_ref(), "desired" | "reported")
            && matches!(section, Value::Object(_) | Value::Null);
        if is_section {
            null_in_array(section, &pointer, false)
        } else {
            Some(pointer)
        }
    })
}
