//! Measures the CPU time, memory and pauses of a phase.

use std::{
    collections::BTreeMap,
    fs,
    io::Read as _,
    os::unix::net::UnixStream,
    time::{Duration, Instant},
};

use anyhow::Result;
use umbel_testbed::{cpu_and_parent, peak_bytes, thread_cpu, tunnel, usage};

/// The thread that answers does not depend on the node's runtime.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Sums over the nodes that run at the end of a phase.
#[derive(Default)]
pub(super) struct Cost {
    pub(super) seconds: f64,
    pub(super) node_cpu: Duration,
    pub(super) tunnel_cpu: Duration,
    pub(super) generator_cpu: Duration,
    pub(super) start_bytes: u64,
    pub(super) end_bytes: u64,
    pub(super) peak_bytes: u64,
    /// The maximum of all nodes. `None` if one did not answer.
    pub(super) longest_pause: Option<Duration>,
}

#[derive(Clone, Copy, Default)]
struct Reading {
    cpu: Duration,
    tunnel_cpu: Duration,
    resident_bytes: u64,
    peak_bytes: u64,
}

pub(super) struct Meter {
    started_at: Instant,
    start_readings: BTreeMap<u32, Reading>,
}

impl Meter {
    pub(super) fn start(node_pids: &[u32]) -> Result<Self> {
        for pid in node_pids {
            // Resets the peak memory and the longest pause. Both fail for a killed node.
            drop(fs::write(format!("/proc/{pid}/clear_refs"), "5"));
            take_longest_pause(*pid);
        }
        Ok(Self {
            start_readings: read_children()?,
            started_at: Instant::now(),
        })
    }

    pub(super) fn finish(self, node_pids: &[u32]) -> Result<Cost> {
        let mut cost = Cost {
            seconds: self.started_at.elapsed().as_secs_f64(),
            longest_pause: Some(Duration::ZERO),
            ..Cost::default()
        };

        for (pid, end_reading) in read_children()? {
            let start_reading = self.start_readings.get(&pid).copied().unwrap_or_default();
            let cpu = end_reading.cpu.saturating_sub(start_reading.cpu);
            if !node_pids.contains(&pid) {
                cost.generator_cpu += cpu;
                continue;
            }

            let tunnel_cpu = end_reading
                .tunnel_cpu
                .saturating_sub(start_reading.tunnel_cpu);
            cost.node_cpu += cpu.saturating_sub(tunnel_cpu);
            cost.tunnel_cpu += tunnel_cpu;
            cost.start_bytes += start_reading.resident_bytes;
            cost.end_bytes += end_reading.resident_bytes;
            cost.peak_bytes += end_reading.peak_bytes;
            cost.longest_pause = cost
                .longest_pause
                .and_then(|longest| Some(longest.max(take_longest_pause(pid)?)));
        }
        Ok(cost)
    }
}

/// Reads the running children of this process, which are the nodes and the worker.
fn read_children() -> Result<BTreeMap<u32, Reading>> {
    let entries = fs::read_dir("/proc")?;
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    Ok(pids
        .filter(|pid| cpu_and_parent(*pid).is_ok_and(|(_, parent)| parent == std::process::id()))
        .filter_map(|pid| Some((pid, read(pid).ok()?)))
        .collect())
}

fn read(pid: u32) -> Result<Reading> {
    let usage = usage(pid)?;
    Ok(Reading {
        cpu: usage.cpu,
        tunnel_cpu: thread_cpu(pid, tunnel::THREAD_NAME)?,
        resident_bytes: usage.resident,
        peak_bytes: peak_bytes(pid)?,
    })
}

fn take_longest_pause(pid: u32) -> Option<Duration> {
    let mut socket = UnixStream::connect_addr(&tunnel::pause_address(pid).ok()?).ok()?;
    socket.set_read_timeout(Some(PAUSE_TIMEOUT)).ok()?;
    let mut micros = [0; 8];
    socket.read_exact(&mut micros).ok()?;
    Some(Duration::from_micros(u64::from_le_bytes(micros)))
}
