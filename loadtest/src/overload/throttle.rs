//! Slows nodes with SIGSTOP and SIGCONT, so that a generator on the same machine can overload them.

use std::{
    marker::PhantomData,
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
    stop: SyncSender<()>,
    thread: Option<JoinHandle<()>>,
    nodes: PhantomData<&'a Nodes>,
}

impl<'a> Throttle<'a> {
    /// Lets the nodes run for the share `duty` of the time.
    pub(super) fn start(nodes: &'a Nodes, duty: f64) -> Self {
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
        let (stop, stopped) = sync_channel(1);
        let sleep = move |time| stopped.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
        let cycle = move || {
            let mut resumed = Instant::now();
            let mut is_active = true;
            while is_active && sleep(PERIOD.mul_f64(duty)) {
                signal(Signal::STOP);
                // Busy nodes delay this thread, so the pause follows from the actual run time.
                is_active = sleep(resumed.elapsed().mul_f64(1.0 / duty - 1.0).min(PAUSE_MAX));
                resumed = Instant::now();
                signal(Signal::CONT);
            }
        };
        Self {
            stop,
            thread: (duty < 1.0).then(|| thread::spawn(cycle)),
            nodes: PhantomData,
        }
    }
}

impl Drop for Throttle<'_> {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take()
            && self.stop.send(()).is_ok()
        {
            drop(thread.join());
        }
    }
}
