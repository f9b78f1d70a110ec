//! The runner of background tasks.
//!
//! A task is a function that does one round of work. The runner schedules it, never overlaps two runs, contains its panics,
//! and reports each result in the `umbel_task_*` metrics. It is type-erased, so a task compiles no loop or timer of its own.

pub(crate) mod status;
#[cfg(test)]
mod tests;

use std::{
    future::{pending, ready},
    hash::{BuildHasher as _, RandomState},
    panic::AssertUnwindSafe,
    sync::Arc,
    time::Duration,
};

use futures_util::FutureExt as _;
use tokio::{
    sync::{Notify, watch},
    task::{JoinHandle, yield_now},
    time::{Instant, sleep},
};
use umbel_core::{backoff::Backoff, supervision::critical};
use umbel_storage::polling;

use self::status::Status;
use crate::ports::BoxFuture;

pub use self::status::TaskError;

pub type TaskResult = Result<Next, TaskError>;

/// The time of a task's next run. A trigger ends any wait early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// After the period. A task without a period waits for its trigger.
    Scheduled,
    After(Duration),
    /// The task is finished.
    Stop,
}

/// The name and schedule of a background task. By default, the first run starts at once.
#[must_use]
pub struct Task {
    name: &'static str,
    first_run: Next,
    period: Option<Duration>,
    backoff: Option<Backoff>,
    trigger: Option<Box<dyn Trigger>>,
}

impl Task {
    /// `name` is a metric label, and must be unique on a node.
    pub fn new(name: &'static str) -> Self {
        Self {
            name,
            first_run: Next::After(Duration::ZERO),
            period: None,
            backoff: None,
            trigger: None,
        }
    }

    /// Sets the longest pause between the end of one run and the start of the next. See [`polling`].
    pub fn every(mut self, period: Duration) -> Self {
        self.period = Some(period);
        self
    }

    /// Delays the first run until the period has passed or the trigger fires.
    pub fn delayed(mut self) -> Self {
        self.first_run = Next::Scheduled;
        self
    }

    /// Replaces the period after a failed run.
    pub fn backoff(mut self, backoff: Backoff) -> Self {
        self.backoff = Some(backoff);
        self
    }

    /// Runs the task when `trigger` fires. Any number of signals during a run cause one more run.
    pub fn on(mut self, trigger: impl Trigger) -> Self {
        self.trigger = Some(Box::new(trigger));
        self
    }

    /// Starts the task. `state` lasts from run to run, also after a panic.
    pub fn spawn<S: Send + 'static>(self, state: S, run: RunFn<S>) -> TaskHandle {
        self.start(Box::new((state, run)))
    }

    /// Starts a task that neither waits nor blocks.
    pub fn spawn_fn(self, run: impl FnMut() -> Next + Send + 'static) -> TaskHandle {
        self.spawn(run, |run| Box::pin(ready(Ok(run()))))
    }

    #[inline(never)]
    fn start(self, job: Box<dyn Job>) -> TaskHandle {
        let status = Status::register(self.name);
        TaskHandle(Some(tokio::spawn(critical(
            "task_runner",
            self.run(job, status),
        ))))
    }

    async fn run(mut self, mut job: Box<dyn Job>, mut status: Status) {
        let mut next = self.first_run;
        while self.wait(next).await {
            let started_at = Instant::now();
            let result = AssertUnwindSafe(async { job.run().await })
                .catch_unwind()
                .await;
            let result = result.unwrap_or(Err(TaskError::Panicked));

            let earlier_failures = status.failures();
            status.record(result.as_ref().err(), started_at.elapsed());

            next = match (result, self.backoff) {
                (Ok(next), _) => next,
                (Err(_), Some(backoff)) => {
                    Next::After(backoff.delay(earlier_failures, RandomState::new().hash_one(())))
                },
                (Err(_), None) => Next::Scheduled,
            };
            if next == Next::After(Duration::ZERO) {
                // A task that always has more work must not starve others, or its own shutdown.
                yield_now().await;
            }
        }
    }

    /// Returns `false` if the task must stop.
    async fn wait(&mut self, next: Next) -> bool {
        let pause = match next {
            Next::Stop => return false,
            Next::After(Duration::ZERO) => return true,
            Next::After(pause) if Some(pause) != self.period => Some(sleep(pause)),
            Next::After(_) | Next::Scheduled => self.period.map(polling::sleep),
        };

        let timer = async {
            match pause {
                Some(pause) => pause.await,
                None => pending().await,
            }
        };
        let trigger = async {
            match &mut self.trigger {
                Some(trigger) => trigger.fired().await,
                None => pending().await,
            }
        };

        tokio::select! {
            biased;
            is_open = trigger => is_open,
            () = timer => true,
        }
    }
}

/// A signal that starts a run.
pub trait Trigger: Send + 'static {
    /// Waits for the signal. Returns `false` if its source is gone, which stops the task.
    fn fired(&mut self) -> BoxFuture<'_, bool>;
}

impl<T: Send + Sync + 'static> Trigger for watch::Receiver<T> {
    fn fired(&mut self) -> BoxFuture<'_, bool> {
        Box::pin(async { self.changed().await.is_ok() })
    }
}

impl Trigger for Arc<Notify> {
    fn fired(&mut self) -> BoxFuture<'_, bool> {
        Box::pin(self.notified().map(|()| true))
    }
}

/// Fires when either trigger fires.
impl<A: Trigger, B: Trigger> Trigger for (A, B) {
    fn fired(&mut self) -> BoxFuture<'_, bool> {
        let first_fired = futures_util::future::select(self.0.fired(), self.1.fired());
        Box::pin(async { first_fired.await.factor_first().0 })
    }
}

/// One run of a task with the state `S`.
pub type RunFn<S> = fn(&mut S) -> BoxFuture<'_, TaskResult>;

trait Job: Send {
    fn run(&mut self) -> BoxFuture<'_, TaskResult>;
}

impl<S: Send> Job for (S, RunFn<S>) {
    fn run(&mut self) -> BoxFuture<'_, TaskResult> {
        (self.1)(&mut self.0)
    }
}

/// A running task. Dropping the handle cancels the task at its next `await`.
#[derive(Debug)]
#[must_use = "dropping the handle cancels the task"]
pub struct TaskHandle(Option<JoinHandle<()>>);

impl TaskHandle {
    /// Cancels the task, and waits until its state is dropped.
    pub async fn shutdown(mut self) {
        if let Some(task) = self.0.take() {
            task.abort();
            drop(task.await);
        }
    }

    /// Lets the task run to completion.
    pub fn detach(mut self) {
        self.0 = None;
    }
}

impl Drop for TaskHandle {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

/// Gives an event loop the same lifetime as a task. It has no metrics.
impl From<JoinHandle<()>> for TaskHandle {
    fn from(task: JoinHandle<()>) -> Self {
        Self(Some(task))
    }
}
