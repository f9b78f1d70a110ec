//! CPU usage of processes outside the run. For example, a monitor that lists all open files becomes
//! expensive with two million of them.
//!
//! Kernel threads are included, although some of their work belongs to the run.

use std::{
    collections::BTreeMap,
    fs,
    time::{Duration, Instant},
};

use anyhow::Result;
use umbel_testbed::cpu_and_parent;

/// A snapshot of the CPU time of all other processes.
pub(super) struct OtherProcesses {
    sampled_at: Instant,
    cpu_by_pid: BTreeMap<u32, Duration>,
}

impl OtherProcesses {
    pub(super) fn now() -> Result<Self> {
        let own_pid = std::process::id();
        let pids = fs::read_dir("/proc")?
            .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok());
        // Nodes and workers are children of this process. An unreadable process has just exited.
        let others = pids.filter_map(|pid| {
            let (cpu, parent) = cpu_and_parent(pid).ok()?;
            (pid != own_pid && parent != own_pid).then_some((pid, cpu))
        });
        Ok(Self {
            sampled_at: Instant::now(),
            cpu_by_pid: others.collect(),
        })
    }

    /// Returns the average cores used since the snapshot by the processes that still run.
    pub(super) fn cores_since(&self) -> Result<f64> {
        let current = Self::now()?;
        let previous_cpu = |pid| self.cpu_by_pid.get(pid).copied().unwrap_or_default();
        let processes = current.cpu_by_pid.iter();
        let cpu_used: Duration = processes
            .map(|(pid, cpu)| cpu.saturating_sub(previous_cpu(pid)))
            .sum();
        Ok(cpu_used.div_duration_f64(current.sampled_at.duration_since(self.sampled_at)))
    }
}

#[cfg(test)]
mod tests {
    use std::{os::unix::process::parent_id, process::Command};

    use super::*;

    #[test]
    fn neither_this_process_nor_its_children_are_bystanders() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let others = OtherProcesses::now().unwrap().cpu_by_pid;
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(others.contains_key(&parent_id()));
        assert!(!others.contains_key(&std::process::id()));
        assert!(!others.contains_key(&child.id()));
    }
}
