//! The row that records, in a device's own shard, that the shard has applied an erasure.
//!
//! A marker makes a repeated clear a no-op, and hides the device's records in the change log. It
//! remains until the erasure is purged and the change log has no record from before the cutoff.
//!
//! Markers are also the source for a [rebuild](super::rebuild) of the log. A marker outside the device's
//! own shard has only that purpose.

use serde::{Deserialize, Serialize};
use umbel_core::{ids::DeviceId, streams::Erasure, time::Timestamp};
use umbel_storage::{Table, Write, codec};

use super::owner;
use crate::{model::Refused, records::Rows, shard::Shard};

/// Format of a row.
const FORMAT: u8 = 1;
/// The key in [`Table::Erasure`] is this prefix and the device ID.
pub(crate) const PREFIX: &[u8] = b"d";
const PAGE: usize = 512;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Marker {
    pub(crate) cutoff: Timestamp,
    /// The position in the erasure log.
    pub(crate) number: u64,
    pub(crate) cleared_at: Timestamp,
}

impl Marker {
    pub(crate) fn get(rows: Rows<'_>, device: &str) -> Result<Option<Self>, Refused> {
        let row = rows.get(Table::Erasure, &key(device))?;
        row.map(|row| Self::decode(rows, &row)).transpose()
    }

    pub(crate) fn decode(rows: Rows<'_>, row: &[u8]) -> Result<Self, Refused> {
        codec::decode(FORMAT, row).map_err(|error| rows.unreadable(&error))
    }

    pub(super) fn put(self, device: &str) -> Result<Write, Refused> {
        let row = codec::encode(FORMAT, &self).map_err(|_too_large| Refused::TooLarge)?;
        Ok(Write::put(Table::Erasure, key(device), row))
    }
}

/// Returns whether the shard has a marker.
pub(crate) fn any(rows: Rows<'_>) -> Result<bool, Refused> {
    Ok(!rows.scan(Table::Erasure, PREFIX, None, 1)?.is_empty())
}

/// Returns a page of the shard's markers, ordered by device.
pub(super) fn list(rows: Rows<'_>, after: Option<&DeviceId>) -> Result<Vec<Erasure>, Refused> {
    let after = after.map(|device| key(device.as_str()));
    let mut erasures = Vec::new();
    for (key, row) in rows.scan(Table::Erasure, PREFIX, after.as_deref(), owner::PAGE)? {
        let marker = Marker::decode(rows, &row)?;
        erasures.push(Erasure {
            number: marker.number,
            device: DeviceId::parse(device_of(&key)).map_err(|error| rows.unreadable(&error))?,
            cutoff: marker.cutoff,
        });
    }
    Ok(erasures)
}

/// Stores markers for devices of other shards.
pub(super) async fn store_foreign(shard: &Shard, erasures: Vec<Erasure>) -> Result<(), Refused> {
    let mut guard = shard.erasures.lock(shard).await?;
    let mut writes = Vec::new();
    for erasure in erasures {
        let stored = Marker::get(shard.rows(), erasure.device.as_str())?;
        if stored.is_none_or(|marker| marker.number < erasure.number) {
            let marker = Marker {
                cutoff: erasure.cutoff,
                number: erasure.number,
                cleared_at: Timestamp::default(),
            };
            writes.push(marker.put(erasure.device.as_str())?);
        }
    }
    guard.commit(writes).await
}

/// Checks the next page of markers, and deletes the purged ones with a cutoff before `oldest_change_at`.
pub(crate) async fn expire(shard: &Shard, oldest_change_at: Timestamp) -> Result<(), Refused> {
    let purged_position = shard.common.erasures.read().progress().purged;
    let mut guard = shard.erasures.lock(shard).await?;
    let after = guard.cache().take();
    let page = shard
        .rows()
        .scan(Table::Erasure, PREFIX, after.as_deref(), PAGE)?;
    *guard.cache() = page.get(PAGE - 1).map(|(key, _)| key.clone());

    let mut writes = Vec::new();
    for (key, row) in page {
        let marker = Marker::decode(shard.rows(), &row)?;
        // A rebuild of the log gives the erasure a later position.
        let log = shard.common.erasures.read();
        let position = log
            .latest(device_of(&key))
            .map_or(0, |erasure| erasure.number);
        if marker.number.max(position) <= purged_position && marker.cutoff < oldest_change_at {
            writes.push(Write::delete(Table::Erasure, key));
        }
    }
    guard.commit(writes).await
}

fn device_of(key: &[u8]) -> &str {
    str::from_utf8(key.strip_prefix(PREFIX).unwrap_or_default()).unwrap_or_default()
}

fn key(device: &str) -> Vec<u8> {
    [PREFIX, device.as_bytes()].concat()
}
