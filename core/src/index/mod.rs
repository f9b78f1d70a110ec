//! An in-memory inverted index of the devices of one shard.
//!
//! Reading every record is too slow for a fleet. The index maps each distinct value to the numbers
//! of the devices that have it, so a query becomes a few set operations.
//!
//! [`Query::matches`](crate::query::Query::matches) defines the semantics. A [`IndexMatches`]
//! contains exactly the matching devices, except for some [undecided](IndexMatches::tally) ones
//! whose records the caller must check. A device is undecided if a value is too long to index, if
//! it has too many attributes, or if it was flapping at its last change.
//!
//! A device with five attributes costs about 150 bytes, and no device more than a few kilobytes.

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
    device::StatusFlags,
    geo::Position,
    ids::DeviceId,
    query::{Field, FieldValues, QueryableDevice, Relation, Value},
    time::Timestamp,
};
use bits::BitSet;
use find::{MatchSets, ValueFilter};
use values::Values;

pub use find::{IndexMatches, Metrics};
pub use map::{Cluster, DeviceMap, MapView};
pub use sort::{Sort, SortField, SortKey, SortValue};
pub use tally::Tally;

/// Maximum indexed tags and free attributes per device.
const ENTRIES_MAX: usize = 32;
/// Indexed fields with few values per device, besides tags and free attributes.
const FIELDS: [Field; 9] = [
    Field::Type,
    Field::Site,
    Field::Region,
    Field::Group,
    Field::ConfigVersion,
    Field::Revision,
    Field::Customer(Relation::Any),
    Field::Customer(Relation::Owner),
    Field::Customer(Relation::Viewer),
];

/// The device index of a shard. Each device keeps its number until it is removed.
#[derive(Debug, Default)]
pub struct Index {
    devices: Vec<Option<Entry>>,
    /// The time of each device's last connect or disconnect, or NaN.
    changed_at: Vec<f64>,
    /// Ends at the last device with a position, because many fleets have none.
    positions: Vec<Option<Position>>,
    /// Unused device numbers.
    free_numbers: Vec<u32>,
    /// Device numbers sorted by device ID.
    sorted_numbers: Vec<u32>,
    used_numbers: BitSet,
    /// The devices for each combination of status flags. A fleet has a few dozen.
    by_status: Vec<(StatusFlags, BitSet)>,
    values: Values,
    /// Heap bytes owned by the entries.
    heap_bytes: usize,
}

#[derive(Debug)]
struct Entry {
    id: DeviceId,
    /// Sorted value numbers.
    value_numbers: Box<[u32]>,
    /// The time of the last presence change.
    since: Timestamp,
    /// The `last_seen` of its record in milliseconds, which takes half the space of an `Option<Timestamp>`.
    last_seen: Option<NonZeroU64>,
}

impl Index {
    /// Inserts or updates a device.
    pub fn put(&mut self, device: &DeviceId, queryable: &QueryableDevice<'_>) {
        let device_number = match self.search_order(device.as_str()) {
            Ok(index) => self.sorted_numbers.get(index).copied().unwrap_or_default(),
            Err(index) => self.allocate(index, device),
        };

        self.set_status(
            device_number,
            Some(StatusFlags::from_record(
                queryable.record,
                queryable.flapping,
            )),
        );
        if let Some(changed_at) = self.changed_at.get_mut(device_number as usize) {
            *changed_at = connection_changed_at(queryable);
        }
        self.set_position(
            device_number as usize,
            queryable.record.attributes.position(),
        );

        let mut values = Vec::with_capacity(2 * FIELDS.len());
        for_each_value(queryable, &mut |field, value| {
            values.push(self.values.intern(field, value));
        });
        values.sort_unstable();
        values.dedup();

        let Some(Some(entry)) = self.devices.get_mut(device_number as usize) else {
            return;
        };
        entry.since = queryable.record.since;
        entry.last_seen = NonZeroU64::new(queryable.record.last_seen.unwrap_or_default().millis());
        if *entry.value_numbers == *values {
            return;
        }

        let old_values = std::mem::replace(&mut entry.value_numbers, values.into());
        self.heap_bytes -= size_of_val(&*old_values);
        self.heap_bytes += size_of_val(&*entry.value_numbers);
        for value in old_values
            .iter()
            .filter(|value| !has(&entry.value_numbers, **value))
        {
            self.values.remove(*value, device_number);
        }
        for value in entry
            .value_numbers
            .iter()
            .filter(|value| !has(&old_values, **value))
        {
            self.values.insert(*value, device_number);
        }
        self.values.sweep();
    }

    fn set_position(&mut self, device_number: usize, position: Option<Position>) {
        while position.is_some() && self.positions.len() <= device_number {
            push_with_small_growth(&mut self.positions, None);
        }
        if let Some(slot) = self.positions.get_mut(device_number) {
            *slot = position;
        }
    }

    pub fn remove(&mut self, device: &str) {
        let Ok(index) = self.search_order(device) else {
            return;
        };
        let device_number = self.sorted_numbers.remove(index);
        let entry = self.devices.get_mut(device_number as usize);
        let Some(removed) = entry.and_then(Option::take) else {
            return;
        };

        self.used_numbers.remove(device_number);
        self.set_status(device_number, None);
        self.free_numbers.push(device_number);
        self.heap_bytes -= size_of_val(&*removed.value_numbers);
        for value in &removed.value_numbers {
            self.values.remove(*value, device_number);
        }
        self.values.sweep();
    }

