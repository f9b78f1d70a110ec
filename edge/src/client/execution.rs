//! Shared logic of commands and jobs. Each step is recorded on disk before it runs, so that none runs twice.
//!
//! The handler is called only after the server has accepted `IN_PROGRESS`, which it rejects for a finished execution. The device
//! can therefore forget an execution as soon as the server has its outcome.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{firmware, handlers::call, shared::Shared};
use crate::{Result, error::sanitize_line, files, folder, mqtt::MqttConnection};

/// AWS accepts ten details, and the reason uses one of them.
const DETAILS_MAX: usize = 9;
const NAME_BYTES_MAX: usize = 32;
const TEXT_BYTES_MAX: usize = 1024;

/// A command or a job for this device.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Execution {
    /// The execution ID of a command, or the name of a job.
    pub id: String,
    /// Whether this is a command or a job.
    pub kind: ExecutionKind,
    /// The payload as JSON, or `Null` if it is not JSON.
    pub document: Value,
    /// The raw payload.
    pub payload: Vec<u8>,
}

/// The kind of an [`Execution`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ExecutionKind {
    /// A command that the server pushed to the device.
    Command,
    /// A job from the device's job queue.
    Job,
}

/// The result of a command or job.
///
/// ```
/// use umbel_edge::Outcome;
///
/// let outcome = Outcome::succeeded().with("uptime", "3d");
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[must_use]
pub struct Outcome {
    pub(super) status: OutcomeStatus,
    pub(super) reason: Option<String>,
    pub(super) details: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(super) enum OutcomeStatus {
    InProgress,
    Succeeded,
    Failed,
    Rejected,
}

impl Outcome {
    /// The execution succeeded.
    pub fn succeeded() -> Self {
        Self::from_status(OutcomeStatus::Succeeded, "")
    }

    /// The execution failed. A rollout can retry it.
    pub fn failed(reason: impl AsRef<str>) -> Self {
        Self::from_status(OutcomeStatus::Failed, reason.as_ref())
    }

    /// The device does not support or accept the request.
    pub fn rejected(reason: impl AsRef<str>) -> Self {
        Self::from_status(OutcomeStatus::Rejected, reason.as_ref())
    }

    /// Adds a detail for the operator. At most nine are kept. The name is limited to 32 bytes of `a-z A-Z 0-9 : _ -`, and the
    /// text to 1,024 bytes.
    pub fn with(mut self, name: &str, text: impl AsRef<str>) -> Self {
        let is_allowed = |c: &char| c.is_ascii_alphanumeric() || matches!(c, ':' | '_' | '-');
        let name: String = name
            .chars()
            .filter(is_allowed)
            .take(NAME_BYTES_MAX)
            .collect();
        if !name.is_empty() && !text.as_ref().is_empty() && self.details.len() < DETAILS_MAX {
            self.details.insert(name, truncate_text(text.as_ref()));
        }
        self
    }

    fn from_status(status: OutcomeStatus, reason: &str) -> Self {
        Self {
            status,
            reason: Some(truncate_text(&sanitize_line(reason))).filter(|reason| !reason.is_empty()),
            details: BTreeMap::new(),
        }
    }
}

fn truncate_text(text: &str) -> String {
    let end = text.floor_char_boundary(TEXT_BYTES_MAX);
    text.get(..end).unwrap_or_default().to_owned()
}

/// The command or job that the device is working on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) execution: Execution,
    /// The attempt number of a job.
    #[serde(rename = "number")]
    pub(super) execution_number: Option<u64>,
    pub(super) step: Step,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Step {
    /// The handler has not been called.
    Received,
    /// The handler may have been called.
    Started,
    /// The server may not have the outcome yet.
    Finished(Outcome),
}

/// The parts in which commands and jobs differ.
pub(super) trait Protocol {
    const KIND: ExecutionKind;

    /// Reports the status to the server.
    fn report_status(
        shared: &Shared,
        connection: &MqttConnection,
        record: &Record,
        outcome: &Outcome,
    ) -> Result<()>;

    fn execute(shared: &Shared, execution: &Execution) -> Outcome;

