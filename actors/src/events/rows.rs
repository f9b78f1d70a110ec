//! Row layout of device events. Each event is one row, keyed by its number. All other rows are
//! indexes or counters.
//!
//! | key | value |
//! | --- | --- |
//! | `e` number | the event |
//! | `n` device, id | its number |
//! | `a` device, number · `c` revision | arrival index · its number, in change order |
//! | `t` · `d` device · `i` id · `p` person · `k` kind, each with a position | indexes, newest first |
//! | `l` · `s` · `o` device · `h` device, hour | last assigned number · event count per shard · per device · per hour |
//! | `u` device | bytes counted toward its quotas, since release 0.3 |
//! | `x` device | the device was deleted, and its events must be purged |
//! | `z` hour, device, id | deletion time of an event about a person |
//! | media: `h` file · `g` place, file | number of the referencing event · marker until the file is deleted |

use std::collections::{BTreeMap, BTreeSet};

use serde::{Serialize, de::DeserializeOwned};
use umbel_core::{
    device::RecordWrite,
    events::{Event, FileId, MediaFile, MediaLocation, Position, Usage},
    ids::{ClientId, DeviceId, EventId, NodeId},
    time::Timestamp,
};
use umbel_storage::{
    codec,
    table::{Table, Write},
};

use crate::{model::Refused, records::Rows};

pub(super) const FORMAT: u8 = 1;
pub(super) const HOUR_MILLIS: u64 = 3_600_000;

pub(super) const EVENT: u8 = b'e';
const NAMED: u8 = b'n';
pub(super) const ARRIVAL: u8 = b'a';
pub(super) const CHANGE: u8 = b'c';
pub(super) const BY_TIME: u8 = b't';
pub(super) const BY_DEVICE: u8 = b'd';
pub(super) const BY_ID: u8 = b'i';
pub(super) const BY_PERSON: u8 = b'p';
pub(super) const BY_KIND: u8 = b'k';
pub(super) const LAST: u8 = b'l';
pub(super) const SHARD_COUNT: u8 = b's';
pub(super) const DEVICE_COUNT: u8 = b'o';
pub(super) const HOUR_COUNT: u8 = b'h';
const USAGE: u8 = b'u';
pub(super) const PURGE: u8 = b'x';
pub(super) const DELETED: u8 = b'z';
pub(crate) const HELD: u8 = b'h';
pub(super) const GARBAGE: u8 = b'g';

/// Builds a key or key prefix. Names never contain a 0 byte.
pub(crate) fn key(kind: u8, name: impl AsRef<str>, suffix: &[u8]) -> Vec<u8> {
    [&[kind], name.as_ref().as_bytes(), &[0], suffix].concat()
}

pub(crate) fn numbered_key(kind: u8, number: u64) -> Vec<u8> {
    [&[kind][..], &number.to_be_bytes()].concat()
}

/// Parses the number at the end of a key.
pub(super) fn parse_number(key: &[u8]) -> Result<u64, Refused> {
    let suffix = key.last_chunk().ok_or(Refused::Unreadable)?;
    Ok(u64::from_be_bytes(*suffix))
}

/// Parses the file ID at the end of a key.
pub(super) fn parse_file_id(key: &[u8]) -> Result<FileId, Refused> {
    let suffix = key.last_chunk::<16>();
    let file = suffix.and_then(|suffix| FileId::from_bytes(suffix));
    file.ok_or(Refused::Unreadable)
}

pub(crate) fn file_reference_key(file: FileId) -> Vec<u8> {
    [&[HELD][..], &file.to_bytes()].concat()
}

pub(super) fn garbage_prefix(location: MediaLocation) -> Vec<u8> {
    let node = match location {
        MediaLocation::Node(NodeId(node)) => node,
        MediaLocation::Bucket => u64::MAX,
    };
    numbered_key(GARBAGE, node)
}

pub(super) fn garbage_key(file: MediaFile) -> Vec<u8> {
    [garbage_prefix(file.location), file.id.to_bytes().to_vec()].concat()
}

/// Returns the purge marker for a commit that deletes a device with events. The events may not fit
/// into that commit.
pub(crate) fn purge_marker(
    rows: Rows<'_>,
    client: &ClientId,
    writes: &[RecordWrite],
) -> Result<Option<Write>, Refused> {
    let is_removal = |write: &RecordWrite| matches!(write, RecordWrite::RemoveRecord);
    if !writes.iter().any(is_removal) {
        return Ok(None);
    }
    let count = rows.get(Table::Event, &key(DEVICE_COUNT, client, &[]))?;
    Ok(count.map(|_| Write::put(Table::Event, key(PURGE, client, &[]), Vec::new())))
}

