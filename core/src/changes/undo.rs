//! Undoes one change of `desired`, field by field.
//!
//! Removing a desired value sends no delta, so the device would keep it. A field that had no desired
//! value therefore returns to the value that the device had reported.

use std::sync::Arc;

use thiserror::Error;

use super::{AuthorKind, history::Revision};
use crate::json::{Json, JsonObject, difference, escape_token, members, unescape_token};

/// The update that undoes a change. Fields are JSON pointers inside `desired`.
#[derive(Debug, Default, PartialEq)]
pub struct Undo {
    /// The version that the change created.
    pub version: u64,
    /// A merge patch of `desired`.
    pub patch: JsonObject,
    pub restored: Vec<(String, Json)>,
    /// The fields without a known earlier value.
    pub removed: Vec<String>,
    /// The fields that a later change has replaced.
    pub skipped: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, Error)]
pub enum UndoError {
    #[error("nothing to undo: the history has no change, except that the device cleared values")]
    NoChange,
    #[error(
        "no change in the history has version {0}: `umbel ctl shadow history` lists the changes"
    )]
    UnknownVersion(u64),
    #[error(
        "cannot undo version {0}, because the state before it is hidden: set the values yourself"
    )]
    Hidden(u64),
    #[error(
        "cannot undo version {0}, because later changes have replaced all its values: undo those, or restore a version"
    )]
    Replaced(u64),
}

impl Undo {
    /// `revisions` are newest first. The default is the latest change that is no [clean-up](is_clean_up).
    pub fn plan(revisions: &[Revision], version: Option<u64>) -> Result<Self, UndoError> {
        let is_selected = |revision: &Revision| {
            revision.entry.is_some()
                && version.map_or_else(
                    || !is_clean_up(revision),
                    |version| revision.version == version,
                )
        };
        let selected = revisions.iter().position(is_selected);
        let Some((later, [revision, older @ ..])) = selected.map(|index| revisions.split_at(index))
        else {
            return Err(version.map_or(UndoError::NoChange, UndoError::UnknownVersion));
        };
        if revision.hides_before {
            return Err(UndoError::Hidden(revision.version));
        }

        let entry = revision.entry.as_ref();
        let reported = entry.and_then(|entry| members(entry.reported_before.as_deref()?).ok());
        let before = older.first().map(|older| older.desired.clone());
        let states = [
            &before.unwrap_or_default(),
            &revision.desired,
            &reported.unwrap_or_default(),
        ];
        let mut undo = Self {
            version: revision.version,
            ..Self::default()
        };
        undo.patch = undo.undo_fields(states, "", later);

        if undo.patch.is_empty() {
            return Err(UndoError::Replaced(revision.version));
        }
        Ok(undo)
    }

    fn undo_fields(
        &mut self,
        [before, after, reported]: [&JsonObject; 3],
        parent_pointer: &str,
        later: &[Revision],
    ) -> JsonObject {
        let empty = JsonObject::default();
        let mut patch = JsonObject::default();
        for (name, _) in difference(before, after).iter() {
            let pointer = format!("{parent_pointer}/{}", escape_token(name));
            let earlier = before.get(name).or_else(|| reported.get(name));

            if let Some(Json::Object(fields)) = after.get(name)
                && !fields.is_empty()
                && earlier.is_none_or(|earlier| earlier.as_object().is_some())
            {
                let [before, reported] = [before, reported]
                    .map(|state| state.get(name).and_then(Json::as_object).unwrap_or(&empty));
                let nested = self.undo_fields([before, fields, reported], &pointer, later);
                if !nested.is_empty() {
                    patch.insert(name, Json::Object(nested));
                }
            } else if is_replaced(&pointer, after.get(name), later) {
                self.skipped.push(pointer);
            } else if let Some(earlier) = earlier {
                patch.insert(name, earlier.clone());
                self.restored.push((pointer, earlier.clone()));
            } else {
                patch.insert(name, Json::Null);
                self.removed.push(pointer);
            }
        }
        patch
    }
}

fn is_by_device(revision: &Revision) -> bool {
    let entry = revision.entry.as_ref();
    entry.is_some_and(|entry| entry.edit.author.kind == AuthorKind::Device)
}

/// Whether the device has only cleared values, as many do after they have applied them.
fn is_clean_up(revision: &Revision) -> bool {
    is_by_device(revision) && revision.changes.iter().all(|change| change.after.is_none())
}

/// A device that clears a desired value has applied it, and has not replaced it.
fn is_replaced(pointer: &str, value: Option<&Json>, later: &[Revision]) -> bool {
    let contains = |outer: &str, inner: &str| {
        inner
            .strip_prefix(outer)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };

    for revision in later {
        let mut changed = revision.changes.iter().map(|change| &change.pointer);
        let is_touched = changed.any(|other| contains(other, pointer) || contains(pointer, other));
        let new_value = value_at(&revision.desired, pointer);
        if is_touched && (new_value.is_some() || !is_by_device(revision)) {
            return new_value != value;
        }
    }
    false
}

fn value_at<'a>(state: &'a JsonObject, pointer: &str) -> Option<&'a Json> {
    let mut names = pointer.split('/').skip(1).map(unescape_token);
    let first = state.get(&names.next()?)?;
    names.try_fold(first, |parent, name| parent.as_object()?.get(&name))
}

/// Returns the reported values of the fields that are in `after`, but not in `before`.
pub(super) fn replaced_reports(
    before: &JsonObject,
    after: &JsonObject,
    reported: &JsonObject,
) -> JsonObject {
    let empty = JsonObject::default();
    let fields = after.iter().filter_map(|(name, value)| {
        let replaced = match (before.get(name), value, reported.get(name)?) {
            (before, Json::Object(after), Json::Object(reported)) => {
                let before = before.map_or(Some(&empty), Json::as_object)?;
                let nested = replaced_reports(before, after, reported);
                (!nested.is_empty()).then_some(Json::Object(nested))?
            },
            (None, _, reported) => reported.clone(),
            (Some(_), ..) => return None,
        };
        Some((Arc::clone(name), replaced))
    });
    fields.collect()
}
