//! `umbel-chaos edge`: numbered events go through the queue of a device that is killed and loses its power.
//!
//! The application is `umbel-edge send`, which prints an id once its event is on disk. After a fault it goes on behind the last
//! id that it has seen, so an event that was acknowledged is never queued again: if the device loses it, it is missing.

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
use rand::{Rng, seq::SliceRandom as _};
use serde_json::{Value, json};
use tokio::time::sleep;
use umbel_testbed::{Disk, FileSystem, SETTLE, until};

use super::{Bench, PATIENCE, Programs, Running};
use crate::{
    campaign::{folder, judge_controls},
    control::DISK_BYTES,
    seeds::{Concern, stream},
};

/// A life of the device has up to so many steps, each with some events and a short rest.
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
    process: Running,
    input: ChildStdin,
    next: u64,
    acknowledged: Arc<AtomicU64>,
    reader: JoinHandle<()>,
}

/// What the node has, against the numbers from 0 on.
#[derive(Debug, Default, PartialEq)]
struct Verdict {
    lost: u64,
    reordered: usize,
    doubled: usize,
    foreign: usize,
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
    let (mut void, mut disk) = (None, None);
    if power_cuts > 0 {
        void = judge_controls(options.control_cycles, options.file_system, &folder).await?;
        disk = Some(Disk::create(&folder, options.file_system, DISK_BYTES)?);
    }
    let dir = disk
        .as_ref()
        .map_or(folder.as_path(), Disk::path)
        .join("device");
    let bench = Bench::start(&options.programs, &folder, dir)?;
    let mut rng = stream(seed, Concern::Faults);
    let mut faults = [vec![None; kills], vec![disk.as_ref(); power_cuts]].concat();
    faults.shuffle(&mut rng);

    let (mut acknowledged, mut with_backlog) = (0, 0);
    for (lives_left, cut) in (2..=faults.len() as u64 + 1).rev().zip(faults) {
        let share = (events - acknowledged) / lives_left;
        acknowledged = live(&bench, (acknowledged, share), cut, &mut rng).await?;
        with_backlog += usize::from(stored(&bench)? < acknowledged);
    }
    finish(&bench, acknowledged, events)?;

