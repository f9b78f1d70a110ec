//! The version floor of a restore, a recovery or a repair. Clients remember the versions of lost
//! writes, so all counters continue above the floor.
//!
//! The floor depends only on the time, because no state survives from one restore to the next.

use umbel_core::{shadow::StoredShadow, time::Timestamp};

use crate::{
    Table, Write,
    codec::CodecError,
    record::{self, DEFAULT_SHADOW_TOMBSTONE_KEY},
};

/// The floor starts to rise on 2026-01-01.
const START: Timestamp = Timestamp::from_millis(1_767_225_600_000);
const FLOOR_MIN: u64 = 1_000_000;
/// The total rise, which the floor approaches but never reaches. The AWS SDKs for C++ and Java store
/// a shadow version in 31 bits.
const RISE_MAX: u64 = 2_000_000_000;
/// The floor is a hyperbola that initially rises by one per tick.
const TICK_MILLIS: u64 = 100;
/// Covers a burst of writes to a counter that is already near the floor. A larger step would take
/// the floor of a later restore longer to overtake.
const INCREASE_MIN: u64 = 1_000;

/// A value above every counter that a client can have seen until a given time.
#[derive(Clone, Copy, Debug)]
pub struct VersionFloor {
    value: u64,
    /// The part of a version above `base` is added to the floor, up to this limit.
    offset_max: u64,
    base: u64,
}

impl VersionFloor {
    pub fn at(now: Timestamp) -> Self {
        let ticks = now.millis().saturating_sub(START.millis()) / TICK_MILLIS;
        let remaining_rise = RISE_MAX * RISE_MAX / (RISE_MAX + ticks);
        Self {
            value: FLOOR_MIN + RISE_MAX - remaining_rise,
            offset_max: 0,
            base: 0,
        }
    }

    /// Adds each version to the floor instead of replacing it. The versions then keep their
    /// differences, but the floor of a later restore needs longer to overtake them.
    #[must_use]
    pub const fn preserving_differences(mut self) -> Self {
        self.offset_max = FLOOR_MIN;
        self
    }

    /// Preserves only the differences above the floor of an earlier restore.
    #[must_use]
    pub const fn replacing(mut self, old_floor: u64) -> Self {
        self.base = old_floor;
        self
    }

    pub const fn value(self) -> u64 {
        self.value
    }

    /// Returns the value from which a counter continues.
    pub fn raise(self, version: u64) -> u64 {
        let floor = self.value + version.saturating_sub(self.base).min(self.offset_max);
        floor.max(version.saturating_add(INCREASE_MIN))
    }

    /// Returns the write that raises the version in a shadow's row.
    pub fn raise_shadow(self, key: &[u8], row: &[u8]) -> Result<Write, CodecError> {
        let mut shadow = record::decode_shadow(row)?;
        shadow.version = self.raise(shadow.version);
        let row = record::encode_shadow(&shadow)?;
        Ok(Write::put(Table::Shadow, key, row))
    }
}

/// Returns a shard's floor, or 0 if it has none. `row` has the key [`DEFAULT_SHADOW_TOMBSTONE_KEY`].
pub fn decode_floor(row: Option<&[u8]>) -> Result<u64, CodecError> {
    row.map_or(Ok(0), |row| Ok(record::decode_shadow(row)?.version))
}

/// Returns the write that stores a shard's floor.
pub fn put_floor(version: u64) -> Result<Write, CodecError> {
    let tombstone = StoredShadow {
        version,
        updated_at: Timestamp::from_millis(u64::MAX),
        ..StoredShadow::default()
    };
    Ok(Write::put(
        Table::Shadow,
        DEFAULT_SHADOW_TOMBSTONE_KEY,
        record::encode_shadow(&tombstone)?,
    ))
}

/// Returns the time of the last change in a row of a device or a shadow, and zero for other rows.
pub fn changed_at(table: Table, key: &[u8], row: &[u8]) -> Result<Timestamp, CodecError> {
    Ok(if table == Table::Device {
        record::decode_device(row)?.since
    } else if table == Table::Connection {
        record::ConnectionRow::decode(row)?.record.since
    } else if table == Table::Shadow && key != DEFAULT_SHADOW_TOMBSTONE_KEY {
        record::decode_shadow(row)?.updated_at
    } else {
        Timestamp::default()
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const MINUTE: Duration = Duration::from_mins(1);
    const YEAR: Duration = Duration::from_hours(365 * 24 + 6);

    #[test]
    fn the_floor_rises_at_the_documented_rates_and_fits_31_bits() {
        for (years, per_minute) in [(2, 340), (10, 90), (20, 30), (100, 2)] {
            let now = START + years * YEAR;
            let rise = VersionFloor::at(now + MINUTE).value() - VersionFloor::at(now).value();
            assert!(rise >= per_minute, "{rise} after {years} years");
        }

        let last = VersionFloor::at(Timestamp::from_millis(u64::MAX)).preserving_differences();
        assert!(last.raise(last.value()) + 100_000_000 < 1 << 31);
    }

    #[test]
    fn a_later_restore_gives_a_higher_version_for_any_order_of_backups() {
        let first = VersionFloor::at(START + YEAR);
        let second = VersionFloor::at(START + YEAR + MINUTE);
        for (one, other) in [(1, 5_000_000), (5_000_000, 1), (7, 7)] {
            assert!(second.raise(other) > first.raise(one) + 300);
        }
    }

    #[test]
    fn a_clock_that_is_behind_lowers_no_version() {
        let version = VersionFloor::at(START + YEAR).value();
        assert!(VersionFloor::at(Timestamp::default()).raise(version) > version);
    }
}
