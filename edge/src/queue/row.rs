//! The schema of the queue file: one row per item, and one metadata row with the counters.

use rusqlite::{Connection, params};
use serde::{Deserialize, Serialize};

use super::{Entry, Item, Kind, Limits, lifetime::Lifetime};
use crate::clock::{self, DAY, EARLIEST_VALID_TIME, TOLERANCE};

pub(super) const SCHEMA: &str = "
    CREATE TABLE queue_ledger (ledger TEXT NOT NULL);
    CREATE TABLE queue_items (
        position INTEGER PRIMARY KEY, lane INTEGER NOT NULL, reason TEXT, id TEXT NOT NULL, kind INTEGER NOT NULL, topic TEXT,
        at INTEGER NOT NULL, boot INTEGER NOT NULL, uptime INTEGER NOT NULL, crc INTEGER NOT NULL, payload BLOB NOT NULL);
    CREATE INDEX queue_lanes ON queue_items (lane, position);";
pub(super) const FORMAT: u32 = 1;
/// Overhead of a row, in addition to its strings and payload.
const ROW_BYTES: usize = 64;

/// Items that are delivered over the same connection. Each lane is ordered, and lanes do not block each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    Https = 0,
    Mqtt = 1,
}

/// The lane of dead letters.
pub(super) const DEAD_LETTER_LANE: u8 = 2;

impl Lane {
    pub(super) fn for_kind(kind: Kind) -> Self {
        if kind == Kind::Event {
            Self::Https
        } else {
            Self::Mqtt
        }
    }
}

/// A point in time by two clocks: the wall clock, which can be wrong, and the uptime, which resets at each boot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub(super) unix_ms: i64,
    pub(super) boot_id: i64,
    pub(super) uptime_ms: i64,
}

impl Moment {
    /// Returns the current moment, given the wall clock time.
    pub(crate) fn now(unix_ms: i64) -> Self {
        Self {
            unix_ms,
            boot_id: clock::boot(),
            uptime_ms: clock::uptime(),
        }
    }

    /// Returns this time by the wall clock of `now`, which may have been adjusted since.
    fn corrected_time(self, now: Self) -> i64 {
        let corrected = now.unix_ms - (now.uptime_ms - self.uptime_ms);
        let was_wrong =
            self.boot_id == now.boot_id && (corrected - self.unix_ms).abs() >= TOLERANCE;
        if was_wrong { corrected } else { self.unix_ms }
    }

    /// Estimates the age for display. It is never used to drop items. A wall clock age above
    /// `max_plausible_age` is ignored.
    pub(super) fn age(self, now: Self, max_plausible_age: i64) -> i64 {
        if self.boot_id == now.boot_id {
            return now.uptime_ms - self.uptime_ms;
        }
        let wall_age = now.unix_ms - self.unix_ms;
        let is_plausible = self.unix_ms >= EARLIEST_VALID_TIME && wall_age <= max_plausible_age;
        now.uptime_ms.max(if is_plausible { wall_age } else { 0 })
    }
}

/// Counters and limits, written with each change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Metadata {
    pub(super) format: u32,
    pub(super) last_position: i64,
    pub(super) limits: Limits,
    pub(super) items: u64,
    pub(super) bytes: u64,
    #[serde(rename = "dead")]
    pub(super) dead_letters: u64,
    pub(super) dead_bytes: u64,
    pub(super) delivered: u64,
    pub(super) rejected: u64,
    pub(super) dropped_full: u64,
    pub(super) dropped_old: u64,
    pub(super) dropped_damaged: u64,
    pub(super) refused: u64,
    pub(super) repairs: u64,
    #[serde(default)]
    pub(super) lifetime: Lifetime,
}

impl Metadata {
    pub(super) fn read(db: &Connection) -> rusqlite::Result<Self> {
        let mut query = db.prepare_cached("SELECT ledger FROM queue_ledger")?;
        let text: String = query.query_row([], |row| row.get(0))?;
        serde_json::from_str(&text)
            .map_err(|_error| corruption_error("the metadata cannot be read"))
    }

    pub(super) fn write(&self, db: &Connection) -> rusqlite::Result<()> {
        let text = serde_json::to_string(self).expect("the metadata serializes to JSON");
        let sql = "INSERT OR REPLACE INTO queue_ledger (rowid, ledger) VALUES (1, ?)";
        db.prepare_cached(sql)?.execute([text]).map(drop)
    }

    /// Returns the maximum plausible age by the wall clock.
    pub(super) fn max_plausible_age(&self) -> i64 {
        let max_age = self.limits.max_age.map_or(0, clock::millis);
        max_age.saturating_add(365 * DAY)
    }

    /// Advances the age of the rows, starting from `oldest`.
    pub(super) fn advance_lifetime(&mut self, oldest: &Row, now: Moment) {
        if let Some(max_age) = self.limits.max_age {
            self.lifetime.advance(
                now,
                oldest.position,
                self.last_position,
                clock::millis(max_age),
            );
        }
    }

    pub(super) fn is_expired(&self, row: &Row, now: Moment) -> bool {
        let age = self.lifetime.row_age(row.position, row.queued_at, now);
        let max_age = self.limits.max_age;
        max_age.is_some_and(|max_age| age > clock::millis(max_age))
    }

    pub(super) fn exceeds_limits(&self) -> bool {
        let Limits {
            max_bytes,
            max_items,
            ..
        } = self.limits;
        self.bytes > max_bytes || max_items.is_some_and(|limit| self.items > limit)
    }

