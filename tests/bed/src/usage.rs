//! Resource usage of a process, read from `/proc`.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result};

/// Clock ticks of `/proc/PID/stat` in a second: 100 on every Linux that Rust runs on.
const TICKS_PER_SECOND: u64 = 100;

/// Resident memory and CPU time of a process.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    /// Resident set in bytes.
    pub resident: u64,
    /// CPU time since its start, user and system.
    pub cpu: Duration,
}

/// Reads the usage of a process.
pub fn usage(pid: u32) -> Result<Usage> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).context("server process")?;
    let resident = bytes(&status, "VmRSS:").context("VmRSS in /proc/PID/status")?;
    let (cpu, _parent) = cpu_and_parent(pid)?;
    Ok(Usage { resident, cpu })
}

/// Returns the CPU time and parent PID of any process, including kernel threads.
pub fn cpu_and_parent(pid: u32) -> Result<(Duration, u32)> {
    parse_stat(&fs::read_to_string(format!("/proc/{pid}/stat"))?)
}

/// Returns the CPU time of a process's running threads with this name.
pub fn thread_cpu(pid: u32, name: &str) -> Result<Duration> {
    let name = format!("({name})");
    fs::read_dir(format!("/proc/{pid}/task"))?
        .filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("stat")).ok())
        .filter(|stat| stat.contains(&name))
        .map(|stat| Ok(parse_stat(&stat)?.0))
        .sum()
}

/// Returns the peak of a process's resident set.
pub fn peak_bytes(pid: u32) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    bytes(&status, "VmHWM:").context("VmHWM in /proc/PID/status")
}

fn parse_stat(stat: &str) -> Result<(Duration, u32)> {
    // The command name may hold spaces; the fields count from behind its closing bracket.
    let fields = stat
        .rsplit_once(')')
        .map(|(_, rest)| rest)
        .context("/proc/PID/stat")?;
    let field = |nth: usize| {
        fields
            .split_ascii_whitespace()
            .nth(nth)
            .context("/proc/PID/stat")
    };
    let ticks = field(11)?.parse::<u64>()? + field(12)?.parse::<u64>()?;
    let cpu = Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND);
    Ok((cpu, field(1)?.parse()?))
}

/// The proportional set size (PSS): what processes share, such as their program, counts once in the sum of them all.
pub fn proportional_bytes(pid: u32) -> Result<u64> {
    let rollup = fs::read_to_string(format!("/proc/{pid}/smaps_rollup"))?;
    bytes(&rollup, "Pss:").context("Pss in /proc/PID/smaps_rollup")
}

fn bytes(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = rest.trim().strip_suffix(" kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}
