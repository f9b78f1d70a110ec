//! What a handler says of the change it made.

use umbel_core::{
    audit::{Difference, difference},
    ids::DeviceId,
    json::{Json, Members, merged},
};

/// The device that an answer is about, where the request does not name it in its path, or spells it otherwise.
#[derive(Clone, Debug)]
pub(crate) struct About(pub(crate) DeviceId);

/// What was changed, in the extensions of an answer. Secrets are never in it: it is kept for more than a year.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// It was so already.
    Nothing,
    /// This.
    Made(Difference),
}

impl Change {
    /// Something that is there now, and was not before.
    pub(crate) fn created(after: &Members) -> Self {
        Self::Made(difference(&Members::default(), after))
    }

    /// Something that was there.
    pub(crate) fn deleted(before: &Members) -> Self {
        Self::Made(difference(before, &Members::default()))
    }

    /// Something that was another way before, or was not there.
    pub(crate) fn replaced(before: Option<&Members>, after: &Members) -> Self {
        match before.map(|before| difference(before, after)) {
            Some(nothing) if nothing == Difference::default() => Self::Nothing,
            Some(difference) => Self::Made(difference),
            None => Self::created(after),
        }
    }

    /// Something that a merge patch was applied to.
    pub(crate) fn patched(before: Option<&Members>, patch: &Members) -> Self {
        let nothing = Members::default();
        let after = merged(before.unwrap_or(&nothing), patch);
        Self::replaced(before, &after)
    }

    /// One setting, where nobody knows what was before.
    pub(crate) fn of(name: &str, value: Json) -> Self {
        Self::created(&Members::from_iter([(name.into(), value)]))
    }
}
