//! Applies one message at the owner of its device, in this order: registry, presence, shadows,
//! events, commands. Each step is idempotent, so a retry repeats all steps.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;
use umbel_core::{
    changes::{Author, AuthorKind},
    device::{self, Heartbeat, REGISTRATION},
    events::{EventPart, Outcome},
    ids::{DeviceId, SessionEpoch, ShadowName},
    json::{Json, JsonObject},
    message::Message,
    profiles::{CONNECTED, Interpretation, Profile},
    rollouts::execution::Request,
    shadow::{self, Origin, ShadowKind},
    streams::Failure,
};

use crate::{caller, model::Refused, router::FleetRouter};

/// Delay before each retry. Most failures end within one election.
const RETRY_DELAYS: [Duration; 3] = [
    Duration::from_millis(100),
    Duration::from_millis(500),
    Duration::from_secs(2),
];

/// The publisher of a message about a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MessageSource {
    Device,
    /// Another client on the device. Its messages do not affect the device's presence.
    SecondaryClient,
    /// A bridge, a gateway or an operator.
    Other,
}

/// The changes to commit for one message.
pub(super) struct Job {
    pub(super) profile: Arc<Profile>,
    pub(super) device: DeviceId,
    pub(super) interpretation: Interpretation,
    /// `None` if the device's presence changed without an announcement.
    pub(super) message: Option<Message>,
    pub(super) source: MessageSource,
    pub(super) is_will: bool,
    /// Set for a publish over HTTP.
    pub(super) caller: Option<Author>,
}

pub(super) enum JobError {
    /// Transient failure.
    Refused(Refused),
    /// Storage is full. Freeing space takes longer than a caller can wait.
    Full(String),
    /// Permanent failure. The message is acknowledged and counted as failed.
    Rejected(String),
}

impl From<Refused> for JobError {
    fn from(error: Refused) -> Self {
        if error == Refused::NotListed {
            let reason = "the device is not registered, and `devices.admission` is `listed`";
            Self::Rejected(reason.to_owned())
        } else if matches!(error, Refused::TooLarge | Refused::Quarantined) {
            Self::Rejected(error.to_string())
        } else {
            Self::Refused(error)
        }
    }
}

impl Job {
    /// Returns the epoch of the device's own connection, if the message arrived on it.
    pub(super) fn connection_epoch(&self) -> Option<SessionEpoch> {
        let own_message = self
            .message
            .as_ref()
            .filter(|_| self.source == MessageSource::Device);
        own_message?.publisher_epoch()
    }

    fn author(&self) -> Author {
        if let Some(caller) = &self.caller {
            return caller.clone().into_reporter();
        }

        let publisher = self
            .message
            .as_ref()
            .and_then(|message| message.publisher.as_ref());
        match publisher {
            Some(client)
                if self.source == MessageSource::Other
                    && client.as_str() != self.device.as_str() =>
            {
                Author::new(AuthorKind::Bridge, client.as_str())
            },
            Some(_) => Author::new(AuthorKind::Device, self.device.as_str()),
            None => Author::profile(),
        }
    }

    fn counts_as_activity(&self) -> bool {
        self.source == MessageSource::Other
            && !self.is_will
            && self.interpretation.presence != Some(false)
    }

    /// Whether the message keeps a connectionless device online.
    pub(super) fn is_heartbeat(&self) -> bool {
        self.counts_as_activity()
            && (self.profile.heartbeat_interval.is_some() || self.interpretation.presence.is_some())
    }
}

