//! Where a row lies. Keys are computed from the device's name and the time, so no file needs an index of devices.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) const MINUTE: u64 = 60_000;
pub(crate) const HOUR: u64 = 60 * MINUTE;
pub(crate) const DAY: u64 = 24 * HOUR;

/// Groups of devices that are flushed one after the other, a minute apart.
pub(crate) const SLOTS: usize = 30;
/// The time in which each slot has its turn once.
pub(crate) const WINDOW: u64 = SLOTS as u64 * MINUTE;
pub(crate) const WINDOWS_PER_DAY: u64 = DAY / WINDOW;

const KEY_BITS: u32 = 36;
/// Not that of shards: the devices of one node have to spread over all slots.
const SEED: u64 = 0x6869_7374_6f72_7931;

/// Bits of a chunk's id below the key: [`LATE`] and a sequence number.
const CHUNK_BITS: u32 = 21;
/// Marks a chunk with times far from its window. It is found through the index of late chunks.
pub(crate) const LATE: i64 = 1 << (CHUNK_BITS - 1);

/// Bits of an hourly row's id that tell apart devices of the same key.
const TWIN_BITS: u32 = 6;
/// Bits for the day file that it was made of.
const SOURCE_BITS: u32 = 16;

/// A hash of a device's name. Two devices may have the same, so each row also holds the name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key(u64);

impl Key {
    pub(crate) fn of(device: &str) -> Self {
        Self(xxh3_64_with_seed(device.as_bytes(), SEED) >> (64 - KEY_BITS))
    }

    /// Slots are in the order of keys, so that the rows of a window are written in the order of their ids.
    pub(crate) const fn slot(self) -> usize {
        ((self.0 * SLOTS as u64) >> KEY_BITS) as usize
    }

    pub(crate) const fn number(self) -> i64 {
        self.0.cast_signed()
    }

    /// The first id of its chunks in a window of a day.
    pub(crate) const fn chunk_id(self, window: u64) -> i64 {
        ((((window % WINDOWS_PER_DAY) << KEY_BITS) | self.0) << CHUNK_BITS).cast_signed()
    }

    /// The id of an hourly row: of which day of the month, from which day file, and of which device with this key.
    pub(crate) const fn hourly_id(self, day_of_month: u64, source: u64, twin: u64) -> i64 {
        let place = (day_of_month << KEY_BITS) | self.0;
        let row = (place << SOURCE_BITS) | (source % (1 << SOURCE_BITS));
        ((row << TWIN_BITS) | (twin % (1 << TWIN_BITS))).cast_signed()
    }

    /// The first and the last id of its hourly rows of a day.
    pub(crate) const fn hourly_ids(self, day_of_month: u64) -> (i64, i64) {
        (
            self.hourly_id(day_of_month, 0, 0),
            self.hourly_id(day_of_month, u64::MAX, u64::MAX),
        )
    }
}

/// The window of the day that a chunk lies in.
pub(crate) const fn window_of(chunk_id: i64) -> u64 {
    chunk_id.cast_unsigned() >> (KEY_BITS + CHUNK_BITS)
}

/// A share of all devices, chosen by the hash of their names.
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

    pub(crate) const fn only(key: Key) -> Self {
        Self {
            first: key.0,
            last: key.0,
        }
    }

    /// One of `count` equal shares.
    pub(crate) const fn share(index: u64, count: u64) -> Self {
        Self {
            first: (index << KEY_BITS) / count,
            last: ((index + 1) << KEY_BITS) / count - 1,
        }
    }

    /// Its two halves, if it has more than one key.
    pub fn halves(self) -> Option<[Self; 2]> {
        let last = self.first.midpoint(self.last);
        let first = last.checked_add(1).filter(|_| self.first < self.last)?;
        Some([Self { last, ..self }, Self { first, ..self }])
    }

    pub(crate) const fn has(self, key: Key) -> bool {
        self.first <= key.0 && key.0 <= self.last
    }

    /// Its first and last key, as SQLite has them.
    pub(crate) const fn numbers(self) -> (i64, i64) {
        (self.first.cast_signed(), self.last.cast_signed())
    }

    /// The first and the last id of its chunks in a window.
    pub(crate) const fn chunk_ids(self, window: u64) -> (i64, i64) {
        let last = Key(self.last).chunk_id(window) | ((1 << CHUNK_BITS) - 1);
        (Key(self.first).chunk_id(window), last)
    }
}

/// When a slot has its next turn after `now`.
pub(crate) const fn next_turn(slot: usize, now: u64) -> u64 {
    let turn = now - now % WINDOW + slot as u64 * MINUTE;
    if turn > now { turn } else { turn + WINDOW }
}

/// The times, the end not included, that a chunk of this window may hold without being late. Its records came in the half hour
/// before its turn; the rest is room for delays and for clocks that differ a little.
pub(crate) const fn usual_times(window: u64) -> (u64, u64) {
    let start = window * WINDOW;
    (
        start.saturating_sub(WINDOW + 10 * MINUTE),
        start + WINDOW + 5 * MINUTE,
    )
}
