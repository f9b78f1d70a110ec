//! `umbel-chaos edge`: sends numbered events through the queue of a device that is repeatedly
//! killed and loses power.
//!
//! The application is `umbel-edge send`, which prints an ID once the event is on disk. After a
//! fault, it resumes after the last printed ID. An acknowledged event is therefore never queued
//! again, and its loss is detected.

use std::{
    collections::BTreeSet,
    io::{BufRead as _, BufReader, Write as _},
    process::{ChildStdin, ExitCode},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use rand::{RngExt, seq::SliceRandom as _};
use serde_json::{Value, json};
use tokio::time::sleep;
use umbel_testbed::{Disk, FREEZE_DELAY, FileSystem, until};

use super::{EdgeFixture, EdgeProcess, Programs, WAIT_TIMEOUT};
use crate::{
    campaign::{check_controls, folder},
    control::DISK_BYTES,
    seeds::{RngPurpose, seeded_rng},
};

/// Maximum steps between two faults. Each step queues some events and pauses briefly.
const STEPS: u64 = 40;
const STEP: Duration = Duration::from_millis(10);

/// Options of the test run.
#[derive(Args)]
pub(crate) struct Options {
    #[command(flatten)]
    programs: Programs,
    /// Number of events to queue.
    #[arg(long, default_value_t = 100_000)]
    events: u64,
    /// Number of times to kill the device's processes.
    #[arg(long, default_value_t = 200)]
    kills: usize,
    /// Number of power cuts of the device's disk. Any value above 0 requires root, a loop device and `xfs_io`.
    #[arg(long, default_value_t = 50)]
    power_cuts: usize,
    /// Number of power cuts for each control writer before the test. They verify that a power cut loses unsynced data.
    #[arg(long, default_value_t = 5)]
    control_cycles: u32,
    /// File system of the disk that loses power: ext4 or xfs.
    #[arg(long, default_value = "ext4")]
    file_system: FileSystem,
    /// Seed for all random choices. Default: a random seed, which is printed.
    #[arg(long)]
    seed: Option<u64>,
}

/// The application: it queues the events from a number on, and counts those that are acknowledged.
struct Producer {
    process: EdgeProcess,
    input: ChildStdin,
    next_event: u64,
    acknowledged: Arc<AtomicU64>,
    reader: JoinHandle<()>,
}

/// Differences between the node's events and the expected sequence.
#[derive(Debug, Default, PartialEq)]
struct Verdict {
    lost: u64,
    reordered: usize,
    duplicated: usize,
    unexpected: usize,
}

pub(crate) async fn run(options: Options) -> Result<ExitCode> {
    let Options {
        events,
        kills,
        power_cuts,
        ..
    } = options;
    let folder = folder(options.programs.folder.as_ref())?;
    let seed = options.seed.unwrap_or_else(|| rand::rng().random());
    println!(
        "edge: --seed {seed} --events {events} --kills {kills} --power-cuts {power_cuts} in {}",
        folder.display()
    );

    let mut inconclusive_reason = None;
    let mut disk = None;
    if power_cuts > 0 {
        inconclusive_reason =
            check_controls(options.control_cycles, options.file_system, &folder).await?;
        disk = Some(Disk::create(&folder, options.file_system, DISK_BYTES)?);
    }
    let dir = disk
        .as_ref()
        .map_or(folder.as_path(), Disk::path)
        .join("device");
    let fixture = EdgeFixture::start(&options.programs, &folder, dir)?;

    let mut rng = seeded_rng(seed, RngPurpose::Faults);
    let mut faults = [vec![None; kills], vec![disk.as_ref(); power_cuts]].concat();
    faults.shuffle(&mut rng);

    let mut acknowledged = 0;
    let mut faults_with_backlog = 0;
    for (cycles_left, disk_to_cut) in (2..=faults.len() as u64 + 1).rev().zip(faults) {
        let cycle_events = (events - acknowledged) / cycles_left;
        acknowledged =
            run_cycle(&fixture, acknowledged, cycle_events, disk_to_cut, &mut rng).await?;
        faults_with_backlog += usize::from(stored_event_count(&fixture)? < acknowledged);
    }
    finish(&fixture, acknowledged, events)?;

    let verdict = check_arrivals(&arrivals(&fixture)?, events);
    let delivered = fixture.queue_count("delivered")?;
    let repairs = fixture.queue_count("repairs")?;
    let Verdict {
        lost,
        reordered,
        duplicated,
        unexpected,
    } = verdict;
    println!(
        "edge: {events} events over {kills} kills and {power_cuts} power cuts, {faults_with_backlog} of them while events waited: \
         {lost} lost, {reordered} reordered, {duplicated} stored twice, {unexpected} foreign; {delivered} delivered, {repairs} repairs of the file"
    );

    let inconclusive_reason = inconclusive_reason
        .or_else(|| (faults_with_backlog == 0).then(|| "no fault met a waiting event".to_owned()));
    if let Some(reason) = &inconclusive_reason {
        println!("void: {reason}");
    }
    if inconclusive_reason.is_some() || verdict != Verdict::default() || repairs > 0 {
        return Ok(ExitCode::FAILURE);
    }

    drop((fixture, disk));
    if options.programs.folder.is_none() {
        std::fs::remove_dir_all(&folder)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs the device until the next fault, with about `cycle_events` events. Returns the total acknowledged
/// events.
async fn run_cycle(
    fixture: &EdgeFixture,
    first_event: u64,
    cycle_events: u64,
    disk_to_cut: Option<&Disk>,
    rng: &mut impl RngExt,
) -> Result<u64> {
    // Stay offline in a third of the cycles, so that the next one starts with a backlog.
    let is_online = rng.random_ratio(2, 3);
    let steps = rng.random_range(1..=STEPS);
    let stored_before = stored_event_count(fixture)?;
    let mut agent = is_online
        .then(|| fixture.spawn(&["run", "--backoff-max=1s"]))
        .transpose()?;
    let mut producer = Producer::start(fixture, first_event)?;

    // Wait for activity, so that the fault hits busy processes even on a slow machine.
    producer.write(cycle_events.min(1))?;
    until(WAIT_TIMEOUT, "the device is at work", || {
        producer.process.ensure_alive()?;
        agent.as_mut().map(EdgeProcess::ensure_alive).transpose()?;
        let is_queued = producer.acknowledged() > first_event;
        Ok((cycle_events == 0
            || is_queued && (!is_online || stored_event_count(fixture)? > stored_before))
            .then_some(()))
    })?;

    for step in 0..steps {
        sleep(STEP).await;
        producer.write(cycle_events * (step + 1) / steps - cycle_events * step / steps)?;
    }
    sleep(Duration::from_micros(rng.random_range(0..3000))).await;

    if let Some(disk) = disk_to_cut {
        producer.process.freeze()?;
        agent.as_ref().map(EdgeProcess::freeze).transpose()?;
        sleep(FREEZE_DELAY).await;
        disk.cut()?;
    }
    drop(agent);
    let acknowledged = producer.kill()?;
    disk_to_cut.map(Disk::restore).transpose()?;
    Ok(acknowledged)
}

/// Queues the remaining events without faults, and waits for their delivery.
fn finish(fixture: &EdgeFixture, first_event: u64, event_count: u64) -> Result<()> {
    let mut agent = fixture.spawn(&["run", "--backoff-max=1s"])?;
    let mut producer = Producer::start(fixture, first_event)?;
    producer.write(event_count - first_event)?;
    until(WAIT_TIMEOUT, "all events are queued", || {
        producer.process.ensure_alive()?;
        Ok((producer.acknowledged() >= event_count).then_some(()))
    })?;

    let mut remaining = fixture.queue_count("items")?;
    while remaining > 0 {
        remaining = until(WAIT_TIMEOUT, "the queue gets shorter", || {
            agent.ensure_alive()?;
            Ok(Some(fixture.queue_count("items")?).filter(|count| *count < remaining))
        })?;
    }
    Ok(())
}

impl Producer {
    fn start(fixture: &EdgeFixture, first_event: u64) -> Result<Self> {
        let mut process = fixture.spawn(&["send", "event"])?;
        let input = process.0.stdin.take().context("a pipe")?;
        let mut output = BufReader::new(process.0.stdout.take().context("a pipe")?);

        let acknowledged = Arc::new(AtomicU64::new(first_event));
        let count = Arc::clone(&acknowledged);
        let reader = thread::spawn(move || {
            let mut id = String::new();
            while output.read_line(&mut id).is_ok() && id.ends_with('\n') {
                count.fetch_add(1, Ordering::SeqCst);
                id.clear();
            }
        });

        Ok(Self {
            process,
            input,
            next_event: first_event,
            acknowledged,
            reader,
        })
    }

    fn write(&mut self, count: u64) -> Result<()> {
        let event_line =
            |n| json!({"id": format!("e-{n}"), "kind": "count", "n": n}).to_string() + "\n";
        let lines: String = (self.next_event..self.next_event + count)
            .map(event_line)
            .collect();
        self.next_event += count;
        self.input
            .write_all(lines.as_bytes())
            .context("umbel-edge send")
    }

    fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    fn kill(self) -> Result<u64> {
        drop(self.process);
        ensure!(self.reader.join().is_ok(), "the ids cannot be read");
        Ok(self.acknowledged.load(Ordering::SeqCst))
    }
}

fn stored_event_count(fixture: &EdgeFixture) -> Result<u64> {
    let count = fixture.get("event-count")?;
    Ok(count.get("count").and_then(Value::as_u64).unwrap_or(0))
}

/// The numbers of the events that the node has, in the order in which they came.
fn arrivals(fixture: &EdgeFixture) -> Result<Vec<u64>> {
    let mut numbers = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = fixture.get(&format!("events?order=arrival&limit=1000{cursor}"))?;
        let events = page
            .get("items")
            .and_then(Value::as_array)
            .context("a page of events")?;
        let event_number = |event: &Value| event.pointer("/data/n").and_then(Value::as_u64);
        numbers.extend(
            events
                .iter()
                .map(|event| event_number(event).unwrap_or(u64::MAX)),
        );

        match page.get("next").and_then(Value::as_str) {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return Ok(numbers),
        }
    }
}

fn check_arrivals(arrivals: &[u64], event_count: u64) -> Verdict {
    let expected: Vec<u64> = arrivals
        .iter()
        .copied()
        .filter(|n| *n < event_count)
        .collect();
    let distinct: BTreeSet<u64> = expected.iter().copied().collect();
    Verdict {
        lost: event_count - distinct.len() as u64,
        reordered: expected.windows(2).filter(|pair| !pair.is_sorted()).count(),
        duplicated: expected.len() - distinct.len(),
        unexpected: arrivals.len() - expected.len(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checker_detects_each_kind_of_violation() {
        assert_eq!(check_arrivals(&[0, 1, 2], 3), Verdict::default());
        let verdict = Verdict {
            lost: 2,
            reordered: 1,
            duplicated: 1,
            unexpected: 1,
        };
        assert_eq!(check_arrivals(&[0, 3, 2, 2, 9], 5), verdict);
    }
}
