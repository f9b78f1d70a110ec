//! What the devices of a shard can be asked for, kept where their owner finds it at once.
//!
//! To read the record of each device answers any question, and is too slow for a fleet. So every value that devices have
//! stands here once, with the numbers of those who have it: a question becomes a few sets of numbers and what they have in
//! common. The rule of the language is one, [`Query::matches`](crate::query::Query::matches): a [`Found`] has exactly the
//! devices for which it holds, but for some which it calls [in doubt](Found::tally). These are to be looked at: they hold a
//! text that is too long to be kept, or more attributes than are kept, or came and went too often when they last changed.
//!
//! A device with five attributes costs about 150 bytes, and at most some kilobytes.

mod bits;
mod find;
mod map;
mod postings;
mod sort;
mod survey;
mod tally;
#[cfg(test)]
mod tests;
mod values;

use std::num::NonZeroU64;

use crate::{
    device::Condition,
    geo::Position,
    ids::DeviceId,
    query::{Facts, Field, Known, Value},
    time::Timestamp,
};
use bits::Bits;
use find::{Answer, Ask};
use values::Values;

pub use find::{Found, Metrics};
pub use map::{Cluster, DeviceMap, MapView};
pub use sort::{Sort, SortField, SortKey, SortValue};
pub use tally::Tally;

/// Tags and free attributes of a device that are kept.
const ENTRIES_MAX: usize = 32;
/// Fields with few values for each device, beside its tags and free attributes.
const FIELDS: [Field; 6] = [
    Field::Type,
    Field::Site,
    Field::Region,
    Field::Group,
    Field::ConfigVersion,
    Field::Revision,
];

/// What is known of the devices of a shard. Each has a number as long as it is there.
#[derive(Debug, Default)]
pub struct Index {
    devices: Vec<Option<Entry>>,
    /// When each connected or its connection ended; no number if it never did.
    changed: Vec<f64>,
    /// Where each is. It ends with the last one that has a position: many fleets have none.
    positions: Vec<Option<Position>>,
    /// Numbers that nobody has.
    free: Vec<u32>,
    /// Numbers in the order of ids.
    order: Vec<u32>,
    there: Bits,
    /// Each with the devices that are in it. A fleet has a few dozen.
    conditions: Vec<(Condition, Bits)>,
    values: Values,
    /// Bytes of what stands behind the entries.
    heap: usize,
}

#[derive(Debug)]
struct Entry {
    id: DeviceId,
    /// Numbers of its values, in order.
    values: Box<[u32]>,
    /// When its state began.
    since: Timestamp,
    /// The `last_seen` of its record in milliseconds, which takes half the space of an `Option<Timestamp>`.
    last_seen: Option<NonZeroU64>,
}

impl Index {
    /// Takes over what is known of a device from now on.
    pub fn put(&mut self, device: &DeviceId, known: &Known<'_>) {
        let number = match self.place(device.as_str()) {
            Ok(at) => self.order.get(at).copied().unwrap_or_default(),
            Err(at) => self.admit(at, device),
        };
        self.set_condition(number, Some(Condition::of(known.record, known.flapping)));
        if let Some(changed) = self.changed.get_mut(number as usize) {
            *changed = connection_changed(known);
        }
        self.locate(number as usize, known.record.attributes.position());
        let mut values = Vec::with_capacity(2 * FIELDS.len());
        each_value(known, &mut |field, value| {
            values.push(self.values.number(field, value));
        });
        values.sort_unstable();
        values.dedup();
        let Some(Some(entry)) = self.devices.get_mut(number as usize) else {
            return;
        };
        entry.since = known.record.since;
        entry.last_seen = NonZeroU64::new(known.record.last_seen.unwrap_or_default().millis());
        if *entry.values == *values {
            return;
        }
        let before = std::mem::replace(&mut entry.values, values.into());
        self.heap -= size_of_val(&*before);
        self.heap += size_of_val(&*entry.values);
        for value in before.iter().filter(|value| !has(&entry.values, **value)) {
            self.values.remove(*value, number);
        }
        for value in entry.values.iter().filter(|value| !has(&before, **value)) {
            self.values.insert(*value, number);
        }
        self.values.sweep();
    }

    fn locate(&mut self, number: usize, position: Option<Position>) {
        while position.is_some() && self.positions.len() <= number {
            push(&mut self.positions, None);
        }
        if let Some(known) = self.positions.get_mut(number) {
            *known = position;
        }
    }

