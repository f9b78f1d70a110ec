//! The disk queue for store and forward.

mod item;
mod lifetime;
mod repair;
mod row;
mod store;
#[cfg(test)]
mod tests;

use std::{path::Path, sync::Arc, time::Duration};

use parking_lot::Mutex;
use rusqlite::Connection;
use serde::{Deserialize, Serialize};

#[cfg(feature = "cli")]
pub(crate) use self::item::ITEM_BYTES_MAX;
pub use self::item::{DeadLetter, Entry, Item, Kind};
pub(crate) use self::row::Lane;
use self::{
    row::{DEAD_LETTER_LANE, Metadata, Moment, Row, corruption_error},
    store::{Store, StoreError},
};
use crate::{Error, Result, clock, error::sanitize_line};

/// Maximum number of dead letters. Their size is limited to an eighth of the queue size, in addition to the queue.
const DEAD_LETTERS_MAX: u64 = 1000;
/// Disk space that a push leaves free for SQLite's write-ahead log.
const HEADROOM_BYTES: u64 = 64 << 10;
/// Maximum number of expired items dropped per transaction, because a transaction needs disk space.
const EXPIRY_BATCH_SIZE: u64 = 1000;

/// Selects the oldest queued item. Skips the index: dead letters are few, and using it would require a sort.
const OLDEST: &str = "NOT INDEXED WHERE reason IS NULL ORDER BY position";

/// The size and age limits of a [`Queue`].
///
/// ```
/// let mut limits = umbel_edge::Limits::default();
/// limits.max_bytes = 8 << 20;
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Limits {
    /// Total size of all items, each counted with its ID plus 64 bytes. Default: 64 MiB. The file can be twice as large.
    pub max_bytes: u64,
    /// Maximum number of items. Default: no limit.
    pub max_items: Option<u64>,
    /// Age at which an item is dropped, counted in uptime and never by the wall clock. Default: 180 days.
    pub max_age: Option<Duration>,
    /// Behavior when the queue is full.
    pub overflow: Overflow,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_bytes: 64 << 20,
            max_items: None,
            max_age: Some(Duration::from_hours(180 * 24)),
            overflow: Overflow::default(),
        }
    }
}

/// How a full queue handles a new item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Overflow {
    /// Drop the oldest items, and count them.
    #[default]
    DropOldest,
    /// Reject the new item with [`Error::QueueFull`].
    RefuseNew,
}

/// The current size of a [`Queue`], and its counters since the file was created.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct QueueStats {
    /// Queued items.
    pub items: u64,
    /// Size of the queued items, counted as for [`Limits::max_bytes`].
    pub bytes: u64,
    /// Age of the oldest item.
    pub oldest_age_seconds: Option<u64>,
    /// Items that the server has acknowledged.
    pub delivered: u64,
    /// Items that the server rejected permanently.
    pub rejected: u64,
    /// Rejected items that are still stored.
    pub dead_letters: u64,
    /// Items dropped to make room for newer ones.
    pub dropped_full: u64,
    /// Items dropped because they exceeded the maximum age.
    pub dropped_old: u64,
    /// Items lost in a damaged part of the file, as far as the repair could determine.
    pub dropped_damaged: u64,
    /// Items not queued because the queue or the disk was full.
    pub refused: u64,
    /// Number of times that the file was found damaged and rebuilt.
    pub repairs: u64,
    /// Whether the disk has no room for another item.
    pub is_disk_full: bool,
}

/// A FIFO queue in an SQLite file. An item survives a power failure as soon as [`Queue::push`] returns.
///
/// Any number of threads and processes can push concurrently. Only one should deliver, which a [`Client`](crate::Client) does
/// automatically. A damaged file is rebuilt from its readable items. Clones share the same queue.
///
/// ```
/// use serde_json::json;
/// use umbel_edge::{Item, Queue};
///
/// # let folder = tempfile::tempdir().unwrap();
/// let queue = Queue::open(folder.path().join("queue.db"))?;
/// let id = queue.push(&Item::telemetry(json!({"celsius": 21.5}))?)?;
///
/// let entries = queue.peek(10, 64 << 10)?;
/// assert_eq!(entries[0].id, id);
/// queue.remove(&entries)?;
/// assert_eq!(queue.stats()?.delivered, 1);
/// # Ok::<(), umbel_edge::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Queue(Arc<Mutex<Store>>);

