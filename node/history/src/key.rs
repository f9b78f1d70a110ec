//! Row IDs. They are computed from the device name and the time, so files need no device index.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) const MINUTE: u64 = 60_000;
pub(crate) const HOUR: u64 = 60 * MINUTE;
pub(crate) const DAY: u64 = 24 * HOUR;

/// Number of device groups. They are flushed in sequence, one minute apart.
pub(crate) const SLOTS: usize = 30;
/// Period in which each slot is flushed once.
pub(crate) const WINDOW: u64 = SLOTS as u64 * MINUTE;
pub(crate) const WINDOWS_PER_DAY: u64 = DAY / WINDOW;

const KEY_BITS: u32 = 36;
/// Differs from the shard hash seed, so that the devices of one node spread over all slots.
const SEED: u64 = 0x6869_7374_6f72_7931;

/// Bits of a chunk's id below the key: [`LATE`] and a sequence number.
const CHUNK_BITS: u32 = 21;
/// Marks a chunk with times far from its window. It is found through the index of late chunks.
pub(crate) const LATE: i64 = 1 << (CHUNK_BITS - 1);

/// Bits of an hourly row's ID that distinguish devices with the same key.
const COLLISION_BITS: u32 = 6;
/// Bits of an hourly row's ID that identify its source day file.
const SOURCE_BITS: u32 = 16;

/// A hash of a device name. Hashes can collide, so each row also stores the name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key(u64);

impl Key {
    pub(crate) fn for_device(device: &str) -> Self {
        Self(xxh3_64_with_seed(device.as_bytes(), SEED) >> (64 - KEY_BITS))
    }

    /// Returns the flush slot. Slots follow key order, so the rows of a window are written in ID
    /// order.
    pub(crate) const fn slot(self) -> usize {
        ((self.0 * SLOTS as u64) >> KEY_BITS) as usize
    }

    pub(crate) const fn number(self) -> i64 {
        self.0.cast_signed()
    }

    /// Returns the first chunk ID of this key in a window of a day.
    pub(crate) const fn chunk_id(self, window: u64) -> i64 {
        ((((window % WINDOWS_PER_DAY) << KEY_BITS) | self.0) << CHUNK_BITS).cast_signed()
    }

    /// Builds an hourly row ID from the day of the month, the source day file and the collision
    /// index `collision`.
    pub(crate) const fn hourly_id(self, day_of_month: u64, source: u64, collision: u64) -> i64 {
        let prefix = (day_of_month << KEY_BITS) | self.0;
        let row = (prefix << SOURCE_BITS) | (source % (1 << SOURCE_BITS));
        ((row << COLLISION_BITS) | (collision % (1 << COLLISION_BITS))).cast_signed()
    }

    /// Returns the inclusive ID range of this key's hourly rows for a day.
    pub(crate) const fn hourly_ids(self, day_of_month: u64) -> (i64, i64) {
        (
            self.hourly_id(day_of_month, 0, 0),
            self.hourly_id(day_of_month, u64::MAX, u64::MAX),
        )
    }
}

/// Returns the inclusive ID range of all hourly rows for a day.
pub(crate) const fn hourly_ids_of_day(day_of_month: u64) -> (i64, i64) {
    let (first, _) = Key(KeyRange::ALL.first).hourly_ids(day_of_month);
    let (_, last) = Key(KeyRange::ALL.last).hourly_ids(day_of_month);
    (first, last)
}

/// Returns the window of the day that contains a chunk.
pub(crate) const fn window_of(chunk_id: i64) -> u64 {
    chunk_id.cast_unsigned() >> (KEY_BITS + CHUNK_BITS)
}

/// A subset of devices, selected by a range of name hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    first: u64,
    last: u64,
}

impl KeyRange {
    /// Every device.
    pub const ALL: Self = Self {
        first: 0,
        last: (1 << KEY_BITS) - 1,
    };

    pub(crate) const fn single(key: Key) -> Self {
        Self {
            first: key.0,
            last: key.0,
        }
    }

    /// Returns range `index` of `count` equal ranges.
    pub(crate) const fn share(index: u64, count: u64) -> Self {
        Self {
            first: (index << KEY_BITS) / count,
            last: ((index + 1) << KEY_BITS) / count - 1,
        }
    }

    /// Splits the range in half. Returns `None` for a single key.
    pub fn split_in_half(self) -> Option<[Self; 2]> {
        let last = self.first.midpoint(self.last);
        let first = last.checked_add(1).filter(|_| self.first < self.last)?;
        Some([Self { last, ..self }, Self { first, ..self }])
    }

    pub(crate) const fn contains(self, key: Key) -> bool {
        self.first <= key.0 && key.0 <= self.last
    }

    /// Returns the first and last key as SQLite integers.
    pub(crate) const fn sql_bounds(self) -> (i64, i64) {
        (self.first.cast_signed(), self.last.cast_signed())
    }

    /// Returns the inclusive range of chunk IDs in a window.
    pub(crate) const fn chunk_ids(self, window: u64) -> (i64, i64) {
        let last = Key(self.last).chunk_id(window) | ((1 << CHUNK_BITS) - 1);
        (Key(self.first).chunk_id(window), last)
    }
}

/// Returns the next flush time of a slot after `now`.
pub(crate) const fn next_flush_time(slot: usize, now: u64) -> u64 {
    let flush_time = now - now % WINDOW + slot as u64 * MINUTE;
    if flush_time > now {
        flush_time
    } else {
        flush_time + WINDOW
    }
}

/// Returns the half-open time range that a chunk of this window may cover without being late. Its
/// records arrive in the half hour before its flush. The margin allows for delays and clock skew.
pub(crate) const fn on_time_range(window: u64) -> (u64, u64) {
    let start = window * WINDOW;
    (
        start.saturating_sub(WINDOW + 10 * MINUTE),
        start + WINDOW + 5 * MINUTE,
    )
}
