//! Compares the merge patch of a change with a shadow.

use crate::{
    device::ConfigShadow,
    json::{Json, JsonObject, apply_merge_patch},
};

/// Whether a merge patch would change nothing.
pub(super) fn is_patch_applied(section: &JsonObject, patch: &JsonObject) -> bool {
    patch
        .iter()
        .all(|(name, expected)| match (section.get(name), expected) {
            (None, Json::Null) => true,
            (None, Json::Object(expected)) => is_patch_applied(&JsonObject::default(), expected),
            (Some(Json::Object(actual)), Json::Object(expected)) => {
                is_patch_applied(actual, expected)
            },
            (actual, expected) => actual.is_some_and(|actual| is_same(actual, expected)),
        })
}

/// Compares as a shadow's delta does: 17 equals 17.0, also inside lists.
fn is_same(left: &Json, right: &Json) -> bool {
    match (left, right) {
        (Json::Number(left), Json::Number(right)) => left.same_value(right),
        (Json::Array(left), Json::Array(right)) => {
            left.len() == right.len()
                && left
                    .iter()
                    .zip(right)
                    .all(|(left, right)| is_same(left, right))
        },
        (Json::Object(left), Json::Object(right)) => {
            left.len() == right.len()
                && left
                    .iter()
                    .all(|(name, left)| right.get(name).is_some_and(|right| is_same(left, right)))
        },
        _ => left == right,
    }
}

/// The effective state of a device: its desired values, and its reported values where none is desired.
pub(super) fn effective_state(shadow: &ConfigShadow) -> JsonObject {
    apply_merge_patch(&shadow.reported, &shadow.desired)
}

/// Finds a field that the patch set, that the undo only deletes, and that the device still reports.
pub(super) fn kept_field(
    reported: &JsonObject,
    patch: &JsonObject,
    undo: &JsonObject,
) -> Option<String> {
    undo.iter().find_map(
        |(name, undo)| match (reported.get(name)?, patch.get(name)?, undo) {
            (Json::Object(reported), Json::Object(patch), Json::Object(undo)) => {
                kept_field(reported, patch, undo).map(|nested_path| format!("{name}.{nested_path}"))
            },
            (reported, patch, Json::Null) => is_same(reported, patch).then(|| name.to_string()),
            _ => None,
        },
    )
}

/// The part of `full_undo` for the fields that still have the value of `patch`. Without
/// `full_undo`, these fields are deleted.
pub(super) fn partial_undo(
    current: &JsonObject,
    patch: &JsonObject,
    full_undo: Option<&JsonObject>,
) -> JsonObject {
    let mut undo = JsonObject::default();
    for (name, value) in patch.iter() {
        let Some(old_value) = full_undo.map_or(Some(&Json::Null), |full_undo| full_undo.get(name))
        else {
            continue;
        };

        let mut single_field_patch = JsonObject::default();
        single_field_patch.insert(name, value.clone());
        if is_patch_applied(current, &single_field_patch) {
            undo.insert(name, old_value.clone());
        } else if let (Some(Json::Object(current)), Json::Object(value)) =
            (current.get(name), value)
        {
            let nested_undo = partial_undo(current, value, old_value.as_object());
            if !nested_undo.is_empty() {
                undo.insert(name, Json::Object(nested_undo));
            }
        }
    }
    undo
}
