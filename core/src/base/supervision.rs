//! Panic handling for long-lived tasks and threads: a panic restarts the task or stops the node.
//!
//! The program installs a [`Supervisor`] for logging and exiting. Without one, as in tests and in
//! the simulation, the panic of a critical task propagates.

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::Pin,
    sync::OnceLock,
    task::Poll,
    thread,
    time::Duration,
};

const RESTART_DELAY: Duration = Duration::from_secs(5);

static SUPERVISOR: OnceLock<Supervisor> = OnceLock::new();

/// The reactions of the process to a panic. Each function receives the name of the task.
pub struct Supervisor {
    pub stop_node: fn(&str),
    pub report_restart: fn(&str),
    /// Makes the task with this name panic, for tests. Release builds ignore it.
    pub failing_task: Option<String>,
}

impl Supervisor {
    /// Only the first call has an effect.
    pub fn install(self) {
        SUPERVISOR.get_or_init(|| self);
    }
}

/// Wraps a task that the node cannot work without. A panic stops the node.
pub fn critical<F: Future>(name: &'static str, task: F) -> impl Future<Output = F::Output> {
    let mut task = Box::pin(task);
    poll_fn(move |context| run_critical(name, || task.as_mut().poll(context)))
}

/// Like [`critical`], for the body of a thread.
pub fn run_critical<T>(name: &str, work: impl FnOnce() -> T) -> T {
    catch_panic(name, work).unwrap_or_else(|panic| {
        if let Some(supervisor) = SUPERVISOR.get() {
            (supervisor.stop_node)(name);
        }
        resume_unwind(panic)
    })
}

/// Runs a task that can rebuild its state, and starts it again after each panic. Prefer this for a
/// task that processes stored or external data, which could otherwise stop one node after another.
pub async fn restarting<F: Future<Output = ()>, S: Future<Output = ()>>(
    name: &'static str,
    sleep: fn(Duration) -> S,
    mut start: impl FnMut() -> F,
) {
    while ends_in_panic(name, Box::pin(start())).await {
        if let Some(supervisor) = SUPERVISOR.get() {
            (supervisor.report_restart)(name);
        }
        sleep(RESTART_DELAY).await;
    }
}

async fn ends_in_panic(name: &str, mut task: Pin<Box<impl Future<Output = ()>>>) -> bool {
    poll_fn(|context| {
        let polled = catch_panic(name, || task.as_mut().poll(context));
        polled.map_or(Poll::Ready(true), |progress| progress.map(|()| false))
    })
    .await
}

fn catch_panic<T>(name: &str, work: impl FnOnce() -> T) -> thread::Result<T> {
    let failing_task = || SUPERVISOR.get()?.failing_task.as_deref();
    catch_unwind(AssertUnwindSafe(|| {
        debug_assert!(failing_task() != Some(name), "injected panic");
        work()
    }))
}
