//! What devices and people ask about the executions of one device, and the answers. All of it travels between nodes.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    execution_record::{Details, Execution, Invocation, Source},
    execution_status::Status,
    site::SiteReport,
};
use crate::{ids::Name, profiles::Answer};

/// Names one request, however often it is sent: a node, its life, and a number.
pub type RequestId = [u64; 3];

/// A request about one device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Of the device: its open jobs in a namespace, the next one first.
    Pending(Option<Name>),
    /// Of the device: one of its open jobs.
    Describe {
        /// Where to look.
        namespace: Option<Name>,
        /// Which; `None` for the next one, if there is any.
        job: Option<Name>,
        /// The execution that is meant.
        number: Option<u64>,
    },
    /// Of the device: it begins its next job, if there is any.
    StartNext {
        /// Where to look.
        namespace: Option<Name>,
        /// What it says.
        details: Option<Details>,
        /// Its own time limit.
        step: StepTimer,
    },
    /// Of the device: how a job goes.
    Update(Update),
    /// Of the device: how a command goes.
    Respond(Response),
    /// Of its gateway: the device has subscribed to its commands.
    Listening,
    /// Send a command. The same id again gets the first one's execution.
    Invoke(Name, Box<Invocation>),
    /// One execution, whatever its status.
    Get(Source),
    /// Call one off.
    Cancel {
        /// Which.
        source: Source,
        /// Also if the device works on it.
        force: bool,
        /// The version that it must have.
        expected_version: Option<u64>,
        /// Takes the place of what the device said.
        details: Option<Details>,
    },
    /// Forget one.
    Delete {
        /// Which.
        source: Source,
        /// Also if it has not finished.
        force: bool,
    },
    /// Of the device, through its profile: something that a command may wait for.
    Answer(Answer),
    /// Get the open commands that this site has to send, and record that it may have them. Since release 0.3.
    FetchForSite(String),
    /// Adopt the status that this site reports. Since release 0.3.
    ReportOfSite(String, Box<SiteReport>),
}

impl Request {
    /// Whether its asker has to be told that its outcome is unknown.
    pub const fn is_change(&self) -> bool {
        !matches!(
            self,
            Self::Pending(_) | Self::Describe { .. } | Self::Get(_) | Self::Listening
        )
    }
}

/// A device's own time limit for its next step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepTimer {
    /// As it is.
    #[default]
    Keep,
    /// None any more.
    Clear,
    /// So long from now.
    Set(Duration),
}

/// What a device says of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// Where the job is.
    pub namespace: Option<Name>,
    /// Which.
    pub job: Name,
    /// The execution that is meant.
    pub number: Option<u64>,
    /// The version that it must have.
    pub expected_version: Option<u64>,
    /// How it goes.
    pub status: Status,
    /// Takes the place of what it said before.
    pub details: Option<Details>,
    /// Its own time limit.
    pub step: StepTimer,
}

/// What a device says of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// The execution id of its topic.
    pub id: Name,
    /// How it goes.
    pub status: Status,
    /// See [`Execution::code`].
    pub code: Option<String>,
    /// See [`Execution::reason`].
    pub reason: Option<String>,
    /// See [`Execution::result`].
    pub result: Option<String>,
}

/// A request was done.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// What it was about, as it is now: one at most, but for [`Request::Pending`].
    pub executions: Vec<Execution>,
    /// The job document of that one.
    pub document: Option<String>,
}

/// Why a request was not done. The variants have the names that AWS's devices know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Code {
    /// The topic names nothing that can be asked.
    InvalidTopic,
    /// The body cannot be read.
    InvalidJson,
    /// A member is wrong.
    InvalidRequest,
    /// There is no way to this status.
    InvalidStateTransition,
    /// There is no such execution or device.
    ResourceNotFound,
    /// The execution has another version.
    VersionMismatch,
    /// The execution has finished.
    TerminalStateReached,
    /// The id is that of another command.
    DataConflict,
    /// Too much is asked: later.
    RequestThrottled,
    /// Nobody can do it now: later.
    InternalError,
}

impl Code {
    /// A rejection with this code.
    pub fn because(self, message: impl Into<String>) -> Rejection {
        Rejection {
            code: self,
            message: message.into(),
            execution: None,
        }
    }
}

/// A request was not done, and changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    /// For programs.
    pub code: Code,
    /// For people.
    pub message: String,
    /// The execution, if its state is the reason.
    pub execution: Option<Box<Execution>>,
}