    pub(super) fn insert(&mut self, db: &Connection, row: &Row) -> rusqlite::Result<()> {
        let Moment {
            unix_ms,
            boot_id,
            uptime_ms,
        } = row.queued_at;
        let lane = Lane::for_kind(row.kind) as u8;
        let lane = if row.reason.is_some() {
            DEAD_LETTER_LANE
        } else {
            lane
        };

        let sql = "INSERT OR IGNORE INTO queue_items VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)";
        let inserted = db.prepare_cached(sql)?.execute(params![
            row.position,
            lane,
            row.reason,
            row.id,
            row.kind.code(),
            row.topic,
            unix_ms,
            boot_id,
            uptime_ms,
            row.crc(),
            row.payload
        ])?;

        if inserted > 0 {
            self.last_position = self.last_position.max(row.position);
            let (count, bytes) = self.totals(row);
            *count += 1;
            *bytes += row.bytes();
        }
        Ok(())
    }

    pub(super) fn delete(&mut self, db: &Connection, row: &Row) -> rusqlite::Result<()> {
        let sql = "DELETE FROM queue_items WHERE position = ?";
        if db.prepare_cached(sql)?.execute([row.position])? == 0 {
            return Err(corruption_error("a row cannot be found again"));
        }
        let (count, bytes) = self.totals(row);
        *count = count.saturating_sub(1);
        *bytes = bytes.saturating_sub(row.bytes());
        Ok(())
    }

    fn totals(&mut self, row: &Row) -> (&mut u64, &mut u64) {
        if row.reason.is_some() {
            (&mut self.dead_letters, &mut self.dead_bytes)
        } else {
            (&mut self.items, &mut self.bytes)
        }
    }
}

/// An item on disk.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) position: i64,
    /// The rejection reason, if this is a dead letter.
    pub(super) reason: Option<String>,
    pub(super) id: String,
    pub(super) kind: Kind,
    topic: Option<String>,
    pub(super) queued_at: Moment,
    payload: Vec<u8>,
}

impl Row {
    pub(super) fn new(item: &Item, now: Moment) -> Self {
        // The random part makes the ID unique, even with a wrong clock or lost state. The time is
        // only for readability.
        let generate_id = || format!("{}-{:016x}", now.unix_ms, rand::random::<u64>());
        Self {
            position: 0,
            reason: None,
            id: item.id.clone().unwrap_or_else(generate_id),
            kind: item.kind,
            topic: item.topic.clone(),
            queued_at: now,
            payload: item.payload.clone(),
        }
    }

    /// Reads all columns. SQLite does not detect a corrupted byte in a value, so each row has a checksum.
    pub(super) fn read(columns: &rusqlite::Row<'_>) -> rusqlite::Result<Self> {
        let row = Self {
            position: columns.get(0)?,
            reason: columns.get(2)?,
            id: columns.get(3)?,
            kind: Kind::from_code(columns.get(4)?)
                .ok_or_else(|| corruption_error("an item has an unknown kind"))?,
            topic: columns.get(5)?,
            queued_at: Moment {
                unix_ms: columns.get(6)?,
                boot_id: columns.get(7)?,
                uptime_ms: columns.get(8)?,
            },
            payload: columns.get(10)?,
        };

        if row.crc() != columns.get::<_, u32>(9)? {
            return Err(corruption_error("an item does not match its checksum"));
        }
        Ok(row)
    }

    /// Returns the first row of a `SELECT` that ends with the clauses in `clause`.
    pub(super) fn first(db: &Connection, clause: &str) -> rusqlite::Result<Option<Self>> {
        let mut query =
            db.prepare_cached(&format!("SELECT * FROM queue_items {clause} LIMIT 1"))?;
        query.query_map([], Self::read)?.next().transpose()
    }

    /// Returns the row of an entry, if it is still queued. Positions restart after a file is lost, so the ID must also match.
    pub(super) fn find(db: &Connection, entry: &Entry) -> rusqlite::Result<Option<Self>> {
        let sql = "SELECT * FROM queue_items WHERE position = ? AND id = ? AND reason IS NULL";
        let mut query = db.prepare_cached(sql)?;
        let mut rows = query.query_map(params![entry.position, entry.id], Self::read)?;
        rows.next().transpose()
    }

    pub(super) fn bytes(&self) -> u64 {
        let topic_bytes = self.topic.as_ref().map_or(0, String::len);
        (self.payload.len() + self.id.len() + topic_bytes + ROW_BYTES) as u64
    }

    pub(super) fn into_entry(self, now: Moment) -> Entry {
        let queued_at = self.queued_at.corrected_time(now);
        Entry {
            payload: self.kind.stamp(self.payload, &self.id, queued_at),
            id: self.id,
            kind: self.kind,
            topic: self.topic,
            queued_at: clock::to_system_time(queued_at),
            position: self.position,
        }
    }

    fn crc(&self) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        let Moment {
            unix_ms,
            boot_id,
            uptime_ms,
        } = self.queued_at;
        for number in [
            self.position,
            self.kind.code().into(),
            unix_ms,
            boot_id,
            uptime_ms,
        ] {
            hasher.update(&number.to_le_bytes());
        }
        hasher.update(self.id.as_bytes());
        hasher.update(self.topic.as_deref().unwrap_or_default().as_bytes());
        hasher.update(&self.payload);
        hasher.finalize()
    }
}

/// Reports corruption that this crate detected as an SQLite corruption error.
pub(super) fn corruption_error(message: &str) -> rusqlite::Error {
    let code = rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_CORRUPT);
    rusqlite::Error::SqliteFailure(code, Some(message.to_owned()))
}
