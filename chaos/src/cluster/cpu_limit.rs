//! Limits a process's CPU with a cgroup quota. Needs root and cgroup v1.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};

const ROOT: &str = "/sys/fs/cgroup/cpu";

/// A cgroup with a CPU quota. Dropping it releases the process and removes the group.
pub(super) struct CpuLimit {
    folder: PathBuf,
    pid: u32,
}

impl CpuLimit {
    /// Limits a process to `permille` thousandths of a core.
    pub(super) fn new(pid: u32, permille: u32) -> Result<Self> {
        let folder = Path::new(ROOT).join(format!("umbel-chaos-{}-{pid}", std::process::id()));
        fs::create_dir(&folder)
            .context("a processor is taken away in control groups; `--faults` chooses others")?;
        let cpu_limit = Self { folder, pid };
        // The quota is in microseconds per 100 ms period.
        let quota = (permille * 100).to_string();
        fs::write(cpu_limit.folder.join("cpu.cfs_quota_us"), quota).context("quota")?;
        fs::write(cpu_limit.folder.join("cgroup.procs"), pid.to_string()).context("process")?;
        Ok(cpu_limit)
    }
}

impl Drop for CpuLimit {
    fn drop(&mut self) {
        // Fails if the process has exited.
        let result = fs::write(Path::new(ROOT).join("cgroup.procs"), self.pid.to_string());
        drop(result);
        if let Err(error) = fs::remove_dir(&self.folder) {
            eprintln!("{}: {error}", self.folder.display());
        }
    }
}
