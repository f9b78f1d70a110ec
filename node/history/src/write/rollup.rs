//! Rolls up the sample file of a completed day into hourly rows.
//!
//! A row is keyed by the day that it covers *and* its source file, and readers sum all rows of a
//! day. Late samples therefore correct their hour without modifying a row, and a rollup that a
//! crash interrupted can simply run again.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::RwLock;
use umbel_core::streams::ErasureLog;

use crate::{
    codec::{
        chunk::{self, Column},
        hourly::Day,
        row::Row,
    },
    error::FileError,
    files::{Folder, Period},
    key::{DAY, HOUR, Key, KeyRange, WINDOWS_PER_DAY},
    partition::Partition,
    summary::Summary,
};

/// Number of key ranges per rollup. The writer can do other work between ranges.
const KEY_RANGES: u64 = 512;
/// Time after which a rollup yields to new records.
const STEP_BUDGET: Duration = Duration::from_millis(250);
/// Maximum metric-days per device and day file. Each takes 768 bytes during aggregation.
const METRIC_DAYS_MAX: usize = 16_384;
/// Samples further in the future are not rolled up, so that a wrong clock cannot create files that
/// outlive all others.
const DAYS_AHEAD_MAX: u64 = 2;

/// The roll-up of one day file.
#[derive(Debug)]
pub(super) struct Rollup {
    source: Period,
    /// The days that get hourly values.
    days: Range<u64>,
    next_key_range: u64,
    erasures: Arc<RwLock<ErasureLog>>,
}

impl Rollup {
    pub(super) fn new(source: Period, first_day: u64, erasures: Arc<RwLock<ErasureLog>>) -> Self {
        Self {
            days: first_day..source.end_day + DAYS_AHEAD_MAX,
            source,
            next_key_range: 0,
            erasures,
        }
    }

    /// Returns the day of the source file.
    pub(super) const fn day(&self) -> u64 {
        self.source.first_day
    }

    /// Runs one step. Returns `true` when the rollup is complete.
    pub(super) fn step(&mut self, samples: &Folder, hourly: &Folder) -> Result<bool, FileError> {
        let path = self.source.path.clone();
        match self.try_step(samples, hourly) {
            Err(error) if error.is_corruption() => {
                samples.quarantine(&path, &error)?;
                Ok(true)
            },
            result => result,
        }
    }

    fn try_step(&mut self, samples: &Folder, hourly: &Folder) -> Result<bool, FileError> {
        let Some(source) = Partition::open_for_read(&self.source.path)? else {
            return Ok(true);
        };
        if source.is_rolled_up()? {
            return Ok(true);
        }

        let started_at = Instant::now();
        let mut range_index = self.next_key_range;
        let mut writer = HourlyWriter::new(hourly);
        while range_index < KEY_RANGES
            && (range_index == self.next_key_range || started_at.elapsed() < STEP_BUDGET)
        {
            let mut keys = BTreeSet::new();
            self.visit_chunks(
                &source,
                samples,
                KeyRange::share(range_index, KEY_RANGES),
                |row| {
                    keys.insert(Key::for_device(row.device));
                },
            )?;
            for key in keys {
                for (collision, (device, totals)) in
                    (0..).zip(self.aggregate(&source, samples, key)?)
                {
                    for (day, values) in totals.days {
                        writer.put(day, self.day(), key, collision, &device, &values)?;
                    }
                }
            }
            range_index += 1;
        }

        writer.commit()?;
        self.next_key_range = range_index;
        if range_index < KEY_RANGES {
            return Ok(false);
        }

        drop(source);
        let source = Partition::open_for_write(samples, &self.source.path)?;
        source.set_rolled_up(true)?;
        source.commit().map(|()| true)
    }

