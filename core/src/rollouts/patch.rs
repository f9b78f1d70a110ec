//! Compares the merge patch of a change with a shadow.

use crate::{
    device::ConfigShadow,
    json::{Json, JsonObject, apply_merge_patch},
};

/// Whether a merge patch would change nothing.
pub(super) fn is_patch_applied(section: &JsonObject, patch: &JsonObject) -> bool {
    patch
        .iter()
        .all(|(name, wanted)| match (section.get(name), wanted) {
            (None, Json::Null) => true,
            (None, Json::Object(wanted)) => is_patch_applied(&JsonObject::default(), wanted),
            (Some(Json::Object(is)), Json::Object(wanted)) => is_patch_applied(is, wanted),
            (is, wanted) => is.is_some_and(|is| is_same(is, wanted)),
        })
}

/// Compares as a shadow's delta does: 17 equals 17.0, also inside lists.
fn is_same(one: &Json, other: &Json) -> bool {
    match (one, other) {
        (Json::Number(one), Json::Number(other)) => one.same_value(other),
        (Json::Array(one), Json::Array(other)) => {
            one.len() == other.len()
                && one
                    .iter()
                    .zip(other)
                    .all(|(one, other)| is_same(one, other))
        },
        (Json::Object(one), Json::Object(other)) => {
            one.len() == other.len()
                && one
                    .iter()
                    .all(|(name, one)| other.get(name).is_some_and(|other| is_same(one, other)))
        },
        _ => one == other,
    }
}

/// The effective state of a device: its desired values, and its reported values where none is desired.
pub(super) fn effective(held: &ConfigShadow) -> JsonObject {
    apply_merge_patch(&held.reported, &held.desired)
}

/// Finds a field that the patch set, that the undo only deletes, and that the device still reports.
pub(super) fn kept_field(
    reported: &JsonObject,
    patch: &JsonObject,
    back: &JsonObject,
) -> Option<String> {
    back.iter().find_map(
        |(name, back)| match (reported.get(name)?, patch.get(name)?, back) {
            (Json::Object(reported), Json::Object(patch), Json::Object(back)) => {
                kept_field(reported, patch, back).map(|inner| format!("{name}.{inner}"))
            },
            (reported, patch, Json::Null) => is_same(reported, patch).then(|| name.to_string()),
            _ => None,
        },
    )
}

/// The part of `back` for the fields that still have the value of `patch`. Without `back`, these fields are deleted.
pub(super) fn partial_undo(
    current: &JsonObject,
    patch: &JsonObject,
    back: Option<&JsonObject>,
) -> JsonObject {
    let mut undo = JsonObject::default();
    for (name, wanted) in patch.iter() {
        let Some(earlier) = back.map_or(Some(&Json::Null), |back| back.get(name)) else {
            continue;
        };
        let mut field = JsonObject::default();
        field.insert(name, wanted.clone());
        if is_patch_applied(current, &field) {
            undo.insert(name, earlier.clone());
        } else if let (Some(Json::Object(current)), Json::Object(wanted)) =
            (current.get(name), wanted)
        {
            let inner = partial_undo(current, wanted, earlier.as_object());
            if !inner.is_empty() {
                undo.insert(name, Json::Object(inner));
            }
        }
    }
    undo
}
