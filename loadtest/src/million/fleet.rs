//! `umbel-loadtest fleet`: measures the cost of devices that use mutual TLS and store telemetry.

use std::{net::Ipv4Addr, path::PathBuf, process::ExitCode, time::Duration};

use anyhow::Result;
use clap::{Args, value_parser};
use tokio::time::sleep;

use super::{
    findings::format_percentiles,
    kernel::SysctlGuard,
    namespace::Namespace,
    plan::{CONNECTING_MAX, MILLION, PREFIX, Plan},
};
use crate::{
    assignment::Server,
    cluster::{
        WorkDir,
        nodes::{self, Nodes},
    },
    compare::certificates::Certificates,
    interrupt::until_interrupted,
    limits,
    measure::{Count, Latency},
    programs,
    run::{
        CauseMonitor, Finding, LoadTest, Outputs, Report, RunController, Stage, control_channel,
    },
    shape::{Heartbeat, Reports, Shape, Span, Tls},
};

/// The default of the AWS SDKs.
const KEEP_ALIVE: Span = Span::seconds(1200);
/// Nodes poll faster for a few seconds after their start.
const SETTLE_TIME: Duration = Duration::from_secs(4);
const IDLE_TIME: Duration = Duration::from_secs(4);
const ACKNOWLEDGE_P99_MAX_MS: f64 = 2000.0;

/// `umbel-loadtest fleet`
#[derive(Args)]
pub(crate) struct FleetArgs {
    /// Number of devices.
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u32).range(100..=1_000_000))]
    devices: u32,
    /// Number of nodes that hold shards. Additional gateways accept the connections.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(3..=18))]
    owners: u8,
    /// Number of shards.
    #[arg(long, default_value_t = 18)]
    shards: u16,
    /// Target number of connections opened per second.
    #[arg(long, default_value_t = 3000.0)]
    connect_rate: f64,
    /// Interval between the reports of a device.
    #[arg(long, default_value = "30s")]
    every: Span,
    /// Length of the measurement, which starts when all devices are connected.
    #[arg(long, default_value = "2m")]
    hold: Span,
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

pub(crate) async fn run(args: FleetArgs) -> Result<ExitCode> {
    let umbel = programs::sibling_program("umbel", args.umbel.as_deref())?;
    let plan = Plan::new(
        f64::from(args.devices) / MILLION,
        limits::raise_file_limit()?,
    )?;
    let shape = args.shape()?;

    limits::check_local_tls(args.devices.into())?;
    let _sysctl_guard = SysctlGuard::raise(args.devices.into())?;
    let _namespace = Namespace::enter_for(args.devices.into());

    let folder = WorkDir::at(args.folder.as_deref())?;
    let cluster_plan = nodes::Plan {
        umbel: &umbel,
        folder: &folder.subdir("nodes")?,
        nodes: args.owners.into(),
        // No gateway is killed, so the spare one is not needed.
        gateways: plan.gateways - 1,
        shards: args.shards,
        huge_pages: true,
    };
    let certificates = Certificates::generate(&umbel)?;
    let settings = certificates.umbel_listener((Ipv4Addr::LOCALHOST, 0).into())?;
    let nodes = until_interrupted(Nodes::start_with(&cluster_plan, &settings)).await?;

    let idle_cores = until_interrupted(idle_cores(&nodes)).await?;

    let addresses = (cluster_plan.nodes..nodes.count()).map(|n| nodes.listener(n, "mqtts"));
    let (controller, commands) = control_channel();
    let test = LoadTest {
        server: Server {
            addresses: addresses.collect::<Result<_>>()?,
            in_memory: Vec::new(),
            http: None,
            tls: Some(certificates.device_tls()),
            username: None,
            password: None,
        },
        prefix: PREFIX.to_owned(),
        pids: nodes.pids(),
        connect_timeout: Some(plan.connect_timeout(args.connect_rate)),
        control: Some(commands),
        shape,
    };

    let mut stats_writer = args.outputs.lines()?;
    let monitor = CauseMonitor::new(&nodes.apis()?);
    let measurement = until_interrupted(args.measure(&nodes, &idle_cores, controller));
    let (result, costs) = tokio::join!(monitor.run(test, &mut stats_writer), measurement);

    let (mut report, timeline) = result?;
    report.findings = [delivery_findings(&report, &nodes).await?, costs?].concat();
    args.outputs
        .write_report(&report, &timeline, &format!("{} devices", args.devices))
}