impl Queue {
    /// Opens the queue file, and creates it if necessary. Auxiliary files with the same name prefix are stored next to it.
    pub fn open(file: impl AsRef<Path>) -> Result<Self> {
        let queue = Self(Arc::new(Mutex::new(Store::open(file.as_ref())?)));
        match queue.limits() {
            // Delivery can still make progress with the disk reserve.
            Ok(_) | Err(Error::DiskFull { .. }) => {},
            Err(error) => return Err(error),
        }
        queue.has_room(0);
        Ok(queue)
    }

    /// Adds an item, and returns its ID as soon as it is on disk.
    pub fn push(&self, item: &Item) -> Result<String> {
        let ids = self.push_all(std::slice::from_ref(item))?;
        Ok(ids.into_iter().next().unwrap_or_default())
    }

    /// Adds all items atomically, with one disk write.
    pub fn push_all(&self, items: &[Item]) -> Result<Vec<String>> {
        self.push_at(items, Moment::now(clock::system()))
    }

    /// Returns the oldest items without removing them: at most `max_items` items and `max_bytes` bytes. The first item can exceed
    /// `max_bytes`.
    pub fn peek(&self, max_items: usize, max_bytes: usize) -> Result<Vec<Entry>> {
        self.peek_at(None, max_items, max_bytes, Moment::now(clock::system()))
    }

    /// Removes delivered items. Ignores items that were already removed.
    pub fn remove(&self, entries: &[Entry]) -> Result<()> {
        let result = self.transact_with_reserve(|db, metadata| {
            for entry in entries {
                if let Some(row) = Row::find(db, entry)? {
                    metadata.delete(db, &row)?;
                    metadata.delivered += 1;
                }
            }
            Ok(())
        });

        if matches!(result, Err(Error::DiskFull { .. })) && entries.len() > 1 {
            // Smaller transactions need less space, and each frees some.
            let (first_half, second_half) = entries.split_at(entries.len() / 2);
            return self
                .remove(first_half)
                .and_then(|()| self.remove(second_half));
        }
        result
    }

    /// Moves an item to the dead letters, so that delivery continues with the next one. The queue keeps the last 1,000 dead
    /// letters, within an eighth of [`Limits::max_bytes`].
    pub fn reject(&self, entry: &Entry, reason: &str) -> Result<()> {
        self.transact_with_reserve(|db, metadata| {
            let Some(mut row) = Row::find(db, entry)? else {
                return Ok(());
            };
            metadata.delete(db, &row)?;
            metadata.rejected += 1;

            let bytes_max = (metadata.limits.max_bytes / 8).saturating_sub(row.bytes());
            while (metadata.dead_letters >= DEAD_LETTERS_MAX || metadata.dead_bytes > bytes_max)
                && let Some(oldest) = oldest_dead_letter(db)?
            {
                metadata.delete(db, &oldest)?;
            }
            row.reason = Some(sanitize_line(reason));
            Ok(metadata.insert(db, &row)?)
        })
    }

    /// Returns the dead letters, oldest first.
    pub fn dead_letters(&self) -> Result<Vec<DeadLetter>> {
        let now = Moment::now(clock::system());
        let rows =
            self.transact(|db, _| Ok(lane(db, Some(DEAD_LETTER_LANE), usize::MAX, usize::MAX)?))?;
        let letters = rows.into_iter().map(|mut row| DeadLetter {
            reason: row.reason.take().unwrap_or_default(),
            entry: row.into_entry(now),
        });
        Ok(letters.collect())
    }

    /// Queues the dead letters again at their original positions, and returns their number.
    pub fn retry_dead_letters(&self) -> Result<u64> {
        self.empty_dead_letters(true)
    }

