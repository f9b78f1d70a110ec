//! Reports the results of a task in metrics and in the log.

use std::{
    fmt::Display,
    mem::{Discriminant, discriminant},
    time::{Duration, SystemTime},
};

use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};
use tokio::task::JoinError;
use tracing::{debug, error, info, warn};

use crate::model::Refused;

const TASK_RUNS: &str = "umbel_task_runs_total";
const TASK_FAILING: &str = "umbel_task_failing";
const TASK_LAST_RUN: &str = "umbel_task_last_run_timestamp_seconds";
const TASK_DURATION: &str = "umbel_task_last_run_duration_seconds";

pub(crate) fn describe() {
    describe_counter!(
        TASK_RUNS,
        "Runs of a background task, by result (ok, failed)"
    );
    describe_gauge!(
        TASK_FAILING,
        "1 if the last run of a background task failed"
    );
    describe_gauge!(
        TASK_LAST_RUN,
        "Time at which the last run of a background task ended, or 0 before that"
    );
    describe_gauge!(
        TASK_DURATION,
        "Duration of the last run of a background task"
    );
}

/// The reason why a run failed. The variant selects the log level.
#[derive(Debug, thiserror::Error)]
pub enum TaskError {
    /// Expected during a start or a failover. Logged as `INFO`.
    #[error("{0}")]
    Transient(String),
    /// May need an operator. Logged as `WARN`.
    #[error("{0}")]
    Failed(String),
    /// Logged as `ERROR`.
    #[error("the task panicked")]
    Panicked,
}

impl TaskError {
    pub fn transient(error: impl Display) -> Self {
        Self::Transient(error.to_string())
    }
}

impl From<Refused> for TaskError {
    fn from(error: Refused) -> Self {
        Self::transient(error)
    }
}

impl From<JoinError> for TaskError {
    fn from(error: JoinError) -> Self {
        if error.is_panic() {
            Self::Panicked
        } else {
            Self::transient(error)
        }
    }
}

pub(super) struct Status {
    task: &'static str,
    consecutive_failures: u32,
    last_error: Option<Discriminant<TaskError>>,
    ok_runs: Counter,
    failed_runs: Counter,
    failing: Gauge,
    last_run: Gauge,
    duration: Gauge,
}

impl Status {
    /// Exports all series of the task with the value 0.
    pub(super) fn register(task: &'static str) -> Self {
        Self {
            task,
            consecutive_failures: 0,
            last_error: None,
            ok_runs: counter!(TASK_RUNS, "task" => task, "result" => "ok"),
            failed_runs: counter!(TASK_RUNS, "task" => task, "result" => "failed"),
            failing: gauge!(TASK_FAILING, "task" => task),
            last_run: gauge!(TASK_LAST_RUN, "task" => task),
            duration: gauge!(TASK_DURATION, "task" => task),
        }
    }

    /// The number of failed runs since the last successful one.
    pub(super) const fn failures(&self) -> u32 {
        self.consecutive_failures
    }

    pub(super) fn record(&mut self, error: Option<&TaskError>, duration: Duration) {
        #[expect(
            clippy::disallowed_methods,
            reason = "only exported; no logic reads it"
        )]
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        self.last_run.set(now.unwrap_or_default());
        self.duration.set(duration);
        self.failing.set(u8::from(error.is_some()));

        if let Some(error) = error {
            self.failed_runs.increment(1);
            self.consecutive_failures = self.consecutive_failures.saturating_add(1);
            self.log(error);
        } else {
            self.ok_runs.increment(1);
            let failures = std::mem::take(&mut self.consecutive_failures);
            if failures > 0 {
                info!(task = self.task, failures, "background task recovered");
            }
        }
        self.last_error = error.map(discriminant);
    }

    fn log(&self, error: &TaskError) {
        let task = self.task;
        let is_repeated = self.last_error == Some(discriminant(error));
        match error {
            _ if is_repeated => debug!(task, %error, "background task failed again"),
            TaskError::Transient(_) => info!(task, %error, "background task failed"),
            TaskError::Failed(_) => warn!(task, %error, "background task failed"),
            TaskError::Panicked => error!(task, %error, "background task failed"),
        }
    }
}
