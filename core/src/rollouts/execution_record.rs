//! The stored record of an execution. Part of the storage and wire formats.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use super::{Rollout, definition::Action, execution_status::Status, request::RequestId};
use crate::{
    device::{DeviceRecord, Presence},
    extensions::{Carrier, Extensions},
    ids::{ClientId, Name},
    layout::layout,
    message::Command,
    query::Query,
    time::Timestamp,
};

/// The [`Execution::code`] of an execution that waits for a device which is offline or has never connected.
pub const ABSENT: &str = "DEVICE_ABSENT";

/// Returns why a device cannot run an action now. A stale device is expected back within seconds.
pub(super) const fn offline_reason(record: &DeviceRecord) -> Option<&'static str> {
    match record.presence {
        Presence::Never => Some("the device has never connected"),
        Presence::Offline => Some("the device is offline"),
        Presence::Online | Presence::Stale => None,
    }
}

/// A state in which an open firmware job is hidden from its device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobWait {
    OtherUpdate,
    Version,
    Registry,
}

impl JobWait {
    const ALL: [Self; 3] = [Self::OtherUpdate, Self::Version, Self::Registry];

    /// Decodes the stored code of an execution. The code of a command comes from its device, and is never a wait.
    pub(super) fn split(code: Option<String>, task: &Task) -> (Option<String>, Option<Self>) {
        let wait = Self::ALL
            .into_iter()
            .find(|wait| code.as_deref() == Some(wait.code()));
        match (wait, task) {
            (Some(_), Task::Job(_)) => (None, wait),
            _ => (code, None),
        }
    }

    const fn code(self) -> &'static str {
        match self {
            Self::OtherUpdate => "AWAITING_OTHER_UPDATE",
            Self::Version => "AWAITING_VERSION",
            Self::Registry => "RECORDING_VERSION",
        }
    }

    pub(super) const fn reason(self) -> &'static str {
        match self {
            Self::OtherUpdate => "waiting for the device to finish another firmware update",
            Self::Version => {
                "the device reported success; waiting for it to report the new version"
            },
            Self::Registry => "storing the new version in the registry",
        }
    }

    /// The wait ends when the execution leaves this status.
    pub(super) const fn status(self) -> Status {
        match self {
            Self::OtherUpdate => Status::Queued,
            Self::Version | Self::Registry => Status::InProgress,
        }
    }
}

/// The status details that a device reports for a job.
pub type Details = BTreeMap<String, String>;

/// The origin of an execution.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Source {
    /// The rollout with this id.
    Rollout(u64),
    /// A direct command with this execution ID.
    Command(Name),
}

/// Identifies an execution.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key {
    pub device: ClientId,
    pub source: Source,
}

impl Key {
    pub const fn for_rollout(rollout_id: u64, device: ClientId) -> Self {
        let source = Source::Rollout(rollout_id);
        Self { device, source }
    }

    /// The id of its rollout, if it has one.
    pub const fn rollout(&self) -> Option<u64> {
        match self.source {
            Source::Rollout(id) => Some(id),
            Source::Command(_) => None,
        }
    }
}

/// The delivery mode of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Delivery {
    /// Sent when the device is connected, and again on each connection until it responds.
    UntilAnswered,
    /// Published once and immediately under `things`, as in AWS. `expires` covers the whole
    /// execution.
    OnceToThing,
    /// Like `OnceToThing`, but under `clients`.
    OnceToClient,
}

/// A command to one device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invocation {
    pub command: Command,
    pub delivery: Delivery,
    /// Time allowed for the device to start.
    pub start_timeout: Duration,
    /// Time allowed after the start.
    pub timeout: Option<Duration>,
    /// The sender.
    pub sender: String,
    /// Opaque JSON that is returned to the sender, or empty.
    pub annotations: String,
    /// The sender is a user, and not an API token. Stored only without annotations.
    pub is_from_user: bool,
}

/// The stored annotations of a user's command. This text is not JSON, so no annotations equal it.
const FROM_USER: &str = "user";