    /// Deletes the dead letters, and returns their number.
    pub fn clear_dead_letters(&self) -> Result<u64> {
        self.empty_dead_letters(false)
    }

    /// Returns the limits.
    pub fn limits(&self) -> Result<Limits> {
        self.transact(|_, metadata| Ok(metadata.limits.clone()))
    }

    /// Sets the limits for all users of the file. Items beyond the new limits are dropped at the next push.
    pub fn set_limits(&self, limits: &Limits) -> Result<()> {
        if limits.max_bytes == 0
            || limits.max_items == Some(0)
            || limits.max_age.is_some_and(|age| age.is_zero())
        {
            return Err(Error::invalid(
                "the limits of the queue",
                "they must be greater than 0",
            ));
        }

        self.transact_with_reserve(|_, metadata| {
            metadata.limits = limits.clone();
            Ok(())
        })
    }

    /// Returns the statistics. This never drops items.
    pub fn stats(&self) -> Result<QueueStats> {
        let now = Moment::now(clock::system());
        let is_disk_full = !self.has_room(0);
        self.transact(|db, metadata| {
            let oldest = Row::first(db, OLDEST)?;
            let age = oldest.map(|row| row.queued_at.age(now, metadata.max_plausible_age()));

            Ok(QueueStats {
                items: metadata.items,
                bytes: metadata.bytes,
                oldest_age_seconds: age.map(|age| clock::duration(age).as_secs()),
                delivered: metadata.delivered,
                rejected: metadata.rejected,
                dead_letters: metadata.dead_letters,
                dropped_full: metadata.dropped_full,
                dropped_old: metadata.dropped_old,
                dropped_damaged: metadata.dropped_damaged,
                refused: metadata.refused,
                repairs: metadata.repairs,
                is_disk_full,
            })
        })
    }

    /// Returns the oldest items of a lane, with timestamps corrected to a clock whose current time is `now`.
    pub(crate) fn peek_lane(
        &self,
        lane: Lane,
        count: usize,
        bytes: usize,
        now: i64,
    ) -> Result<Vec<Entry>> {
        self.peek_at(Some(lane), count, bytes, Moment::now(now))
    }

    fn push_at(&self, items: &[Item], now: Moment) -> Result<Vec<String>> {
        let mut rows: Vec<Row> = items.iter().map(|item| Row::new(item, now)).collect();
        let result = self.expire(now).and_then(|()| self.insert(&mut rows));
        if matches!(
            result,
            Err(Error::QueueFull { .. } | Error::DiskFull { .. })
        ) {
            // Best effort: the caller gets the error in any case.
            drop(self.transact(|_, metadata| {
                metadata.refused += items.len() as u64;
                Ok(())
            }));
        }
        result.map(|()| rows.into_iter().map(|row| row.id).collect())
    }

    fn insert(&self, rows: &mut [Row]) -> Result<()> {
        if !self.has_room(rows.iter().map(Row::bytes).sum()) {
            let path = self.0.lock().path().to_owned();
            return Err(Error::DiskFull { path });
        }

        let (dropped, dropped_before) = self.transact(|db, metadata| {
            for row in &mut *rows {
                if row.bytes() > metadata.limits.max_bytes {
                    return Err(Error::QueueFull {}.into());
                }
                row.position = metadata.last_position + 1;
                metadata.insert(db, row)?;
            }

            let dropped_before = metadata.dropped_full;
            while metadata.exceeds_limits() {
                if metadata.limits.overflow == Overflow::RefuseNew {
                    return Err(Error::QueueFull {}.into());
                }
                let oldest = Row::first(db, OLDEST)?;
                metadata.delete(db, &oldest.ok_or_else(miscounted)?)?;
                metadata.dropped_full += 1;
            }
            Ok((metadata.dropped_full, dropped_before))
        })?;

        // Log only at powers of two, so that a full queue does not flood the log.
        if dropped.checked_ilog2() != dropped_before.checked_ilog2() {
            tracing::warn!(dropped, "the queue is full: dropping the oldest items");
        }
        Ok(())
    }

