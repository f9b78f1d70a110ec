//! What is stored of an execution. Its form is part of the format on disk and between nodes.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use super::{Rollout, definition::Action, execution_status::Status, request::RequestId};
use crate::{
    device::{DeviceRecord, Presence},
    ids::{ClientId, Name},
    message::Command,
    time::Timestamp,
};

/// The [`Execution::code`] of an execution that waits for a device which is offline or has never connected.
pub const ABSENT: &str = "DEVICE_ABSENT";

/// Why a device cannot take an action now. A stale device is expected back within seconds.
pub(super) const fn absence(record: &DeviceRecord) -> Option<&'static str> {
    match record.presence {
        Presence::Never => Some("the device has never connected"),
        Presence::Offline => Some("the device is offline"),
        Presence::Online | Presence::Stale => None,
    }
}

/// What a device says of a job beside its status.
pub type Details = BTreeMap<String, String>;

/// What an execution is of.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Source {
    /// The rollout with this id.
    Rollout(u64),
    /// A command to this device alone, with this execution id.
    Command(Name),
}

/// Names one execution.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key {
    /// Whose.
    pub device: ClientId,
    /// Of what.
    pub source: Source,
}

impl Key {
    /// Of a rollout on a device.
    pub const fn of(rollout: u64, device: ClientId) -> Self {
        let source = Source::Rollout(rollout);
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

/// How a command reaches its device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Delivery {
    /// When the device is connected, and again with each connection until it answers.
    UntilAnswered,
    /// As on AWS: published once, at once, below `things`; `expires` is for all of it.
    OnceToThing,
    /// The same below `clients`.
    OnceToClient,
}

/// A command to one device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invocation {
    /// What.
    pub command: Command,
    /// How it gets there.
    pub delivery: Delivery,
    /// How long the device may take to begin.
    pub expires: Duration,
    /// How long it may take from then on.
    pub timeout: Option<Duration>,
    /// Who sent it.
    pub by: String,
    /// What its sender wants back as it is: JSON, or empty.
    pub annotations: String,
}

/// How an execution reaches its device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    /// As a change of its record or shadow.
    Change,
    /// As a job, maybe in a namespace.
    Job(Option<Name>),
    /// As the command of its rollout.
    Command,
    /// As a command of its own.
    Direct(Box<Invocation>),
}

/// One rollout or command on one device. Of several attempts it is the last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Execution {
    /// Which.
    pub key: Key,
    /// The name of its rollout, or its execution id.
    pub name: Name,
    /// How it reaches the device.
    pub task: Task,
    /// How far it is.
    pub status: Status,
    /// Rises each time it is queued.
    pub number: u64,
    /// 1 when it is queued; rises with each change.
    pub version: u64,
    /// How often it was queued again after it failed, and after it timed out.
    pub retries: (u8, u8),
    /// When it was released; later than every other open one of its device.
    pub queued_at: Timestamp,
    /// When the device began.
    pub started_at: Option<Timestamp>,
    /// When it changed last.
    pub updated_at: Timestamp,
    /// When it expires or times out.
    pub deadline: Option<Timestamp>,
    /// Why it has this status, for people.
    pub reason: Option<String>,
    /// The same for programs: `reasonCode` of a command.
    pub code: Option<String>,
    /// `statusDetails` of a job.
    pub details: Details,
    /// `result` of a command: a JSON object, with bytes in base64.
    pub result: Option<String>,
    /// What the device had when this was released: a version, the patch that leads back, or ids of certificates. Of a
    /// command through a profile: the payload that it got.
    pub before: Option<String>,
    /// A rollback has written that back; a command through a profile has written its desired state.
    pub is_restored: bool,
    /// The request that changed it last: a gateway sends it again if the answer is lost.
    pub request: Option<RequestId>,
}

impl Execution {
    /// One that is not released.
    pub fn new(key: Key, name: Name, task: Task, now: Timestamp) -> Self {
        Self {
            key,
            name,
            task,
            status: Status::Waiting,
            number: 0,
            version: 0,
            retries: (0, 0),
            queued_at: now,
            started_at: None,
            updated_at: now,
            deadline: None,
            reason: None,
            code: None,
            details: Details::new(),
            result: None,
            before: None,
            is_restored: false,
            request: None,
        }
    }

    pub(super) fn of(rollout: &Rollout, device: &ClientId, now: Timestamp) -> Self {
        let task = match &rollout.definition.action {
            Action::Configuration(..) | Action::Shadow(..) | Action::Edit(_) => Task::Change,
            Action::Job { namespace, .. } => Task::Job(namespace.clone()),
            Action::RenewCertificate => Task::Job(None),
            Action::Command(_) => Task::Command,
        };
        let key = Key::of(rollout.id(), device.clone());
        Self::new(key, rollout.name.clone(), task, now)
    }

    /// Its command, if it is one to this device alone.
    pub fn invocation(&self) -> Option<&Invocation> {
        match &self.task {
            Task::Direct(invocation) => Some(invocation),
            Task::Change | Task::Job(_) | Task::Command => None,
        }
    }

    /// Whether its device gets it as a command.
    pub const fn is_command(&self) -> bool {
        matches!(self.task, Task::Command | Task::Direct(_))
    }

    /// Whether it was released to an earlier device with the same ID as this one.
    pub(super) fn is_of_earlier(&self, record: &DeviceRecord, now: Timestamp) -> bool {
        self.number > 0 && self.queued_at < record.created_at && record.created_at <= now
    }

    /// Whether it waits for its device to take the action.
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
        if let Some(why) = absence(record) {
            (self.code, self.reason) = (Some(ABSENT.to_owned()), Some(why.to_owned()));
        } else if let Some(site) = self.site().filter(|_| self.awaits_site()) {
            self.reason = Some(format!(
                "waiting for the next exchange with the site `{site}`"
            ));
        }
    }

    pub(super) fn is_sent_once(&self) -> bool {
        self.invocation()
            .is_some_and(|one| one.delivery != Delivery::UntilAnswered)
    }

    pub(super) fn is_job_in(&self, namespace: Option<&Name>) -> bool {
        matches!(&self.task, Task::Job(own) if own.as_ref() == namespace)
    }

    /// About what it takes in memory, or in a message.
    pub fn weight(&self) -> usize {
        let texts = [&self.reason, &self.result, &self.before]
            .into_iter()
            .flatten();
        let texts: usize = texts.chain(self.details.values()).map(String::len).sum();
        let own = |one: &Invocation| one.command.payload.len() + one.annotations.len();
        size_of::<Self>() + texts + self.invocation().map_or(0, own)
    }
}
