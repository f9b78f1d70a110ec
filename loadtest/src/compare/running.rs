//! Manages the processes of a running broker.

use std::{
    collections::HashMap,
    fs,
    net::SocketAddr,
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;
use tokio::{
    net::TcpStream,
    process::{Child, Command},
    time::{sleep, timeout},
};
use umbel_testbed::{Usage, free_addresses, usage};

use super::{brokers::Peer, certificates::Certificates};

/// Timeouts for a broker to open its port on a busy machine, and to stop.
const START_TIMEOUT: Duration = Duration::from_mins(2);
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// Bytes of the broker's output to include in an error.
const OUTPUT_TAIL_BYTES: usize = 2000;

/// A running broker. Dropping it kills its processes and deletes its files.
pub(super) struct Broker {
    child: Child,
    process_group: Pid,
    pub(super) address: SocketAddr,
    _helper: Option<Child>,
    folder: TempDir,
}

impl Broker {
    /// Starts a broker and waits until it accepts connections. With `tls`, it requires mutual TLS.
    pub(super) async fn start(
        peer: Peer,
        program: &Path,
        tls: Option<&Certificates>,
    ) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let addresses = free_addresses::<3>()?;
        let [address, ..] = addresses;
        // The broker runs in its temporary directory, so the path must be absolute.
        let program = &std::path::absolute(program)?;
        let plan = peer.launch_plan(program, folder.path(), addresses, tls)?;

        let helper = plan.helper.map(|mut helper| {
            let program = helper.as_std().get_program().to_owned();
            let spawned = with_null_stdio(&mut helper).kill_on_drop(true).spawn();
            spawned.with_context(|| program.display().to_string())
        });
        let helper = helper.transpose()?;

        let log = fs::File::create(folder.path().join("output"))?;
        let mut server = plan.server;
        let child = with_null_stdio(&mut server)
            .current_dir(folder.path())
            .stdout(log.try_clone()?)
            .stderr(log)
            // The broker may spawn child processes.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| program.display().to_string())?;

        let process_group = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let mut broker = Self {
            child,
            process_group: process_group.context("the broker has ended")?,
            address,
            _helper: helper,
            folder,
        };

        let started_at = Instant::now();
        while TcpStream::connect(address).await.is_err() {
            if let Some(status) = broker.child.try_wait()? {
                bail!(
                    "{} ended: {status}\n{}",
                    program.display(),
                    broker.output_tail()
                );
            }
            ensure!(
                started_at.elapsed() < START_TIMEOUT,
                "{} did not open its port\n{}",
                program.display(),
                broker.output_tail()
            );
            sleep(Duration::from_millis(50)).await;
        }
        Ok(broker)
    }

    fn output_tail(&self) -> String {
        let output = fs::read(self.folder.path().join("output")).unwrap_or_default();
        let start = output.len().saturating_sub(OUTPUT_TAIL_BYTES);
        String::from_utf8_lossy(output.get(start..).unwrap_or_default()).into_owned()
    }

    /// All processes of the broker.
    pub(super) fn pids(&self) -> Result<Vec<u32>> {
        descendants(self.child.id().context("the broker has ended")?)
    }

    /// Returns the total resource usage of the broker's processes.
    pub(super) fn usage(&self) -> Result<Usage> {
        let mut total = Usage {
            resident: 0,
            cpu: Duration::ZERO,
        };
        for pid in self.pids()? {
            // Ignore processes that have exited. Their cost is negligible.
            if let Ok(process) = usage(pid) {
                total.resident += process.resident;
                total.cpu += process.cpu;
            }
        }
        Ok(total)
    }

    /// Stops the broker and waits for it to exit.
    pub(super) async fn stop(mut self) -> Result<()> {
        kill_process_group(self.process_group, Signal::TERM)?;
        if timeout(STOP_TIMEOUT, self.child.wait()).await.is_err() {
            kill_process_group(self.process_group, Signal::KILL)?;
            self.child.wait().await?;
        }
        Ok(())
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        // Fails after `stop`, because the group is empty.
        let _result = kill_process_group(self.process_group, Signal::KILL);
    }
}

fn with_null_stdio(command: &mut Command) -> &mut Command {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
}

/// Returns a process and all its descendants.
fn descendants(root: u32) -> Result<Vec<u32>> {
    let mut children: HashMap<u32, Vec<u32>> = HashMap::new();
    for entry in fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse::<u32>().ok()) else {
            continue;
        };

        // The process may exit during the scan.
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let after_name = stat.rsplit_once(") ").map(|(_, rest)| rest);
        if let Some(parent) = after_name.and_then(|rest| rest.split(' ').nth(1)?.parse().ok()) {
            children.entry(parent).or_default().push(pid);
        }
    }

    let mut pids = vec![root];
    let mut index = 0;
    while let Some(pid) = pids.get(index) {
        pids.extend(children.remove(pid).unwrap_or_default());
        index += 1;
    }
    Ok(pids)
}
