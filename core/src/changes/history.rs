//! The recent changes of one shadow's `desired`.
//!
//! The history is stored apart from the change log, so that reports cannot evict it. It holds the
//! latest state, and for each change the merge patch that undoes it.

use std::{collections::VecDeque, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{Author, AuthorKind, Registration, undo::replaced_reports};
use crate::{
    access::AccessScope,
    contracts::Violation,
    device::{DeviceRecord, Kind},
    extensions::{Carrier, Extensions},
    json::{Json, JsonObject, apply_merge_patch, difference, escape_token, members},
    layout::layout,
    query::QueryableDevice,
    shadow::{self, Node, Object, Patch, Section, Shadow},
    time::Timestamp,
};

/// Limits the entries together, because each change rewrites all of them. The newest is always kept.
const BYTES_MAX: usize = 64 << 10;
/// Half of the space for tagged fields.
const REPORTED_BYTES_MAX: usize = 4 << 10;

/// Part of the storage and wire formats, with all its fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The state after the newest entry, as JSON.
    desired: Option<String>,
    /// Newest first.
    entries: VecDeque<Entry>,
    /// A shadow version that had the state before the oldest entry.
    base_version: u64,
    /// Number of evicted or hidden entries.
    #[serde(rename = "dropped")]
    pub dropped_count: u64,
    /// The state before the oldest entry may belong to another device or customer.
    hides_base: bool,
    /// The history began without a device, on desired values or a tombstone that a deleted device may have left.
    is_orphaned: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    version: u64,
    undo_patch: String,
    pub edit: Edit,
    pub is_deletion: bool,
    pub progress: Progress,
    /// The device at the time of the change. `None` if it equals that of the next newer entry.
    registration: Option<Registration>,
    /// The values that the device had reported for the fields that the change added, as JSON.
    pub(super) reported_before: Option<String>,
    extensions: Extensions,
}

layout!(Entry {
    version,
    undo_patch,
    edit,
    is_deletion,
    progress,
    registration + extensions {
        write: Carrier::join(registration.as_ref(), extensions),
        read: Carrier::split,
    },
} tagged in extensions {
    1 => reported_before,
});

/// The circumstances of a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edit {
    pub at: Timestamp,
    pub author: Author,
    pub restored_from: Option<u64>,
    pub warning: Option<Violation>,
}

/// The device's reaction to a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Progress {
    /// The change set no value.
    NotExpected,
    /// Holds the values that the change set, as JSON.
    Pending(String),
    Followed(Timestamp),
    /// A later change replaced a value before the device reported it.
    Superseded,
}

/// A state that can be restored.
pub struct Revision {
    pub version: u64,
    pub desired: JsonObject,
    pub changes: Vec<FieldChange>,
    /// `changes` lacks the old values and the removed fields.
    pub hides_before: bool,
    /// `None` for the state before the oldest entry.
    pub entry: Option<Entry>,
}

pub struct FieldChange {
    pub pointer: String,
    pub before: Option<Json>,
    pub after: Option<Json>,
}

impl History {
    /// Creates the history for a first change. Returns `None` if the change only clears the state
    /// that a deleted device may have left.
    pub fn start(before: &Shadow, after: &Shadow, device: Option<&DeviceRecord>) -> Option<Self> {
        let is_inherited = before.desired().is_some()
            && device.is_none_or(|device| before.updated_at() < device.created_at);
        if is_inherited && after.desired().is_none() {
            return None;
        }

        let is_deleted = before.version() > 0 && !before.exists();
        let hides_base = is_inherited && device.is_some();
        Some(Self {
            dropped_count: u64::from(hides_base),
            hides_base,
            is_orphaned: device.is_none() && (is_inherited || is_deleted),
            ..Self::default()
        })
    }

    /// Replaces an unreadable history, which had at least one entry.
    pub fn lost() -> Self {
        Self {
            dropped_count: 1,
            ..Self::default()
        }
    }

    /// Whether the history applies to the client that has the shadow's device ID now.
    pub fn belongs_to(&self, record: Option<&DeviceRecord>) -> bool {
        !self.is_orphaned || record.is_none_or(|record| record.kind != Kind::Device)
    }