layout!(Invocation {
    command, delivery, start_timeout, timeout, sender,
    annotations + is_from_user {
        write: if *is_from_user && annotations.is_empty() { FROM_USER } else { annotations },
        read: |text: String| if text == FROM_USER { (String::new(), true) } else { (text, false) },
    },
});

/// The mechanism that delivers an execution.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    /// A change of the record or a shadow.
    Change,
    /// A job, optionally in a namespace.
    Job(Option<Name>),
    /// The rollout's command.
    Command,
    /// A direct command.
    Direct(Box<Invocation>),
}

/// The latest attempt of one rollout or command on one device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Execution {
    pub key: Key,
    /// The rollout's name, or the execution ID of a direct command.
    pub name: Name,
    pub task: Task,
    pub status: Status,
    /// The attempt number. Increases each time the execution is queued.
    pub attempt: u64,
    /// 1 when queued. Increases with each change.
    pub version: u64,
    /// The retries after failures, and after timeouts.
    pub retries: (u8, u8),
    /// The release time. Later than that of the device's other open executions.
    pub queued_at: Timestamp,
    pub started_at: Option<Timestamp>,
    pub updated_at: Timestamp,
    /// The time at which the execution expires or times out.
    pub deadline: Option<Timestamp>,
    /// Explains the status to users.
    pub reason: Option<String>,
    /// The machine-readable reason: `reasonCode` of a command.
    pub code: Option<String>,
    /// The reason why an open firmware job is hidden from its device. Such a job has no `code`.
    pub wait: Option<JobWait>,
    /// `statusDetails` of a job.
    pub details: Details,
    /// `result` of a command: a JSON object, with bytes in base64. For a job of a mirror, the cloud's release time.
    pub result: Option<String>,
    /// The state at release: a version, an undo patch or certificate IDs. For a profile command,
    /// the published payload. For firmware, the version that the job replaces, or an empty text if
    /// that is unknown. A released firmware job without it ignores a fallback.
    pub baseline: Option<String>,
    /// A rollback has written `baseline` back, or a profile command has written its desired state.
    /// For a job: the cloud has addressed it to a site. A device cannot forge this, unlike `details`.
    pub is_restored: bool,
    /// The last request that changed the execution. Deduplicates a gateway's retries.
    pub last_request: Option<RequestId>,
    /// The time of the fallback that a continuous rollout repeats its update for. It changes only
    /// while the execution is finished, so that the [counts of repeats](super::Observed::repeats) stay exact.
    pub fell_back_at: Option<Timestamp>,
    /// For an end user's command: the devices that the sender may control. The command is canceled if its device leaves them.
    pub sender_scope: Option<Box<Query>>,
    /// Fields of later releases.
    pub extensions: Extensions,
}

layout!(Execution {
    key, name, task, status, attempt, version, retries, queued_at, started_at, updated_at, deadline,
    reason,
    code + wait {
        write: code.as_deref().or_else(|| wait.map(JobWait::code)),
        read: |code| JobWait::split(code, &task),
    },
    details, result, baseline, is_restored,
    last_request + extensions {
        write: Carrier::join(last_request.as_ref(), extensions),
        read: Carrier::split,
    },
} tagged in extensions {
    1 => fell_back_at,
    2 => sender_scope,
});

impl Execution {
    /// Creates an execution that is not released yet.
    pub fn new(key: Key, name: Name, task: Task, now: Timestamp) -> Self {
        Self {
            key,
            name,
            task,
            status: Status::Waiting,
            attempt: 0,
            version: 0,
            retries: (0, 0),
            queued_at: now,
            started_at: None,
            updated_at: now,
            deadline: None,
            reason: None,
            code: None,
            wait: None,
            details: Details::new(),
            result: None,
            baseline: None,
            is_restored: false,
            last_request: None,
            fell_back_at: None,
            sender_scope: None,
            extensions: Extensions::NONE,
        }
    }

