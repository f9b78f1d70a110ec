//! One iteration of the writer: journals new records, flushes due slots to chunks, and runs
//! maintenance.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use metrics::counter;

use super::{
    retention::{self, SpaceState},
    rollup::Rollup,
    table::TableWriter,
};
use crate::{
    codec::batch::Batch,
    error::FileError,
    files::{Part, Period},
    key::DAY,
    metrics::{DROPPED, NO_SPACE, WRITE_FAILED, WRITTEN},
    store::Shared,
};

/// Bounds the data that a power failure can lose.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which an idle writer checks the clock and the disk, and retries failed writes.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(10);
/// Maintenance also runs after this many written bytes.
const MAINTENANCE_AFTER_BYTES: u64 = 1 << 20;
/// Presence changes and events each get the memory budget of samples divided by this number.
const EVENTS_MEMORY_DIVISOR: usize = 4;

/// Write state of one table. `writer` is `None` until the table opens.
#[derive(Debug)]
struct TableState {
    part: Part,
    writer: Option<TableWriter>,
    /// Drops new records until a retry during maintenance succeeds, so that memory stays bounded.
    has_failed: bool,
}

/// State of the writer thread.
pub(crate) struct Writer {
    shared: Arc<Shared>,
    tables: [TableState; 3],
    rollup: Option<Rollup>,
    /// Day files that are known to be rolled up.
    rolled_up_days: BTreeSet<u64>,
    /// The rollup waits for the next maintenance run.
    is_rollup_paused: bool,
    space: SpaceState,
    synced_at: Instant,
    maintained_at: Instant,
    bytes_since_maintenance: u64,
}

impl Writer {
    /// Creates the writer and replays the journals.
    pub(crate) fn start(shared: Arc<Shared>) -> Self {
        let mut writer = Self {
            shared,
            tables: [Part::Samples, Part::Changes, Part::Events].map(|part| TableState {
                part,
                writer: None,
                has_failed: false,
            }),
            rollup: None,
            rolled_up_days: BTreeSet::new(),
            is_rollup_paused: false,
            space: SpaceState::Enough,
            synced_at: Instant::now(),
            maintained_at: Instant::now(),
            bytes_since_maintenance: 0,
        };

        writer.maintain(writer.shared.environment.now().millis());
        writer
    }

    /// Returns how long the writer may sleep if no records arrive.
    pub(crate) fn idle_timeout(&self) -> Duration {
        let mut writers = self.tables.iter().flat_map(|table| &table.writer);
        if self.is_rolling_up() {
            Duration::ZERO
        } else if writers.all(TableWriter::is_synced) {
            MAINTENANCE_INTERVAL.saturating_sub(self.maintained_at.elapsed())
        } else {
            SYNC_INTERVAL.saturating_sub(self.synced_at.elapsed())
        }
    }

    /// Writes one batch per table, in table order. With `is_settling`, also completes all work that
    /// could be deferred. `on_written` learns which batches are in the journal, before the slow steps.
    pub(crate) fn run_once(
        &mut self,
        batches: &[Batch; 3],
        is_settling: bool,
        on_written: impl FnOnce([bool; 3]),
    ) {
        let now = self.shared.environment.now().millis();
        let maintenance_bytes = MAINTENANCE_AFTER_BYTES.min(self.shared.config.bytes_max / 32);
        if is_settling
            || self.maintained_at.elapsed() >= MAINTENANCE_INTERVAL
            || self.bytes_since_maintenance > maintenance_bytes
        {
            self.maintain(now);
        }

        let mut written_tables = [false; 3];
        for ((table, batch), is_written) in
            self.tables.iter_mut().zip(batches).zip(&mut written_tables)
        {
            let bytes = table.append(batch, self.space, now);
            self.bytes_since_maintenance += bytes;
            *is_written = bytes > 0;
        }
        on_written(written_tables);

        for (table, is_written) in self.tables.iter_mut().zip(written_tables) {
            if is_written {
                table.attempt(|writer| writer.flush_due(now));
            }
        }
        if is_settling || self.synced_at.elapsed() >= SYNC_INTERVAL {
            self.sync();
        }

        while self.is_rolling_up() {
            self.roll_up(now);
            if !is_settling {
                break;
            }
        }
    }

    pub(crate) fn sync(&mut self) {
        self.synced_at = Instant::now();
        for table in &mut self.tables {
            table.attempt(TableWriter::sync);
        }
    }

    fn maintain(&mut self, now: u64) {
        self.maintained_at = Instant::now();
        self.bytes_since_maintenance = 0;
        self.is_rollup_paused = false;
        for table in &mut self.tables {
            table.maintain(&self.shared, now);
        }
        if let Err(error) = self.apply_retention(now) {
            tracing::warn!(%error, "cannot delete old history files");
        }
    }

