//! `umbel-chaos cluster`: injects a seeded schedule of faults into a loaded cluster of real
//! processes, then lets it recover, reads on every node, and checks the history.
//!
//! The load consists of shadow updates and reads over MQTT and HTTP through all nodes, with several
//! workers per device, and of queues with intermittent readers. The oracle's rules apply across all
//! nodes. [`data`] adds the other kinds of data, with their own checks.

mod api_worker;
mod background;
mod cpu_limit;
mod crash_points;
mod data;
mod downtime;
mod drive;
mod follower;
mod load;
mod maintenance;
mod namespace;
mod network_faults;
mod nodes;
mod plan;
mod resource_faults;
mod rollouts;
mod schedule;

use std::{fs, path::PathBuf, process::ExitCode, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use rand::RngExt;
use serde::Serialize;
use tokio::time::sleep;

use self::{
    background::SteadyDevices,
    data::{DataLoad, Finding},
    downtime::FaultRecord,
    drive::FaultInjector,
    follower::FollowerTask,
    load::Load,
    nodes::Nodes,
    plan::Plan,
    schedule::{Kind, Step},
};
use crate::{
    campaign::folder,
    history::{Action, Events, History},
    oracle,
    report::Report,
    site::NodeHandle,
    worker::device,
};

/// Load after the last fault.
const RECOVERY_PERIOD: Duration = Duration::from_secs(2);

/// Options of the test run.
#[derive(Args)]
pub(crate) struct Options {
    /// Path of the umbel binary.
    #[arg(long, default_value = "target/release/umbel")]
    umbel: PathBuf,
    /// Path of an older umbel binary. The cluster starts with it, and is upgraded node by node under load before the first fault.
    #[arg(long)]
    upgrade_from: Option<PathBuf>,
    /// Number of faults to inject.
    #[arg(long, default_value_t = 20)]
    cycles: u32,
    /// Kinds of faults to inject. Repeat a kind to make it more frequent.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [
        Kind::KillOwner, Kind::KillFollower, Kind::KillMajority, Kind::PauseOwner, Kind::Restart,
    ])]
    faults: Vec<Kind>,
    /// Seed for all random choices. Default: a random seed, which is printed.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of nodes.
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Number of shards.
    #[arg(long, default_value_t = 8)]
    shards: u16,
    /// Number of MQTT workers. The same number of HTTP workers also runs.
    #[arg(long, default_value_t = 8)]
    workers: u16,
    /// Number of devices that the workers share.
    #[arg(long, default_value_t = 8)]
    devices: u16,
    /// Number of message queues with a persistent subscriber. Any number above 0 also adds a worker pool.
    #[arg(long, default_value_t = 2)]
    queues: u16,
    /// Number of devices that receive consecutive rollouts. Default: no rollouts.
    #[arg(long, value_parser = clap::value_parser!(u16).range(2..))]
    rollouts: Option<u16>,
    /// Also write and check telemetry, sink records, attachments, catalog changes and audit entries.
    #[arg(long)]
    data: bool,
    /// Store history in a new database on this ClickHouse server. Each acknowledged report must then appear exactly once.
    #[arg(long, value_name = "URL", requires = "data")]
    clickhouse: Option<String>,
    /// File with the password of the ClickHouse user `umbel`.
    #[arg(long, value_name = "FILE", requires = "clickhouse")]
    clickhouse_password_file: Option<PathBuf>,
    /// Minimum pause in milliseconds between two operations of a worker or a queue's publisher. Reduces the CPU load.
    #[arg(long, default_value_t = 0)]
    pause_ms: u64,
    /// Crash points that the `crash-point` fault uses in turn. Default: all.
    #[arg(long, value_delimiter = ',', value_parser = umbel_chaos::crash_points::parse_crash_point)]
    points: Vec<&'static str>,
    /// Maximum duration of a fault in milliseconds, at least 300. Also the time before each node is upgraded.
    #[arg(long, default_value_t = 4000)]
    longest_ms: u64,
    /// Time in seconds within which the cluster must recover from a fault. The guarantee on a dedicated machine is 30.
    #[arg(long, default_value_t = 30)]
    heals_within: u64,
    /// Directory for the run's files. Default: a temporary directory, which is kept on failure.
    #[arg(long)]
    folder: Option<PathBuf>,
}

