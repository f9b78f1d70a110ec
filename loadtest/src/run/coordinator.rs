//! Leads the workers through connecting, measuring and finishing, and adds up what they say.

use std::{io::Write, time::Duration};

use anyhow::{Result, bail, ensure};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{Instant, MissedTickBehavior, interval, sleep_until},
};

use super::{
    control::{Directed, Direction, Directions},
    phases::Phases,
    report::{Cost, Report, Second, Stage},
    server::Processes,
    terminal::Terminal,
    totals::Totals,
    workers::Workers,
};
use crate::{
    assignment::{Assignment, Order, Server},
    limits,
    measure::{Count, Latency},
    shape::{Shape, Span},
    worker::{Micros, now},
};

/// How long connecting may stand still before the measurement begins without the rest.
const CONNECT_PATIENCE: Duration = Duration::from_secs(10);
/// How long it may take in all beyond what the shape says.
const CONNECT_MAX: Duration = Duration::from_mins(2);
/// How long the workers may take to finish beyond what the shape says: at least, and for each device that says goodbye.
const FINISH_PATIENCE: Duration = Duration::from_secs(30);
const GOODBYE: Duration = Duration::from_micros(300);
/// From the order to begin until the beginning, so that it reaches all workers in time.
const NOTICE: Duration = Duration::from_millis(100);

/// What to play, and against whom.
pub(crate) struct Play {
    pub(crate) shape: Shape,
    pub(crate) server: Server,
    /// Beginning of every device id.
    pub(crate) prefix: String,
    /// Processes of the server, if its cost is wanted.
    pub(crate) pids: Vec<u32>,
    /// Longest time for the fleet to connect, if it may take longer than its rate says.
    pub(crate) connect_within: Option<Duration>,
    /// Of those who do something to the server meanwhile.
    pub(crate) directed: Option<Directed>,
}

/// Where each second is written.
pub(crate) type Lines = Box<dyn Write + Send>;

impl Play {
    /// Plays to the end. The seconds are for charts.
    pub(crate) async fn run(self, lines: &mut Option<Lines>) -> Result<(Report, Vec<Second>)> {
        let limits = limits::divide(self.shape.devices, &self.server)?;
        eprintln!("{} devices: {}", self.shape.devices, limits.text);
        let assignment = Assignment {
            shape: self.shape.clone(),
            server: self.server,
            prefix: self.prefix,
            run: rand::random(),
            worker: 0,
            workers: limits.workers,
            start: now() + Span::of(NOTICE).micros(),
        };
        let workers = Workers::start(assignment).await?;
        let mut run = Run::new(self.shape, workers, limits.workers, &self.pids)?;
        run.directed = self.directed;
        if let Some(within) = self.connect_within {
            run.connect_max = within;
        }
        run.lead(lines).await?;
        let seconds = std::mem::take(&mut run.seconds);
        Ok((run.report(limits.text), seconds))
    }
}

/// A run under way.
struct Run {
    shape: Shape,
    workers: Workers,
    totals: Totals,
    server: Processes,
    /// The server before the run.
    before: Cost,
    directed: Option<Directed>,
    phases: Phases,
    started: Instant,
    /// Longest time to connect.
    connect_max: Duration,
    stage: Stage,
    /// When the stage ends at the latest.
    until: Instant,
    /// The measurement: its beginning, its length, and what was there at its end.
    measured_from: Instant,
    ends: Micros,
    measured: Duration,
    connected: u64,
    cost: Option<Cost>,
    connecting_cost: Option<Cost>,
    terminal: Terminal,
    /// For the charts.
    seconds: Vec<Second>,
}

impl Run {
    fn new(shape: Shape, workers: Workers, count: u32, pids: &[u32]) -> Result<Self> {
        let started = Instant::now();
        let mut server = Processes::new(pids)?;
        Ok(Self {
            before: server.cost().unwrap_or_default(),
            connect_max: shape.ramp().duration() + CONNECT_MAX,
            until: started + shape.ramp().duration() + CONNECT_PATIENCE,
            terminal: Terminal::new(&shape),
            shape,
            workers,
            totals: Totals::new(count),
            server,
            directed: None,
            phases: Phases::default(),
            started,
            stage: Stage::Connecting,
            measured_from: started,
            ends: Micros::MAX,
            measured: Duration::ZERO,
            connected: 0,
            cost: None,
            connecting_cost: None,
            seconds: Vec::new(),
        })
    }

    /// Takes the run through its stages.
    async fn lead(&mut self, lines: &mut Option<Lines>) -> Result<()> {
        let mut interrupted = signal(SignalKind::interrupt())?;
        let mut terminated = signal(SignalKind::terminate())?;
        let mut seconds = interval(Duration::from_secs(1));
        seconds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        seconds.tick().await;
        loop {
            tokio::select! {
                sample = self.workers.next() => match sample? {
                    Some((worker, sample)) => self.totals.add(worker, sample),
                    None => break,
                },
                () = sleep_until(self.until) => self.advance().await?,
                _ = seconds.tick() => self.second(lines)?,
                direction = next(&mut self.directed) => self.follow(direction).await?,
                _ = interrupted.recv() => self.finish_early().await?,
                _ = terminated.recv() => self.finish_early().await?,
            }
            if self.stage == Stage::Connecting && self.totals.is_ready() {
                self.advance().await?;
            }
        }
        self.phases.end(&mut self.totals, self.server.cost());
        self.second(lines)?;
        self.terminal.clear();
        Ok(())
    }

