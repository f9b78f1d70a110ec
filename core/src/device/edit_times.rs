//! When a device got each value of its registration. That tells when it entered a device scope.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{Attributes, DeviceRecord, Rules};
use crate::time::Timestamp;

/// A value that a scope can select: its kind, the name of a tag or an attribute, and the text. The
/// kinds are part of the storage format.
pub(crate) type RegisteredValue<'a> = (&'static str, &'a str, &'a str);

/// Part of the storage and wire formats.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditTimes {
    /// The record was edited before the cluster stored these times.
    is_incomplete: bool,
    /// The values that edits have set. The keys are hashes, because the values exceed the size of a tagged field.
    set_at: BTreeMap<u64, Timestamp>,
}

impl Attributes {
    pub(crate) fn registered_values(&self) -> impl Iterator<Item = RegisteredValue<'_>> {
        let fields = [
            ("type", &self.device_type),
            ("site", &self.site),
            ("region", &self.region),
        ];
        let fields = fields
            .into_iter()
            .filter_map(|(kind, value)| Some((kind, "", value.as_deref()?)));
        let groups = self
            .groups
            .iter()
            .map(|group| ("group", "", group.as_str()));
        let tags = self
            .tags
            .iter()
            .map(|(name, value)| ("tag", name.as_str(), value.as_str()));
        let free_form = self
            .free_form
            .iter()
            .map(|(name, value)| ("attribute", name.as_str(), value.as_str()));
        fields.chain(groups).chain(tags).chain(free_form)
    }
}

impl DeviceRecord {
    /// Call this before the revision of an edit is counted.
    pub(super) fn start_edit_times(&mut self, rules: &Rules) {
        if rules.stores_edit_times && self.edit_times.is_none() {
            self.edit_times = Some(Arc::new(EditTimes {
                is_incomplete: self.revision > 1,
                set_at: BTreeMap::new(),
            }));
        }
    }

    /// Call this before the attributes are replaced by `next`.
    pub(super) fn record_edit_times(&mut self, next: &Attributes, now: Timestamp) {
        let Some(times) = self.edit_times.as_mut().map(Arc::make_mut) else {
            return;
        };
        let current: Vec<_> = self.attributes.registered_values().collect();
        let set_at = next.registered_values().filter_map(|value| {
            let key = hash(value);
            let at = if current.contains(&value) {
                *times.set_at.get(&key)?
            } else {
                now
            };
            Some((key, at))
        });
        times.set_at = set_at.collect();
    }

    /// Returns since when the device has had one of its values, or `None` if that is unknown.
    pub(crate) fn has_value_since(&self, value: RegisteredValue<'_>) -> Option<Timestamp> {
        let Some(times) = &self.edit_times else {
            return (self.revision == 1).then_some(self.created_at);
        };
        let set_at = times.set_at.get(&hash(value)).copied();
        set_at.or_else(|| (!times.is_incomplete).then_some(self.created_at))
    }
}

fn hash((kind, name, text): RegisteredValue<'_>) -> u64 {
    let digest = Sha256::digest([kind, name, text].join("\0"));
    u64::from_be_bytes(digest.first_chunk().copied().unwrap_or_default())
}
