//! Tests of the store with real files and the real writer thread. The clock and the free disk space
//! are mocked.

mod copies;
mod erasure;
mod faults;
mod inherited;
mod presence;
mod samples;

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::RwLock;
use tempfile::TempDir;
use umbel_core::{
    streams::{ErasureLog, Readings},
    time::Timestamp,
};

use crate::{
    Config, Environment, History, Query, QueryResult, Target, TimeRange,
    key::{DAY, HOUR, MINUTE},
};

/// 2026-12-05T00:00:00Z.
const START: u64 = 20_792 * DAY;

struct MockEnvironment {
    now: AtomicU64,
    free: AtomicU64,
    erasures: Arc<RwLock<ErasureLog>>,
}

impl Environment for MockEnvironment {
    fn now(&self) -> Timestamp {
        at(self.now.load(Ordering::Relaxed))
    }

    fn free_bytes(&self) -> u64 {
        self.free.load(Ordering::Relaxed)
    }

    fn erasures(&self) -> Arc<RwLock<ErasureLog>> {
        Arc::clone(&self.erasures)
    }
}

struct Fixture {
    history: History,
    machine: Arc<MockEnvironment>,
    config: Config,
    _folder: TempDir,
}

/// Bucket start, average, minimum, maximum and count.
type Point = (u64, f64, f64, f64, u64);

impl Fixture {
    fn new() -> Self {
        Self::with(|_| {})
    }

    fn with(change: impl FnOnce(&mut Config)) -> Self {
        // Tests commit hundreds of times, so prefer a RAM disk.
        let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        let folder = folder.unwrap();
        let mut config = Config {
            folder: folder.path().join("history"),
            keep_raw: Duration::from_millis(7 * DAY),
            keep_hourly: Duration::from_millis(396 * DAY),
            keep_events: Duration::from_millis(30 * DAY),
            bytes_max: 1 << 30,
            free_bytes_min: 1 << 20,
            memory_bytes_max: 64 << 20,
        };
        change(&mut config);
        let machine = Arc::new(MockEnvironment {
            now: START.into(),
            free: u64::MAX.into(),
            erasures: Arc::default(),
        });
        Self {
            history: History::start(config.clone(), Arc::clone(&machine) as _).unwrap(),
            machine,
            config,
            _folder: folder,
        }
    }

    /// Restarts the store. It has no clean shutdown, so this is equivalent to a kill.
    fn restart(&mut self, meanwhile: impl FnOnce(&Self)) {
        self.history.stop();
        meanwhile(self);
        self.history = History::start(self.config.clone(), Arc::clone(&self.machine) as _).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.config.folder.join(name)
    }

    /// Lists a folder, excluding SQLite's auxiliary files.
    fn files(&self, part: &str) -> Vec<String> {
        let entries = std::fs::read_dir(self.path(part)).into_iter().flatten();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> = names.filter(|name| !name.contains(".db-")).collect();
        names.sort();
        names
    }

    fn now(&self) -> u64 {
        self.machine.now().millis()
    }

    /// Sets the clock and waits for all due work.
    fn set_time(&self, now: u64) {
        self.history.settle();
        self.machine.now.store(now, Ordering::Relaxed);
        self.history.settle();
    }

    fn send(&self, device: &str, time: u64, values: &[(&str, f64)]) {
        let mut readings = Readings::default();
        for (name, value) in values {
            readings.push(name, *value).unwrap();
        }
        let now = self.machine.now();
        self.history.record(device, at(time), now, &readings);
    }

    fn query(&self, query: &Query) -> QueryResult {
        self.history.settle();
        self.history.query(query).unwrap()
    }

    /// Time and value of all samples of `t`, read in small pages.
    fn samples(&self, device: &str) -> Vec<(u64, f64)> {
        let (mut collected, mut after) = (Vec::new(), None);
        loop {
            let result = self.query(&Query::Samples {
                devices: vec![target(device)],
                metrics: vec!["t".to_owned()],
                range: range(0, u64::MAX),
                after,
                limit: 500,
            });
            let samples = result.samples.iter();
            collected.extend(samples.map(|sample| (sample.position.at.millis(), sample.value)));
            after = result.truncated_at;
            if after.is_none() {
                return collected;
            }
        }
    }

    fn series(&self, devices: &[Target], (from, to): (u64, u64), step: u64) -> QueryResult {
        self.query(&Query::Series {
            devices: devices.to_vec(),
            metrics: vec!["t".to_owned()],
            range: range(from, to),
            step,
            by_device: false,
        })
    }

    /// Returns all hourly values of `t`.
    fn hours(&self, device: &str) -> Vec<Point> {
        let whenever = (START - 400 * DAY, START + 400 * DAY);
        points(&self.series(&[target(device)], whenever, HOUR))
    }
}

fn points(result: &QueryResult) -> Vec<Point> {
    let points = result.buckets.iter().map(|bucket| {
        let summary = bucket.summary;
        (
            bucket.at.millis(),
            summary.average(),
            summary.min,
            summary.max,
            summary.count,
        )
    });
    points.collect()
}

const fn at(millis: u64) -> Timestamp {
    Timestamp::from_millis(millis)
}

const fn range(from: u64, to: u64) -> TimeRange {
    TimeRange {
        from: at(from),
        to: at(to),
    }
}

fn target(device: &str) -> Target {
    Target {
        device: device.to_owned(),
        since: at(0),
    }
}
