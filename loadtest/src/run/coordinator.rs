//! Coordinates the workers through connecting, measuring and finishing, and aggregates their
//! samples.

use std::{io::Write, time::Duration};

use anyhow::{Result, bail, ensure};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{Instant, MissedTickBehavior, interval, sleep_until},
};

use super::{
    causes::Causes,
    control::{ControlMessage, ControlReceiver, RunCommand},
    phases::Phases,
    report::{Report, SecondStats, ServerUsage, Stage},
    server::Processes,
    terminal::Terminal,
    totals::Totals,
    workers::Workers,
};
use crate::{
    assignment::{Assignment, Server, WorkerCommand},
    limits,
    measure::{Count, Latency, Sample},
    shape::{Shape, Span},
    worker::{Micros, now},
};

/// Time without new connections after which the measurement starts anyway.
const CONNECT_STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Most round trips of one connect: two for TLS 1.2, CONNECT and SUBSCRIBE.
const CONNECT_ROUND_TRIPS: u32 = 4;
/// Maximum connect time beyond the shape's ramp.
const CONNECT_MAX: Duration = Duration::from_mins(2);
/// Time for the workers to finish beyond the shape's drain: a fixed part, and a part per
/// disconnecting device.
const FINISH_TIMEOUT: Duration = Duration::from_secs(30);
const DISCONNECT_TIME: Duration = Duration::from_micros(300);
/// Lead time of a command, so that it reaches all workers before it takes effect.
const COMMAND_LEAD_TIME: Duration = Duration::from_millis(100);

/// A load shape and its target server.
pub(crate) struct LoadTest {
    pub(crate) shape: Shape,
    pub(crate) server: Server,
    /// Prefix of all device IDs.
    pub(crate) prefix: String,
    /// Server processes whose resource usage is measured.
    pub(crate) pids: Vec<u32>,
    /// Overrides the connect timeout that derives from the connect rate.
    pub(crate) connect_timeout: Option<Duration>,
    /// Control channel for fault injection.
    pub(crate) control: Option<ControlReceiver>,
}

/// Output for per-second JSON lines.
pub(crate) type Lines = Box<dyn Write + Send>;

impl LoadTest {
    /// Runs to completion. Returns the report and the per-second statistics for charts.
    pub(crate) async fn run(
        self,
        stats_writer: &mut Option<Lines>,
    ) -> Result<(Report, Vec<SecondStats>)> {
        let worker_plan = limits::plan_workers(&self.shape, &self.server)?;
        eprintln!("{} devices: {}", self.shape.devices, worker_plan.summary);
        let assignment = Assignment {
            shape: self.shape.clone(),
            server: self.server,
            prefix: self.prefix,
            run_id: rand::random(),
            worker: 0,
            workers: worker_plan.workers,
            start: now() + Span::from_duration(COMMAND_LEAD_TIME).micros(),
        };
        let workers = Workers::start(assignment).await?;

        let mut run = Run::new(self.shape, workers, worker_plan.workers, &self.pids)?;
        run.control = self.control;
        if let Some(timeout) = self.connect_timeout {
            run.connect_timeout = timeout;
        }

        run.drive(stats_writer).await?;
        let timeline = std::mem::take(&mut run.timeline);
        Ok((run.report(worker_plan.summary), timeline))
    }
}

/// State of a running load test.
struct Run {
    shape: Shape,
    workers: Workers,
    totals: Totals,
    server_processes: Processes,
    /// The server's resource usage before the run.
    initial_usage: ServerUsage,
    control: Option<ControlReceiver>,
    phases: Phases,
    started_at: Instant,
    /// Longest time to connect.
    connect_timeout: Duration,
    stage: Stage,
    /// Deadline of the current stage.
    deadline: Instant,
    /// Start of the measurement. The following fields hold its length and final state.
    measured_from: Instant,
    ends_at: Micros,
    measured_duration: Duration,
    connected: u64,
    total_usage: Option<ServerUsage>,
    connect_usage: Option<ServerUsage>,
    terminal: Terminal,
    /// For the charts.
    timeline: Vec<SecondStats>,
}

