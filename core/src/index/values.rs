//! Interned field values and their posting lists.

use std::{cmp::Ordering, collections::BTreeMap};

use super::{MatchSets, ValueFilter, postings::PostingList};
use crate::query::{Field, Value, lower};

/// Longer strings are not indexed.
const TEXT_BYTES_MAX: usize = 128;
/// Minimum number of unused values before a sweep.
const SWEEP_THRESHOLD: usize = 64;
/// Approximate map overhead per field.
const FIELD_BYTES: usize = 96;

#[derive(Debug, Default)]
enum IndexedValue {
    Number(f64),
    Text(Box<str>),
    /// The value is available only in the record.
    #[default]
    Unindexed,
}

/// A value and its posting list.
#[derive(Debug, Default)]
struct Entry {
    value: IndexedValue,
    holders: PostingList,
}

/// All values by number.
#[derive(Debug, Default)]
pub(super) struct Values {
    entries: Vec<Entry>,
    free: Vec<u32>,
    /// The value numbers of each field, sorted: numbers, then strings case-insensitively, then the
    /// unindexed marker.
    fields: BTreeMap<Field, Vec<u32>>,
    /// Values that lost their last device since the last sweep.
    left: usize,
    /// Heap bytes of strings and posting lists.
    heap: usize,
}

impl Values {
    /// Interns a value and returns its number. `None` is the unindexed marker.
    pub(super) fn intern(&mut self, field: Field, value: Option<Value<'_>>) -> u32 {
        let value = value
            .filter(|value| !matches!(value, Value::Text(text) if text.len() > TEXT_BYTES_MAX));
        let entries = &self.entries;
        let known = self.fields.entry(field).or_default();
        let found =
            known.binary_search_by(|number| compare_values(value_of(entries, *number), value));
        let at = match found {
            Ok(at) => return known.get(at).copied().unwrap_or_default(),
            Err(at) => at,
        };
        let number = self.free.pop().unwrap_or_else(|| {
            self.entries.push(Entry::default());
            u32::try_from(self.entries.len() - 1).unwrap_or(u32::MAX)
        });
        known.insert(at, number);
        if let Some(entry) = self.entries.get_mut(number as usize) {
            entry.value = match value {
                Some(Value::Number(number)) => IndexedValue::Number(number),
                Some(Value::Text(text)) => {
                    self.heap += text.len();
                    IndexedValue::Text(text.into())
                },
                Some(Value::Position(_)) | None => IndexedValue::Unindexed,
            };
        }
        number
    }

    /// Adds a device to a value's posting list.
    pub(super) fn insert(&mut self, value: u32, device: u32) {
        self.change(value, |holders| holders.insert(device));
    }

    /// Removes a device from a value's posting list.
    pub(super) fn remove(&mut self, value: u32, device: u32) {
        self.change(value, |holders| holders.remove(device));
        let entry = self.entries.get(value as usize);
        self.left += usize::from(entry.is_some_and(|entry| entry.holders.is_empty()));
    }

    fn change(&mut self, value: u32, change: impl FnOnce(&mut PostingList)) {
        if let Some(Entry { holders, .. }) = self.entries.get_mut(value as usize) {
            self.heap -= holders.heap_bytes();
            change(holders);
            self.heap += holders.heap_bytes();
        }
    }

    /// Frees unused values once enough have accumulated. No device may still refer to one of them.
    pub(super) fn sweep(&mut self) {
        if self.left < SWEEP_THRESHOLD || self.left * 4 < self.entries.len() {
            return;
        }
        self.left = 0;
        let Self {
            entries,
            free,
            fields,
            heap,
            ..
        } = self;
        fields.retain(|_, numbers| {
            numbers.retain(|number| {
                let Some(entry) = entries.get_mut(*number as usize) else {
                    return false;
                };
                if !entry.holders.is_empty() {
                    return true;
                }
                let gone = std::mem::take(entry);
                *heap -= gone.holders.heap_bytes();
                if let IndexedValue::Text(text) = gone.value {
                    *heap -= text.len();
                }
                free.push(*number);
                false
            });
            !numbers.is_empty()
        });
    }