/// The valueless index keys of an event.
fn index_keys(event: &Event) -> BTreeSet<Vec<u8>> {
    let fields = &event.merged;
    let position = Position::from_event(event).key();
    let mut keys = BTreeSet::from([
        key(ARRIVAL, &event.device, &event.number.to_be_bytes()),
        key(BY_TIME, "", &position),
        key(BY_DEVICE, &event.device, &position),
        key(BY_ID, &fields.id, &position),
    ]);
    keys.extend(fields.person.iter().map(|id| key(BY_PERSON, id, &position)));
    keys.extend(fields.kind.iter().map(|kind| key(BY_KIND, kind, &position)));
    keys
}

pub(super) fn hour_count_key(device: &DeviceId, time: Timestamp) -> Vec<u8> {
    let hour = time.millis() / HOUR_MILLIS;
    key(HOUR_COUNT, device, &hour.to_be_bytes())
}

/// Pending writes, overlaid on a shard's rows.
pub(crate) struct Batch<'a> {
    pub(crate) rows: Rows<'a>,
    changes: BTreeMap<(Table, Vec<u8>), Option<Vec<u8>>>,
    bytes: usize,
}

impl<'a> Batch<'a> {
    /// A log entry is limited to 1 MB, and one more event adds at most a fifth of that.
    const BYTES_MAX: usize = 512 << 10;

