//! Device counts, optionally grouped by a field.

use std::{cmp::Reverse, collections::BTreeMap, ops::AddAssign};

use serde::{Deserialize, Serialize};

use crate::query::{Field, FieldValues, Value};

/// A device count, with a breakdown by field value if requested.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// The total.
    pub count: u64,
    /// Devices without a value for the field.
    pub without: u64,
    /// Devices per value.
    pub values: BTreeMap<String, u64>,
    /// Devices whose value was truncated from `values`.
    pub others: u64,
}

impl Tally {
    /// Maximum values in a response.
    pub const VALUES_MAX: usize = 10_000;
    /// Maximum total size of the values, so that they fit in one message between nodes.
    const BYTES_MAX: usize = 2 << 20;

    /// Counts one more device.
    pub fn add(&mut self, device: &dyn FieldValues, group_by: Option<&Field>) {
        self.count += 1;
        let Some(field) = group_by else { return };
        let mut has_value = false;
        device.any(field, &mut |value| {
            has_value = true;
            self.add_value(value, 1);
            false
        });
        self.without += u64::from(!has_value);
    }

    pub(super) fn add_value(&mut self, value: Value<'_>, device_count: u64) {
        let value = match value {
            Value::Text(text) => text.to_owned(),
            Value::Number(number) => number.to_string(),
            Value::Position(position) => position.to_string(),
        };
        *self.values.entry(value).or_default() += device_count;
    }

    /// Returns the values, most frequent first.
    pub fn ranked(&self) -> Vec<(&str, u64)> {
        let values = self.values.iter();
        let mut ranked: Vec<_> = values
            .map(|(value, count)| (value.as_str(), *count))
            .collect();
        ranked.sort_by_key(|(_, count)| Reverse(*count));
        ranked
    }

    /// Keeps only the `limit` most frequent values.
    pub fn truncate(&mut self, limit: usize) {
        let mut bytes = 0;
        let ranked = self.ranked().into_iter().enumerate();
        let excess = ranked.skip_while(|(rank, (value, _))| {
            bytes += value.len();
            *rank < limit && bytes <= Self::BYTES_MAX
        });
        let excess: Vec<_> = excess.map(|(_, (value, _))| value.to_owned()).collect();
        for value in excess {
            self.others += self.values.remove(&value).unwrap_or_default();
        }
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.count += other.count;
        self.without += other.without;
        self.others += other.others;
        for (value, count) in other.values {
            *self.values.entry(value).or_default() += count;
        }
    }
}