    /// Adds the devices with a matching value to `found`.
    pub(super) fn collect_matches(
        &self,
        field: &Field,
        ask: &ValueFilter<'_>,
        found: &mut MatchSets,
    ) {
        for (value, holders) in self.with_prefix(field, &ask.beginning) {
            match value {
                Some(value) if (ask.passes)(value) => holders.add_to(&mut found.sure),
                Some(_) => {},
                None => holders.add_to(&mut found.open),
            }
        }
    }

    /// Iterates over a field's values with a case-insensitive prefix, and their posting lists.
    /// `None` is the unindexed marker.
    pub(super) fn with_prefix<'a>(
        &'a self,
        field: &Field,
        beginning: &'a str,
    ) -> impl Iterator<Item = (Option<Value<'a>>, &'a PostingList)> + use<'a> {
        let numbers = self.fields.get(field).map_or(&[][..], Vec::as_slice);
        let length = beginning.chars().count();
        let side = |number: &u32| match value_of(&self.entries, *number) {
            Some(Value::Text(text)) => lower(text).take(length).cmp(beginning.chars()),
            Some(Value::Number(_)) => Ordering::Equal,
            Some(Value::Position(_)) | None => Ordering::Greater,
        };
        let from = numbers.partition_point(|number| side(number) == Ordering::Less);
        let to = numbers.partition_point(|number| side(number) != Ordering::Greater);
        let (fitting, beyond) = numbers.split_at_checked(to).unwrap_or((numbers, &[]));
        let unkept = beyond.last();
        let unkept = unkept.filter(|number| value_of(&self.entries, **number).is_none());
        let fitting = fitting.get(from..).unwrap_or_default().iter();
        fitting.chain(unkept).filter_map(move |number| {
            let entry = self.entries.get(*number as usize)?;
            Some((entry.value.get(), &entry.holders))
        })
    }

    /// The fields of which devices have values.
    pub(super) fn fields(&self) -> impl Iterator<Item = &Field> {
        self.fields.keys()
    }

    /// Estimates the heap size.
    pub(super) fn heap_bytes(&self) -> usize {
        let entry = size_of::<Entry>() + size_of::<u32>();
        self.heap + self.entries.capacity() * entry + self.fields.len() * FIELD_BYTES
    }
}

impl IndexedValue {
    fn get(&self) -> Option<Value<'_>> {
        match self {
            Self::Number(number) => Some(Value::Number(*number)),
            Self::Text(text) => Some(Value::Text(text)),
            Self::Unindexed => None,
        }
    }
}

fn value_of(entries: &[Entry], number: u32) -> Option<Value<'_>> {
    entries.get(number as usize)?.value.get()
}

fn compare_values(one: Option<Value<'_>>, other: Option<Value<'_>>) -> Ordering {
    let rank = |value: Option<Value<'_>>| match value {
        Some(Value::Number(_)) => 0,
        Some(Value::Text(_)) => 1,
        Some(Value::Position(_)) | None => 2,
    };
    match (one, other) {
        (Some(Value::Number(one)), Some(Value::Number(other))) => one.total_cmp(&other),
        (Some(Value::Text(one)), Some(Value::Text(other))) => {
            cmp_ignore_case(one, other).then_with(|| one.cmp(other))
        },
        _ => rank(one).cmp(&rank(other)),
    }
}

fn cmp_ignore_case(one: &str, other: &str) -> Ordering {
    if one.is_ascii() && other.is_ascii() {
        let one = one.bytes().map(|byte| byte.to_ascii_lowercase());
        return one.cmp(other.bytes().map(|byte| byte.to_ascii_lowercase()));
    }
    lower(one).cmp(lower(other))
}