    pub(crate) fn new(rows: Rows<'a>) -> Self {
        Self {
            rows,
            changes: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// Returns `true` if the batch must be committed before adding more.
    pub(crate) const fn is_full(&self) -> bool {
        self.bytes >= Self::BYTES_MAX
    }

    /// Takes the pending writes and resets the batch.
    pub(crate) fn take(&mut self) -> Vec<Write> {
        self.bytes = 0;
        let changes = std::mem::take(&mut self.changes).into_iter();
        let writes = changes.map(|((table, key), value)| match value {
            Some(value) => Write::put(table, key, value),
            None => Write::delete(table, key),
        });
        writes.collect()
    }

    pub(crate) fn contains(&self, table: Table, key: Vec<u8>) -> Result<bool, Refused> {
        Ok(self.get_raw(table, key)?.is_some())
    }

    fn get_raw(&self, table: Table, key: Vec<u8>) -> Result<Option<Vec<u8>>, Refused> {
        let row_key = (table, key);
        match self.changes.get(&row_key) {
            Some(changed) => Ok(changed.clone()),
            None => self.rows.get(table, &row_key.1),
        }
    }

    pub(crate) fn decode<T: DeserializeOwned>(&self, value: &[u8]) -> Result<T, Refused> {
        codec::decode(FORMAT, value).map_err(|error| self.rows.unreadable(&error))
    }

    fn get<T: DeserializeOwned>(&self, key: Vec<u8>) -> Result<Option<T>, Refused> {
        let value = self.get_raw(Table::Event, key)?;
        value.map(|value| self.decode(&value)).transpose()
    }

    pub(crate) fn count(&self, key: Vec<u8>) -> Result<u64, Refused> {
        Ok(self.get(key)?.unwrap_or_default())
    }

    pub(crate) fn event(&self, number: u64) -> Result<Option<Event>, Refused> {
        self.get(numbered_key(EVENT, number))
    }

    pub(crate) fn event_by_id(
        &self,
        device: &DeviceId,
        id: &EventId,
    ) -> Result<Option<Event>, Refused> {
        let number = self.get(key(NAMED, device, id.as_str().as_bytes()))?;
        number.map_or(Ok(None), |number| self.event(number))
    }

    /// Returns `true` if the device was deleted and its events await purging.
    pub(super) fn is_purged(&self, device: &DeviceId) -> Result<bool, Refused> {
        self.contains(Table::Event, key(PURGE, device, &[]))
    }

    /// Writes a tombstone that lasts at least an hour.
    pub(super) fn put_tombstone(&mut self, event: &Event, now: Timestamp) -> Result<(), Refused> {
        let key = deleted(now.millis() / HOUR_MILLIS, &event.device, &event.merged.id);
        self.put(Table::Event, key, &now)
    }

    /// The event's deletion time, if its tombstone still exists.
    pub(super) fn deleted_at(
        &self,
        device: &DeviceId,
        id: &EventId,
        now: Timestamp,
    ) -> Result<Option<Timestamp>, Refused> {
        let hour = now.millis() / HOUR_MILLIS;
        let this_hour: Option<Timestamp> = self.get(deleted(hour, device, id))?;
        let previous_hour = self.get(deleted(hour.saturating_sub(1), device, id))?;
        Ok(this_hour.or(previous_hour))
    }

    fn set(&mut self, table: Table, key: Vec<u8>, value: Option<Vec<u8>>) {
        self.bytes += key.len() + value.as_ref().map_or(0, Vec::len) + 16;
        self.changes.insert((table, key), value);
    }

    pub(crate) fn delete(&mut self, table: Table, key: Vec<u8>) {
        self.set(table, key, None);
    }

    fn put(&mut self, table: Table, key: Vec<u8>, value: &impl Serialize) -> Result<(), Refused> {
        let value = codec::encode(FORMAT, value).map_err(|_large| Refused::TooLarge)?;
        self.set(table, key, Some(value));
        Ok(())
    }

    fn add_to_count(&mut self, key: Vec<u8>, delta: i64) -> Result<(), Refused> {
        let count = self.count(key.clone())?.saturating_add_signed(delta);
        if count > 0 {
            return self.put(Table::Event, key, &count);
        }
        self.delete(Table::Event, key);
        Ok(())
    }

    /// The usage of a device; `None` before its first event under release 0.3.
    pub(super) fn usage(&self, device: &DeviceId) -> Result<Option<Usage>, Refused> {
        self.get(key(USAGE, device, &[]))
    }

    pub(super) fn put_usage(&mut self, device: &DeviceId, usage: Usage) -> Result<(), Refused> {
        self.put(Table::Event, key(USAGE, device, &[]), &usage)
    }

    /// Inserts, replaces or deletes an event, and updates its indexes and counters.
    pub(crate) fn replace(
        &mut self,
        before: Option<&Event>,
        after: Option<&Event>,
    ) -> Result<(), Refused> {
        self.replace_rows(before, after)?;

        let Some(Event { device, .. }) = before.or(after) else {
            return Ok(());
        };
        let Some(usage) = self.usage(device)? else {
            return Ok(());
        };

        if self.count(key(DEVICE_COUNT, device, &[]))? > 0 {
            return self.put_usage(device, usage.replacing(before, after));
        }
        self.delete(Table::Event, key(USAGE, device, &[]));
        Ok(())
    }

    fn replace_rows(
        &mut self,
        before: Option<&Event>,
        after: Option<&Event>,
    ) -> Result<(), Refused> {
        let [old, new] = [before, after].map(|event| event.map_or_default(index_keys));
        for key in old.difference(&new) {
            self.delete(Table::Event, key.clone());
        }
        for key in new.difference(&old) {
            self.set(Table::Event, key.clone(), Some(Vec::new()));
        }

        let [old, new] = [before, after].map(|event| event.map_or_default(Event::files));
        for file in old.difference(&new) {
            self.delete(Table::Media, file_reference_key(file.id));
            self.set(Table::Media, garbage_key(*file), Some(Vec::new()));
        }

        if let Some(event) = before {
            self.delete(Table::Event, numbered_key(EVENT, event.number));
            self.delete(Table::Event, numbered_key(CHANGE, event.revision));
            self.delete(Table::Event, event_id_key(event));
            self.update_counts(event, -1)?;
        }

        let Some(event) = after else { return Ok(()) };
        for file in new.difference(&old) {
            self.put(Table::Media, file_reference_key(file.id), &event.number)?;
        }
        self.put(Table::Event, numbered_key(EVENT, event.number), event)?;
        self.put(
            Table::Event,
            numbered_key(CHANGE, event.revision),
            &event.number,
        )?;
        self.put(Table::Event, event_id_key(event), &event.number)?;

        let last_revision = self.count(vec![LAST])?.max(event.revision);
        self.put(Table::Event, vec![LAST], &last_revision)?;
        self.update_counts(event, 1)
    }

    fn update_counts(&mut self, event: &Event, delta: i64) -> Result<(), Refused> {
        self.add_to_count(vec![SHARD_COUNT], delta)?;
        self.add_to_count(key(DEVICE_COUNT, &event.device, &[]), delta)?;
        self.add_to_count(hour_count_key(&event.device, event.time()), delta)
    }
}

fn deleted(hour: u64, device: &DeviceId, id: &EventId) -> Vec<u8> {
    [
        numbered_key(DELETED, hour),
        key(NAMED, device, id.as_str().as_bytes()),
    ]
    .concat()
}

fn event_id_key(event: &Event) -> Vec<u8> {
    key(NAMED, &event.device, event.merged.id.as_str().as_bytes())
}
