//! Runs shapes against new nodes, measures capacity, and collects the results.

use std::{
    fs::File,
    io::{LineWriter, Write},
    net::Ipv4Addr,
    path::{PathBuf, absolute},
    time::Duration,
};

use anyhow::{Result, ensure};

use super::{OverloadArgs, rates, throttle::Throttle};
use crate::{
    assignment::Server,
    cluster::{
        WorkDir,
        nodes::{Nodes, Plan},
    },
    compare::certificates::Certificates,
    limits,
    measure::Count,
    programs,
    run::{
        CauseMonitor, Finding, LoadTest, Report, RunController, SecondStats, Stage, control_channel,
    },
    shape::{Shape, Span},
};

/// Most measurements in the search for a CPU limit. Capacity is only roughly proportional to it.
const CALIBRATIONS_MAX: u32 = 4;
/// Share of the highest usable capacity at which the search aims.
const CALIBRATION_TARGET: f64 = 0.8;
/// Below this share, the nodes are slower than the generator needs.
const CALIBRATION_FLOOR: f64 = 0.7;
const CORES_MIN: f64 = 0.01;
/// Estimate of the CPU time that unlimited nodes use.
const CORES_UNLIMITED: f64 = 1.5;
/// Duration of a shape whose run a scenario ends.
pub(super) const OPEN_ENDED: Span = Span::seconds(24 * 3600);

pub(super) struct Bench<'a> {
    pub(super) args: &'a OverloadArgs,
    pub(super) findings: Vec<Finding>,
    pub(super) reports: Vec<Report>,
    pub(super) certificates: Certificates,
    umbel: PathBuf,
    folder: WorkDir,
    run_count: u32,
}

/// Operations per second of nodes that are limited to the CPU time of `cores`.
#[derive(Clone, Copy)]
pub(super) struct Capacity {
    pub(super) rate: f64,
    pub(super) cores: f64,
}

/// A scenario's access to a running test.
pub(super) struct RunContext<'a> {
    pub(super) controller: RunController,
    pub(super) nodes: &'a mut Nodes,
    pub(super) plan: &'a Plan<'a>,
    pub(super) monitor: &'a CauseMonitor,
}

impl<'a> Bench<'a> {
    pub(super) fn new(args: &'a OverloadArgs) -> Result<Self> {
        limits::raise_file_limit()?;
        let umbel = programs::sibling_program("umbel", args.umbel.as_deref())?;
        let folder = args.folder.as_ref().map(absolute).transpose()?;
        let folder = WorkDir::at(folder.as_deref())?;
        let credentials = WorkDir::Named(folder.subdir("credentials")?);

        Ok(Self {
            args,
            findings: Vec::new(),
            reports: Vec::new(),
            certificates: Certificates::generate_in(&umbel, credentials)?,
            umbel,
            folder,
            run_count: 0,
        })
    }