    /// Does what a director says; without one the measurement is over.
    async fn follow(&mut self, directions: Option<Directions>) -> Result<()> {
        let Some((direction, done)) = directions else {
            self.directed = None;
            if self.stage == Stage::Finishing {
                return Ok(());
            }
            return self.finish().await;
        };
        match direction {
            Direction::Phase(name) => {
                self.terminal.clear();
                eprintln!("{:>5.0} s  {name}", self.started.elapsed().as_secs_f64());
                let cost = self.server.cost();
                self.phases.begin(name, &mut self.totals, cost);
            },
            Direction::Cue(cue) => {
                let at = now() + Span::of(NOTICE).micros();
                self.workers.order(Order::Cue(cue, at)).await?;
            },
        }
        // Who gave it may not wait for it any more.
        let _gone = done.send(());
        Ok(())
    }

    async fn advance(&mut self) -> Result<()> {
        match self.stage {
            Stage::Connecting => {
                let connected = self.totals.count(Count::Connected);
                let is_late = self.started.elapsed() > self.connect_max;
                // A cluster stands still while its shards change owners; a director has said how long that may take.
                let goes_on =
                    connected > self.connected || self.directed.is_some() && connected > 0;
                if goes_on && !self.totals.is_ready() && !is_late {
                    self.connected = connected;
                    self.until += CONNECT_PATIENCE;
                    return Ok(());
                }
                ensure!(
                    connected > 0,
                    "no device could connect: {}",
                    self.totals.why()
                );
                ensure!(
                    self.totals.is_checking(),
                    "nobody could subscribe to what the devices publish: {}",
                    self.totals.why()
                );
                self.begin().await
            },
            Stage::Measuring => self.finish().await,
            Stage::Finishing => bail!("the workers did not finish"),
        }
    }

    async fn begin(&mut self) -> Result<()> {
        let duration = self.shape.duration;
        let from = now() + Span::of(NOTICE).micros();
        self.ends = from + duration.micros();
        self.stage = Stage::Measuring;
        self.connecting_cost = self.spent();
        self.measured_from = Instant::now() + NOTICE;
        self.until = self.measured_from + duration.duration();
        self.totals.begin();
        self.workers.order(Order::Begin(from, self.ends)).await
    }

    /// The first Ctrl-C ends the measurement, the second the program.
    async fn finish_early(&mut self) -> Result<()> {
        ensure!(self.stage != Stage::Finishing, "interrupted");
        // Servers that were started from this terminal get it, too: their end belongs to no phase.
        self.phases.end(&mut self.totals, self.server.cost());
        self.finish().await
    }

    async fn finish(&mut self) -> Result<()> {
        if self.stage == Stage::Measuring {
            self.measured = self.measured_from.elapsed();
        }
        self.stage = Stage::Finishing;
        let goodbyes = GOODBYE * self.shape.devices;
        self.until = Instant::now() + self.shape.drain.duration() + FINISH_PATIENCE + goodbyes;
        self.connected = self.totals.count(Count::Connected);
        self.cost = self.spent();
        self.workers
            .order(Order::Finish(self.ends.min(now())))
            .await
    }

    fn second(&mut self, lines: &mut Option<Lines>) -> Result<()> {
        let second = Second {
            elapsed_seconds: (self.started.elapsed().as_secs_f64() * 10.0).round() / 10.0,
            stage: self.stage,
            phase: self.phases.name(),
            counts: self.totals.counts(),
            latencies: self.totals.recent_latencies(),
            server: self.server.cost(),
        };
        let measured = match self.stage {
            Stage::Measuring => self.measured_from.elapsed(),
            Stage::Connecting | Stage::Finishing => self.measured,
        };
        self.terminal.show(&second, measured);
        if let Some(lines) = lines {
            serde_json::to_writer(&mut *lines, &second)?;
            writeln!(lines)?;
        }
        if let Some(directed) = &self.directed {
            directed.show(&second);
        }
        self.seconds.push(second);
        Ok(())
    }

    /// What the server cost since the start of the run.
    fn spent(&mut self) -> Option<Cost> {
        let before = self.before;
        self.server.cost().map(|now| Cost {
            resident_bytes: now.resident_bytes.saturating_sub(before.resident_bytes),
            cpu_seconds: now.cpu_seconds - before.cpu_seconds,
        })
    }

    fn report(self, limits: String) -> Report {
        let latencies = self.totals.latencies();
        let spread = |latency| latencies.get(&latency).copied().unwrap_or_default();
        let seconds = self.measured.as_secs_f64();
        let accepted = self.totals.count(Count::UpdatesAccepted);
        // What the workers said last before the end may be a second old, and that is all there was if it came early.
        let connected = self.connected.max(self.totals.count(Count::Connected));
        Report {
            devices: self.shape.devices,
            connected,
            seconds,
            connect: spread(Latency::Connect),
            update: spread(Latency::Update),
            updates_per_second: accepted as f64 / seconds.max(1.0),
            updates_rejected: self.totals.count(Count::UpdatesRejected),
            ping: spread(Latency::Ping),
            failures: self.totals.failures(),
            counts: self.totals.counts(),
            latencies,
            server: self.cost,
            server_connecting: self.connecting_cost,
            own_bytes_per_device: self.totals.own_bytes() as f64 / f64::from(self.shape.devices),
            shape: self.shape,
            limits,
            phases: self.phases.into_all(),
            findings: Vec::new(),
        }
    }
}

/// The next direction; never comes where nobody directs.
async fn next(directed: &mut Option<Directed>) -> Option<Directions> {
    match directed {
        Some(directed) => directed.next().await,
        None => std::future::pending().await,
    }
}