    /// Enforces the age and size limits, and picks the next day to roll up.
    fn apply_retention(&mut self, now: u64) -> std::io::Result<()> {
        let shared = Arc::clone(&self.shared);
        let config = &shared.config;
        let today = now / DAY;
        // Today's file still receives chunks, even if the clock was set back to it.
        self.rolled_up_days.retain(|day| *day < today);
        let awaits_rollup = |period: &Period| {
            !period.is_set_aside && !self.rolled_up_days.contains(&period.first_day)
        };
        let is_needed =
            |part: Part, period: &Period| part == Part::Samples && awaits_rollup(period);

        let folders = Part::ALL.map(|part| shared.folder(part));
        for folder in folders {
            let retention_period = config.retention(folder.part);
            retention::expire(folder, retention_period, now, |period| {
                is_needed(folder.part, period)
            })?;
        }

        let space =
            retention::reclaim_space(folders, config, shared.environment.as_ref(), now, is_needed)?;
        if space == SpaceState::Enough && self.space != SpaceState::Enough {
            tracing::info!("the history accepts reports again");
        } else if space != SpaceState::Enough && self.space == SpaceState::Enough {
            let reason = retention::describe_space(space);
            tracing::warn!(why = reason, "the history stopped accepting reports");
        }
        self.space = space;

        if self.rollup.is_none() {
            let mut periods = shared.folder(Part::Samples).periods()?.into_iter();
            let due_period =
                periods.find(|period| period.end_day <= today && awaits_rollup(period));
            let first_day = retention::first_retained_day(config.keep_hourly, now);
            self.rollup = due_period
                .map(|period| Rollup::new(period, first_day, Arc::clone(&shared.erasures)));
        }
        Ok(())
    }

    fn is_rolling_up(&self) -> bool {
        self.rollup.is_some() && !self.is_rollup_paused
    }

    fn roll_up(&mut self, now: u64) {
        let Some(rollup) = &mut self.rollup else {
            return;
        };
        let Some(guard) = self.shared.rollup_lock.try_lock() else {
            self.is_rollup_paused = true;
            return;
        };
        let folder = |part| self.shared.folder(part);
        let result = rollup.step(folder(Part::Samples), folder(Part::Hourly));
        drop(guard);

        match result {
            // The disk is nearly full, so check the free space after every step.
            Ok(false) if self.space == SpaceState::DiskFull => self.maintain(now),
            Ok(false) => {},
            Ok(true) => {
                self.rolled_up_days.insert(rollup.day());
                self.rollup = None;
                self.maintain(now);
            },
            Err(error) => {
                self.is_rollup_paused = true;
                tracing::warn!(%error, "cannot write hourly values; will retry");
            },
        }
    }
}

impl TableState {
    /// Appends a batch and returns the number of bytes written.
    fn append(&mut self, batch: &Batch, space: SpaceState, now: u64) -> u64 {
        if batch.count() == 0 {
            return 0;
        }

        let count_dropped = |reason| counter!(DROPPED, "reason" => reason).increment(batch.count());
        if !space.accepts(self.part) {
            count_dropped(NO_SPACE);
            return 0;
        }
        if self.has_failed || !self.attempt(|writer| writer.append(batch.bytes(), now)) {
            count_dropped(WRITE_FAILED);
            return 0;
        }

        counter!(WRITTEN, "part" => self.part.name()).increment(batch.count());
        batch.bytes().len() as u64
    }

    fn maintain(&mut self, shared: &Shared, now: u64) {
        if self.writer.is_none()
            && let Some(table) = shared.table(self.part)
        {
            let bytes_max = match self.part {
                Part::Samples => shared.config.memory_bytes_max,
                Part::Changes | Part::Events | Part::Hourly => {
                    shared.config.memory_bytes_max / EVENTS_MEMORY_DIVISOR
                },
            };
            match TableWriter::open(Arc::clone(table), bytes_max, now) {
                Ok(writer) => self.writer = Some(writer),
                Err(error) => self.fail(&error),
            }
        }

        if self.attempt(|writer| writer.flush_due(now)) {
            self.has_failed = false;
        }
    }

    fn attempt(&mut self, work: impl FnOnce(&mut TableWriter) -> Result<(), FileError>) -> bool {
        match self.writer.as_mut().map(work) {
            Some(Ok(())) => return true,
            Some(Err(error)) => self.fail(&error),
            None => {},
        }
        false
    }

    fn fail(&mut self, error: &FileError) {
        if !std::mem::replace(&mut self.has_failed, true) {
            let part = self.part.name();
            tracing::error!(part, %error, "cannot write the history: new data is dropped until writes succeed");
        }
    }
}
