//! `umbel-loadtest million`: runs a million devices on one machine and measures the effect of node
//! failures.
//!
//! Three nodes store the shards. Gateways accept the connections, as many as the open-file limit
//! requires. The cluster is observed from outside, every phase has a timeout, and the run cleans up
//! its processes, files and kernel settings.

pub(crate) mod findings;
pub(crate) mod fleet;
mod kernel;
mod namespace;
mod other_processes;
mod plan;
mod presence;
mod scenario;

use std::{path::PathBuf, pin::pin, process::ExitCode, time::Duration};

use anyhow::{Result, anyhow};
use clap::Args;

use self::{
    kernel::SysctlGuard,
    namespace::Namespace,
    plan::Plan,
    scenario::{Observations, Scenario},
};
use crate::{
    assignment::Server,
    cluster::{
        WorkDir,
        nodes::{self, Nodes},
    },
    interrupt::until_interrupted,
    limits, programs,
    run::{CauseMonitor, Finding, LoadTest, Outputs, control_channel},
    shape::Span,
};

/// `umbel-loadtest million`
#[derive(Args)]
pub(crate) struct MillionArgs {
    /// Fraction of one million devices. 0.1 and 0.01 run the same test with fewer devices and gateways.
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
    /// Time for which all devices stay connected.
    #[arg(long, default_value = "10m")]
    hold: Span,
    /// Interval between the heartbeats (PINGREQ) of a device. The keep-alive is twice this value.
    #[arg(long, default_value = "30s")]
    heartbeat: Span,
    /// Grace period in which the devices of the killed gateway can reconnect before they count as offline
    /// (`actors.reconnect_grace`).
    #[arg(long, default_value = "30s")]
    grace: Span,
    /// Target number of connections opened per second.
    #[arg(long, default_value_t = 6000.0)]
    connect_rate: f64,
    /// Number of shards. All owners share this machine, so more shards mean fewer connects per log entry.
    #[arg(long, default_value_t = 12)]
    shards: u16,
    /// Longest time for which the load generator may be behind in a valid run.
    #[arg(long, default_value = "10s")]
    lag_max: Span,
    /// Path of the umbel binary. Default: next to this program.
    #[arg(long)]
    umbel: Option<PathBuf>,
    /// Directory for the nodes' data and logs. Default: a temporary directory.
    #[arg(long)]
    folder: Option<PathBuf>,
    #[command(flatten)]
    outputs: Outputs,
}

/// Measures and reports.
pub(crate) async fn run(args: MillionArgs) -> Result<ExitCode> {
    let umbel = programs::sibling_program("umbel", args.umbel.as_deref())?;
    let plan = Plan::new(args.scale, limits::raise_file_limit()?)?;
    let mut shape = plan.shape(args.connect_rate, args.hold, args.heartbeat)?;
    shape.lag_max = args.lag_max;

    let folder = WorkDir::at(args.folder.as_deref())?;
    let nodes_dir = folder.subdir("nodes")?;
    let free_memory = limits::available_memory()?;
    eprintln!("{}", plan.check(free_memory, plan::free_disk(&nodes_dir)?)?);
    let _sysctl_guard = SysctlGuard::raise(u64::from(plan.devices))?;
    let _namespace = Namespace::enter_for(u64::from(plan.devices));

    let cluster_plan = nodes::Plan {
        umbel: &umbel,
        folder: &nodes_dir,
        nodes: plan::OWNERS,
        gateways: plan.gateways,
        shards: args.shards,
        huge_pages: true,
    };
    let grace_ms = args.grace.duration().as_millis();
    let settings = format!("[actors]\nreconnect_grace = \"{grace_ms}ms\"\n");
    // After startup, the run handles signals itself and reports partial results.
    let nodes = until_interrupted(Nodes::start_with(&cluster_plan, &settings)).await?;

    let gateways = plan::OWNERS..nodes.count();
    let addresses = gateways.map(|n| Ok(nodes.target(n)?.address));
    let (controller, commands) = control_channel();
    let test = LoadTest {
        server: Server {
            addresses: addresses.collect::<Result<_>>()?,
            in_memory: Vec::new(),
            http: None,
            tls: None,
            username: None,
            password: None,
        },
        prefix: plan::PREFIX.to_owned(),
        pids: nodes.pids(),
        connect_timeout: Some(plan.connect_timeout(args.connect_rate)),
        control: Some(commands),
        shape,
    };

    let monitor = CauseMonitor::new(&nodes.apis()?);
    let mut scenario = Scenario::new(nodes, free_memory, &plan, args.hold, args.heartbeat);
    let mut stats_writer = args.outputs.lines()?;
    let mut observations = Observations::default();
    let (load_result, outcome) = {
        let mut load = pin!(monitor.run(test, &mut stats_writer));
        tokio::select! {
            done = scenario.run(controller, &mut observations) => (load.await, done),
            played = &mut load => (played, Err(anyhow!("it was ended early"))),
        }
    };

    let (mut report, timeline) = load_result?;
    report.findings = findings::evaluate(&report, &timeline, &observations, &plan);
    if let Err(error) = outcome {
        // Report the partial results.
        let message = format!("{error:#}");
        let failure = Finding::with_target("the run", "all phases", message, false);
        report.findings.insert(0, failure);
    }
    let title = format!("{} devices", plan.devices);
    args.outputs.write_report(&report, &timeline, &title)
}

/// Timeout of each phase, so that a slow machine still produces a report.
const PHASE_TIMEOUT: Duration = Duration::from_mins(3);
