//! What commands and jobs have in common: each step is on disk before it is taken, so that none is taken twice.
//!
//! The handler is called only after the server has accepted `IN_PROGRESS`, which it does not for what has ended. So nothing has
//! to be remembered of an execution once the server has its outcome.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{handlers::call, shared::Shared};
use crate::{Result, error::line, files, folder, mqtt::Link};

/// What AWS takes: ten details, of which one is the reason.
const DETAILS_MAX: usize = 9;
const NAME_BYTES_MAX: usize = 32;
const TEXT_BYTES_MAX: usize = 1024;

/// A command or a job for this device.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Execution {
    /// The execution id of a command, or the name of a job.
    pub id: String,
    /// Which of the two it is.
    pub kind: ExecutionKind,
    /// What is to be done; `Null` if the payload is not JSON.
    pub document: Value,
    /// The same as bytes.
    pub payload: Vec<u8>,
}

/// How an [`Execution`] has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ExecutionKind {
    /// Pushed to the device.
    Command,
    /// From its list of jobs.
    Job,
}

/// How a command or job has ended.
///
/// ```
/// use umbel_edge::Outcome;
///
/// let outcome = Outcome::succeeded().with("uptime", "3d");
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[must_use]
pub struct Outcome {
    pub(super) status: Verdict,
    pub(super) reason: Option<String>,
    pub(super) details: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(super) enum Verdict {
    InProgress,
    Succeeded,
    Failed,
    Rejected,
}

impl Outcome {
    /// It is done.
    pub fn succeeded() -> Self {
        Self::of(Verdict::Succeeded, "")
    }

    /// It was tried and did not work. A rollout may try it again.
    pub fn failed(reason: impl AsRef<str>) -> Self {
        Self::of(Verdict::Failed, reason.as_ref())
    }

    /// This device does not do that.
    pub fn rejected(reason: impl AsRef<str>) -> Self {
        Self::of(Verdict::Rejected, reason.as_ref())
    }

    /// Adds a value for the operator. Nine are kept, with 32 bytes of `a-z A-Z 0-9 : _ -` for a name and 1,024 for a text.
    pub fn with(mut self, name: &str, text: impl AsRef<str>) -> Self {
        let is_allowed = |c: &char| c.is_ascii_alphanumeric() || matches!(c, ':' | '_' | '-');
        let name: String = name
            .chars()
            .filter(is_allowed)
            .take(NAME_BYTES_MAX)
            .collect();
        if !name.is_empty() && !text.as_ref().is_empty() && self.details.len() < DETAILS_MAX {
            self.details.insert(name, cut(text.as_ref()));
        }
        self
    }

    fn of(status: Verdict, reason: &str) -> Self {
        Self {
            status,
            reason: Some(cut(&line(reason))).filter(|reason| !reason.is_empty()),
            details: BTreeMap::new(),
        }
    }
}

fn cut(text: &str) -> String {
    let end = text.floor_char_boundary(TEXT_BYTES_MAX);
    text.get(..end).unwrap_or_default().to_owned()
}

/// The one command, or the one job, that the device is at.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) execution: Execution,
    /// Which attempt at a job this is.
    pub(super) number: Option<u64>,
    pub(super) step: Step,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Step {
    /// The handler has not been called.
    Received,
    /// It may have been.
    Started,
    /// The server may not know yet.
    Finished(Outcome),
}

/// Where commands and jobs differ.
pub(super) trait Protocol {
    const KIND: ExecutionKind;

    /// Tells the server how it is.
    fn tell(shared: &Shared, link: &Link, record: &Record, outcome: &Outcome) -> Result<()>;

    fn execute(shared: &Shared, execution: &Execution) -> Outcome;

    /// Whether it does no harm to begin again.
    fn is_repeatable(_execution: &Execution) -> bool {
        false
    }
}

/// Completes what the process before this one has left. False if the client stops.
pub(super) fn resume<P: Protocol>(shared: &Shared) -> bool {
    match files::read_json(&shared.folder.file(file(P::KIND))) {
        Ok(record) => record.is_none_or(|record| complete::<P>(shared, record)),
        Err(error) => {
            tracing::error!(%error, "cannot read the record of the interrupted command or job");
            true
        },
    }
}

/// Takes an execution from its step to its end. False if the client stops.
pub(super) fn complete<P: Protocol>(shared: &Shared, mut record: Record) -> bool {
    let (kind, id) = (P::KIND, record.execution.id.clone());
    let outcome = match &record.step {
        Step::Finished(outcome) => Ok(outcome.clone()),
        Step::Started if !P::is_repeatable(&record.execution) => {
            Ok(interrupted(shared, &record.execution))
        },
        Step::Received | Step::Started => match begin::<P>(shared, &mut record) {
            Some(outcome) => outcome,
            None => return false,
        },
    };
    let told = match outcome {
        Ok(outcome) => {
            tracing::info!(?kind, id, status = ?outcome.status, reason = outcome.reason, "execution finished");
            record.step = Step::Finished(outcome.clone());
            if let Err(error) = save(shared, &record) {
                tracing::warn!(%error, "cannot save the outcome of the execution");
            }
            shared.persist(|link| P::tell(shared, link, &record, &outcome))
        },
        Err(refusal) => Some(Err(refusal)),
    };
    match told {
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

/// The outcome, or why the server does not want it done any more. Nothing if the client stops.
fn begin<P: Protocol>(shared: &Shared, record: &mut Record) -> Option<Result<Outcome>> {
    let unsafe_to_run = |error| Ok(Outcome::failed(format!("it was not begun: {error}")));
    // A command that was answered is not sent again, so it is on disk first.
    if let Err(error) = save(shared, record) {
        return Some(unsafe_to_run(error));
    }
    let working = Outcome::of(Verdict::InProgress, "");
    if let Err(refusal) = shared.persist(|link| P::tell(shared, link, record, &working))? {
        return Some(Err(refusal));
    }
    record.step = Step::Started;
    if let Err(error) = save(shared, record) {
        return Some(unsafe_to_run(error));
    }
    let outcome = call(|| P::execute(shared, &record.execution));
    Some(Ok(outcome.unwrap_or_else(Outcome::failed)))
}

fn interrupted(shared: &Shared, execution: &Execution) -> Outcome {
    match &shared.handlers.interrupted {
        Some(handler) => call(|| handler(execution)).unwrap_or_else(Outcome::failed),
        None => Outcome::failed("interrupted: the device stopped or lost power while doing it"),
    }
}

fn save(shared: &Shared, record: &Record) -> Result<()> {
    let path = shared.folder.file(file(record.execution.kind));
    shared
        .folder
        .reserve()
        .spend(|| files::write_json(&path, record))
}

const fn file(kind: ExecutionKind) -> &'static str {
    match kind {
        ExecutionKind::Command => folder::COMMAND,
        ExecutionKind::Job => folder::JOB,
    }
}
