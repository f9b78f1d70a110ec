//! A campaign applies load, injects faults at random times, lets the node recover, and checks the
//! history.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use rand::RngExt;
use tokio::{
    runtime::Handle,
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep},
};
use umbel_testbed::{
    Disk, Endpoints, FREEZE_DELAY, FileSystem, Launcher, Process, single_node_config,
};

use crate::{
    control::{self, DISK_BYTES, Kind},
    history::History,
    oracle,
    queue::{Queue, Readers},
    report::Report,
    seeds::{RngPurpose, seeded_rng},
    site::{NodeHandle, NodeHandles},
    worker::Worker,
};

/// Load between two faults, in milliseconds.
const BETWEEN_FAULTS: std::ops::Range<u64> = 50..600;
/// Minimum operations per fault. On a slow machine, the next fault waits for them.
const OPERATIONS_PER_FAULT: usize = 80;
/// Maximum time that a fault waits for those operations.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// Load after the last fault.
const RECOVERY_PERIOD: Duration = Duration::from_secs(2);

/// Options of the test run.
#[derive(Args)]
pub(crate) struct Options {
    /// Path of the umbel binary.
    #[arg(long, default_value = "target/release/umbel")]
    umbel: PathBuf,
    /// Number of faults to inject.
    #[arg(long, default_value_t = 20)]
    cycles: u32,
    /// Seed for all random choices. Default: a random seed, which is printed.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of clients that update and read shadows.
    #[arg(long, default_value_t = 16)]
    workers: u16,
    /// Number of devices that the workers share.
    #[arg(long, default_value_t = 8)]
    devices: u16,
    /// Number of message queues with a persistent subscriber.
    #[arg(long, default_value_t = 4)]
    queues: u16,
    /// Number of power cuts for each control writer before the test. They verify that a power cut loses unsynced data.
    #[arg(long, default_value_t = 5)]
    control_cycles: u32,
    /// File system of the disk that loses power: ext4 or xfs.
    #[arg(long, default_value = "ext4")]
    file_system: FileSystem,
    /// Directory for the run's files. Default: a temporary directory, which is kept on failure.
    #[arg(long)]
    folder: Option<PathBuf>,
}

/// `umbel-chaos kill`
pub(crate) async fn kill(options: Options) -> Result<ExitCode> {
    let folder = folder(options.folder.as_ref())?;
    let seed = choose_and_print_seed("kill", &options, &folder);
    let launcher = Launcher::new(
        &options.umbel,
        &folder,
        &single_node_config(&folder.join("data")),
    )?;
    let run = Run::start(&options, seed, launcher).await?;
    let history = run.inject_faults(&options, seed, None).await?;
    report_verdict("kill", &options, seed, &history, None, &folder)
}

/// `umbel-chaos powercut`
pub(crate) async fn powercut(options: Options) -> Result<ExitCode> {
    let folder = folder(options.folder.as_ref())?;
    let seed = choose_and_print_seed("powercut", &options, &folder);
    let inconclusive_reason =
        check_controls(options.control_cycles, options.file_system, &folder).await?;
    let disk = Disk::create(&folder, options.file_system, DISK_BYTES)?;
    let config = single_node_config(&disk.path().join("data"));
    let launcher = Launcher::new(&options.umbel, &folder, &config)?;
    let run = Run::start(&options, seed, launcher).await?;
    let history = run.inject_faults(&options, seed, Some(&disk)).await?;
    report_verdict(
        "powercut",
        &options,
        seed,
        &history,
        inconclusive_reason,
        &folder,
    )
}

/// Returns the requested working directory, or creates a temporary one.
pub(crate) fn folder(requested: Option<&PathBuf>) -> Result<PathBuf> {
    match requested {
        Some(folder) => {
            std::fs::create_dir_all(folder)?;
            Ok(std::fs::canonicalize(folder)?)
        },
        None => Ok(tempfile::Builder::new()
            .prefix("umbel-chaos-")
            .tempdir()?
            .keep()),
    }
}

fn choose_and_print_seed(fault: &str, options: &Options, folder: &Path) -> u64 {
    let seed = options.seed.unwrap_or_else(|| rand::rng().random());
    println!(
        "{fault}: --seed {seed} --cycles {} --workers {} --devices {} --queues {} in {}",
        options.cycles,
        options.workers,
        options.devices,
        options.queues,
        folder.display()
    );
    seed
}

