//! Benchmarks the history store against a SQLite table with one row per report.
//!
//! `cargo run --release -p umbel-history --example measure -- [DEVICES] [MINUTES] [FOLDER]`
//!
//! Each device reports five drifting decimals once a minute on a simulated clock. One in a hundred
//! delivers half an hour late. Both stores sync after 33,000 reports (one second of a million
//! devices) and at the end of each minute. One device continues alone until its day is complete.
#![expect(clippy::print_stdout, reason = "the benchmark prints its results")]
#![expect(clippy::cast_precision_loss, reason = "figures")]

use std::{
    error::Error,
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use rusqlite::{Connection, params};
use rustix::time::{ClockId, clock_gettime};
use umbel_core::{streams::Readings, time::Timestamp};
use umbel_history::{Config, Environment, History, Query, Target, TimeRange};

type Outcome<T> = Result<T, Box<dyn Error>>;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
/// Start of the simulation, at midnight.
const START: u64 = 20_792 * DAY;
const REPORTS_PER_SYNC: usize = 33_000;
const METRICS: [&str; 5] = ["temperature", "humidity", "battery", "rssi", "load"];
/// Baseline inserts slow down as the table grows. This duration is enough to show that.
const BASELINE_MINUTES_MAX: u64 = 30;

struct SimulatedEnvironment(AtomicU64);

impl Environment for SimulatedEnvironment {
    fn now(&self) -> Timestamp {
        Timestamp::from_millis(self.0.load(Ordering::Relaxed))
    }

    fn free_bytes(&self) -> u64 {
        u64::MAX
    }
}

struct Report {
    device: String,
    at: Timestamp,
    received: Timestamp,
    readings: Readings,
}

/// Simulated devices. Values are in hundredths and follow a random walk.
struct Fleet {
    values: Vec<[i32; 5]>,
    rng_state: u64,
}

impl Fleet {
    fn new(devices: usize) -> Self {
        Self {
            values: vec![[2150, 4500, 330, -7000, 50]; devices],
            rng_state: 1,
        }
    }

    fn minute(&mut self, minute: u64) -> Outcome<Vec<Report>> {
        let mut random = |bound: u16| {
            self.rng_state = self
                .rng_state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (self.rng_state >> 48) as u16 % bound
        };

        let mut reports = Vec::new();
        let count = self.values.len() as u64;
        for (number, values) in (0..).zip(&mut self.values) {
            let mut readings = Readings::default();
            for (name, value) in METRICS.iter().zip(values) {
                *value += i32::from(random(11)) - 5;
                readings.push(name, f64::from(*value) / 100.0)?;
            }

            let received =
                START + minute * MINUTE + number * 59_000 / count + u64::from(random(250));
            let delay = if number % 100 == 99 { 30 * MINUTE } else { 0 };
            reports.push(Report {
                device: name(number),
                at: Timestamp::from_millis(received - delay),
                received: Timestamp::from_millis(received),
                readings,
            });
        }
        Ok(reports)
    }
}

fn name(number: u64) -> String {
    format!("device-{number:07}")
}

fn main() -> Outcome<()> {
    let mut args = std::env::args().skip(1);
    let devices: usize = args.next().map_or(Ok(10_000), |text| text.parse())?;
    let minutes: u64 = args.next().map_or(Ok(240), |text| text.parse())?;
    if devices == 0 || !(1..=1380).contains(&minutes) {
        return Err("at least one device, and 1 to 1380 minutes".into());
    }
    let folder = args
        .next()
        .map_or_else(tempfile::tempdir, tempfile::tempdir_in)?;

    println!("{devices} devices, {minutes} minutes, 5 metrics a report");
    history(&folder.path().join("history"), devices, minutes)?;
    baseline(folder.path(), devices, minutes.min(BASELINE_MINUTES_MAX))
}

fn history(folder: &Path, devices: usize, minutes: u64) -> Outcome<()> {
    let clock = Arc::new(SimulatedEnvironment(START.into()));
    let config = Config {
        folder: folder.to_owned(),
        keep_raw: Duration::from_millis(7 * DAY),
        keep_hourly: Duration::from_millis(396 * DAY),
        keep_events: Duration::from_millis(30 * DAY),
        bytes_max: u64::MAX,
        free_bytes_min: 0,
        memory_bytes_max: 256 << 20,
    };
    let history = History::start(config, Arc::clone(&clock) as _)?;

    let mut fleet = Fleet::new(devices);
    let mut simulate = |minute: u64, devices: usize| {
        fleet.values.truncate(devices);
        let reports = fleet.minute(minute)?;
        clock.0.store(START + minute * MINUTE, Ordering::Relaxed);
        let cpu_start = cpu();
        for reports in reports.chunks(REPORTS_PER_SYNC) {
            for report in reports {
                history.record(&report.device, report.at, report.received, &report.readings);
            }
            history.settle();
        }
        Outcome::Ok(cpu() - cpu_start)
    };

    let mut write_cpu = (0..minutes)
        .map(|minute| simulate(minute, devices))
        .sum::<Outcome<f64>>()?;
    let end = START + minutes * MINUTE;
    for device_count in [devices.div_ceil(10), devices] {
        let label = format!("the last hour of {device_count} devices, by the minute");
        time(
            &history,
            &label,
            &series(device_count, (end - HOUR, end), MINUTE),
        )?;
    }

    // Continue until every slot is flushed.
    write_cpu += (minutes..minutes + 31)
        .map(|minute| simulate(minute, 1))
        .sum::<Outcome<f64>>()?;
    for minute in minutes + 31..1440 {
        simulate(minute, 1)?;
    }
    let day = (START, START + DAY);
    time(
        &history,
        "a day of one metric, by the minute",
        &series(1, day, MINUTE),
    )?;

    let cpu_start = cpu();
    clock.0.store(START + DAY + HOUR, Ordering::Relaxed);
    history.settle();
    let rollup_cpu = cpu() - cpu_start;
    let label = format!("a day of {devices} devices, by the hour");
    time(&history, &label, &series(devices, day, HOUR))?;

    let reports = devices as f64 * minutes as f64;
    println!(
        "history: {:.2} CPU s per million reports, and {:.2} more for hourly values",
        write_cpu / reports * 1e6,
        rollup_cpu / reports * 1e6
    );
    println!(
        "history: {:.1} bytes on disk per report; hourly values {:.0} bytes per device",
        bytes(&folder.join("samples"))? / reports,
        bytes(&folder.join("hourly"))? / devices as f64
    );
    Ok(())
}

/// Measures the simplest table that supports the same queries.
fn baseline(folder: &Path, devices: usize, minutes: u64) -> Outcome<()> {
    let folder = folder.join("baseline");
    fs::create_dir(&folder)?;
    let mut database = Connection::open(folder.join("rows.db"))?;
    database.execute_batch(
        "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA cache_size = -65536;
         CREATE TABLE reports (device TEXT, at INTEGER, a, b, c, d, e, PRIMARY KEY (device, at)) WITHOUT ROWID",
    )?;

    let mut fleet = Fleet::new(devices);
    let mut write_cpu = 0.0;
    for minute in 0..minutes {
        let reports = fleet.minute(minute)?;
        let cpu_start = cpu();
        for reports in reports.chunks(REPORTS_PER_SYNC) {
            let transaction = database.transaction()?;
            let mut insert =
                transaction.prepare("INSERT INTO reports VALUES (?, ?, ?, ?, ?, ?, ?)")?;
            for report in reports {
                let values = <[f64; 5]>::try_from(report.readings.values())?;
                insert.execute(params![
                    report.device,
                    report.at.millis().cast_signed(),
                    values[0],
                    values[1],
                    values[2],
                    values[3],
                    values[4]
                ])?;
            }
            drop(insert);
            transaction.commit()?;
        }
        write_cpu += cpu() - cpu_start;
    }
    drop(database);

    let reports = devices as f64 * minutes as f64;
    println!(
        "a row a report ({minutes} minutes): {:.2} CPU s per million reports, {:.1} bytes on disk per report",
        write_cpu / reports * 1e6,
        bytes(&folder)? / reports
    );
    Ok(())
}

fn series(devices: usize, (from, to): (u64, u64), step: u64) -> Query {
    let targets = (0..devices as u64).map(|number| Target {
        device: name(number),
        since: Timestamp::default(),
    });
    Query::Series {
        devices: targets.collect(),
        metrics: vec!["temperature".to_owned()],
        range: TimeRange {
            from: Timestamp::from_millis(from),
            to: Timestamp::from_millis(to),
        },
        step,
        by_device: false,
    }
}

/// Runs a query five times and prints the median duration.
fn time(history: &History, label: &str, query: &Query) -> Outcome<()> {
    let mut times = [Duration::ZERO; 5];
    let mut samples = 0;
    for time in &mut times {
        let started = Instant::now();
        let result = history.query(query).ok_or("no answer")?;
        *time = started.elapsed();
        samples = result
            .buckets
            .iter()
            .map(|bucket| bucket.summary.count)
            .sum::<u64>();
    }

    times.sort();
    println!("{label}: {:.1?} for {samples} samples", times[2]);
    Ok(())
}

/// Returns the CPU time of all threads of this process, in seconds.
fn cpu() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

fn bytes(folder: &Path) -> Outcome<f64> {
    let sizes = fs::read_dir(folder)?.map(|entry| Ok(entry?.metadata()?.len()));
    Ok(sizes.sum::<Outcome<u64>>()? as f64)
}
