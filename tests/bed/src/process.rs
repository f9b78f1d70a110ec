//! A node as a process: its ports are found in the file it writes, its log beside it.

use std::{
    fs::{self, OpenOptions},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use rustix::process::{Pid, Resource, Signal, getrlimit, kill_process, setrlimit};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

use crate::until;

/// Timeout for a node to report its ports or to exit.
const PROCESS_TIMEOUT: Duration = Duration::from_mins(1);
/// Bytes of the log that an error shows.
const LOG_TAIL_BYTES: usize = 4000;

/// Addresses of a node with one listener, named `mqtt`.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Endpoints {
    /// MQTT on plain TCP.
    pub mqtt: SocketAddr,
    /// The HTTP API.
    pub http: SocketAddr,
}

/// A child process, killed on drop.
pub struct Process {
    child: Child,
    folder: PathBuf,
    ports: Value,
}

impl Process {
    /// Starts a command that takes `--ports-file`, and does not wait for it. Ports file and log are in `folder`.
    pub fn spawn(folder: &Path, mut command: Command) -> Result<Self> {
        let ports = folder.join("ports.json");
        if ports.exists() {
            fs::remove_file(&ports)?;
        }
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(folder.join("node.log"))?;
        let child = command
            .arg("--ports-file")
            .arg(&ports)
            .env("UMBEL__LOG__FORMAT", "json")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .with_context(|| format!("{command:?}"))?;
        Ok(Self {
            child,
            folder: folder.to_owned(),
            ports: Value::Null,
        })
    }

    /// Starts the command and waits until it reports its ports.
    pub fn start(folder: &Path, command: Command) -> Result<Self> {
        let mut this = Self::spawn(folder, command)?;
        if !this.wait_listening()? {
            let status = this.wait()?;
            bail!("the node ended with {status}:\n{}", tail(&log(folder)));
        }
        Ok(this)
    }

    /// Waits for the ports file. Returns `false` if the process exits first.
    pub fn wait_listening(&mut self) -> Result<bool> {
        let file = self.folder.join("ports.json");
        let ports = until(PROCESS_TIMEOUT, "the node says where it listens", || {
            if self.child.try_wait()?.is_some() {
                return Ok(Some(None));
            }
            // The file may be partially written.
            let contents = fs::read(&file).ok();
            let ports = contents.and_then(|text| serde_json::from_slice::<Value>(&text).ok());
            Ok(ports.map(Some))
        })?;

        let is_listening = ports.is_some();
        self.ports = ports.unwrap_or_default();
        Ok(is_listening)
    }

    /// Deserializes the ports file.
    pub fn ports<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_value(self.ports.clone()).context("the node's ports")
    }

    /// Returns the address of a listener.
    pub fn at(&self, listener: &str) -> Result<SocketAddr> {
        let address = self.ports.get(listener).and_then(Value::as_str);
        let address = address.with_context(|| format!("no listener {listener}"))?;
        Ok(address.parse()?)
    }

    /// Returns the PID.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = Pid::from_raw(i32::try_from(self.id())?).context("process id")?;
        Ok(kill_process(pid, signal)?)
    }

    /// Sends SIGSTOP and waits until the process has stopped.
    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::STOP)?;
        until(PROCESS_TIMEOUT, "the process has stopped", || {
            Ok((self.state() == Some('T')).then_some(()))
        })
    }

    /// Sends SIGCONT.
    pub fn resume(&self) -> Result<()> {
        self.signal(Signal::CONT)
    }

    /// Sends SIGKILL if the process is running, and waits for it to exit.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub fn terminate(&mut self) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.wait()
    }

    /// Waits for the process to exit.
    pub fn wait(&mut self) -> Result<ExitStatus> {
        until(PROCESS_TIMEOUT, "the process ends", || self.exit_status())
    }

    /// Returns the exit status if the process has exited.
    pub fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    /// Returns whether the process has exited, without needing `&mut self`.
    pub fn has_ended(&self) -> bool {
        // An exited process is a zombie until it is reaped.
        self.state().is_none_or(|state| state == 'Z')
    }

    /// Returns the process state from `/proc`, such as `R`, `S`, `T` or `Z`.
    fn state(&self) -> Option<char> {
        let status = fs::read_to_string(format!("/proc/{}/stat", self.id())).ok()?;
        // The name is in parentheses and may contain more.
        let (_, rest) = status.rsplit_once(") ")?;
        rest.chars().next()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.kill());
    }
}

/// Everything that nodes in this folder logged so far.
pub fn log(folder: &Path) -> String {
    fs::read_to_string(folder.join("node.log")).unwrap_or_default()
}

/// Returns the end of a log, for error messages.
pub fn tail(log: &str) -> &str {
    let from = log.len().saturating_sub(LOG_TAIL_BYTES);
    log.get(from..).unwrap_or(log)
}

/// Raises this process's limit of open files to the hard limit. The usual soft limit is 1,024.
pub fn raise_file_limit() -> Result<()> {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    Ok(setrlimit(Resource::Nofile, files)?)
}