impl FleetRouter {
    pub(super) async fn apply_profile_job(&self, job: &Job) -> Result<(), Refused> {
        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            let error =
                match caller::with_author(job.author(), Box::pin(self.attempt_job(job))).await {
                    Ok(()) => return Ok(()),
                    Err(JobError::Refused(error)) => error,
                    Err(JobError::Full(reason)) => {
                        self.record_job_failure(job, &reason);
                        return Err(Refused::StorageFull);
                    },
                    Err(JobError::Rejected(reason)) => {
                        self.record_job_failure(job, &reason);
                        return Ok(());
                    },
                };

            let is_retryable = !matches!(error, Refused::Stopping | Refused::StorageFull);
            let Some(delay) = delays.next().filter(|_| is_retryable) else {
                self.record_job_failure(job, &error.to_string());
                return Err(error);
            };
            sleep(delay).await;
        }
    }

    /// Counts a failure of the job's profile.
    pub(super) fn record_job_failure(&self, job: &Job, detail: &str) {
        let common = &self.0.fleet.common;
        let reason = format!(
            "a message of `{}` was not stored, or only in part: {detail}",
            job.device
        );
        let failure = match &job.message {
            Some(message) => Failure::from_message(message, reason),
            None => Failure::new(common.clock.shared(), reason),
        };
        common
            .streams
            .record_failure(&job.profile.stream.name, failure);
    }

    async fn attempt_job(&self, job: &Job) -> Result<(), JobError> {
        self.register_job_device(job).await?;
        let change = self.presence_change(job).await?;
        let mut reported = job.interpretation.shadow.clone();
        if let Some(change) = change {
            reported.insert(CONNECTED, Json::Bool(change.is_online));
        }

        // A full shadow must not cause the event to be lost.
        let mut rejection = None;
        match self
            .update_reported(job, ShadowKind::Classic, reported)
            .await
        {
            Ok(true) => change
                .into_iter()
                .for_each(|change| self.notify_presence_observer(job, change)),
            Ok(false) => {},
            Err(error @ JobError::Rejected(_)) => rejection = Some(error),
            Err(error) => return Err(error),
        }

        if let Some(part) = &job.interpretation.event {
            self.store_event(&job.device, part).await?;
        }
        if let Some(response) = &job.interpretation.response {
            let client = job.device.clone().into();
            let response = Request::Answer(response.clone());
            drop(self.executions().request(&client, response).await?);
        }
        self.restore(job).await?;

        let shadow_name =
            ShadowName::parse(REGISTRATION).expect("the constant is a valid shadow name");
        let fields = job.interpretation.registration.clone();
        self.update_reported(job, ShadowKind::Named(shadow_name), fields)
            .await?;
        rejection.map_or(Ok(()), Err)
    }

    /// A device that another client publishes for is registered like one that sends heartbeats.
    async fn register_job_device(&self, job: &Job) -> Result<(), JobError> {
        let is_relayed = job.source == MessageSource::Other;
        if is_relayed {
            self.record_relayed(job).await?;
        } else if job.is_heartbeat() {
            self.send_job_heartbeat(job).await?;
        }

        // A will must not recreate a deleted device.
        let may_discover = job.source == MessageSource::SecondaryClient && !job.is_will;
        // The cache can outlive the record, which an event requires.
        let needs_record = may_discover && job.interpretation.event.is_some();
        if job.message.is_none() || !needs_record && self.is_assignment_cached(job) {
            return Ok(());
        }
        let mut is_registered = self.assign_profile(&job.profile, &job.device, true).await?;
        if !is_registered && !is_relayed && job.counts_as_activity() {
            self.send_job_heartbeat(job).await?;
            is_registered = self.assign_profile(&job.profile, &job.device, true).await?;
        }
        if !is_registered && may_discover {
            Box::pin(self.discover_device(&job.device)).await?;
            is_registered = self.assign_profile(&job.profile, &job.device, true).await?;
        }
        if is_registered {
            self.cache_assignment(job);
        }
        Ok(())
    }

    async fn send_job_heartbeat(&self, job: &Job) -> Result<(), JobError> {
        let publisher = job
            .message
            .as_ref()
            .and_then(|message| message.publisher.as_ref());
        let heartbeat = Heartbeat {
            principal: publisher.map_or_default(ToString::to_string),
            ip: String::new(),
            sender: device::HeartbeatSender::Claim,
        };
        let ack = self.heartbeat(&job.device, heartbeat, None).await?;
        let name_taken_error = || JobError::Rejected("an app uses this name".to_owned());
        ack.map(drop).ok_or_else(name_taken_error)
    }

    /// Updates the reported state and returns whether anything was written. Nothing is written if a
    /// newer connection of the device has superseded this one.
    async fn update_reported(
        &self,
        job: &Job,
        shadow: ShadowKind,
        reported: JsonObject,
    ) -> Result<bool, JobError> {
        if reported.is_empty() {
            return Ok(false);
        }

        let reported = Json::Object(reported).to_text();
        let cause = job
            .message
            .as_ref()
            .and_then(|message| message.cause.clone());
        let origin = match (cause, job.connection_epoch()) {
            (Some(cause), _) => Origin::Rule {
                client: None,
                cause,
            },
            (None, Some(epoch)) => Origin::Connection {
                client: job.device.clone().into(),
                epoch,
            },
            (None, None) => Origin::Http,
        };
        let request = shadow::Request {
            shadow,
            verb: shadow::Verb::Update,
            payload: format!(r#"{{"state":{{"reported":{reported}}}}}"#).into(),
            origin,
        };

        match self.shadow_with_long_timeout(&job.device, request).await {
            Ok(shadow::Reply::Accepted(_)) => Ok(true),
            Ok(shadow::Reply::Rejected(rejection)) => Err(JobError::Rejected(format!(
                "the shadow rejected the update: {}",
                rejection.error
            ))),
            Err(Refused::Superseded) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Reads one section of the classic shadow.
    pub(super) async fn read_shadow_section(
        &self,
        device: &DeviceId,
        section: &str,
    ) -> Result<JsonObject, Refused> {
        let request = shadow::Request {
            shadow: ShadowKind::Classic,
            verb: shadow::Verb::Get,
            payload: bytes::Bytes::new(),
            origin: Origin::Http,
        };
        let shadow::Reply::Accepted(body) = self.shadow_with_long_timeout(device, request).await?
        else {
            return Ok(JsonObject::default());
        };

        let document = umbel_core::json::members(&String::from_utf8_lossy(&body));
        let document = document.unwrap_or_default();
        let state = document.get("state").and_then(Json::as_object);
        let section = state.and_then(|state| state.get(section)?.as_object());
        Ok(section.cloned().unwrap_or_default())
    }

    async fn store_event(&self, device: &DeviceId, part: &EventPart) -> Result<(), JobError> {
        let written = self.event_store().write(device, vec![part.clone()]).await?;
        match written.and_then(|mut written| written.outcomes.pop()) {
            Some(Outcome::Created | Outcome::Merged | Outcome::Unchanged) => Ok(()),
            Some(Outcome::Rejected(error)) if error.is_full() => {
                Err(JobError::Full(error.to_string()))
            },
            Some(Outcome::Rejected(error)) => Err(JobError::Rejected(error.to_string())),
            None => Err(JobError::Rejected(
                "only registered devices have events".to_owned(),
            )),
        }
    }
}