impl FleetArgs {
    fn shape(&self) -> Result<Shape> {
        let shape = Shape {
            about: "Devices connect with mutual TLS, and send reports that history stores."
                .to_owned(),
            devices: self.devices,
            connect_rate: self.connect_rate,
            connecting_max: Some(CONNECTING_MAX),
            duration: Span::from_duration(self.hold.duration() + super::PHASE_TIMEOUT),
            keep_alive: KEEP_ALIVE,
            lag_max: self.lag_max,
            heartbeat: Heartbeat {
                every: KEEP_ALIVE,
                ..Heartbeat::default()
            },
            tls: Tls {
                required: true,
                resume: false,
            },
            reports: Some(Reports {
                every: self.every,
                ..Reports::default()
            }),
            ..Shape::default()
        };

        shape.check()?;
        Ok(shape)
    }

    /// Returns the costs per device. The run ends when this returns.
    async fn measure(
        &self,
        nodes: &Nodes,
        idle_cores: &[f64],
        mut controller: RunController,
    ) -> Result<Vec<Finding>> {
        let idle_usage = nodes.usage()?;
        controller
            .wait_until(Duration::MAX, |second| second.stage == Stage::Measuring)
            .await?;
        let connected_usage = nodes.usage()?;
        controller
            .wait_until(self.hold.duration(), |_| false)
            .await?;
        let final_usage = nodes.usage()?;

        let owners = usize::from(self.owners);
        let devices = f64::from(self.devices);
        let reports = devices * self.hold.duration().div_duration_f64(self.every.duration());
        let roles = [
            ("shard nodes", 0..owners),
            ("gateways", owners..nodes.count()),
        ];
        let costs = roles.map(|(role, range)| {
            let [idle_usage, connected_usage, final_usage] =
                [&idle_usage, &connected_usage, &final_usage].map(|usages| {
                    let role_usages = usages.get(range.clone()).unwrap_or_default().iter();
                    role_usages.fold((0.0, 0.0), |(micros, bytes), node| {
                        (
                            micros + node.cpu.as_micros() as f64,
                            bytes + node.resident as f64,
                        )
                    })
                });
            let micros_per_report = (final_usage.0 - connected_usage.0) / reports;
            let idle_cores: f64 = idle_cores.get(range.clone()).unwrap_or_default().iter().sum();
            let idle_micros = idle_cores * self.hold.duration().as_micros() as f64;
            [Finding::informational(
                format!("cost on {} {role}", range.len()),
                format!(
                    "{:.0} µs per connect, {micros_per_report:.1} µs per report, {:.0} bytes per device",
                    (connected_usage.0 - idle_usage.0) / devices,
                    (final_usage.1 - idle_usage.1) / devices
                ),
            ),
            Finding::informational(
                format!("idle and added cost on {role}"),
                format!("{:.1} % of a core, and {:.1} µs per report", idle_cores * 100.0, micros_per_report - idle_micros / reports),
            )]
        });
        Ok(costs.concat())
    }
}

/// Returns the cores that each node uses without devices.
async fn idle_cores(nodes: &Nodes) -> Result<Vec<f64>> {
    sleep(SETTLE_TIME).await;
    let usage_before = nodes.usage()?;
    sleep(IDLE_TIME).await;
    let usages = usage_before.into_iter().zip(nodes.usage()?);
    let cpu_times = usages.map(|(before, after)| after.cpu.saturating_sub(before.cpu));
    Ok(cpu_times
        .map(|cpu| cpu.div_duration_f64(IDLE_TIME))
        .collect())
}

async fn delivery_findings(report: &Report, nodes: &Nodes) -> Result<Vec<Finding>> {
    let count = |count| report.counts.get(&count).copied().unwrap_or_default();
    let expect_zero =
        |title: &str, count: u64| Finding::with_target(title, "0", count.to_string(), count == 0);
    let latency = report
        .latencies
        .get(&Latency::Acknowledge)
        .copied()
        .unwrap_or_default();
    let acknowledged = count(Count::Acknowledged);
    let stored_reports = nodes
        .counter_with("umbel_history_written_total", "samples")
        .await?;

    Ok(vec![
        expect_zero(
            "devices not connected",
            u64::from(report.devices).saturating_sub(report.connected),
        ),
        expect_zero("connections lost", count(Count::ConnectionsLost)),
        expect_zero(
            "reports not acknowledged",
            count(Count::Unanswered) + count(Count::Overdue),
        ),
        Finding::with_target(
            "reports in history",
            acknowledged.to_string(),
            stored_reports.to_string(),
            acknowledged > 0 && stored_reports >= acknowledged as f64,
        ),
        Finding::with_target(
            "time until PUBACK",
            format!("{ACKNOWLEDGE_P99_MAX_MS} ms at 99 %"),
            format_percentiles(&latency),
            latency.p99_ms <= ACKNOWLEDGE_P99_MAX_MS,
        ),
    ])
}