/// Runs the control writers. Returns why the campaign is inconclusive, if one misbehaved.
pub(crate) async fn check_controls(
    cycles: u32,
    file_system: FileSystem,
    folder: &Path,
) -> Result<Option<String>> {
    let good_writer_losses = control::losses(Kind::Good, cycles, folder, file_system).await?;
    let bad_writer_losses = control::losses(Kind::Bad, cycles, folder, file_system).await?;
    println!(
        "controls: the good writer lost in {good_writer_losses} of {cycles} cuts, the bad one in {bad_writer_losses}"
    );

    Ok(if cycles == 0 {
        Some("no control was run".to_owned())
    } else if good_writer_losses > 0 {
        Some(format!(
            "the known-good writer lost data in {good_writer_losses} of {cycles} cuts"
        ))
    } else if bad_writer_losses == 0 {
        Some(format!(
            "the known-bad writer lost nothing in {cycles} cuts"
        ))
    } else {
        None
    })
}

fn report_verdict(
    fault: &str,
    options: &Options,
    seed: u64,
    history: &History,
    inconclusive_reason: Option<String>,
    folder: &Path,
) -> Result<ExitCode> {
    let events = history.events();
    let verdict = oracle::check_history(&events);
    Report {
        fault,
        seed,
        cycles: options.cycles,
        inconclusive_reason,
        verdict,
    }
    .print_and_save(&events, folder)
}

/// The load and the node it runs against.
struct Run {
    launcher: Launcher,
    node: Process,
    endpoints: watch::Sender<Option<Endpoints>>,
    stop: watch::Sender<bool>,
    clients: JoinSet<Result<()>>,
    readers: Readers,
    history: Arc<History>,
}

impl Run {
    async fn start(options: &Options, seed: u64, launcher: Launcher) -> Result<Self> {
        let history = Arc::new(History::new());
        let node = launcher.start()?;
        let (endpoints, endpoints_receiver) = watch::channel(Some(node.ports()?));
        let nodes = NodeHandles::new([NodeHandle::new(0, endpoints_receiver, Handle::current())]);

        let (stop, stopped) = watch::channel(false);
        let mut clients = JoinSet::new();
        let mut readers = Readers::new();
        for n in 0..options.queues {
            let queue = Queue::new(n, seed, Arc::clone(&history));
            queue.prepare(&nodes).await?;
            clients.spawn(queue.clone().publish(nodes.clone(), stopped.clone()));
            readers.spawn(queue, nodes.clone());
        }
        for n in 0..options.workers {
            let worker = Worker::new(n, options.devices, seed, Arc::clone(&history));
            clients.spawn(worker.work(nodes.clone(), stopped.clone()));
        }

        Ok(Self {
            launcher,
            node,
            endpoints,
            stop,
            clients,
            readers,
            history,
        })
    }

    /// Injects the faults, lets the node recover, stops the clients and returns their history.
    async fn inject_faults(
        mut self,
        options: &Options,
        seed: u64,
        disk: Option<&Disk>,
    ) -> Result<Arc<History>> {
        let mut rng = seeded_rng(seed, RngPurpose::Faults);
        for cycle in 0..options.cycles as usize {
            self.wait_for_operations(cycle * OPERATIONS_PER_FAULT).await;
            sleep(Duration::from_millis(rng.random_range(BETWEEN_FAULTS))).await;
            if let Some(status) = self.node.exit_status()? {
                bail!("the node exited unexpectedly: {status}");
            }
            self.inject_fault(disk).await?;
        }

        sleep(RECOVERY_PERIOD).await;
        self.stop.send_replace(true);
        while let Some(client) = self.clients.join_next().await {
            client?.context("a client could not finish after the last fault")?;
        }
        self.readers.finish().await?;
        self.node.kill()?;
        Ok(self.history)
    }

    async fn wait_for_operations(&self, min_operations: usize) {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        while self.history.operation_count() < min_operations && Instant::now() < deadline {
            sleep(Duration::from_millis(20)).await;
        }
    }

    async fn inject_fault(&mut self, disk: Option<&Disk>) -> Result<()> {
        if let Some(disk) = disk {
            self.node.pause()?;
            sleep(FREEZE_DELAY).await;
            disk.cut()?;
        }

        self.endpoints.send_replace(None);
        self.node.kill()?;

        if let Some(disk) = disk {
            disk.restore()?;
        }
        self.node = self.launcher.start()?;
        self.endpoints.send_replace(Some(self.node.ports()?));
        Ok(())
    }
}
