//! At a site: commands of the cloud, and reports of their status. Both types are part of the site link's wire format.
//!
//! The cloud repeats each open command in every exchange, so the site stores nothing but its own executions.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    commands,
    execution_record::{Execution, Invocation, Key, Source},
    execution_status::Status,
    forward::{CANCEL, DESIRED_STATE},
    request::{Rejection, Request},
};
use crate::{ids::Name, message::Command, profiles::RESTORE_ID_PREFIX, time::Timestamp};

/// The ID prefix of site executions that the cloud requested.
const CLOUD_ID_PREFIX: &str = "cloud-";
/// Hexadecimal digits of the time in such an ID, until the year 2527.
const TIME_DIGITS: usize = 11;
/// Maximum bytes of a reason or a code.
const TEXT_MAX: usize = 8 << 10;

/// An open command of the cloud.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteCommand {
    /// The execution in the cloud.
    pub key: Key,
    /// Identifies the attempt.
    queued_at: Timestamp,
    /// The ID of the execution at the site.
    id: Name,
    /// The status that the site reported last.
    #[serde(rename = "confirmed")]
    confirmed_status: Option<Status>,
    /// Absent once the site must not start the command: it is confirmed, canceled or expired.
    invocation: Option<Box<Invocation>>,
    is_canceled: bool,
    /// Time since the command was queued. Set only if it changes desired state.
    age: Option<Duration>,
}

/// A new status of a [`SiteCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteReport {
    /// The execution in the cloud.
    pub key: Key,
    pub(super) queued_at: Timestamp,
    pub(super) status: Status,
    pub(super) code: Option<String>,
    pub(super) reason: Option<String>,
    pub(super) result: Option<String>,
}

impl SiteCommand {
    /// Converts an execution from the reply to [`Request::FetchForSite`].
    pub fn new(execution: &Execution, now: Timestamp) -> Option<Self> {
        // The time keeps a reused ID from matching an old execution at the site.
        let id = commands::id(execution);
        let millis = execution.queued_at.millis();
        let is_canceled = execution.details.contains_key(CANCEL);
        let invocation = execution.invocation().filter(|invocation| {
            !(execution.is_confirmed() || is_canceled || invocation.start_timeout.is_zero())
        });
        let is_desired_state = execution.details.contains_key(DESIRED_STATE);

        Some(Self {
            key: execution.key.clone(),
            queued_at: execution.queued_at,
            id: Name::parse(&format!("{CLOUD_ID_PREFIX}{id:.40}-{millis:x}")).ok()?,
            confirmed_status: execution.is_confirmed().then_some(execution.status),
            invocation: invocation.cloned().map(Box::new),
            is_canceled,
            age: is_desired_state.then(|| now.since(execution.queued_at)),
        })
    }

    /// Approximate size in a message.
    pub fn estimated_bytes(&self) -> usize {
        let invocation_bytes = |invocation: &Invocation| {
            invocation.command.payload.len() + invocation.annotations.len()
        };
        size_of::<Self>() + self.invocation.as_deref().map_or(0, invocation_bytes)
    }

    /// The key of the execution at the site.
    pub fn local_key(&self) -> Key {
        Key {
            device: self.key.device.clone(),
            source: Source::Command(self.id.clone()),
        }
    }

    /// The request that cancels a site's execution if the cloud ordered it, but does not list it as `open_keys`.
    pub fn cancel_unlisted(execution: &Execution, open_keys: &BTreeSet<Key>) -> Option<Request> {
        // A user of the site may also choose an ID with the prefix, so the time at its end is checked too.
        let parts = execution
            .name
            .as_str()
            .strip_prefix(CLOUD_ID_PREFIX)?
            .rsplit_once('-')?;
        let has_time = parts.1.len() == TIME_DIGITS && u64::from_str_radix(parts.1, 16).is_ok();

        (has_time && !open_keys.contains(&execution.key)).then(|| Request::Cancel {
            source: execution.key.source.clone(),
            force: true,
            expected_version: Some(execution.version),
            details: None,
        })
    }

