//! A day file of samples becomes hourly rows, once its day is over.
//!
//! A row is named by the day that it is about *and* the file that it was made of, and readers add up all rows of a day. So late
//! samples correct their hour without any row being changed, and work that a crash cut short is simply done again.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    ops::Range,
    time::{Duration, Instant},
};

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

/// A day is taken in so many shares of its devices, between which the writer can do something else.
const SHARES: u64 = 512;
/// The writer turns to new records after so long.
const STEP: Duration = Duration::from_millis(250);
/// Most metrics times days that one device gets out of one day file; each takes 768 bytes while it is added up.
const METRIC_DAYS_MAX: usize = 16_384;
/// Samples from further ahead get no hourly values: a wrong clock must not make files that outlive all others.
const DAYS_AHEAD_MAX: u64 = 2;

/// The roll-up of one day file.
#[derive(Debug)]
pub(super) struct Rollup {
    source: Period,
    /// The days that are worth hourly values.
    days: Range<u64>,
    next_share: u64,
}

impl Rollup {
    pub(super) fn new(source: Period, first_day: u64) -> Self {
        Self {
            days: first_day..source.end_day + DAYS_AHEAD_MAX,
            source,
            next_share: 0,
        }
    }

    /// The day of its file.
    pub(super) const fn day(&self) -> u64 {
        self.source.first_day
    }

    /// Does some of the work, and says whether that was the rest of it.
    pub(super) fn step(&mut self, samples: &Folder, hourly: &Folder) -> Result<bool, FileError> {
        let path = self.source.path.clone();
        match self.try_step(samples, hourly) {
            Err(error) if error.is_damage() => {
                samples.set_aside(&path, &error)?;
                Ok(true)
            },
            stepped => stepped,
        }
    }

    fn try_step(&mut self, samples: &Folder, hourly: &Folder) -> Result<bool, FileError> {
        let Some(source) = Partition::read(&self.source.path)? else {
            return Ok(true);
        };
        if source.is_rolled_up()? {
            return Ok(true);
        }
        let (began, mut share) = (Instant::now(), self.next_share);
        let mut months = Months::new(hourly);
        while share < SHARES && (share == self.next_share || began.elapsed() < STEP) {
            let mut keys = BTreeSet::new();
            self.chunks(&source, samples, KeyRange::share(share, SHARES), |row| {
                keys.insert(Key::of(row.device));
            })?;
            for key in keys {
                for (twin, (device, totals)) in (0..).zip(self.add_up(&source, samples, key)?) {
                    for (day, values) in totals.days {
                        months.put((day, self.day()), (key, twin), &device, &values)?;
                    }
                }
            }
            share += 1;
        }
        months.commit()?;
        self.next_share = share;
        if share < SHARES {
            return Ok(false);
        }
        drop(source);
        let source = Partition::write(samples, &self.source.path)?;
        source.set_rolled_up(true)?;
        source.commit().map(|()| true)
    }

    /// Visits the chunks of some devices, as far as they can be read.
    fn chunks(
        &self,
        source: &Partition,
        samples: &Folder,
        keys: KeyRange,
        mut visit: impl FnMut(Row<'_>),
    ) -> Result<(), FileError> {
        let path = &self.source.path;
        for window in 0..WINDOWS_PER_DAY {
            let read = source.rows(keys.chunk_ids(window), |_, bytes| {
                match Row::decode(bytes) {
                    Some(row) => visit(row),
                    None => samples.tell_damage(path, &FileError::Checksum),
                }
            });
            match read {
                Err(error) if error.is_damage() => samples.tell_damage(path, &error),
                read => read?,
            }
        }
        Ok(())
    }

    /// The totals of the devices with one key. One chunk is in memory at a time: a device may have sent gigabytes.
    fn add_up(
        &self,
        source: &Partition,
        samples: &Folder,
        key: Key,
    ) -> Result<BTreeMap<String, Totals>, FileError> {
        let mut devices = BTreeMap::<String, Totals>::new();
        self.chunks(source, samples, KeyRange::only(key), |row| {
            let totals = devices.entry(row.device.to_owned()).or_default();
            let add = |column: Column<'_>| totals.add(column, &self.days);
            chunk::read(row.body, &source.dictionary, |_| true, add);
        })?;
        for (device, _) in devices.iter().filter(|(_, totals)| totals.is_cut) {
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
    is_cut: bool,
}

impl Totals {
    fn add(&mut self, column: Column<'_>, days: &Range<u64>) {
        let mut samples = column.samples().peekable();
        while let Some((at, mut first_received, value)) = samples.next() {
            let mut summary = Summary::of(value);
            let is_same_hour = |next: &(u64, u64, f64)| next.0 / HOUR == at / HOUR;
            while let Some((_, received, value)) = samples.next_if(is_same_hour) {
                summary.merge(Summary::of(value));
                first_received = first_received.min(received);
            }
            if days.contains(&(at / DAY)) {
                self.add_hour(column.metric, (at, first_received), summary);
            }
        }
    }

    fn add_hour(&mut self, metric: &str, (at, received): (u64, u64), summary: Summary) {
        let day = self.days.entry(at / DAY).or_default();
        if !day.metrics.contains_key(metric) {
            self.is_cut |= self.metric_days == METRIC_DAYS_MAX;
            if self.is_cut {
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
        if let Some(first) = day.first_received.get_mut(hour) {
            *first = Some(first.unwrap_or(received).min(received));
        }
    }
}

/// The month files that one step writes to.
struct Months<'a> {
    folder: &'a Folder,
    periods: BTreeMap<u64, Period>,
    open: BTreeMap<Period, Partition>,
}

impl<'a> Months<'a> {
    const fn new(folder: &'a Folder) -> Self {
        Self {
            folder,
            periods: BTreeMap::new(),
            open: BTreeMap::new(),
        }
    }

    fn put(
        &mut self,
        (day, source): (u64, u64),
        (key, twin): (Key, u64),
        device: &str,
        values: &Day,
    ) -> Result<(), FileError> {
        let folder = self.folder;
        let period = self.periods.entry(day);
        let period: &Period = period.or_insert_with(|| folder.period(day));
        let put = |partition: &mut Partition| {
            let row = Row {
                device,
                source,
                body: &values.encode(&mut partition.dictionary),
            };
            let id = key.hourly_id(day - period.first_day, source, twin);
            partition.put(id, &row.encode())
        };
        let written = match self.open.entry(period.clone()) {
            Entry::Occupied(open) => put(open.into_mut()),
            Entry::Vacant(closed) => {
                Partition::write(folder, &period.path).and_then(|new| put(closed.insert(new)))
            },
        };
        written.map_err(|error| {
            self.open.remove(period);
            blame(folder, period, error)
        })
    }

    fn commit(self) -> Result<(), FileError> {
        for (period, partition) in self.open {
            let committed = partition.commit();
            committed.map_err(|error| blame(self.folder, &period, error))?;
        }
        Ok(())
    }
}

/// Damage of a month file must not pass for that of the day file. The step fails, and the next try begins a new file.
fn blame(folder: &Folder, period: &Period, error: FileError) -> FileError {
    if !error.is_damage() {
        return error;
    }
    let failed = folder.set_aside(&period.path, &error).err();
    FileError::Io(failed.unwrap_or_else(|| std::io::Error::other(error)))
}
