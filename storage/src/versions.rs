//! Shadow versions after a restore or a repair. Devices remember the versions of lost writes, and
//! ignore a document that reuses one.

use std::time::Duration;

use umbel_core::{shadow::StoredShadow, time::Timestamp};

use crate::{
    Table, Write,
    codec::CodecError,
    record::{self, DEFAULT_SHADOW_TOMBSTONE_KEY},
};

/// The minimum number of versions to skip. Covers bursts and clocks that are off by hours.
const SKIPPED_MIN: u64 = 1_000_000;
/// Additional versions per second that the old cluster may have kept running. Few shadows sustain
/// this rate.
const SKIPPED_PER_SECOND: u64 = 10;
/// The AWS SDKs for C++ and Java store a version in 31 bits, so one restore skips at most half of
/// that range.
pub const SKIPPED_MAX: u64 = 1_000_000_000;

/// Returns how many versions to skip if the lost nodes may have kept running for `elapsed`.
pub fn versions_to_skip(elapsed: Duration) -> u64 {
    let versions_for_elapsed = elapsed.as_secs().saturating_mul(SKIPPED_PER_SECOND);
    versions_for_elapsed
        .saturating_add(SKIPPED_MIN)
        .min(SKIPPED_MAX)
}

/// Returns the write that raises the version in a shadow's row.
pub fn raise_shadow(key: &[u8], row: &[u8], skipped_versions: u64) -> Result<Write, CodecError> {
    let mut shadow = record::decode_shadow(row)?;
    shadow.version = shadow.version.saturating_add(skipped_versions);
    Ok(Write::put(
        Table::Shadow,
        key,
        record::encode_shadow(&shadow)?,
    ))
}

/// Returns the version above which new shadows start. `row` has the key [`DEFAULT_SHADOW_TOMBSTONE_KEY`].
fn version_floor(row: Option<&[u8]>) -> Result<u64, CodecError> {
    row.map_or(Ok(0), |row| Ok(record::decode_shadow(row)?.version))
}

/// Returns the write that raises the version above which new shadows start.
pub fn raise_floor(row: Option<&[u8]>, skipped_versions: u64) -> Result<Write, CodecError> {
    let tombstone = StoredShadow {
        version: version_floor(row)?.saturating_add(skipped_versions),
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
    } else if table == Table::Shadow && key != DEFAULT_SHADOW_TOMBSTONE_KEY {
        record::decode_shadow(row)?.updated_at
    } else {
        Timestamp::default()
    })
}
