//! The values that devices have, each once, with those who have it.

use std::{cmp::Ordering, collections::BTreeMap};

use super::{Answer, Ask, postings::Holders};
use crate::query::{Field, Value, lower};

/// Longer texts are not kept.
const TEXT_BYTES_MAX: usize = 128;
/// Values that nobody has any more are swept together.
const SWEPT_MIN: usize = 64;
/// What a node of the map costs for each field, about.
const FIELD_BYTES: usize = 96;

/// A value as it is kept.
#[derive(Debug, Default)]
enum Kept {
    Number(f64),
    Text(Box<str>),
    /// One that only the record knows.
    #[default]
    Unkept,
}

/// A value, and who has it.
#[derive(Debug, Default)]
struct Entry {
    value: Kept,
    holders: Holders,
}

/// All values by number.
#[derive(Debug, Default)]
pub(super) struct Values {
    entries: Vec<Entry>,
    free: Vec<u32>,
    /// Of each field: numbers, texts by their letters whatever the case, and at last what is not kept.
    fields: BTreeMap<Field, Vec<u32>>,
    /// How many lost their last device since they were swept.
    left: usize,
    /// Bytes of texts and holders.
    heap: usize,
}

impl Values {
    /// The number of a value, which is new if nobody had it before. `None` stands for one that is not kept.
    pub(super) fn number(&mut self, field: Field, value: Option<Value<'_>>) -> u32 {
        let value = value
            .filter(|value| !matches!(value, Value::Text(text) if text.len() > TEXT_BYTES_MAX));
        let entries = &self.entries;
        let known = self.fields.entry(field).or_default();
        let found = known.binary_search_by(|number| order(value_of(entries, *number), value));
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
                Some(Value::Number(number)) => Kept::Number(number),
                Some(Value::Text(text)) => {
                    self.heap += text.len();
                    Kept::Text(text.into())
                },
                Some(Value::Position(_)) | None => Kept::Unkept,
            };
        }
        number
    }

    /// A device has a value.
    pub(super) fn insert(&mut self, value: u32, device: u32) {
        self.change(value, |holders| holders.insert(device));
    }

    /// A device has a value no more.
    pub(super) fn remove(&mut self, value: u32, device: u32) {
        self.change(value, |holders| holders.remove(device));
        let entry = self.entries.get(value as usize);
        self.left += usize::from(entry.is_some_and(|entry| entry.holders.is_empty()));
    }

    fn change(&mut self, value: u32, change: impl FnOnce(&mut Holders)) {
        if let Some(Entry { holders, .. }) = self.entries.get_mut(value as usize) {
            self.heap -= holders.heap();
            change(holders);
            self.heap += holders.heap();
        }
    }

    /// Forgets values that nobody has, once they are many. No number that a device holds may be one of them.
    pub(super) fn sweep(&mut self) {
        if self.left < SWEPT_MIN || self.left * 4 < self.entries.len() {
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
                *heap -= gone.holders.heap();
                if let Kept::Text(text) = gone.value {
                    *heap -= text.len();
                }
                free.push(*number);
                false
            });
            !numbers.is_empty()
        });
    }

    /// Adds who has a value of a field that passes.
    pub(super) fn ask(&self, field: &Field, ask: &Ask<'_>, found: &mut Answer) {
        for (value, holders) in self.of(field, &ask.beginning) {
            match value {
                Some(value) if (ask.passes)(value) => holders.add_to(&mut found.sure),
                Some(_) => {},
                None => holders.add_to(&mut found.open),
            }
        }
    }

    /// The values of a field that begin like this, whatever the case, and who has them; `None` is what is not kept.
    pub(super) fn of<'a>(
        &'a self,
        field: &Field,
        beginning: &'a str,
    ) -> impl Iterator<Item = (Option<Value<'a>>, &'a Holders)> + use<'a> {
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

    /// What it costs, about.
    pub(super) fn heap(&self) -> usize {
        let entry = size_of::<Entry>() + size_of::<u32>();
        self.heap + self.entries.capacity() * entry + self.fields.len() * FIELD_BYTES
    }
}

impl Kept {
    fn get(&self) -> Option<Value<'_>> {
        match self {
            Self::Number(number) => Some(Value::Number(*number)),
            Self::Text(text) => Some(Value::Text(text)),
            Self::Unkept => None,
        }
    }
}

fn value_of(entries: &[Entry], number: u32) -> Option<Value<'_>> {
    entries.get(number as usize)?.value.get()
}

fn order(one: Option<Value<'_>>, other: Option<Value<'_>>) -> Ordering {
    let rank = |value: Option<Value<'_>>| match value {
        Some(Value::Number(_)) => 0,
        Some(Value::Text(_)) => 1,
        Some(Value::Position(_)) | None => 2,
    };
    match (one, other) {
        (Some(Value::Number(one)), Some(Value::Number(other))) => one.total_cmp(&other),
        (Some(Value::Text(one)), Some(Value::Text(other))) => {
            by_letters(one, other).then_with(|| one.cmp(other))
        },
        _ => rank(one).cmp(&rank(other)),
    }
}

/// The order of two texts whatever their case.
fn by_letters(one: &str, other: &str) -> Ordering {
    if one.is_ascii() && other.is_ascii() {
        let one = one.bytes().map(|byte| byte.to_ascii_lowercase());
        return one.cmp(other.bytes().map(|byte| byte.to_ascii_lowercase()));
    }
    lower(one).cmp(lower(other))
}
