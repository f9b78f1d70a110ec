//! What processes take that are no part of the run. A monitor that lists all open files costs little, until there are two million.
//!
//! Threads of the kernel count, too, though a little of their work is the run's.

use std::{
    collections::BTreeMap,
    fs,
    time::{Duration, Instant},
};

use anyhow::Result;
use umbel_testbed::cpu_and_parent;

/// The processor time of all others, at a moment.
pub(super) struct Bystanders {
    at: Instant,
    cpu: BTreeMap<u32, Duration>,
}

impl Bystanders {
    pub(super) fn now() -> Result<Self> {
        let me = std::process::id();
        let pids = fs::read_dir("/proc")?
            .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok());
        // Nodes and workers are children of this process. Whoever cannot be read has just ended.
        let others = pids.filter_map(|pid| {
            let (cpu, parent) = cpu_and_parent(pid).ok()?;
            (pid != me && parent != me).then_some((pid, cpu))
        });
        Ok(Self {
            at: Instant::now(),
            cpu: others.collect(),
        })
    }

    /// How many cores they have taken since, as far as they are still there.
    pub(super) fn cores_since(&self) -> Result<f64> {
        let later = Self::now()?;
        let before = |pid| self.cpu.get(pid).copied().unwrap_or_default();
        let each = later.cpu.iter();
        let taken: Duration = each.map(|(pid, cpu)| cpu.saturating_sub(before(pid))).sum();
        Ok(taken.div_duration_f64(later.at.duration_since(self.at)))
    }
}

#[cfg(test)]
mod tests {
    use std::{os::unix::process::parent_id, process::Command};

    use super::*;

    #[test]
    fn neither_this_process_nor_its_children_are_bystanders() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let others = Bystanders::now().unwrap().cpu;
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(others.contains_key(&parent_id()));
        assert!(!others.contains_key(&std::process::id()));
        assert!(!others.contains_key(&child.id()));
    }
}