impl Run {
    fn new(shape: Shape, workers: Workers, worker_count: u32, pids: &[u32]) -> Result<Self> {
        let started_at = Instant::now();
        let mut server_processes = Processes::new(pids)?;
        let ramp =
            shape.ramp().duration() + shape.connection.delay.duration() * CONNECT_ROUND_TRIPS;

        Ok(Self {
            initial_usage: server_processes.total_usage().unwrap_or_default(),
            connect_timeout: ramp + CONNECT_MAX,
            deadline: started_at + ramp + CONNECT_STALL_TIMEOUT,
            terminal: Terminal::new(&shape),
            shape,
            workers,
            totals: Totals::new(worker_count),
            server_processes,
            control: None,
            phases: Phases::default(),
            started_at,
            stage: Stage::Connecting,
            measured_from: started_at,
            ends_at: Micros::MAX,
            measured_duration: Duration::ZERO,
            connected: 0,
            total_usage: None,
            connect_usage: None,
            timeline: Vec::new(),
        })
    }

    /// Takes the run through its stages.
    async fn drive(&mut self, stats_writer: &mut Option<Lines>) -> Result<()> {
        let mut interrupted = signal(SignalKind::interrupt())?;
        let mut terminated = signal(SignalKind::terminate())?;
        let mut ticks = interval(Duration::from_secs(1));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.tick().await;

        loop {
            tokio::select! {
                sample = self.workers.next() => match sample? {
                    Some((worker, sample)) => self.add_sample(worker, sample),
                    None => break,
                },
                () = sleep_until(self.deadline) => self.advance().await?,
                _ = ticks.tick() => self.record_second(stats_writer)?,
                direction = next_control_message(&mut self.control) => self.handle_command(direction).await?,
                _ = interrupted.recv() => self.finish_early().await?,
                _ = terminated.recv() => self.finish_early().await?,
            }
            if self.stage == Stage::Connecting && self.totals.is_ready() {
                self.advance().await?;
            }
        }

        self.phases
            .end(&mut self.totals, self.server_processes.total_usage());
        self.record_second(stats_writer)?;
        self.terminal.clear();
        Ok(())
    }

    fn add_sample(&mut self, worker: usize, sample: Sample) {
        self.totals.add(worker, sample);
        if let Some(control) = &self.control {
            control.counts.send_replace(self.totals.counts());
        }
    }

    /// Handles a control command. `None` ends the measurement.
    async fn handle_command(&mut self, message: Option<ControlMessage>) -> Result<()> {
        let Some((command, reply_tx)) = message else {
            self.control = None;
            if self.stage == Stage::Finishing {
                return Ok(());
            }
            return self.finish().await;
        };

        let mut ended_phase = None;
        match command {
            RunCommand::EndPhase => {
                self.terminal.clear();
                ended_phase = self
                    .phases
                    .end(&mut self.totals, self.server_processes.total_usage())
                    .cloned();
            },
            RunCommand::Watch(pid) => self.server_processes.add(pid),
            RunCommand::Phase(name) => {
                self.terminal.clear();
                eprintln!("{:>5.0} s  {name}", self.started_at.elapsed().as_secs_f64());
                let usage = self.server_processes.total_usage();
                self.phases.begin(name, &mut self.totals, usage);
            },
            RunCommand::Cue(cue) => {
                let start_at = now() + Span::from_duration(COMMAND_LEAD_TIME).micros();
                self.workers
                    .broadcast(WorkerCommand::Cue(cue, start_at))
                    .await?;
            },
        }

        // The sender may have stopped waiting.
        let _send_result = reply_tx.send(ended_phase);
        Ok(())
    }

    async fn advance(&mut self) -> Result<()> {
        match self.stage {
            Stage::Connecting => {
                let connected = self.totals.count(Count::Connected);
                let is_late = self.started_at.elapsed() > self.connect_timeout;
                // Connects stall while shards change owners. A controlled run sets its own timeout
                // for that.
                let is_progressing =
                    connected > self.connected || self.control.is_some() && connected > 0;
                if is_progressing && !self.totals.is_ready() && !is_late {
                    self.connected = connected;
                    self.deadline += CONNECT_STALL_TIMEOUT;
                    return Ok(());
                }

                ensure!(
                    connected > 0,
                    "no device could connect: {}",
                    self.totals.top_failure()
                );
                ensure!(
                    self.totals.is_checking(),
                    "no client could subscribe to the device topics: {}",
                    self.totals.top_failure()
                );
                self.begin().await
            },
            Stage::Measuring => self.finish().await,
            Stage::Finishing => bail!("the workers did not finish"),
        }
    }

