//! Many processes on few processors.
//!
//! A process may only have so many open files, so a million connections need dozens of gateways and as many workers. If each woke
//! for each packet, two processors would do little else: so they let packets collect for a moment, as one large process does
//! by itself under load.

use std::{fs, num::NonZeroUsize, thread, time::Duration};

use anyhow::Result;
use rustix::process::{Pid, setpriority_process};

/// Processes for each processor from which on they are a crowd.
const EACH: usize = 8;

/// Huge pages, for nodes that are full of devices: each packet meets memory that was last used seconds ago, and finding its page
/// costs as much as reading it.
pub(crate) const HUGE_PAGES: (&str, &str) = ("_RJEM_MALLOC_CONF", "narenas:1,thp:always");
/// What a gateway finds in its environment.
pub(crate) const GATEWAY: &[(&str, &str)] =
    &[("TOKIO_WORKER_THREADS", "1"), ("UMBEL_COLLECT_MS", "100")];
/// The same for a node with shards.
pub(crate) const OWNER: &[(&str, &str)] =
    &[("TOKIO_WORKER_THREADS", "1"), ("UMBEL_COLLECT_MS", "15")];
/// How long a worker lets answers collect.
pub(crate) const WORKER: Duration = Duration::from_millis(100);
/// Niceness of gateways. Else each of three owners, whom all wait for, would get the share of one in a hundred.
pub(crate) const GATEWAY_NICE: i32 = 8;
/// Of workers: real devices take no processor time from their servers. When they are late for it, their latencies say so.
pub(crate) const WORKER_NICE: i32 = 14;

/// The threads by which other nodes judge a node. They lie between: nicer, and anything busy on the machine has gateways called
/// gone; less nice, and owners lose their leases.
const CLUSTER_THREAD: &str = "umbel-cluster";

/// Sets the niceness of a process, as far as that is allowed.
pub(crate) fn renice(pid: u32, nice: i32) -> Result<()> {
    // On Linux each thread has its own, and hands it on to those that it starts.
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let thread = thread?;
        let name = fs::read_to_string(thread.path().join("comm")).unwrap_or_default();
        let is_judged_by = name.trim_end() == CLUSTER_THREAD;
        let nice = if is_judged_by { nice / 2 } else { nice };
        let id = thread.file_name().to_string_lossy().parse()?;
        // It may have ended, or be nicer already.
        let _unchanged = setpriority_process(Pid::from_raw(id), nice);
    }
    Ok(())
}

/// Whether so many processes are a crowd here.
pub(crate) fn is_one(processes: usize) -> bool {
    let processors = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    processes > EACH * processors
}