    /// Whether it is safe to run the execution again.
    fn is_repeatable(_execution: &Execution) -> bool {
        false
    }
}

/// Completes the execution that the previous process left unfinished. Returns false if the client stops.
pub(super) fn resume<P: Protocol>(shared: &Shared) -> bool {
    match files::read_json(&shared.folder.file(file(P::KIND))) {
        Ok(record) => record.is_none_or(|record| complete::<P>(shared, record)),
        Err(error) => {
            tracing::error!(%error, "cannot read the record of the interrupted command or job");
            true
        },
    }
}

/// Runs an execution from its current step to the end. Returns false if the client stops.
pub(super) fn complete<P: Protocol>(shared: &Shared, mut record: Record) -> bool {
    let kind = P::KIND;
    let id = record.execution.id.clone();
    let outcome = match &record.step {
        Step::Finished(outcome) => Ok(outcome.clone()),
        Step::Started
            if !is_firmware::<P>(shared, &record) && !P::is_repeatable(&record.execution) =>
        {
            Ok(interrupted(shared, &record.execution))
        },
        Step::Received | Step::Started => match begin::<P>(shared, &mut record) {
            Some(outcome) => outcome,
            None => return false,
        },
    };

    let report_result = match outcome {
        Ok(outcome) => {
            tracing::info!(?kind, id, status = ?outcome.status, reason = outcome.reason, "execution finished");
            record.step = Step::Finished(outcome.clone());
            if let Err(error) = save(shared, &record) {
                tracing::warn!(%error, "cannot save the outcome of the execution");
            }
            shared.with_retry(|connection| P::report_status(shared, connection, &record, &outcome))
        },
        Err(rejection) => Some(Err(rejection)),
    };

    match report_result {
        None => return false,
        Some(Ok(())) => {},
        Some(Err(error)) => {
            tracing::warn!(?kind, id, %error, "the server rejected the status update of an execution");
        },
    }

    if let Err(error) = files::remove(&shared.folder.file(file(kind))) {
        tracing::warn!(%error, "cannot delete the record of a finished execution");
    }
    true
}

/// Returns the outcome, or the server's reason for rejecting the start. Returns `None` if the client stops.
fn begin<P: Protocol>(shared: &Shared, record: &mut Record) -> Option<Result<Outcome>> {
    let not_started = |error| Ok(Outcome::failed(format!("it was not started: {error}")));
    // Save first, because the server does not resend a command that has a response.
    if let Err(error) = save(shared, record) {
        return Some(not_started(error));
    }

    let in_progress = Outcome::from_status(OutcomeStatus::InProgress, "");
    if let Err(error) = shared
        .with_retry(|connection| P::report_status(shared, connection, record, &in_progress))?
    {
        return Some(Err(error));
    }

    record.step = Step::Started;
    if let Err(error) = save(shared, record) {
        return Some(not_started(error));
    }

    if is_firmware::<P>(shared, record) {
        return firmware::execute(shared, &record.execution, record.execution_number).map(Ok);
    }
    let outcome = call(|| P::execute(shared, &record.execution));
    Some(Ok(outcome.unwrap_or_else(Outcome::failed)))
}

/// A firmware job continues after a restart.
fn is_firmware<P: Protocol>(shared: &Shared, record: &Record) -> bool {
    P::KIND == ExecutionKind::Job && firmware::is_firmware_job(shared, &record.execution)
}

fn interrupted(shared: &Shared, execution: &Execution) -> Outcome {
    match &shared.handlers.interrupted {
        Some(handler) => call(|| handler(execution)).unwrap_or_else(Outcome::failed),
        None => Outcome::failed("interrupted: the device stopped or lost power while running it"),
    }
}

fn save(shared: &Shared, record: &Record) -> Result<()> {
    let path = shared.folder.file(file(record.execution.kind));
    shared
        .folder
        .reserve()
        .retry_on_disk_full(|| files::write_json(&path, record))
}

const fn file(kind: ExecutionKind) -> &'static str {
    match kind {
        ExecutionKind::Command => folder::COMMAND,
        ExecutionKind::Job => folder::JOB,
    }
}