    async fn begin(&mut self) -> Result<()> {
        let duration = self.shape.duration;
        let starts_at = now() + Span::from_duration(COMMAND_LEAD_TIME).micros();
        self.ends_at = starts_at + duration.micros();
        self.stage = Stage::Measuring;
        self.connect_usage = self.usage_since_start();
        self.measured_from = Instant::now() + COMMAND_LEAD_TIME;
        self.deadline = self.measured_from + duration.duration();
        self.totals.begin();
        self.workers
            .broadcast(WorkerCommand::Begin(starts_at, self.ends_at))
            .await
    }

    /// The first Ctrl-C ends the measurement, the second the program.
    async fn finish_early(&mut self) -> Result<()> {
        ensure!(self.stage != Stage::Finishing, "interrupted");
        // Servers started from this terminal also get the signal. Exclude their shutdown from the
        // phase.
        self.phases
            .end(&mut self.totals, self.server_processes.total_usage());
        self.finish().await
    }

    async fn finish(&mut self) -> Result<()> {
        if self.stage == Stage::Measuring {
            self.measured_duration = self.measured_from.elapsed();
        }
        self.stage = Stage::Finishing;
        let disconnect_time = DISCONNECT_TIME * self.shape.devices;
        self.deadline =
            Instant::now() + self.shape.drain.duration() + FINISH_TIMEOUT + disconnect_time;
        self.connected = self.totals.count(Count::Connected);
        self.total_usage = self.usage_since_start();
        self.workers
            .broadcast(WorkerCommand::Finish(self.ends_at.min(now())))
            .await
    }

    fn record_second(&mut self, stats_writer: &mut Option<Lines>) -> Result<()> {
        let stats = SecondStats {
            elapsed_seconds: (self.started_at.elapsed().as_secs_f64() * 10.0).round() / 10.0,
            stage: self.stage,
            phase: self.phases.name(),
            counts: self.totals.counts(),
            latencies: self.totals.recent_latencies(),
            server: self.server_processes.total_usage(),
        };

        let measured_duration = match self.stage {
            Stage::Measuring => self.measured_from.elapsed(),
            Stage::Connecting | Stage::Finishing => self.measured_duration,
        };
        self.terminal.show(&stats, measured_duration);

        if let Some(stats_writer) = stats_writer {
            serde_json::to_writer(&mut *stats_writer, &stats)?;
            writeln!(stats_writer)?;
        }
        if let Some(control) = &self.control {
            control.publish(&stats);
        }
        self.timeline.push(stats);
        Ok(())
    }

    /// Returns the server's resource usage since the start of the run.
    fn usage_since_start(&mut self) -> Option<ServerUsage> {
        let before = self.initial_usage;
        self.server_processes
            .total_usage()
            .map(|current| ServerUsage {
                resident_bytes: current.resident_bytes.saturating_sub(before.resident_bytes),
                cpu_seconds: current.cpu_seconds - before.cpu_seconds,
            })
    }

    fn report(self, limits_summary: String) -> Report {
        let latencies = self.totals.latencies();
        let percentiles = |latency| latencies.get(&latency).copied().unwrap_or_default();
        let seconds = self.measured_duration.as_secs_f64();
        let accepted = self.totals.count(Count::UpdatesAccepted);
        // The count at the finish may be a second old, which matters if the run ended early.
        let connected = self.connected.max(self.totals.count(Count::Connected));

        Report {
            devices: self.shape.devices,
            connected,
            seconds,
            connect: percentiles(Latency::Connect),
            update: percentiles(Latency::Update),
            updates_per_second: accepted as f64 / seconds.max(1.0),
            updates_rejected: self.totals.count(Count::UpdatesRejected),
            ping: percentiles(Latency::Ping),
            failures: self.totals.failures(),
            counts: self.totals.counts(),
            latencies,
            server: self.total_usage,
            server_connecting: self.connect_usage,
            generator_bytes_per_device: self.totals.generator_bytes() as f64
                / f64::from(self.shape.devices),
            valid: self.totals.lag <= self.shape.lag_max.duration(),
            lag_seconds: self.totals.lag.as_secs_f64(),
            causes: Causes::default(),
            shape: self.shape,
            limits: limits_summary,
            phases: self.phases.into_all(),
            findings: Vec::new(),
        }
    }
}

/// Receives the next command. Never resolves without a controller.
async fn next_control_message(control: &mut Option<ControlReceiver>) -> Option<ControlMessage> {
    match control {
        Some(control) => control.next().await,
        None => std::future::pending().await,
    }
}