    /// Runs a shape until `script` returns. The nodes are new, so no run inherits a backlog.
    pub(super) async fn run(
        &mut self,
        shape: &Shape,
        default_nodes: u8,
        script: impl AsyncFnOnce(RunContext<'_>) -> Result<()>,
    ) -> Result<(Report, Vec<SecondStats>)> {
        shape.check()?;
        self.run_count += 1;
        let plan = Plan {
            umbel: &self.umbel,
            folder: &self.folder.subdir(&format!("run-{}", self.run_count))?,
            nodes: self.args.nodes.unwrap_or(default_nodes).into(),
            gateways: 0,
            shards: self.args.shards,
            huge_pages: false,
        };

        let (listener, settings) = if shape.tls.required {
            (
                "mqtts",
                self.certificates
                    .umbel_listener((Ipv4Addr::LOCALHOST, 0).into())?,
            )
        } else {
            ("mqtt", String::new())
        };
        let mut nodes = Nodes::start_on_fixed_ports(&plan, &settings).await?;

        let (controller, receiver) = control_channel();
        let addresses = (0..nodes.count()).map(|n| nodes.listener(n, listener));
        let test = LoadTest {
            shape: Shape {
                duration: OPEN_ENDED,
                ..shape.clone()
            },
            server: Server {
                addresses: addresses.collect::<Result<_>>()?,
                in_memory: Vec::new(),
                http: None,
                tls: shape.tls.required.then(|| self.certificates.device_tls()),
                username: None,
                password: None,
            },
            prefix: "load-".to_owned(),
            pids: Vec::new(),
            connect_timeout: Some(shape.ramp().duration() + self.args.timeout.duration()),
            control: Some(receiver),
        };

        let file = File::create(plan.folder.join("seconds.jsonl"))?;
        let mut stats_writer = Some(Box::new(LineWriter::new(file)) as Box<dyn Write + Send>);
        let monitor = CauseMonitor::new(&nodes.apis()?);
        let context = RunContext {
            controller,
            nodes: &mut nodes,
            plan: &plan,
            monitor: &monitor,
        };

        let (results, script_result) = tokio::join!(
            Box::pin(monitor.run(test, &mut stats_writer)),
            Box::pin(script(context))
        );
        // A failed run also fails its script, so the run's error is the cause.
        results.and_then(|results| script_result.map(|()| results))
    }

    /// Slows the nodes from the start of `stage`, and runs until it ends or `timeout` has passed.
    pub(super) async fn run_throttled(
        &mut self,
        shape: &Shape,
        cores: f64,
        stage: Stage,
        timeout: Duration,
    ) -> Result<(Report, Vec<SecondStats>)> {
        let script = async |context: RunContext<'_>| {
            let mut controller = context.controller;
            if stage != Stage::Connecting {
                controller
                    .wait_until(Duration::MAX, |second| second.stage == stage)
                    .await?;
            }
            let _throttle = Throttle::start(context.nodes, cores);
            controller
                .wait_until(timeout, |second| second.stage != stage)
                .await?;
            Ok(())
        };
        self.run(shape, 1, script).await
    }

    /// Measures the connects or the shadow updates per second of a closed-loop shape, and slows the
    /// nodes until that rate is at most `rate_max`.
    pub(super) async fn measure_capacity(
        &mut self,
        probe_shape: &Shape,
        rate_max: f64,
    ) -> Result<Capacity> {
        let stage = if probe_shape.shadow.is_some() {
            Stage::Measuring
        } else {
            Stage::Connecting
        };
        let timeout = Duration::from_secs((self.args.seconds / 2 + 1).into());
        let mut cores = f64::INFINITY;
        let mut calibrations = 1;

        loop {
            let (report, timeline) = self
                .run_throttled(probe_shape, cores, stage, timeout)
                .await?;
            let rate = if stage == Stage::Connecting {
                rates::connect_rate(&timeline, probe_shape.devices)
            } else {
                // The first second includes work from before the throttle.
                let throttled_window = rates::window(rates::stage(&timeline, stage), 1, u32::MAX);
                rates::rate(throttled_window, Count::UpdatesAccepted)
            };

            let text = if cores.is_finite() {
                format!("{rate:.0}/s with a limit of {cores:.2} cores")
            } else {
                format!("{rate:.0}/s without a CPU limit")
            };
            eprintln!("capacity: {text}");
            ensure!(
                rate > 0.0,
                "the capacity is {text}: raise --rate-max or --seconds"
            );

            let is_too_slow = cores.is_finite() && rate < rate_max * CALIBRATION_FLOOR;
            if (rate <= rate_max && !is_too_slow) || calibrations == CALIBRATIONS_MAX {
                self.findings.push(Finding::informational("capacity", text));
                self.record(report);
                return Ok(Capacity { rate, cores });
            }
            cores =
                (cores.min(CORES_UNLIMITED) * CALIBRATION_TARGET * rate_max / rate).max(CORES_MIN);
            calibrations += 1;
        }
    }

    /// Keeps a report, and lists its validity, failures and causes below the last finding.
    pub(super) fn record(&mut self, report: Report) {
        if let Some(reason) = report.invalid_reason() {
            self.findings.push(Finding::with_target(
                "load generator",
                "keeps up",
                reason,
                false,
            ));
        }

        let failures = report
            .failures
            .iter()
            .map(|(failure, count)| ("device failures", format!("{count} × {failure}")));
        for (title, text) in failures.chain(report.causes.rows()) {
            self.findings
                .push(Finding::informational(format!("  {title}"), text));
        }
        self.reports.push(report);
    }
}

/// Checks that `count` covers the whole fleet.
pub(super) fn all_devices_finding(title: &str, count: u64, devices: u32, seconds: f64) -> Finding {
    Finding::with_target(
        title,
        devices.to_string(),
        format!("{count} after {seconds:.0} s"),
        count == u64::from(devices),
    )
}
