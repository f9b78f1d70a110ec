//! Requests about the executions of one device, and their responses. Part of the wire format.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    execution_record::{Details, Execution, Invocation, Source},
    execution_status::Status,
    site::SiteReport,
    site_jobs::SiteJob,
};
use crate::{ids::Name, profiles::CommandResponse, query::Query};

/// Identifies a request across retries: node ID, boot ID and sequence number.
pub type RequestId = [u64; 3];

/// A request about one device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// From the device: lists its open jobs in a namespace, the next one first.
    Pending(Option<Name>),
    /// From the device: describes an open job.
    Describe {
        namespace: Option<Name>,
        /// `None` selects the next job.
        job: Option<Name>,
        /// The attempt number.
        number: Option<u64>,
    },
    /// From the device: starts its next job, if any.
    StartNext {
        namespace: Option<Name>,
        details: Option<Details>,
        step: StepTimer,
    },
    /// From the device: updates a job's status.
    Update(Update),
    /// From the device: updates a command's status.
    Respond(Response),
    /// From the gateway: the device has subscribed to its commands.
    Listening,
    /// Sends a command. Idempotent: a repeated ID returns the first execution.
    Invoke(Name, Box<Invocation>),
    /// Returns an execution in any status.
    Get(Source),
    Cancel {
        source: Source,
        /// Cancels even an execution in progress.
        force: bool,
        expected_version: Option<u64>,
        /// Replaces the device's status details.
        details: Option<Details>,
    },
    Delete {
        source: Source,
        /// Deletes even an unfinished execution.
        force: bool,
    },
    /// From the device's profile: a message that may be the response to a command.
    Answer(CommandResponse),
    /// Get the open commands that this site has to send, and record that it may have them. Since release 0.3.
    FetchForSite(String),
    /// Adopt the status that this site reports. Since release 0.3.
    ReportOfSite(String, Box<SiteReport>),
    /// Like [`Self::FetchForSite`], for jobs. Since release 0.4.
    FetchJobsForSite(String),
    /// At a site: starts or cancels a job of the cloud. Since release 0.4.
    FollowCloud(Box<SiteJob>),
    /// Like [`Self::Invoke`], with an [`Execution::sender_scope`]. Since release 0.5, like end users.
    InvokeInScope(Name, Box<Invocation>, Box<Query>),
}

impl Request {
    /// Returns whether the request mutates state, so that the caller must learn of an unknown
    /// outcome.
    pub const fn is_mutation(&self) -> bool {
        !matches!(
            self,
            Self::Pending(_) | Self::Describe { .. } | Self::Get(_) | Self::Listening
        )
    }
}

/// The timeout that a device sets for its next step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepTimer {
    #[default]
    Keep,
    Clear,
    /// Relative to now.
    Set(Duration),
}

/// A device's status update for a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    pub namespace: Option<Name>,
    pub job: Name,
    /// The attempt number.
    #[serde(rename = "number")]
    pub attempt: Option<u64>,
    pub expected_version: Option<u64>,
    pub status: Status,
    /// Replaces the previous details.
    pub details: Option<Details>,
    #[serde(rename = "step")]
    pub step_timer: StepTimer,
}

/// A device's response to a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// The execution ID from the topic.
    pub id: Name,
    pub status: Status,
    /// See [`Execution::code`].
    pub code: Option<String>,
    /// See [`Execution::reason`].
    pub reason: Option<String>,
    /// See [`Execution::result`].
    pub result: Option<String>,
}

/// The response to a successful request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// The current state of the executions. At most one, except for [`Request::Pending`].
    pub executions: Vec<Execution>,
    /// The job document of a single execution.
    pub document: Option<String>,
}

/// Error codes, named as in AWS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Code {
    InvalidTopic,
    InvalidJson,
    /// A field is invalid.
    InvalidRequest,
    InvalidStateTransition,
    /// There is no such execution or device.
    ResourceNotFound,
    /// The execution has another version.
    VersionMismatch,
    /// The execution has finished.
    TerminalStateReached,
    /// The ID belongs to another command.
    DataConflict,
    /// Too many requests. Retry later.
    RequestThrottled,
    /// Temporarily unavailable. Retry later.
    InternalError,
}

impl Code {
    pub fn with_message(self, message: impl Into<String>) -> Rejection {
        Rejection {
            code: self,
            message: message.into(),
            execution: None,
        }
    }
}

/// A rejected request, which had no effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    pub code: Code,
    pub message: String,
    /// The execution, if its state is the reason.
    pub execution: Option<Box<Execution>>,
}