/// `umbel-chaos cluster`
pub(crate) async fn run(options: Options) -> Result<ExitCode> {
    let folder = folder(options.folder.as_ref())?;
    let seed = options.seed.unwrap_or_else(|| rand::rng().random());
    print_options(&options, seed, &folder);
    let steps = plan_steps(&options, seed)?;

    let nodes = start_nodes(&options, &folder).await?;
    let history = Arc::new(History::new());
    let needs_steady_devices = |kind: &Kind| kind.must_keep_devices_online();
    let steady_devices = if options.faults.iter().any(needs_steady_devices) {
        Some(SteadyDevices::start(&nodes.handles, &history).await?)
    } else {
        None
    };
    let mut load = Load::start(&options, seed, &nodes, &history).await?;
    let data_load = if options.data {
        Some(DataLoad::start(&options, seed, &nodes, &history, &mut load).await?)
    } else {
        None
    };
    let follower = FollowerTask::start(nodes.handles.clone());

    let mut injector = FaultInjector::new(nodes, Arc::clone(&history), &options);
    let injection_result = Box::pin(inject_all(&mut injector, &steps, data_load.as_ref())).await;
    let mut failure = injection_result.err().map(|error| format!("{error:#}"));
    sleep(RECOVERY_PERIOD).await;

    // Check the history even if the cluster did not recover from a fault.
    if let Err(error) = load.end().await {
        failure.get_or_insert_with(|| format!("{error:#}"));
    }
    if failure.is_none() {
        failure = verify_all_devices(&options, &injector.nodes, &history)
            .await
            .err()
            .map(|error| format!("at the end: {error:#}"));
    }

    let findings = match &data_load {
        Some(data_load) => data_load.verify(&injector.nodes, &injector.faults).await,
        None => Vec::new(),
    };
    let mut violations = follower
        .verify(Duration::from_secs(options.heals_within))
        .await?;
    injector.nodes.kill_all()?;

    let has_crashed = injector.report_crash_points();
    let is_inconclusive = !has_crashed && options.faults.contains(&Kind::CrashPoint);
    let inconclusive_reason =
        is_inconclusive.then(|| "no node died at a point: does the program have them?".to_owned());
    violations.extend(downtime::moved(&injector.faults));
    if let Some(steady_devices) = &steady_devices {
        violations.extend(steady_devices.violations(&injector.faults)?);
    }
    violations.extend(failure);

    let mut result = CampaignResult {
        faults: injector.faults,
        inconclusive_reason,
        violations,
    };
    result.add(findings);
    report_campaign(&options, seed, result, &history.events(), &folder)
}

async fn start_nodes(options: &Options, folder: &std::path::Path) -> Result<Nodes> {
    let mut history_config = String::new();
    if let Some(url) = &options.clickhouse {
        ensure!(
            !options.faults.iter().any(|kind| kind.needs_network()),
            "--clickhouse does not work with network faults, whose namespaces cannot reach the server"
        );
        history_config =
            umbel_testbed::clickhouse_config(url, options.clickhouse_password_file.as_deref())?;
    }

    Nodes::start(Plan {
        umbel_binary: &options.umbel,
        upgrade_from: options.upgrade_from.as_deref(),
        folder,
        node_count: options.nodes,
        shard_count: options.shards,
        faults: &options.faults,
        history_config: &history_config,
    })
    .await
    .with_context(|| format!("the files are in {}", folder.display()))
}

fn plan_steps(options: &Options, seed: u64) -> Result<Vec<Step>> {
    let deletes_data = |kind: &Kind| matches!(kind, Kind::Clock | Kind::CrashPoint);
    ensure!(
        !(options.data && options.faults.iter().any(deletes_data)),
        "--data does not work with the faults clock and crash-point, which expire or delete a node's files: run them separately"
    );

    let duration_max = Duration::from_millis(options.longest_ms);
    let old_node_count = options.upgrade_from.as_ref().map_or(0, |_| options.nodes);
    let fault_steps = schedule::random_steps(
        seed,
        options.cycles,
        &options.faults,
        options.shards,
        duration_max,
    );
    Ok(schedule::upgrade_steps(old_node_count, duration_max)
        .chain(fault_steps)
        .collect())
}

async fn inject_all(
    injector: &mut FaultInjector,
    steps: &[Step],
    data_load: Option<&DataLoad>,
) -> Result<()> {
    for (n, step) in steps.iter().enumerate() {
        println!("#{n} {step}");
        if let Some(data_load) = data_load {
            data_load.prepare_for(n, step);
        }
        let result = injector.step(step).await;
        result.with_context(|| format!("after {n} faults"))?;
    }
    Ok(())
}