    pub(super) fn for_rollout(rollout: &Rollout, device: &ClientId, now: Timestamp) -> Self {
        let task = match &rollout.definition.action {
            Action::Configuration(..) | Action::Shadow(..) | Action::Edit(_) => Task::Change,
            Action::Job { namespace, .. } => Task::Job(namespace.clone()),
            Action::RenewCertificate => Task::Job(None),
            Action::Command(_) => Task::Command,
        };
        let key = Key::for_rollout(rollout.id(), device.clone());
        Self::new(key, rollout.name.clone(), task, now)
    }

    /// Returns the invocation of a direct command.
    pub fn invocation(&self) -> Option<&Invocation> {
        match &self.task {
            Task::Direct(invocation) => Some(invocation),
            Task::Change | Task::Job(_) | Task::Command => None,
        }
    }

    pub const fn is_command(&self) -> bool {
        matches!(self.task, Task::Command | Task::Direct(_))
    }

    /// Returns whether the execution was released to an earlier device with the same ID.
    pub(super) fn predates_device(&self, record: &DeviceRecord, now: Timestamp) -> bool {
        self.attempt > 0 && self.queued_at < record.created_at && record.created_at <= now
    }

    /// Returns whether the execution has ended, and does not run again if the device becomes a target again.
    pub(crate) fn is_final_for(&self, record: &DeviceRecord, now: Timestamp) -> bool {
        !self.status.is_open()
            && !matches!(self.status, Status::Waiting | Status::Skipped)
            && !self.predates_device(record, now)
    }

    /// Returns whether the execution waits for its device to act.
    pub const fn awaits_device(&self) -> bool {
        matches!(
            self.status,
            Status::Queued | Status::Sent | Status::Reverting
        )
    }

    /// Gives an absent device or site as the reason for waiting. It changes with the presence, so it is shown and not stored.
    pub fn explain_wait(&mut self, record: &DeviceRecord) {
        if !self.awaits_device() || self.reason.is_some() {
            return;
        }

        if let Some(reason) = offline_reason(record) {
            self.set_code(ABSENT);
            self.reason = Some(reason.to_owned());
        } else if let Some(site) = self.site().filter(|_| self.awaits_site()) {
            self.reason = Some(format!(
                "waiting for the next exchange with the site `{site}`"
            ));
        } else if let (Task::Job(_), None, Some(site)) =
            (&self.task, self.site(), record.remote_site())
        {
            self.reason = Some(format!(
                "the device connects to the site `{site}`, which gets only jobs with an artifact, from a cloud on release 0.4: start the job at the site"
            ));
        } else if self.fell_back_at.is_some() {
            self.reason = Some("the device fell back, and gets the update again".to_owned());
        }
    }

    /// Returns the code that users and the cloud see, which also names a wait.
    pub fn shown_code(&self) -> Option<String> {
        let wait_code = self.wait.map(JobWait::code);
        self.code.as_deref().or(wait_code).map(str::to_owned)
    }

    /// Sets the code, which ends a wait.
    pub(super) fn set_code(&mut self, code: &str) {
        self.code = Some(code.to_owned());
        self.wait = None;
    }

    pub(super) fn is_sent_once(&self) -> bool {
        self.invocation()
            .is_some_and(|invocation| invocation.delivery != Delivery::UntilAnswered)
    }

    pub(super) fn is_job_in(&self, namespace: Option<&Name>) -> bool {
        matches!(&self.task, Task::Job(own) if own.as_ref() == namespace)
    }

    /// Estimates the size in memory or in a message.
    pub fn estimated_bytes(&self) -> usize {
        let texts = [&self.reason, &self.result, &self.baseline]
            .into_iter()
            .flatten();
        let texts: usize = texts.chain(self.details.values()).map(String::len).sum();
        let invocation_bytes = |invocation: &Invocation| {
            invocation.command.payload.len() + invocation.annotations.len()
        };
        size_of::<Self>()
            + texts
            + self.extensions.size_bytes()
            + self.invocation().map_or(0, invocation_bytes)
    }
}
