//! Tuning for many processes on few CPUs.
//!
//! Because of the per-process limit on open files, a million connections need dozens of gateways
//! and as many workers. Waking each one for every packet would saturate two CPUs, so they batch
//! packets for a moment, as one large process does naturally under load.

use std::{fs, num::NonZeroUsize, thread, time::Duration};

use anyhow::Result;
use rustix::process::{Pid, setpriority_process};

/// Number of processes per CPU above which the machine counts as oversubscribed.
const PROCESSES_PER_CPU_MAX: usize = 8;

/// Enables huge pages for nodes with many devices. Each packet touches cold memory, and the page
/// lookup costs as much as the read.
pub(crate) const HUGE_PAGES: (&str, &str) = ("_RJEM_MALLOC_CONF", "narenas:1,thp:always");
/// Environment variables of a gateway. An offline event waits for several batches, so a longer delay
/// would use up most of the second that the test allows.
pub(crate) const GATEWAY_ENV: &[(&str, &str)] =
    &[("TOKIO_WORKER_THREADS", "1"), ("UMBEL_COLLECT_MS", "50")];
/// Environment variables of a node with shards.
pub(crate) const OWNER_ENV: &[(&str, &str)] =
    &[("TOKIO_WORKER_THREADS", "1"), ("UMBEL_COLLECT_MS", "15")];
/// Time for which a worker batches responses.
pub(crate) const WORKER_BATCH_DELAY: Duration = Duration::from_millis(50);
/// Niceness of gateways. Otherwise each of the three shard owners, on which everything depends,
/// would get about 1% of the CPU.
pub(crate) const GATEWAY_NICE: i32 = 8;
/// Niceness of workers. At a lower priority, busy gateways leave them too little CPU time for their
/// pings. A late gateway closes no connection whose ping waits in the socket.
pub(crate) const WORKER_NICE: i32 = GATEWAY_NICE;

/// The threads on which failure detection depends. They get half the niceness: with more, other
/// load gets gateways declared dead, and with less, shard owners lose their leases.
const CLUSTER_THREAD: &str = "umbel-cluster";

/// Sets the niceness of a process, as far as that is allowed.
pub(crate) fn renice(pid: u32, nice: i32) -> Result<()> {
    // On Linux, niceness is per thread, and new threads inherit it.
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let thread = thread?;
        let name = fs::read_to_string(thread.path().join("comm")).unwrap_or_default();
        let is_cluster_thread = name.trim_end() == CLUSTER_THREAD;
        let nice = if is_cluster_thread { nice / 2 } else { nice };
        let id = thread.file_name().to_string_lossy().parse()?;
        // The thread may have exited, or already have a higher niceness.
        let _result = setpriority_process(Pid::from_raw(id), nice);
    }
    Ok(())
}

/// Returns whether this many processes oversubscribe the machine.
pub(crate) fn is_oversubscribed(processes: usize) -> bool {
    let processors = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    processes > PROCESSES_PER_CPU_MAX * processors
}
