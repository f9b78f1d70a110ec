//! The device protocol of AWS `IoT` Jobs: topics and request parsing. HTTP uses the same bodies.

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Map, Value};

use super::{
    execution_record::Details,
    execution_status::Status,
    request::{Code, Rejection, Request, StepTimer, Update},
};
use crate::{
    ids::{DeviceId, Name},
    payload,
    topic::aws::Format,
};

pub use super::job_documents::{JobTransport, event, job_event};

/// The job ID that selects the next job.
pub const NEXT: &str = "$next";
/// Limits on `statusDetails` and the step timer, as in AWS.
const DETAILS_MAX: usize = 10;
const DETAIL_NAME_MAX: usize = 128;
const DETAIL_CHARS_MAX: usize = 1_024;
const MINUTES_MAX: u64 = 10_080;

/// A jobs operation that a device requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation<'a> {
    /// `GetPendingJobExecutions`
    Pending,
    /// `StartNextPendingJobExecution`
    StartNext,
    /// `DescribeJobExecution` of this job, or of [`NEXT`].
    Describe(&'a str),
    /// `UpdateJobExecution` of this job.
    Update(&'a str),
}

/// The content that the response to a request must have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResponseOptions {
    pub(super) shape: ResponseShape,
    pub(super) client_token: Option<String>,
    pub(super) with_document: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ResponseShape {
    #[default]
    Lists,
    Execution,
    Updated {
        with_state: bool,
    },
}

/// A parsed request and its response options. An invalid request still gets its client token back.
pub type ParsedRequest = (ResponseOptions, Result<Request, Rejection>);

/// Reads a message below `$aws/things/{id}/jobs/`; `None` for any other topic.
pub fn from_mqtt(topic: &str, payload: &Bytes) -> Option<(DeviceId, ParsedRequest)> {
    let (device, rest) = topic.strip_prefix("$aws/things/")?.split_once('/')?;
    let mut levels: Vec<_> = rest.strip_prefix("jobs/")?.split('/').collect();
    let device = DeviceId::parse(device).ok()?;

    let mut namespace = None;
    if let [_, level, _] = levels.as_slice()
        && let Some(Ok(name)) = level.strip_prefix("namespace-").map(Name::parse)
    {
        namespace = Some(name);
        levels.remove(1);
    }

    let operation = match levels.as_slice() {
        ["get"] => Operation::Pending,
        ["start-next"] => Operation::StartNext,
        [job, "get"] => Operation::Describe(job),
        [job, "update"] => Operation::Update(job),
        _ => {
            let (options, _) = parse(Operation::Pending, None, payload);
            let message = "the job topics are get, start-next, {jobId}/get and {jobId}/update";
            return Some((
                device,
                (options, Err(Code::InvalidTopic.with_message(message))),
            ));
        },
    };
    Some((device, parse(operation, namespace, payload)))
}

/// Parses a request body. It may be empty, and unknown fields are ignored.
pub fn parse(operation: Operation<'_>, namespace: Option<Name>, payload: &Bytes) -> ParsedRequest {
    let mut body = match payload::read(Format::Json, payload) {
        Ok(body) => body,
        Err(message) => {
            return (
                ResponseOptions::default(),
                Err(Code::InvalidJson.with_message(message)),
            );
        },
    };
    body.retain(|_, value| !value.is_null());

    let flag = |name| body.get(name).map(|flag| *flag == true || *flag == "true");
    let options = ResponseOptions {
        shape: match operation {
            Operation::Pending => ResponseShape::Lists,
            Operation::StartNext | Operation::Describe(_) => ResponseShape::Execution,
            Operation::Update(_) => ResponseShape::Updated {
                with_state: flag("includeJobExecutionState").unwrap_or(false),
            },
        },
        client_token: body
            .get("clientToken")
            .and_then(Value::as_str)
            .map(str::to_owned),
        with_document: flag("includeJobDocument")
            .unwrap_or(!matches!(operation, Operation::Update(_))),
    };
    (options, request(operation, namespace, &body))
}

type Body = Map<String, Value>;

fn request(
    operation: Operation<'_>,
    namespace: Option<Name>,
    body: &Body,
) -> Result<Request, Rejection> {
    let parse_id = |job| {
        Name::parse(job).map_err(|_error| invalid("jobId", "1 to 64 characters of a-z A-Z 0-9 _ -"))
    };
    let status_details = || body.get("statusDetails").map(details).transpose();

    Ok(match operation {
        Operation::Pending => Request::Pending(namespace),
        Operation::StartNext => Request::StartNext {
            namespace,
            details: status_details()?,
            step: step(body)?,
        },
        Operation::Describe(job) => Request::Describe {
            namespace,
            job: (job != NEXT).then(|| parse_id(job)).transpose()?,
            number: number(body, "executionNumber")?,
        },
        Operation::Update(job) => Request::Update(Update {
            namespace,
            job: parse_id(job)?,
            attempt: number(body, "executionNumber")?,
            expected_version: number(body, "expectedVersion")?,
            status: status(body, &[])?,
            details: status_details()?,
            step_timer: step(body)?,
        }),
    })
}

pub(super) fn invalid(field: &str, expected: &str) -> Rejection {
    Code::InvalidRequest.with_message(format!("{field} must be {expected}"))
}

/// Parses a status that devices may report. `extra_statuses` allows additional ones.
pub(super) fn status(body: &Body, extra_statuses: &[Status]) -> Result<Status, Rejection> {
    let common_statuses = [
        Status::InProgress,
        Status::Succeeded,
        Status::Failed,
        Status::Rejected,
    ];
    let allowed = || common_statuses.iter().chain(extra_statuses).copied();

    let text = body.get("status").and_then(Value::as_str);
    allowed()
        .find(|status| Some(status.aws_job_status()) == text)
        .ok_or_else(|| {
            let names: Vec<_> = allowed().map(Status::aws_job_status).collect();
            let code = text.map_or(Code::InvalidRequest, |_| Code::InvalidStateTransition);
            code.with_message(format!("status must be one of {}", names.join(", ")))
        })
}

/// Also accepts strings, which the AWS embedded C library sends for numbers.
fn number(body: &Body, field: &str) -> Result<Option<u64>, Rejection> {
    let parsed = body.get(field).map(|value| {
        let number = value.as_u64().or_else(|| value.as_str()?.parse().ok());
        number.ok_or_else(|| invalid(field, "a whole number"))
    });
    parsed.transpose()
}

fn step(body: &Body) -> Result<StepTimer, Rejection> {
    const FIELD: &str = "stepTimeoutInMinutes";
    if body
        .get(FIELD)
        .is_some_and(|value| *value == -1 || *value == "-1")
    {
        return Ok(StepTimer::Clear);
    }

    match number(body, FIELD) {
        Ok(None) => Ok(StepTimer::Keep),
        Ok(Some(minutes @ 1..=MINUTES_MAX)) => Ok(StepTimer::Set(Duration::from_mins(minutes))),
        Ok(Some(_)) | Err(_) => Err(invalid(FIELD, "from 1 to 10080, or -1")),
    }
}

/// Parses `statusDetails`. Values may contain line breaks, because the AWS agent sends program
/// output.
pub fn details(value: &Value) -> Result<Details, Rejection> {
    let parse_entry = |(name, value): (&String, &Value)| {
        let value = value.as_str()?;
        let is_valid = (1..=DETAIL_NAME_MAX).contains(&name.len())
            && value.chars().count() <= DETAIL_CHARS_MAX;
        is_valid.then(|| (name.clone(), value.to_owned()))
    };

    let pairs = value.as_object().filter(|pairs| pairs.len() <= DETAILS_MAX);
    let details = pairs.and_then(|pairs| pairs.iter().map(parse_entry).collect());
    details.ok_or_else(|| {
        invalid(
            "statusDetails",
            "at most 10 strings of up to 1024 characters, with keys of up to 128 characters",
        )
    })
}
