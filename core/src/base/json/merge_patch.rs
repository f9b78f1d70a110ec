//! JSON merge patch (RFC 7396).

use std::sync::Arc;

use super::build::{Json, JsonObject};

/// Applies a merge patch: null removes, objects merge, and other values replace. On an empty
/// target, it strips the nulls.
pub fn apply_merge_patch(target: &JsonObject, patch: &JsonObject) -> JsonObject {
    let mut after = target.clone();
    for (name, value) in patch.iter() {
        match value {
            Json::Null => drop(after.remove(name)),
            Json::Object(patch) => {
                let nothing = JsonObject::default();
                let before = after.get(name).and_then(Json::as_object);
                let merged = apply_merge_patch(before.unwrap_or(&nothing), patch);
                after.insert(name, Json::Object(merged));
            },
            Json::Bool(_) | Json::Number(_) | Json::Text(_) | Json::Array(_) => {
                after.insert(name, value.clone());
            },
        }
    }
    after
}

/// Returns the minimal merge patch from `old` to `new`. It has the same effect as a shadow update.
pub fn difference(old: &JsonObject, new: &JsonObject) -> JsonObject {
    let gone = old.iter().filter(|(key, _)| new.get(key).is_none());
    let gone = gone.map(|(key, _)| (Arc::clone(key), Json::Null));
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
    gone.chain(changed).collect()
}