    /// Returns a device's type without reading its record.
    pub fn device_type(&self, device: &str) -> Option<&str> {
        let number = *self.sorted_numbers.get(self.search_order(device).ok()?)?;
        let entry = self.devices.get(number as usize)?.as_ref()?;
        self.values
            .find_text(&Field::Type, |value| has(&entry.value_numbers, value))
    }

    /// Estimates the memory use, excluding the device IDs, which are shared.
    pub fn bytes(&self) -> usize {
        let bytes_per_device = size_of::<Option<Entry>>() + size_of::<f64>();
        let number_bytes =
            (self.sorted_numbers.capacity() + self.free_numbers.capacity()) * size_of::<u32>();
        self.devices.capacity() * bytes_per_device
            + number_bytes
            + self.positions.capacity() * size_of::<Option<Position>>()
            + self.used_numbers.heap_bytes()
            + self
                .by_status
                .iter()
                .map(|(_, devices)| devices.heap_bytes())
                .sum::<usize>()
            + self.heap_bytes
            + self.values.heap_bytes()
    }

    /// Binary-searches `order` for a device ID.
    fn search_order(&self, device: &str) -> Result<usize, usize> {
        // Fast path: rows are loaded in ID order.
        if self
            .sorted_numbers
            .last()
            .is_none_or(|last| self.id(*last) < device)
        {
            return Err(self.sorted_numbers.len());
        }
        self.sorted_numbers
            .binary_search_by(|number| self.id(*number).cmp(device))
    }

    /// Assigns a number to a new device.
    fn allocate(&mut self, sort_position: usize, device: &DeviceId) -> u32 {
        let entry = Some(Entry {
            id: device.clone(),
            value_numbers: Box::default(),
            since: Timestamp::default(),
            last_seen: None,
        });

        let device_number = if let Some(device_number) = self.free_numbers.pop() {
            if let Some(slot) = self.devices.get_mut(device_number as usize) {
                *slot = entry;
            }
            device_number
        } else {
            let device_number = u32::try_from(self.devices.len()).unwrap_or(u32::MAX);
            push_with_small_growth(&mut self.devices, entry);
            push_with_small_growth(&mut self.changed_at, f64::NAN);
            device_number
        };

        if self.sorted_numbers.len() == self.sorted_numbers.capacity() {
            self.sorted_numbers
                .reserve_exact(growth_step(self.sorted_numbers.len()));
        }
        self.sorted_numbers.insert(sort_position, device_number);
        self.used_numbers.insert(device_number);
        device_number
    }

    fn set_status(&mut self, device_number: u32, mut new_status: Option<StatusFlags>) {
        for (status, devices) in &mut self.by_status {
            if new_status
                .take_if(|new_status| new_status == status)
                .is_some()
            {
                devices.insert(device_number);
            } else {
                devices.remove(device_number);
            }
        }
        self.by_status
            .extend(new_status.map(|new| (new, BitSet::from_iter([device_number]))));
    }

    fn id(&self, device_number: u32) -> &str {
        self.device(device_number).map_or("", DeviceId::as_str)
    }

    fn device(&self, device_number: u32) -> Option<&DeviceId> {
        let entry = self.devices.get(device_number as usize)?.as_ref()?;
        Some(&entry.id)
    }
}

/// Visits the indexed values of a device. `None` marks a value that is not indexed.
fn for_each_value(device: &QueryableDevice<'_>, visit: &mut dyn FnMut(Field, Option<Value<'_>>)) {
    for field in FIELDS {
        device.any(&field, &mut |value| {
            visit(field.clone(), Some(value));
            false
        });
    }

    let attributes = &device.record.attributes;
    for (name, value) in attributes.derived_fields() {
        visit(Field::Fact(name.into()), Some(Value::Text(value)));
    }

    let tags = attributes.tags.iter();
    let tags = tags.map(|(name, value)| (Field::Tag(name.as_str().into()), value));
    let free_form = attributes.free_form.iter();
    let free_form = free_form.map(|(name, value)| (Field::Attribute(name.as_str().into()), value));
    for (index, (field, value)) in tags.chain(free_form).enumerate() {
        if index < ENTRIES_MAX {
            visit(field, Some(Value::Text(value)));
        } else if matches!(field, Field::Tag(_)) {
            visit(Field::Tag(Box::default()), None);
        } else {
            visit(Field::Attribute(Box::default()), None);
        }
    }
}

fn connection_changed_at(device: &QueryableDevice<'_>) -> f64 {
    let mut changed_at = f64::NAN;
    device.any(&Field::ConnectionChanged, &mut |value| {
        if let Value::Number(millis) = value {
            changed_at = millis;
        }
        false
    });
    changed_at
}

fn has(values: &[u32], value: u32) -> bool {
    values.binary_search(&value).is_ok()
}

/// Pushes with a small growth factor. Doubling could waste half the space for a million devices.
fn push_with_small_growth<T>(list: &mut Vec<T>, value: T) {
    if list.len() == list.capacity() {
        list.reserve_exact(growth_step(list.len()));
    }
    list.push(value);
}

const fn growth_step(length: usize) -> usize {
    16 + length / 8
}