    /// Hides the latest change that was made while the device was outside `scope`, and all older ones.
    ///
    /// The next change may have wiped a previous customer's values. Only its author, who could read
    /// them, sees the state before it.
    ///
    /// An entry stores no presence, so that of the `device` device applies.
    pub fn restrict(
        &mut self,
        device: QueryableDevice<'_>,
        scope: &AccessScope,
        reader: Option<&Author>,
    ) {
        let is_out_of_scope = |entry: &Entry| {
            let AccessScope::Devices(selector) = scope else {
                return *scope == AccessScope::Nothing;
            };
            entry.registration.as_ref().is_some_and(|registration| {
                let record = DeviceRecord {
                    listed: registration.is_listed,
                    attributes: registration.attributes.clone(),
                    ..device.record.clone()
                };
                !selector.matches(&QueryableDevice {
                    record: &record,
                    ..device
                })
            })
        };

        self.hide_from(is_out_of_scope, reader);
    }

    /// Hides the changes before `since`, like [`Self::restrict`].
    pub fn hide_before(&mut self, since: Timestamp, reader: Option<&Author>) {
        self.hide_from(|entry| entry.edit.at < since, reader);
    }

    fn hide_from(&mut self, is_hidden: impl Fn(&Entry) -> bool, reader: Option<&Author>) {
        if let Some(visible_count) = self.entries.iter().position(is_hidden) {
            self.dropped_count += (self.entries.len() - visible_count) as u64;
            self.base_version = self
                .entries
                .get(visible_count)
                .map_or(0, |hidden| hidden.version);
            self.entries.truncate(visible_count);
            self.hides_base = self
                .entries
                .back()
                .is_none_or(|oldest| Some(&oldest.edit.author) != reader);
        }
    }

    /// Removes the changes up to `cutoff`. Returns `None` if no change remains.
    ///
    /// The later states lose the older values that are no longer current, because the other end of a
    /// site link may have replaced those before the cutoff.
    pub fn erase_until(mut self, cutoff: Timestamp) -> Option<Self> {
        let is_erased = |entry: &Entry| entry.edit.at <= cutoff;
        if let Some(kept_count) = self.entries.iter().position(is_erased) {
            self.base_version = self.entries.get(kept_count)?.version;
            self.dropped_count += (self.entries.len() - kept_count) as u64;
            self.entries.truncate(kept_count);
        }

        let current = members(self.desired.as_deref().unwrap_or("{}")).ok()?;
        let mut base = current.clone();
        let mut redo_patches = Vec::new();
        for entry in &self.entries {
            let before = apply_merge_patch(&base, &members(&entry.undo_patch).ok()?);
            redo_patches.push(difference(&before, &base));
            base = before;
        }

        let mut state = common_fields(&base, &current);
        self.hides_base |= state != base;
        for (entry, patch) in self.entries.iter_mut().zip(&redo_patches).rev() {
            let after = apply_merge_patch(&state, patch);
            entry.undo_patch = Json::Object(difference(&after, &state)).to_text();
            entry.reported_before = None;
            state = after;
        }
        (!self.entries.is_empty()).then_some(self)
    }

    /// Adds a change of `desired`.
    pub fn record(
        &mut self,
        before: &Shadow,
        after: &Shadow,
        edit: Edit,
        device: Option<&DeviceRecord>,
    ) {
        // After a gap, the patches would produce states that never existed.
        if self.entries.is_empty() || self.desired.as_deref() != desired_json(before) {
            self.dropped_count += self.entries.len() as u64;
            self.entries.clear();
            self.base_version = before.version();
        }

        let registration = Some(Registration {
            is_listed: device.is_some_and(|device| device.listed),
            attributes: device.map_or_default(|device| device.attributes.clone()),
        });
        if let Some(previous) = self.entries.front_mut()
            && previous.registration == registration
        {
            previous.registration = None;
        }

        let desired_values = |shadow: &Shadow| shadow.desired().map_or_default(Section::values);
        let at = edit.at;
        self.desired = desired_json(after).map(str::to_owned);
        self.entries.push_front(Entry {
            version: after.version(),
            undo_patch: Json::Object(difference(&desired_values(after), &desired_values(before)))
                .to_text(),
            edit,
            is_deletion: !after.exists(),
            progress: new_desired_values(before, after)
                .map_or(Progress::NotExpected, Progress::Pending),
            registration,
            reported_before: None,
            extensions: Extensions::NONE,
        });
        self.update_progress(after, at);
    }

