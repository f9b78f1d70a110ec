//! A dedicated runtime for Raft, gossip and membership.
//!
//! Heartbeats, votes, appends and log completions are cheap but latency-sensitive. On a shared
//! runtime they would queue behind ten thousand reconnecting clients, and a merely busy node would
//! lose its leases. The OS schedules dedicated threads regardless of that backlog. This runtime
//! runs the control lane, the Raft groups, gossip and membership. Connections, actors and the other
//! lanes stay on the main runtime.

use std::io;

use tokio::runtime::{Handle, Runtime};
use tokio_util::context::TokioContext;

use crate::threads;

/// Enough for the Raft groups of a large machine.
const THREADS_MAX: usize = 4;

/// Owns the runtime and shuts it down on drop.
pub(super) struct RaftRuntime(Option<Runtime>);

impl RaftRuntime {
    /// Starts one thread per two CPUs, up to `THREADS_MAX`. Raft does a third of the work of a write,
    /// and spare threads only split its batches.
    pub(super) fn start() -> io::Result<Self> {
        let runtime = threads::low_latency_builder()
            .worker_threads(threads::count().div_ceil(2).min(THREADS_MAX))
            .thread_name("umbel-cluster")
            .build()?;
        Ok(Self(Some(runtime)))
    }

    fn handle(&self) -> Option<&Handle> {
        self.0.as_ref().map(Runtime::handle)
    }

    /// Polls a future in this runtime's context, so that its tasks, sockets and timers belong to
    /// this runtime.
    pub(super) async fn run<F: Future>(&self, future: F) -> F::Output {
        match self.handle() {
            Some(handle) => TokioContext::new(future, handle.clone()).await,
            None => future.await,
        }
    }

    /// Calls a closure in this runtime's context.
    pub(super) fn call<T>(&self, work: impl FnOnce() -> T) -> T {
        let _guard = self.handle().map(Handle::enter);
        work()
    }
}

impl Drop for RaftRuntime {
    fn drop(&mut self) {
        // A blocking shutdown is not allowed inside another runtime, and nothing waits for the
        // remaining tasks.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread, time::Duration};

    use super::*;

    #[tokio::test]
    async fn f22_raft_tasks_run_while_the_main_runtime_is_blocked() {
        let raft_runtime = RaftRuntime::start().expect("threads");
        let (sender, receiver) = mpsc::channel();
        raft_runtime
            .run(async {
                drop(tokio::spawn(async move {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    sender.send(thread::current().name().map(str::to_owned))
                }));
            })
            .await;

        // Block the test runtime's only thread to simulate overload.
        let name = receiver
            .recv_timeout(Duration::from_secs(30))
            .expect("the task should run");
        assert_eq!(name.as_deref(), Some("umbel-cluster"));
    }
}
