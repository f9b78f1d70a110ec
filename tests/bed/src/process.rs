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

/// How long a node may take to say where it listens, and to end when it is asked to.
const PATIENCE: Duration = Duration::from_mins(1);
/// Bytes of the log that an error shows.
const SHOWN: usize = 4000;

/// Where a node with one listener, named `mqtt`, is found.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Endpoints {
    /// MQTT on plain TCP.
    pub mqtt: SocketAddr,
    /// Our API.
    pub http: SocketAddr,
}

/// A process of ours, killed when dropped.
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

    /// Starts it and waits until it says where it listens.
    pub fn start(folder: &Path, command: Command) -> Result<Self> {
        let mut this = Self::spawn(folder, command)?;
        if !this.listens()? {
            let status = this.wait()?;
            bail!("the node ended with {status}:\n{}", tail(&log(folder)));
        }
        Ok(this)
    }

    /// Waits until it says where it listens; false if it ends instead.
    pub fn listens(&mut self) -> Result<bool> {
        let file = self.folder.join("ports.json");
        let ports = until(PATIENCE, "the node says where it listens", || {
            if self.child.try_wait()?.is_some() {
                return Ok(Some(None));
            }
            // It may be half written.
            let told = fs::read(&file).ok();
            let ports = told.and_then(|text| serde_json::from_slice::<Value>(&text).ok());
            Ok(ports.map(Some))
        })?;
        let listens = ports.is_some();
        self.ports = ports.unwrap_or_default();
        Ok(listens)
    }

    /// Everything it said about where it listens.
    pub fn ports<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_value(self.ports.clone()).context("the node's ports")
    }

    /// Where the listener of this name is.
    pub fn at(&self, listener: &str) -> Result<SocketAddr> {
        let address = self.ports.get(listener).and_then(Value::as_str);
        let address = address.with_context(|| format!("no listener {listener}"))?;
        Ok(address.parse()?)
    }

    /// Its number.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Sends it a signal.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = Pid::from_raw(i32::try_from(self.id())?).context("process id")?;
        Ok(kill_process(pid, signal)?)
    }

    /// Stops it where it stands (SIGSTOP), and waits until it does.
    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::STOP)?;
        until(PATIENCE, "the process has stopped", || {
            Ok((self.state() == Some('T')).then_some(()))
        })
    }

    /// Lets it go on (SIGCONT).
    pub fn resume(&self) -> Result<()> {
        self.signal(Signal::CONT)
    }

    /// Kills it at once (SIGKILL), if it lives, and waits until it is gone.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Asks it to end (SIGTERM) and waits until it has.
    pub fn terminate(&mut self) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.wait()
    }

    /// Waits until it has ended by itself.
    pub fn wait(&mut self) -> Result<ExitStatus> {
        until(PATIENCE, "the process ends", || self.ended())
    }

    /// How it ended, if it did.
    pub fn ended(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    /// Whether it has ended, for those who only share it.
    pub fn has_ended(&self) -> bool {
        // One that nobody waited for yet is a zombie.
        self.state().is_none_or(|state| state == 'Z')
    }

    /// What the kernel says of it: `R`, `S`, `T`, `Z` and others.
    fn state(&self) -> Option<char> {
        let status = fs::read_to_string(format!("/proc/{}/stat", self.id())).ok()?;
        // Its name stands in brackets, and may hold some.
        let (_, rest) = status.rsplit_once(") ")?;
        rest.chars().next()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended by itself.
        drop(self.kill());
    }
}

/// Everything that nodes in this folder logged so far.
pub fn log(folder: &Path) -> String {
    fs::read_to_string(folder.join("node.log")).unwrap_or_default()
}

/// The end of a log, for a person.
pub fn tail(log: &str) -> &str {
    let from = log.len().saturating_sub(SHOWN);
    log.get(from..).unwrap_or(log)
}

/// Raises this process's limit of open files to the hard limit. The usual soft limit is 1,024.
pub fn raise_file_limit() -> Result<()> {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    Ok(setrlimit(Resource::Nofile, files)?)
}