/// Prints the arguments that reproduce the run.
fn print_options(options: &Options, seed: u64, folder: &std::path::Path) {
    let fault_names: Vec<String> = options
        .faults
        .iter()
        .filter_map(clap::ValueEnum::to_possible_value)
        .map(|kind| kind.get_name().to_owned())
        .collect();

    let optional_flags = [
        options
            .rollouts
            .map(|devices| format!(" --rollouts {devices}")),
        options.data.then(|| " --data".to_owned()),
        options
            .clickhouse
            .as_ref()
            .map(|url| format!(" --clickhouse {url}")),
        options
            .upgrade_from
            .as_ref()
            .map(|old_program| format!(" --upgrade-from {}", old_program.display())),
    ];

    println!(
        "cluster: --seed {seed} --cycles {} --faults {} --nodes {} --shards {} --workers {} --devices {} --queues {} --longest-ms {} --pause-ms {}{} in {}",
        options.cycles,
        fault_names.join(","),
        options.nodes,
        options.shards,
        options.workers,
        options.devices,
        options.queues,
        options.longest_ms,
        options.pause_ms,
        optional_flags.into_iter().flatten().collect::<String>(),
        folder.display()
    );
}

/// Reads, updates and reads every device on every node, to verify that acknowledged writes are
/// visible everywhere and that new writes succeed.
async fn verify_all_devices(
    options: &Options,
    nodes: &Nodes,
    history: &Arc<History>,
) -> Result<()> {
    let timeout = Duration::from_secs(options.heals_within);
    let mut marker = api_worker::LAST_MARKERS;
    let mut next_update = || {
        marker += 1;
        Action::Update {
            marker,
            expected: None,
        }
    };

    for n in 0..options.devices {
        let device = device(n, options.devices);
        for node in nodes.handles.iter().filter_map(NodeHandle::live) {
            api_worker::retry_until_served(history, &device, &node, timeout, || Action::Read)
                .await?;
            api_worker::retry_until_served(history, &device, &node, timeout, &mut next_update)
                .await?;
            api_worker::retry_until_served(history, &device, &node, timeout, || Action::Read)
                .await?;
        }
    }
    Ok(())
}

/// Results other than the oracle's.
struct CampaignResult {
    faults: Vec<FaultRecord>,
    inconclusive_reason: Option<String>,
    violations: Vec<String>,
}

impl CampaignResult {
    /// Prints and adds the results of the data checks.
    fn add(&mut self, findings: Vec<Result<Finding>>) {
        for finding in findings {
            match finding {
                Ok(finding) => {
                    println!("{finding}");
                    self.inconclusive_reason = self
                        .inconclusive_reason
                        .take()
                        .or_else(|| finding.inconclusive_reason());
                    self.violations.extend(finding.violations);
                },
                Err(error) => self.violations.push(format!("{error:#}")),
            }
        }
    }
}

#[derive(Serialize)]
struct FaultReport<'a> {
    faults: &'a [FaultRecord],
    #[serde(rename = "figures")]
    recovery_times: std::collections::BTreeMap<String, downtime::RecoveryTimes>,
}

fn report_campaign(
    options: &Options,
    seed: u64,
    mut result: CampaignResult,
    events: &Events,
    folder: &std::path::Path,
) -> Result<ExitCode> {
    let loaded_devices: Vec<String> = (0..options.workers)
        .map(|n| device(n, options.devices))
        .collect();
    let recovery_times =
        downtime::recovery_times(events, &result.faults, &loaded_devices, options.shards);
    for (kind, recovery_times) in &recovery_times {
        println!(
            "{kind}: {} shards served again after p50 {} ms, p99 {} ms, max {} ms",
            recovery_times.shards, recovery_times.p50, recovery_times.p99, recovery_times.max
        );
    }

    let updates_in_faults = downtime::count_updates_during_faults(events, &result.faults);
    let changed_shards: usize = result.faults.iter().map(|fault| fault.changed_shards).sum();
    let heal_time = result.faults.iter().map(|fault| fault.heal_time).max();
    println!(
        "{updates_in_faults} updates succeeded during faults, {changed_shards} shards changed owner or term, whole again within {} ms",
        heal_time.unwrap_or_default().as_millis()
    );

    let moves_owner =
        |kind: &Kind| matches!(kind, Kind::KillOwner | Kind::Isolate | Kind::KillMajority);
    if options.faults.iter().any(moves_owner) && changed_shards == 0 {
        result.inconclusive_reason = Some("no shard ever changed its owner".to_owned());
    } else if updates_in_faults == 0 && !options.faults.iter().all(|kind| kind.blocks_all_writes())
    {
        result.inconclusive_reason = Some("nothing was acknowledged during a fault".to_owned());
    }

    let report = FaultReport {
        faults: &result.faults,
        recovery_times,
    };
    fs::write(
        folder.join("faults.json"),
        serde_json::to_vec_pretty(&report)?,
    )?;

    let mut verdict = oracle::check_history(events);
    verdict.violations.extend(result.violations);
    Report {
        fault: "cluster",
        seed,
        cycles: options.cycles,
        inconclusive_reason: result.inconclusive_reason,
        verdict,
    }
    .print_and_save(events, folder)
}
