//! Tests of the device side: `umbel-edge` processes against a healthy node.

pub(crate) mod cost;
pub(crate) mod queue;

use std::{
    fs::OpenOptions,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use umbel_testbed::{Process, http, outcome, run_checked};

const DEVICE: &str = "chaos-edge";
/// Timeout for any wait without an active fault.
const WAIT_TIMEOUT: Duration = Duration::from_mins(2);

/// Paths of the binaries and the working directory.
#[derive(Args)]
pub(crate) struct Programs {
    /// Path of the umbel binary.
    #[arg(long, default_value = "target/release/umbel")]
    umbel: PathBuf,
    /// Path of the umbel-edge binary. Default: next to the umbel binary.
    #[arg(long)]
    edge: Option<PathBuf>,
    /// Directory for the run's files. Default: a temporary directory, which is kept on failure.
    #[arg(long)]
    folder: Option<PathBuf>,
}

/// A node, and the folder of a device that belongs to it.
struct EdgeFixture {
    _node: Process,
    http: SocketAddr,
    edge_binary: PathBuf,
    device_dir: PathBuf,
    log_file: PathBuf,
}

/// A process of the device, killed when dropped.
struct EdgeProcess(Child);

impl EdgeFixture {
    fn start(programs: &Programs, folder: &Path, device_dir: PathBuf) -> Result<Self> {
        let data_dir = folder.join("data");
        let mut dev_command = Command::new(&programs.umbel);
        dev_command
            .args(["dev", "--any-port", "--data"])
            .arg(&data_dir);
        let node = Process::start(folder, dev_command)?;

        let mut issue_command = Command::new(&programs.umbel);
        issue_command.args(["ca", "--dir"]).arg(data_dir.join("ca"));
        run_checked(issue_command.args(["issue", DEVICE, "--out"]).arg(folder))?;

        let api_port = node.at("api")?.port();
        let mqtts_port = node.at("mqtts")?.port();
        let default_edge = || programs.umbel.with_file_name("umbel-edge");
        let fixture = Self {
            http: node.at("http")?,
            _node: node,
            edge_binary: programs.edge.clone().unwrap_or_else(default_edge),
            device_dir,
            log_file: folder.join("edge.log"),
        };

        let mut provision_command = fixture.command(&["provision", "--own"]);
        provision_command.arg(format!("--server=https://localhost:{api_port}"));
        provision_command.arg(format!("--mqtt=localhost:{mqtts_port}"));
        provision_command
            .arg("--ca")
            .arg(data_dir.join("ca/ca.pem"));
        provision_command
            .arg("--cert")
            .arg(folder.join(format!("{DEVICE}.pem")));
        run_checked(
            provision_command
                .arg("--key")
                .arg(folder.join(format!("{DEVICE}.key"))),
        )?;
        Ok(fixture)
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.edge_binary);
        command.arg("--dir").arg(&self.device_dir).args(arguments);
        command
    }

    /// Starts `umbel-edge` with piped input and output.
    fn spawn(&self, arguments: &[&str]) -> Result<EdgeProcess> {
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log_file)?;

        let mut command = self.command(arguments);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log);
        Ok(EdgeProcess(
            command.spawn().with_context(|| format!("{command:?}"))?,
        ))
    }

    /// Reads a queue counter from `umbel-edge status`.
    fn queue_count(&self, name: &str) -> Result<u64> {
        let output = outcome(&mut self.command(&["status", "--json"]), "")?;
        let status: Value = serde_json::from_str(&output.out).context(output.error)?;
        let count = status.pointer(&format!("/queue/{name}"));
        count
            .and_then(Value::as_u64)
            .context("a count of the queue")
    }

    /// Gets a resource under the device's API path. Returns `Null` on 404.
    fn get(&self, suffix: &str) -> Result<Value> {
        let path = format!("/api/v1/devices/{DEVICE}/{suffix}");
        let response = http::request(self.http, "GET", &path, &[], b"")?;
        if response.status == 404 {
            return Ok(Value::Null);
        }
        ensure!(response.status == 200, "{path}: {}", response.text());
        Ok(response.json())
    }
}

impl EdgeProcess {
    fn freeze(&self) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.0), Signal::STOP)?)
    }

    fn ensure_alive(&mut self) -> Result<()> {
        let status = self.0.try_wait()?;
        ensure!(
            status.is_none(),
            "umbel-edge exited unexpectedly: {status:?}; see edge.log"
        );
        Ok(())
    }
}

impl Drop for EdgeProcess {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
