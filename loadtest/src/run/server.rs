//! Resource usage of the server's processes, if their PIDs were given.

use std::time::Duration;

use anyhow::Result;
use umbel_testbed::usage;

use super::report::ServerUsage;

/// The server's processes.
pub(super) struct Processes(Vec<Process>);

struct Process {
    pid: u32,
    /// Last observed CPU time.
    cpu: Duration,
}

impl Processes {
    /// Fails if a process does not exist.
    pub(super) fn new(pids: &[u32]) -> Result<Self> {
        let process = |pid: &u32| {
            let cpu = usage(*pid)?.cpu;
            Ok(Process { pid: *pid, cpu })
        };
        Ok(Self(pids.iter().map(process).collect::<Result<_>>()?))
    }

    pub(super) fn add(&mut self, pid: u32) {
        self.0.push(Process {
            pid,
            cpu: Duration::ZERO,
        });
    }

    /// Returns the total usage since the processes started, or `None` without PIDs. Exited
    /// processes count with zero memory.
    pub(super) fn total_usage(&mut self) -> Option<ServerUsage> {
        let mut total = ServerUsage::default();
        for process in &mut self.0 {
            if let Ok(usage) = usage(process.pid) {
                process.cpu = usage.cpu;
                total.resident_bytes += usage.resident;
            }
            total.cpu_seconds += process.cpu.as_secs_f64();
        }
        (!self.0.is_empty()).then_some(total)
    }
}