    /// Lets an undo of the change that was just recorded fall back on reported values.
    pub fn remember_reported(&mut self, before: &Shadow, after: &Shadow) {
        if let Some(entry) = self.entries.front_mut()
            && entry.edit.author.kind != AuthorKind::Device
            && let (Some(reported), Some(desired)) = (before.reported(), after.desired())
        {
            let old_desired = before.desired().map_or_default(Section::values);
            let values = replaced_reports(&old_desired, &desired.values(), &reported.values());
            let json = (!values.is_empty()).then(|| Json::Object(values).to_text());
            entry.reported_before = json.filter(|json| json.len() <= REPORTED_BYTES_MAX);
        }
    }

    /// Evicts the oldest entries that exceed the count or the size limit.
    pub fn trim(&mut self, entries_max: usize) {
        while self.is_over_limit(entries_max) && self.merge_device_entries().is_some() {
            self.dropped_count += 1;
        }
        while self.is_over_limit(entries_max)
            && let Some(oldest) = self.entries.pop_back()
        {
            self.base_version = oldest.version;
            self.hides_base = false;
            self.dropped_count += 1;
        }
    }

    /// Merges two successive changes by the device, so that they do not evict another author's change.
    fn merge_device_entries(&mut self) -> Option<()> {
        let is_by_device = |entry: &Entry| entry.edit.author.kind == AuthorKind::Device;
        let oldest_protected_index = self
            .entries
            .iter()
            .rposition(|entry| !is_by_device(entry))?;
        let entries = self
            .entries
            .make_contiguous()
            .get(..oldest_protected_index)?;
        let index = entries.windows(2).rposition(|pair| {
            pair.iter().all(is_by_device)
                && pair
                    .last()
                    .is_some_and(|older| older.registration.is_none())
        })?;

        let undo = |state: JsonObject, entry: &Entry| {
            apply_merge_patch(&state, &members(&entry.undo_patch).unwrap_or_default())
        };
        let latest_desired = members(self.desired.as_deref().unwrap_or("{}")).ok()?;
        let after = entries.iter().take(index).fold(latest_desired, undo);
        let before = entries.iter().skip(index).take(2).fold(after.clone(), undo);

        self.entries.get_mut(index)?.undo_patch =
            Json::Object(difference(&after, &before)).to_text();
        self.entries.remove(index + 1).map(drop)
    }

    fn is_over_limit(&self, entries_max: usize) -> bool {
        let bytes: usize = self.entries.iter().map(Entry::bytes).sum();
        self.entries.len() > entries_max || (self.entries.len() > 1 && bytes > BYTES_MAX)
    }

    /// Returns whether a pending entry was resolved.
    pub fn update_progress(&mut self, shadow: &Shadow, now: Timestamp) -> bool {
        let mut has_changed = false;
        for entry in &mut self.entries {
            let Some(values) = entry.pending_values().and_then(parse_tree) else {
                continue;
            };

            // `reported` comes first, because many devices clear each desired value that they report.
            let desired = shadow.desired().map(Section::tree);
            entry.progress = match shadow::delta(&values, shadow.reported().map(Section::tree)) {
                None => Progress::Followed(now),
                Some(unreported) if shadow::delta(&unreported, desired).is_none() => continue,
                Some(_) => Progress::Superseded,
            };
            has_changed = true;
        }
        has_changed
    }

    pub fn has_pending(&self) -> bool {
        self.entries
            .iter()
            .any(|entry| entry.pending_values().is_some())
    }

    /// Lists the states, newest first. Ends with the state before the oldest entry, unless that is hidden or the initial empty one.
    pub fn into_revisions(self) -> Vec<Revision> {
        let parse = |json: &str| members(json).unwrap_or_default();
        let mut desired = self.desired.as_deref().map_or_default(parse);
        let mut revisions = Vec::with_capacity(self.entries.len() + 1);

        for entry in self.entries {
            let before = apply_merge_patch(&desired, &parse(&entry.undo_patch));
            revisions.push(Revision {
                version: entry.version,
                changes: field_changes(&before, &desired),
                hides_before: false,
                desired,
                entry: Some(entry),
            });
            desired = before;
        }

        if self.hides_base {
            if let Some(oldest) = revisions.last_mut() {
                oldest.hides_before = true;
                oldest.changes.retain_mut(|change| {
                    change.before = None;
                    change.after.is_some()
                });
            }
        } else if !desired.is_empty() || (self.dropped_count > 0 && !revisions.is_empty()) {
            revisions.push(Revision {
                version: self.base_version,
                desired,
                changes: Vec::new(),
                hides_before: false,
                entry: None,
            });
        }
        revisions
    }
}