    let verdict = judge(&arrivals(&bench)?, events);
    let (delivered, repairs) = (bench.count("delivered")?, bench.count("repairs")?);
    let Verdict {
        lost,
        reordered,
        doubled,
        foreign,
    } = verdict;
    println!(
        "edge: {events} events over {kills} kills and {power_cuts} power cuts, {with_backlog} of them while events waited: \
         {lost} lost, {reordered} reordered, {doubled} stored twice, {foreign} foreign; {delivered} delivered, {repairs} repairs of the file"
    );
    let void =
        void.or_else(|| (with_backlog == 0).then(|| "no fault met a waiting event".to_owned()));
    if let Some(why) = &void {
        println!("void: {why}");
    }
    if void.is_some() || verdict != Verdict::default() || repairs > 0 {
        return Ok(ExitCode::FAILURE);
    }
    drop((bench, disk));
    if options.programs.folder.is_none() {
        std::fs::remove_dir_all(&folder)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// One life of the device, with about its share of the events, up to a fault. The number of events acknowledged so far.
async fn live(
    bench: &Bench,
    (from, share): (u64, u64),
    cut: Option<&Disk>,
    rng: &mut impl Rng,
) -> Result<u64> {
    // A third of its lives it has no line, so that the next begins with a backlog.
    let (is_online, steps) = (rng.random_ratio(2, 3), rng.random_range(1..=STEPS));
    let before = stored(bench)?;
    let mut agent = is_online
        .then(|| bench.spawn(&["run", "--backoff-max=1s"]))
        .transpose()?;
    let mut producer = Producer::start(bench, from)?;
    // However slow the machine is, the fault meets processes that are at work.
    producer.write(share.min(1))?;
    until(PATIENCE, "the device is at work", || {
        producer.process.ensure_alive()?;
        agent.as_mut().map(Running::ensure_alive).transpose()?;
        let is_queued = producer.acknowledged() > from;
        Ok((share == 0 || is_queued && (!is_online || stored(bench)? > before)).then_some(()))
    })?;
    for step in 0..steps {
        sleep(STEP).await;
        producer.write(share * (step + 1) / steps - share * step / steps)?;
    }
    sleep(Duration::from_micros(rng.random_range(0..3000))).await;
    if let Some(disk) = cut {
        producer.process.freeze()?;
        agent.as_ref().map(Running::freeze).transpose()?;
        sleep(SETTLE).await;
        disk.cut()?;
    }
    drop(agent);
    let acknowledged = producer.kill()?;
    cut.map(Disk::restore).transpose()?;
    Ok(acknowledged)
}

/// Without faults: the rest is queued, and all is delivered.
fn finish(bench: &Bench, from: u64, events: u64) -> Result<()> {
    let mut agent = bench.spawn(&["run", "--backoff-max=1s"])?;
    let mut producer = Producer::start(bench, from)?;
    producer.write(events - from)?;
    until(PATIENCE, "all events are queued", || {
        producer.process.ensure_alive()?;
        Ok((producer.acknowledged() >= events).then_some(()))
    })?;
    let mut left = bench.count("items")?;
    while left > 0 {
        left = until(PATIENCE, "the queue gets shorter", || {
            agent.ensure_alive()?;
            Ok(Some(bench.count("items")?).filter(|now| *now < left))
        })?;
    }
    Ok(())
}

impl Producer {
    fn start(bench: &Bench, from: u64) -> Result<Self> {
        let mut process = bench.spawn(&["send", "event"])?;
        let input = process.0.stdin.take().context("a pipe")?;
        let mut output = BufReader::new(process.0.stdout.take().context("a pipe")?);
        let acknowledged = Arc::new(AtomicU64::new(from));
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
            next: from,
            acknowledged,
            reader,
        })
    }

    fn write(&mut self, count: u64) -> Result<()> {
        let event = |n| json!({"id": format!("e-{n}"), "kind": "count", "n": n}).to_string() + "\n";
        let lines: String = (self.next..self.next + count).map(event).collect();
        self.next += count;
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

fn stored(bench: &Bench) -> Result<u64> {
    let count = bench.get("event-count")?;
    Ok(count.get("count").and_then(Value::as_u64).unwrap_or(0))
}

/// The numbers of the events that the node has, in the order in which they came.
fn arrivals(bench: &Bench) -> Result<Vec<u64>> {
    let (mut numbers, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = bench.get(&format!("events?order=arrival&limit=1000{cursor}"))?;
        let events = page
            .get("items")
            .and_then(Value::as_array)
            .context("a page of events")?;
        let number = |event: &Value| event.pointer("/data/n").and_then(Value::as_u64);
        numbers.extend(events.iter().map(|event| number(event).unwrap_or(u64::MAX)));
        match page.get("next").and_then(Value::as_str) {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return Ok(numbers),
        }
    }
}

fn judge(arrivals: &[u64], events: u64) -> Verdict {
    let ours: Vec<u64> = arrivals.iter().copied().filter(|n| *n < events).collect();
    let distinct: BTreeSet<u64> = ours.iter().copied().collect();
    Verdict {
        lost: events - distinct.len() as u64,
        reordered: ours.windows(2).filter(|pair| !pair.is_sorted()).count(),
        doubled: ours.len() - distinct.len(),
        foreign: arrivals.len() - ours.len(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_judge_sees_each_kind_of_fault() {
        assert_eq!(judge(&[0, 1, 2], 3), Verdict::default());
        let verdict = Verdict {
            lost: 2,
            reordered: 1,
            doubled: 1,
            foreign: 1,
        };
        assert_eq!(judge(&[0, 3, 2, 2, 9], 5), verdict);
    }
}
