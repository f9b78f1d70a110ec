//! Response extensions with which handlers describe their changes.

use umbel_core::{
    audit::{Difference, difference},
    ids::DeviceId,
    json::{Json, JsonObject, apply_merge_patch},
};

/// The affected device, if the path does not name it or spells it differently.
#[derive(Clone, Debug)]
pub(crate) struct AuditedDevice(pub(crate) DeviceId);

/// The change that a request made. It must never contain secrets, because it is retained for more
/// than a year.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// The request changed nothing.
    Nothing,
    Made(Difference),
}

impl Change {
    pub(crate) fn created(after: &JsonObject) -> Self {
        Self::Made(difference(&JsonObject::default(), after))
    }

    pub(crate) fn deleted(before: &JsonObject) -> Self {
        Self::Made(difference(before, &JsonObject::default()))
    }

    /// Describes a replacement, or a creation if `before` is `None`.
    pub(crate) fn replaced(before: Option<&JsonObject>, after: &JsonObject) -> Self {
        match before.map(|before| difference(before, after)) {
            Some(empty) if empty == Difference::default() => Self::Nothing,
            Some(difference) => Self::Made(difference),
            None => Self::created(after),
        }
    }

    /// Describes the effect of a merge patch.
    pub(crate) fn patched(before: Option<&JsonObject>, patch: &JsonObject) -> Self {
        let empty = JsonObject::default();
        let after = apply_merge_patch(before.unwrap_or(&empty), patch);
        Self::replaced(before, &after)
    }

    /// Describes one field whose previous value is unknown.
    pub(crate) fn field(name: &str, value: Json) -> Self {
        Self::created(&JsonObject::from_iter([(name.into(), value)]))
    }
}
