//! Slows nodes with SIGSTOP and SIGCONT, so that a generator on the same machine can overload them.

use std::{
    collections::HashMap,
    fs,
    marker::PhantomData,
    path::PathBuf,
    sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};

use crate::cluster::nodes::Nodes;

/// Short compared with the timeouts of a node, which should be slow and not appear dead.
const PERIOD: Duration = Duration::from_millis(40);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Slows the nodes until it is dropped. The borrow keeps their process IDs from being reused.
pub(super) struct Throttle<'a> {
    stop_tx: SyncSender<()>,
    thread: Option<JoinHandle<()>>,
    nodes: PhantomData<&'a Nodes>,
}

impl<'a> Throttle<'a> {
    /// Limits the total CPU time of the nodes to that of `cores`. A share of the wall time would
    /// give them less whenever the generator is busy.
    pub(super) fn start(nodes: &'a Nodes, cores: f64) -> Self {
        let mut meter = CpuMeter {
            pids: nodes.pids(),
            nanos_by_thread: HashMap::new(),
        };
        let pids = nodes.pids().into_iter();
        let pids: Vec<_> = pids
            .filter_map(|pid| Pid::from_raw(pid.cast_signed()))
            .collect();
        let signal = move |signal| {
            for pid in &pids {
                // The run reports a node that has died.
                let _dead = kill_process(*pid, signal);
            }
        };

        let (stop_tx, stop_rx) = sync_channel(1);
        let sleep_unless_stopped =
            move |duration| stop_rx.recv_timeout(duration) == Err(RecvTimeoutError::Timeout);
        let run_duty_cycle = move || {
            meter.take_cpu_time();
            let mut resume_at = Instant::now();
            let mut is_active = true;
            while is_active && sleep_unless_stopped(PERIOD.mul_f64(cores.min(1.0))) {
                signal(Signal::STOP);
                resume_at += meter.take_cpu_time().div_f64(cores);
                let now = Instant::now();
                is_active = sleep_unless_stopped((resume_at - now).min(PAUSE_MAX));
                signal(Signal::CONT);
                // Idle nodes save no time for later.
                resume_at = resume_at.max(now);
            }
        };

        Self {
            stop_tx,
            thread: cores.is_finite().then(|| thread::spawn(run_duty_cycle)),
            nodes: PhantomData,
        }
    }
}

/// Reads the CPU time of each thread, because that of a process has steps of 10 ms.
struct CpuMeter {
    pids: Vec<u32>,
    /// Nanoseconds at the last reading.
    nanos_by_thread: HashMap<PathBuf, u64>,
}

impl CpuMeter {
    /// Returns the CPU time since the last call.
    fn take_cpu_time(&mut self) -> Duration {
        let folders = self
            .pids
            .iter()
            .flat_map(|pid| fs::read_dir(format!("/proc/{pid}/task")));
        let used_nanos = folders.flatten().flatten().filter_map(|thread| {
            let path = thread.path().join("schedstat");
            let total_nanos: u64 = fs::read_to_string(&path)
                .ok()?
                .split(' ')
                .next()?
                .parse()
                .ok()?;
            Some(
                total_nanos
                    .saturating_sub(self.nanos_by_thread.insert(path, total_nanos).unwrap_or(0)),
            )
        });
        Duration::from_nanos(used_nanos.sum())
    }
}

impl Drop for Throttle<'_> {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take()
            && self.stop_tx.send(()).is_ok()
        {
            drop(thread.join());
        }
    }
}
