//! Job responses, notifications and events. Times in device messages are whole seconds.

use bytes::Bytes;
use serde::Serialize;
use serde_json::{Value, json};

use super::{
    Rollout,
    jobs::{ResponseOptions, ResponseShape},
    status::State,
};
use crate::{
    ids::{ClientId, Name},
    message::{Message, Qos},
    rollouts::execution::{Code, Counts, Execution, Rejection, Reply, Status, Task},
    time::Timestamp,
};

/// Maximum jobs in a notification, as in AWS.
const NOTIFIED_MAX: usize = 10;

/// The transport of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobTransport {
    /// The job document is an object.
    Mqtt,
    /// The job document is a string.
    Http,
}

/// Builds a JSON object field by field, so that a job document is embedded verbatim. The document
/// is long, and its numbers may not fit any type.
#[derive(Default)]
struct ObjectWriter(String);

impl ObjectWriter {
    fn raw(mut self, name: &str, json: Option<&str>) -> Self {
        if let Some(json) = json {
            let comma = if self.0.is_empty() { "" } else { "," };
            self.0.extend([comma, "\"", name, "\":", json]);
        }
        self
    }

    /// Adds a field unless it is null.
    fn with(self, name: &str, value: impl Serialize) -> Self {
        let json = serde_json::to_string(&value).ok();
        self.raw(name, json.as_deref().filter(|json| *json != "null"))
    }

    fn child(self, name: &str, child: Option<Self>) -> Self {
        self.raw(name, child.map(Self::end).as_deref())
    }

    fn document(self, document: Option<&str>, transport: JobTransport) -> Self {
        match transport {
            JobTransport::Mqtt => self.raw("jobDocument", document),
            JobTransport::Http => self.with("jobDocument", document),
        }
    }

    fn status(self, execution: &Execution) -> Self {
        let details = Some(&execution.details).filter(|details| !details.is_empty());
        // The device has done its part, and must not run the job again.
        let status = if execution.is_confirming() {
            Status::Succeeded
        } else {
            execution.status
        };
        self.with("status", status.aws_job_status())
            .with("statusDetails", details)
    }

    fn with_timestamp(now: Timestamp) -> Self {
        Self::default().with("timestamp", now.seconds())
    }

    fn end(self) -> String {
        format!("{{{}}}", self.0)
    }
}

fn summary(execution: &Execution) -> ObjectWriter {
    ObjectWriter::default()
        .with("jobId", &execution.name)
        .with("queuedAt", execution.queued_at.seconds())
        .with("startedAt", execution.started_at.map(Timestamp::seconds))
        .with("lastUpdatedAt", execution.updated_at.seconds())
        .with("executionNumber", execution.attempt)
        .with("versionNumber", execution.version)
}

fn summaries<'a>(executions: impl Iterator<Item = &'a Execution>, status: Status) -> String {
    let matching = executions.filter(|execution| execution.status == status);
    let matching: Vec<_> = matching.map(|execution| summary(execution).end()).collect();
    format!("[{}]", matching.join(","))
}

fn describe_execution(execution: &Execution, now: Timestamp) -> ObjectWriter {
    let deadline = execution
        .deadline
        .filter(|_| execution.status == Status::InProgress);
    let seconds_left = deadline.map(|deadline| deadline.since(now).as_secs());
    summary(execution)
        .status(execution)
        .with("approximateSecondsBeforeTimedOut", seconds_left)
}

fn state(execution: &Execution) -> ObjectWriter {
    ObjectWriter::default()
        .status(execution)
        .with("versionNumber", execution.version)
}

impl ResponseOptions {
    /// Fills the placeholders of a reply's job document. If that fails, a request for the job is
    /// rejected, and the response to a status update omits the document.
    pub fn fill_document(
        &self,
        mut reply: Reply,
        fill: impl FnOnce(&str) -> Option<String>,
    ) -> Result<Reply, Rejection> {
        if let Some(document) = reply.document.take().filter(|_| self.with_document) {
            reply.document = fill(&document);
            if reply.document.is_none() && self.shape == ResponseShape::Execution {
                return Err(Code::InternalError
                    .with_message("this node cannot sign the job's download URL yet: retry"));
            }
        }
        Ok(reply)
    }

    /// Builds the body of a successful response.
    pub fn accepted(&self, reply: &Reply, transport: JobTransport, now: Timestamp) -> Bytes {
        let response = ObjectWriter::with_timestamp(now).with("clientToken", &self.client_token);
        let document = reply.document.as_deref().filter(|_| self.with_document);
        let executions = || reply.executions.iter();
        let first_execution = reply.executions.first();

        let response = match self.shape {
            ResponseShape::Lists => response
                .raw(
                    "inProgressJobs",
                    Some(&summaries(executions(), Status::InProgress)),
                )
                .raw("queuedJobs", Some(&summaries(executions(), Status::Queued))),
            ResponseShape::Execution => {
                let execution = first_execution.map(|execution| {
                    describe_execution(execution, now)
                        .with("thingName", execution.key.device.as_str())
                });
                response.child(
                    "execution",
                    execution.map(|execution| execution.document(document, transport)),
                )
            },
            ResponseShape::Updated { with_state } => response
                .child(
                    "executionState",
                    first_execution.filter(|_| with_state).map(state),
                )
                .document(document, transport),
        };
        response.end().into()
    }