    /// Forgets a device.
    pub fn remove(&mut self, device: &str) {
        let Ok(at) = self.place(device) else { return };
        let number = self.order.remove(at);
        let entry = self.devices.get_mut(number as usize);
        let Some(gone) = entry.and_then(Option::take) else {
            return;
        };
        self.there.remove(number);
        self.set_condition(number, None);
        self.free.push(number);
        self.heap -= size_of_val(&*gone.values);
        for value in &gone.values {
            self.values.remove(*value, number);
        }
        self.values.sweep();
    }

    /// What it costs, about, without the names of devices: others hold them, too.
    pub fn bytes(&self) -> usize {
        let of_each = size_of::<Option<Entry>>() + size_of::<f64>();
        let numbers = (self.order.capacity() + self.free.capacity()) * size_of::<u32>();
        self.devices.capacity() * of_each
            + numbers
            + self.positions.capacity() * size_of::<Option<Position>>()
            + self.there.heap()
            + self
                .conditions
                .iter()
                .map(|(_, devices)| devices.heap())
                .sum::<usize>()
            + self.heap
            + self.values.heap()
    }

    /// Where a device stands in the order of ids, or would.
    fn place(&self, device: &str) -> Result<usize, usize> {
        // Rows are read in this order.
        if self.order.last().is_none_or(|last| self.id(*last) < device) {
            return Err(self.order.len());
        }
        self.order
            .binary_search_by(|number| self.id(*number).cmp(device))
    }

    /// Gives a number to a new device.
    fn admit(&mut self, at: usize, device: &DeviceId) -> u32 {
        let entry = Some(Entry {
            id: device.clone(),
            values: Box::default(),
            since: Timestamp::default(),
            last_seen: None,
        });
        let number = if let Some(number) = self.free.pop() {
            if let Some(free) = self.devices.get_mut(number as usize) {
                *free = entry;
            }
            number
        } else {
            let number = u32::try_from(self.devices.len()).unwrap_or(u32::MAX);
            push(&mut self.devices, entry);
            push(&mut self.changed, f64::NAN);
            number
        };
        if self.order.len() == self.order.capacity() {
            self.order.reserve_exact(room(self.order.len()));
        }
        self.order.insert(at, number);
        self.there.insert(number);
        number
    }

    fn set_condition(&mut self, number: u32, mut next: Option<Condition>) {
        for (condition, devices) in &mut self.conditions {
            if next.take_if(|next| next == condition).is_some() {
                devices.insert(number);
            } else {
                devices.remove(number);
            }
        }
        self.conditions
            .extend(next.map(|new| (new, Bits::from_iter([number]))));
    }

    fn id(&self, number: u32) -> &str {
        self.device(number).map_or("", DeviceId::as_str)
    }

    fn device(&self, number: u32) -> Option<&DeviceId> {
        let entry = self.devices.get(number as usize)?.as_ref()?;
        Some(&entry.id)
    }
}

/// Tells the values by which a device is found, field by field; `None` for one that is not kept.
fn each_value(known: &Known<'_>, tell: &mut dyn FnMut(Field, Option<Value<'_>>)) {
    for field in FIELDS {
        known.any(&field, &mut |value| {
            tell(field.clone(), Some(value));
            false
        });
    }
    let said = &known.record.attributes;
    for (name, value) in said.facts() {
        tell(Field::Fact(name.into()), Some(Value::Text(value)));
    }
    let tags = said.tags.iter();
    let tags = tags.map(|(name, value)| (Field::Tag(name.as_str().into()), value));
    let free = said.free.iter();
    let free = free.map(|(name, value)| (Field::Attribute(name.as_str().into()), value));
    for (place, (field, value)) in tags.chain(free).enumerate() {
        if place < ENTRIES_MAX {
            tell(field, Some(Value::Text(value)));
        } else if matches!(field, Field::Tag(_)) {
            tell(Field::Tag(Box::default()), None);
        } else {
            tell(Field::Attribute(Box::default()), None);
        }
    }
}

fn connection_changed(known: &Known<'_>) -> f64 {
    let mut changed = f64::NAN;
    known.any(&Field::ConnectionChanged, &mut |value| {
        if let Value::Number(at) = value {
            changed = at;
        }
        false
    });
    changed
}

fn has(values: &[u32], value: u32) -> bool {
    values.binary_search(&value).is_ok()
}

/// Adds to a list that grows by little: of a million devices the half must not be empty.
fn push<T>(list: &mut Vec<T>, value: T) {
    if list.len() == list.capacity() {
        list.reserve_exact(room(list.len()));
    }
    list.push(value);
}

const fn room(length: usize) -> usize {
    16 + length / 8
}
