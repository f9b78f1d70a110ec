//! Simulates a slow disk: `strace` delays the syncs of a process's log writer thread, and nothing
//! else.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};

/// The thread that writes the log.
const WRITER: &str = "log-writer";
const CALLS: &str = "fsync,fdatasync,sync_file_range";

/// The disk is slow until this is dropped.
pub struct SlowDisk(Child);

impl SlowDisk {
    /// Delays every log sync of the process by `delay`. Needs root and strace.
    pub fn attach(process: u32, delay: Duration) -> Result<Self> {
        let inject = format!("inject={CALLS}:delay_enter={}", delay.as_micros());
        let mut tracer = Command::new("strace")
            .args(["-e", &format!("trace={CALLS}"), "-e", &inject])
            .args(["-o", "/dev/null", "-p", &writer(process)?])
            .stderr(Stdio::piped())
            .spawn()
            .context("strace, which makes a disk slow, does not start")?;
        let stderr = tracer.stderr.take().context("strace has no output")?;
        let this = Self(tracer);

        let first_line = BufReader::new(stderr).lines().next().transpose()?;
        let first_line = first_line.unwrap_or_default();
        ensure!(
            first_line.contains("attached"),
            "{first_line} (strace needs root)"
        );
        Ok(this)
    }
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        // A delayed call resumes immediately.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn writer(process: u32) -> Result<String> {
    for task in fs::read_dir(format!("/proc/{process}/task"))? {
        let task = task?;
        // Other threads may exit during the scan.
        let name = fs::read_to_string(task.path().join("comm")).unwrap_or_default();
        if name.trim() == WRITER {
            return Ok(task.file_name().to_string_lossy().into_owned());
        }
    }
    bail!("process {process} has no thread {WRITER}")
}