    fn peek_at(
        &self,
        only_lane: Option<Lane>,
        count: usize,
        bytes: usize,
        now: Moment,
    ) -> Result<Vec<Entry>> {
        // If the disk is too full to drop expired items, send them instead.
        drop(self.expire(now));
        let rows = self.transact_with_reserve(|db, metadata| {
            let rows = lane(db, only_lane.map(|lane| lane as u8), count, bytes)?;
            if rows.is_empty() && metadata.items > 0 {
                // A damaged index can hide rows without any error.
                Row::first(db, &format!("WHERE lane < {DEAD_LETTER_LANE}"))?
                    .ok_or_else(miscounted)?;
            }
            Ok(rows)
        })?;
        Ok(rows.into_iter().map(|row| row.into_entry(now)).collect())
    }

    fn expire(&self, now: Moment) -> Result<()> {
        loop {
            let dropped = self.transact(|db, metadata| {
                if let Some(oldest) = Row::first(db, OLDEST)? {
                    metadata.advance_lifetime(&oldest, now);
                }

                let mut dropped = 0;
                while dropped < EXPIRY_BATCH_SIZE
                    && let Some(row) =
                        Row::first(db, OLDEST)?.filter(|row| metadata.is_expired(row, now))
                {
                    metadata.delete(db, &row)?;
                    dropped += 1;
                }
                metadata.dropped_old += dropped;
                Ok(dropped)
            })?;

            if dropped > 0 {
                tracing::warn!(dropped, "dropped queue items that exceeded the maximum age");
            }
            if dropped < EXPIRY_BATCH_SIZE {
                return Ok(());
            }
        }
    }

    fn empty_dead_letters(&self, is_retry: bool) -> Result<u64> {
        self.transact(|db, metadata| {
            let mut count = 0;
            while let Some(mut row) = oldest_dead_letter(db)? {
                metadata.delete(db, &row)?;
                if is_retry {
                    row.reason = None;
                    metadata.insert(db, &row)?;
                }
                count += 1;
            }
            Ok(count)
        })
    }

    /// Whether `bytes` fit on the disk. Data is written to the write-ahead log, then to the file, in pages that can be half
    /// empty.
    fn has_room(&self, bytes: u64) -> bool {
        self.0
            .lock()
            .reserve
            .has_space_for(bytes * 4 + HEADROOM_BYTES)
    }

    fn transact<T>(
        &self,
        work: impl FnMut(&Connection, &mut Metadata) -> Result<T, StoreError>,
    ) -> Result<T> {
        self.0.lock().transact(false, work)
    }

    /// Runs a transaction that delivery depends on. Only these transactions can use the reserve.
    fn transact_with_reserve<T>(
        &self,
        work: impl FnMut(&Connection, &mut Metadata) -> Result<T, StoreError>,
    ) -> Result<T> {
        self.0.lock().transact(true, work)
    }
}

/// Reads the first rows of a lane, or of all queued items, up to a count and a size.
fn lane(
    db: &Connection,
    lane: Option<u8>,
    max_items: usize,
    max_bytes: usize,
) -> rusqlite::Result<Vec<Row>> {
    let clause = lane.map(|lane| format!("WHERE lane = {lane} ORDER BY position"));
    let clause = clause.as_deref().unwrap_or(OLDEST);
    let mut query = db.prepare_cached(&format!("SELECT * FROM queue_items {clause}"))?;

    let mut rows = Vec::new();
    let mut total_bytes = 0;
    for row in query.query_map([], Row::read)?.take(max_items) {
        let row = row?;
        total_bytes += row.bytes();
        if total_bytes > max_bytes as u64 && !rows.is_empty() {
            break;
        }
        rows.push(row);
    }
    Ok(rows)
}

fn oldest_dead_letter(db: &Connection) -> rusqlite::Result<Option<Row>> {
    Row::first(
        db,
        &format!("WHERE lane = {DEAD_LETTER_LANE} ORDER BY position"),
    )
}

fn miscounted() -> rusqlite::Error {
    corruption_error("the metadata counts items that are not there")
}
