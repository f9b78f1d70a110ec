//! JSON merge patch (RFC 7396).

use std::sync::Arc;

use super::build::{Json, JsonObject};

/// Applies a merge patch: null removes, objects merge, and other values replace. On an empty
/// target, it strips the nulls.
pub fn apply_merge_patch(target: &JsonObject, patch: &JsonObject) -> JsonObject {
    let mut result = target.clone();
    for (name, value) in patch.iter() {
        match value {
            Json::Null => drop(result.remove(name)),
            Json::Object(patch) => {
                let empty = JsonObject::default();
                let existing = result.get(name).and_then(Json::as_object);
                let merged = apply_merge_patch(existing.unwrap_or(&empty), patch);
                result.insert(name, Json::Object(merged));
            },
            Json::Bool(_) | Json::Number(_) | Json::Text(_) | Json::Array(_) => {
                result.insert(name, value.clone());
            },
        }
    }
    result
}

/// Returns the minimal merge patch from `old` to `new`. It has the same effect as a shadow update.
pub fn difference(old: &JsonObject, new: &JsonObject) -> JsonObject {
    let removed = old.iter().filter(|(key, _)| new.get(key).is_none());
    let removed = removed.map(|(key, _)| (Arc::clone(key), Json::Null));

    let changed = new.iter().filter_map(|(key, value)| {
        let value = match (old.get(key), value) {
            (Some(before), value) if before == value => return None,
            (Some(Json::Object(before)), Json::Object(value)) => {
                Json::Object(difference(before, value))
            },
            (_, value) => value.clone(),
        };
        Some((Arc::clone(key), value))
    });
    removed.chain(changed).collect()
}