    /// The request that starts the command, or reads its execution. Idempotent.
    pub fn request(&self) -> Request {
        match &self.invocation {
            Some(invocation) => Request::Invoke(self.id.clone(), invocation.clone()),
            None => Request::Get(Source::Command(self.id.clone())),
        }
    }

    /// The request that cancels the site's execution. The cloud has to repeat its decision if the status has changed since.
    pub fn cancellation(&self, execution: &Execution) -> Option<Request> {
        let confirmed_status = self.confirmed_status.unwrap_or(Status::Queued);
        (self.is_canceled && execution.status == confirmed_status).then(|| Request::Cancel {
            source: execution.key.source.clone(),
            force: true,
            expected_version: Some(execution.version),
            details: None,
        })
    }

    /// The name of a command that is about to set desired state.
    pub fn desired_state_command(&self) -> Option<&Name> {
        let invocation = self.invocation.as_ref().filter(|_| self.age.is_some())?;
        Some(&invocation.command.name)
    }

    /// The report that skips this command, if a user of the site has sent a later one. As in a shadow, the later write wins.
    ///
    /// `requested_at` is when the site asked for the command. Ages are compared, because the two
    /// clocks may differ.
    pub fn superseded_report(
        &self,
        same_command_executions: &[Execution],
        requested_at: Timestamp,
    ) -> Option<SiteReport> {
        let age = self.age?;
        let is_later = |execution: &Execution| {
            let id = execution.name.as_str();
            !(id.starts_with(CLOUD_ID_PREFIX) || id.starts_with(RESTORE_ID_PREFIX))
                && requested_at.since(execution.queued_at) <= age
        };
        let has_started = same_command_executions
            .iter()
            .any(|execution| execution.name == self.id);
        let reason = "a user of the site sent the same command later";
        (!has_started && same_command_executions.iter().any(is_later))
            .then(|| self.final_report(Status::Skipped, reason))
    }

    /// The report about the outcome of [`Self::request`], unless the cloud knows it.
    pub fn report(&self, outcome: Result<Execution, Rejection>) -> Option<SiteReport> {
        let execution = match outcome {
            Ok(execution) => execution,
            Err(rejection) if self.invocation.is_some() => {
                let reason = format!("the site rejected it: {}", rejection.message);
                return Some(self.final_report(Status::Rejected, &reason));
            },
            Err(_) if self.confirmed_status.is_some() => {
                let reason = "the site has lost the command, so its result is unknown";
                return Some(self.final_report(Status::Failed, reason));
            },
            Err(_) if self.is_canceled => {
                return Some(self.final_report(Status::Canceled, "the site did not receive it"));
            },
            Err(_) => {
                return Some(self.final_report(Status::Expired, "it reached the site too late"));
            },
        };

        (self.confirmed_status != Some(execution.status)).then(|| SiteReport {
            key: self.key.clone(),
            queued_at: self.queued_at,
            status: execution.status,
            code: execution.code.map(truncate_text),
            reason: execution.reason.map(truncate_text),
            result: execution
                .result
                .filter(|text| text.len() <= 2 * Command::BYTES_MAX),
        })
    }

    fn final_report(&self, status: Status, reason: &str) -> SiteReport {
        SiteReport {
            key: self.key.clone(),
            queued_at: self.queued_at,
            status,
            code: None,
            reason: Some(truncate_text(reason.to_owned())),
            result: None,
        }
    }
}

pub(super) fn truncate_text(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(TEXT_MAX));
    text
}

impl SiteReport {
    /// Approximate size in a message.
    pub fn estimated_bytes(&self) -> usize {
        let texts = [&self.code, &self.reason, &self.result]
            .into_iter()
            .flatten();
        size_of::<Self>() + self.key.device.as_str().len() + texts.map(String::len).sum::<usize>()
    }

    /// Whether the command has not finished.
    pub fn is_open(&self) -> bool {
        self.status.is_open()
    }

    /// Whether a command can have this status, and the texts are within their limits.
    pub(super) fn is_valid(&self) -> bool {
        let invalid_statuses = [Status::Waiting, Status::Reverting, Status::Reverted];
        !invalid_statuses.contains(&self.status) && self.estimated_bytes() <= 3 * Command::BYTES_MAX
    }
}