    /// Builds the body of an MQTT error response.
    pub fn rejected(&self, rejection: &Rejection, now: Timestamp) -> Bytes {
        let response = ObjectWriter::with_timestamp(now)
            .with("clientToken", &self.client_token)
            .with("code", rejection.code)
            .with("message", &rejection.message)
            .child("executionState", rejection.execution.as_deref().map(state));
        response.end().into()
    }
}

fn message(topic: String, body: ObjectWriter, now: Timestamp) -> Message {
    Message::from_cluster(topic, body.end().into(), Qos::AtLeastOnce, now)
}

/// Builds the notification that a device's open jobs changed.
pub(super) fn notify(
    device: &ClientId,
    namespace: Option<&Name>,
    pending: &[&Execution],
    now: Timestamp,
) -> Message {
    let mut jobs = ObjectWriter::default();
    for status in [Status::InProgress, Status::Queued] {
        let list = summaries(pending.iter().copied().take(NOTIFIED_MAX), status);
        jobs = jobs.raw(
            status.aws_job_status(),
            Some(list.as_str()).filter(|list| *list != "[]"),
        );
    }

    let topic = match namespace {
        None => format!("$aws/things/{device}/jobs/notify"),
        Some(namespace) => format!("$aws/things/{device}/jobs/notify-namespace-{namespace}"),
    };
    message(
        topic,
        ObjectWriter::with_timestamp(now).child("jobs", Some(jobs)),
        now,
    )
}

/// Builds the notification that a device's next job changed.
pub(super) fn notify_next(
    device: &ClientId,
    next: Option<(&Execution, &str)>,
    now: Timestamp,
) -> Message {
    let next = next.map(|(next, document)| {
        describe_execution(next, now).document(Some(document), JobTransport::Mqtt)
    });
    let topic = format!("$aws/things/{device}/jobs/notify-next");
    message(
        topic,
        ObjectWriter::with_timestamp(now).child("execution", next),
        now,
    )
}

/// Uses a fixed region, because an event has no request to take one from.
pub(super) fn arn(kind: &str, name: &str) -> String {
    format!("arn:aws:iot:us-east-1:000000000000:{kind}/{name}")
}

/// The event of a job's execution that has ended.
pub fn event(execution: &Execution) -> Option<Message> {
    let Execution {
        key,
        name,
        status,
        attempt,
        ..
    } = execution;
    let has_ended = !status.is_open() && *status != Status::Waiting && *attempt > 0;
    if !has_ended || !matches!(execution.task, Task::Job(_)) {
        return None;
    }

    let operation = status.aws_job_status().to_lowercase();
    let body = ObjectWriter::with_timestamp(execution.updated_at)
        .with("eventType", "JOB_EXECUTION")
        .with(
            "eventId",
            format!("{}-{}-{attempt}", key.rollout()?, key.device),
        )
        .with("operation", &operation)
        .with("jobId", name)
        .with("thingArn", arn("thing", key.device.as_str()))
        .status(execution);

    let topic = format!("$aws/events/jobExecution/{name}/{operation}");
    Some(message(topic, body, execution.updated_at))
}

/// Builds the event for a job that ends now. `rollout` is the state before the end.
pub fn job_event(rollout: &Rollout, counts: &Counts, now: Timestamp) -> Option<Message> {
    rollout.definition.action.document()?;

    let is_aborted = rollout.status.state == State::Aborting;
    let operation = if is_aborted { "canceled" } else { "completed" };
    let is_continuous = rollout.definition.targets.is_continuous;

    let body = ObjectWriter::with_timestamp(now)
        .with("eventType", "JOB")
        .with("eventId", format!("{}-{}", rollout.id(), rollout.revision))
        .with("operation", operation)
        .with("jobId", &rollout.name)
        .with("status", operation.to_uppercase())
        .with(
            "targetSelection",
            if is_continuous {
                "CONTINUOUS"
            } else {
                "SNAPSHOT"
            },
        )
        .with("createdAt", rollout.status.created_at.millis())
        .with("lastUpdatedAt", now.millis())
        .with("completedAt", now.millis())
        .with("jobProcessDetails", counts.job_process_details());

    Some(message(
        format!("$aws/events/job/{}/{operation}", rollout.name),
        body,
        now,
    ))
}

impl Counts {
    /// Returns the counts in the AWS format, which omits devices that are not released.
    pub fn job_process_details(&self) -> Value {
        json!({
            "numberOfQueuedThings": self.get(Status::Queued),
            "numberOfInProgressThings": self.get(Status::InProgress),
            "numberOfSucceededThings": self.get(Status::Succeeded),
            "numberOfFailedThings": self.get(Status::Failed),
            "numberOfRejectedThings": self.get(Status::Rejected),
            "numberOfTimedOutThings": self.get(Status::TimedOut) + self.get(Status::Expired),
            "numberOfCanceledThings": self.get(Status::Canceled),
            "numberOfRemovedThings": self.get(Status::Skipped),
        })
    }
}
