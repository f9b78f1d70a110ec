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

/// The sections of an update that turns `current` into `new_state`.
pub(super) fn replacement(current: Option<&JsonObject>, new_state: &JsonObject) -> JsonObject {
    let mut state = new_state.clone();
    let empty = JsonObject::default();

    for name in ["desired", "reported"] {
        let old = current.and_then(|current| current.get(name)?.as_object());
        let old = old.unwrap_or(&empty);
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
    fn null_in_array(value: &Value, pointer: &str, in_array: bool) -> Option<String> {
        let visit = |token: &str, value, in_array| {
            let pointer = format!("{pointer}/{}", escape_token(token));
            null_in_array(value, &pointer, in_array)
        };
        match value {
            Value::Null if in_array => Some(pointer.to_owned()),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::Text(_) => None,
            Value::Array(items) => (0..)
                .zip(items)
                .find_map(|(index, item): (usize, _)| visit(&index.to_string(), item, true)),
            Value::Object(fields) => fields
                .iter()
                .find_map(|(name, value)| visit(name, value, in_array)),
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