impl Entry {
    fn pending_values(&self) -> Option<&str> {
        match &self.progress {
            Progress::Pending(values) => Some(values),
            Progress::NotExpected | Progress::Followed(_) | Progress::Superseded => None,
        }
    }

    fn bytes(&self) -> usize {
        let warning = self.edit.warning.as_ref();
        let attribute_bytes: usize = self
            .registration
            .iter()
            .flat_map(|registration| {
                registration
                    .attributes
                    .tags
                    .iter()
                    .chain(&registration.attributes.free_form)
            })
            .map(|(name, value)| name.len() + value.len())
            .sum();
        self.undo_patch.len()
            + attribute_bytes
            + self.reported_before.as_ref().map_or(0, String::len)
            + self.pending_values().map_or(0, str::len)
            + warning.map_or(0, |warning| warning.pointer.len())
    }
}

pub fn changes_desired(before: &Shadow, after: &Shadow) -> bool {
    desired_json(before) != desired_json(after)
}

/// Whether a field of `reported` has just reached its desired value. No other report can resolve an
/// entry. Does not allocate.
pub fn reaches_desired(before: &Shadow, after: &Shadow) -> bool {
    fn reaches(desired: &Object, before: Option<&Object>, after: &Object) -> bool {
        desired.iter().any(|(name, target)| {
            match (
                target,
                before.and_then(|before| before.get(name)),
                after.get(name),
            ) {
                (_, _, None) => false,
                (Node::Object(target), Some(Node::Object(old)), Some(Node::Object(new))) => {
                    reaches(target, Some(old), new)
                },
                (Node::Object(_), _, Some(Node::Object(_))) => true,
                (_, old, Some(new)) => {
                    target.same_value(new) && old.is_none_or(|old| !target.same_value(old))
                },
            }
        })
    }

    let (Some(desired), Some(reported)) = (after.desired(), after.reported()) else {
        return false;
    };
    reaches(
        desired.tree(),
        before.reported().map(Section::tree),
        reported.tree(),
    )
}

/// Lists the differences, ordered by pointer. An array counts as one value.
pub fn field_changes(before: &JsonObject, after: &JsonObject) -> Vec<FieldChange> {
    let mut changes = Vec::new();
    for (name, _) in difference(before, after).iter() {
        let pointer = format!("/{}", escape_token(name));
        match (before.get(name), after.get(name)) {
            (Some(Json::Object(before)), Some(Json::Object(after))) => {
                for mut change in field_changes(before, after) {
                    change.pointer.insert_str(0, &pointer);
                    changes.push(change);
                }
            },
            (before, after) => changes.push(FieldChange {
                pointer,
                before: before.cloned(),
                after: after.cloned(),
            }),
        }
    }
    changes
}

fn common_fields(left: &JsonObject, right: &JsonObject) -> JsonObject {
    let fields = left.iter().filter_map(|(name, value)| {
        let common = match (value, right.get(name)?) {
            (Json::Object(left), Json::Object(right)) => Json::Object(common_fields(left, right)),
            (_, other) => (value == other).then(|| value.clone())?,
        };
        Some((Arc::clone(name), common))
    });
    fields.collect()
}

fn desired_json(shadow: &Shadow) -> Option<&str> {
    shadow.desired().map(Section::json)
}

fn new_desired_values(before: &Shadow, after: &Shadow) -> Option<String> {
    let values = shadow::delta(after.desired()?.tree(), before.desired().map(Section::tree))?;
    let mut json = String::new();
    values.write_state(&mut json);
    Some(json)
}

fn parse_tree(json: &str) -> Option<Object> {
    let fields = members(json).ok()?;
    Some(shadow::merge(
        None,
        Patch::check(&fields, usize::MAX).ok()?,
        0,
    ))
}