    /// Visits the readable chunks in a key range.
    fn visit_chunks(
        &self,
        source: &Partition,
        samples_folder: &Folder,
        keys: KeyRange,
        mut visit: impl FnMut(Row<'_>),
    ) -> Result<(), FileError> {
        let path = &self.source.path;
        for window in 0..WINDOWS_PER_DAY {
            let result = source.rows(keys.chunk_ids(window), |_, bytes| {
                match Row::decode(bytes) {
                    Some(row) => visit(row),
                    None => samples_folder.report_corruption(path, &FileError::Checksum),
                }
            });
            match result {
                Err(error) if error.is_corruption() => {
                    samples_folder.report_corruption(path, &error);
                },
                result => result?,
            }
        }
        Ok(())
    }

    /// Aggregates the devices with one key. Loads one chunk at a time, because a device may have
    /// sent gigabytes.
    fn aggregate(
        &self,
        source: &Partition,
        samples: &Folder,
        key: Key,
    ) -> Result<BTreeMap<String, Totals>, FileError> {
        let mut devices = BTreeMap::<String, Totals>::new();
        self.visit_chunks(source, samples, KeyRange::single(key), |row| {
            let totals = devices.entry(row.device.to_owned()).or_default();
            let cutoff = self.erasures.read().cutoff(row.device).millis();
            let add = |column: Column<'_>| totals.add(column, &self.days, cutoff);
            chunk::read(row.body, &source.dictionary, |_| true, add);
        })?;

        for (device, _) in devices.iter().filter(|(_, totals)| totals.is_truncated) {
            tracing::warn!(
                device,
                "a device has too many distinct metrics: some get no hourly values"
            );
        }
        Ok(devices)
    }
}

/// The hourly values of one device.
#[derive(Default)]
struct Totals {
    days: BTreeMap<u64, Day>,
    metric_days: usize,
    is_truncated: bool,
}

impl Totals {
    fn add(&mut self, column: Column<'_>, days: &Range<u64>, cutoff: u64) {
        // An erased sample would hide the later samples of its hour.
        let samples = column
            .samples()
            .filter(|(_, received, _)| *received >= cutoff);
        let mut samples = samples.peekable();
        while let Some((at, mut first_received, value)) = samples.next() {
            let mut summary = Summary::from_sample(value);
            let is_same_hour = |next: &(u64, u64, f64)| next.0 / HOUR == at / HOUR;
            while let Some((_, received, value)) = samples.next_if(is_same_hour) {
                summary.merge(Summary::from_sample(value));
                first_received = first_received.min(received);
            }
            if days.contains(&(at / DAY)) {
                self.add_hour(column.metric, at, first_received, summary);
            }
        }
    }

    fn add_hour(&mut self, metric: &str, at: u64, received: u64, summary: Summary) {
        let day = self.days.entry(at / DAY).or_default();
        if !day.metrics.contains_key(metric) {
            self.is_truncated |= self.metric_days == METRIC_DAYS_MAX;
            if self.is_truncated {
                return;
            }
            self.metric_days += 1;
            day.metrics.insert(metric.to_owned(), Box::default());
        }

        let hour = (at % DAY / HOUR) as usize;
        let hours = day.metrics.get_mut(metric);
        if let Some(total) = hours.and_then(|hours| hours.get_mut(hour)) {
            total.merge(summary);
        }
        if let Some(first_received) = day.first_received.get_mut(hour) {
            *first_received = Some(first_received.unwrap_or(received).min(received));
        }
    }
}

/// The month files that one step writes to.
struct HourlyWriter<'a> {
    folder: &'a Folder,
    periods: BTreeMap<u64, Period>,
    open_partitions: BTreeMap<Period, Partition>,
}

impl<'a> HourlyWriter<'a> {
    const fn new(folder: &'a Folder) -> Self {
        Self {
            folder,
            periods: BTreeMap::new(),
            open_partitions: BTreeMap::new(),
        }
    }

    fn put(
        &mut self,
        day: u64,
        source_day: u64,
        key: Key,
        collision: u64,
        device: &str,
        values: &Day,
    ) -> Result<(), FileError> {
        let folder = self.folder;
        let period = self.periods.entry(day);
        let period: &Period = period.or_insert_with(|| folder.period(day));
        let put_row = |partition: &mut Partition| {
            let row = Row {
                device,
                source: source_day,
                body: &values.encode(&mut partition.dictionary),
            };
            let id = key.hourly_id(day - period.first_day, source_day, collision);
            partition.put(id, &row.encode())
        };

        let result = match self.open_partitions.entry(period.clone()) {
            Entry::Occupied(occupied) => put_row(occupied.into_mut()),
            Entry::Vacant(vacant) => Partition::open_for_write(folder, &period.path)
                .and_then(|partition| put_row(vacant.insert(partition))),
        };
        result.map_err(|error| {
            self.open_partitions.remove(period);
            quarantine_month(folder, period, error)
        })
    }

    fn commit(self) -> Result<(), FileError> {
        for (period, partition) in self.open_partitions {
            let committed = partition.commit();
            committed.map_err(|error| quarantine_month(self.folder, &period, error))?;
        }
        Ok(())
    }
}

/// Quarantines a corrupt month file and converts the error, so that it is not attributed to the day
/// file. The step fails, and the retry creates a new file.
fn quarantine_month(folder: &Folder, period: &Period, error: FileError) -> FileError {
    if !error.is_corruption() {
        return error;
    }
    let quarantine_error = folder.quarantine(&period.path, &error).err();
    FileError::Io(quarantine_error.unwrap_or_else(|| std::io::Error::other(error)))
}
