//! What one message changes at the owner of its device: registry, presence, shadows, events, commands, in this order. Each step
//! bears repetition, so after a refusal all are taken again.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;
use umbel_core::{
    device::{self, Heartbeat, REGISTRATION},
    events::{Outcome, Part},
    ids::{DeviceId, SessionEpoch, ShadowName},
    json::{Json, Members},
    message::Message,
    profiles::{CONNECTED, Interpretation, Profile},
    rollouts::execution::Request,
    shadow::{self, Origin, ShadowKind},
    streams::Failure,
};

use crate::{model::Refused, router::FleetRouter};

/// Before each further attempt: most refusals are over within an election.
const PAUSES: [Duration; 3] = [
    Duration::from_millis(100),
    Duration::from_millis(500),
    Duration::from_secs(2),
];

/// Who published a message about a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Speaker {
    Itself,
    /// Another program on it, which says nothing of its presence.
    Further,
    /// A bridge, a gateway or an operator.
    Other,
}

/// What is to be committed.
pub(super) struct Job {
    pub(super) profile: Arc<Profile>,
    pub(super) device: DeviceId,
    pub(super) meant: Interpretation,
    /// None if the device went without a word.
    pub(super) message: Option<Message>,
    pub(super) speaker: Speaker,
    pub(super) is_will: bool,
}

/// Why a job ends early.
pub(super) enum Stop {
    /// It may work later.
    Refused(Refused),
    /// It will when there is room, which takes longer than anybody waits.
    Full(String),
    /// It never will: the message is acknowledged, and counted as a failure.
    Rejected(String),
}

impl From<Refused> for Stop {
    fn from(refused: Refused) -> Self {
        if refused == Refused::NotListed {
            let why = "the device is not registered, and `devices.admission` is `listed`";
            Self::Rejected(why.to_owned())
        } else if matches!(refused, Refused::TooLarge | Refused::Quarantined) {
            Self::Rejected(refused.to_string())
        } else {
            Self::Refused(refused)
        }
    }
}

impl Job {
    /// The device's own connection, if the message came through it.
    pub(super) fn through(&self) -> Option<SessionEpoch> {
        let own = self
            .message
            .as_ref()
            .filter(|_| self.speaker == Speaker::Itself);
        own?.came_through()
    }

    fn is_sign_of_life(&self) -> bool {
        self.speaker == Speaker::Other && !self.is_will && self.meant.presence != Some(false)
    }

    /// Whether it keeps a device online that has no connection of its own.
    pub(super) fn is_heartbeat(&self) -> bool {
        self.is_sign_of_life()
            && (self.profile.heartbeat.is_some() || self.meant.presence.is_some())
    }
}

impl FleetRouter {
    pub(super) async fn apply(&self, job: &Job) -> Result<(), Refused> {
        let mut pauses = PAUSES.into_iter();
        loop {
            let refused = match Box::pin(self.attempt(job)).await {
                Ok(()) => return Ok(()),
                Err(Stop::Refused(refused)) => refused,
                Err(Stop::Full(why)) => {
                    self.give_up(job, &why);
                    return Err(Refused::StorageFull);
                },
                Err(Stop::Rejected(why)) => {
                    self.give_up(job, &why);
                    return Ok(());
                },
            };
            let may_pass = !matches!(refused, Refused::Stopping | Refused::StorageFull);
            let Some(pause) = pauses.next().filter(|_| may_pass) else {
                self.give_up(job, &refused.to_string());
                return Err(refused);
            };
            sleep(pause).await;
        }
    }

    /// Counts a failure of the job's profile.
    pub(super) fn give_up(&self, job: &Job, why: &str) {
        let common = &self.0.fleet.common;
        let reason = format!(
            "a message of `{}` was not stored, or only in part: {why}",
            job.device
        );
        let failure = match &job.message {
            Some(message) => Failure::of(message, reason),
            None => Failure::new(common.clock.shared(), reason),
        };
        common.streams.failed(&job.profile.stream.name, failure);
    }

    async fn attempt(&self, job: &Job) -> Result<(), Stop> {
        self.register(job).await?;
        let change = self.presence_change(job).await?;
        let mut reported = job.meant.shadow.clone();
        if let Some(change) = change {
            reported.insert(CONNECTED, Json::Bool(change.is_online));
        }
        // A shadow that is full must not cost an event.
        let mut rejection = None;
        match self.report(job, ShadowKind::Classic, reported).await {
            Ok(true) => change.into_iter().for_each(|change| self.tell(job, change)),
            Ok(false) => {},
            Err(rejected @ Stop::Rejected(_)) => rejection = Some(rejected),
            Err(refused) => return Err(refused),
        }
        if let Some(part) = &job.meant.event {
            self.keep_event(&job.device, part).await?;
        }
        if let Some(answer) = &job.meant.answer {
            let (client, answer) = (job.device.clone().into(), Request::Answer(answer.clone()));
            drop(self.executions()?.request(&client, answer).await?);
        }
        self.restore(job).await?;
        let registration = ShadowName::parse(REGISTRATION).expect("we chose it");
        let facts = job.meant.registration.clone();
        self.report(job, ShadowKind::Named(registration), facts)
            .await?;
        rejection.map_or(Ok(()), Err)
    }

    /// A device that somebody else speaks for comes into the registry as one does that sends heartbeats.
    async fn register(&self, job: &Job) -> Result<(), Stop> {
        if job.is_heartbeat() {
            self.beat(job).await?;
        }
        if job.message.is_none() || self.is_marked(job) {
            return Ok(());
        }
        let mut is_known = self.mark(&job.profile, &job.device, true).await?;
        if !is_known && job.is_sign_of_life() {
            self.beat(job).await?;
            is_known = self.mark(&job.profile, &job.device, true).await?;
        }
        if is_known {
            self.remember_marked(job);
        }
        Ok(())
    }

    async fn beat(&self, job: &Job) -> Result<(), Stop> {
        let publisher = job.message.as_ref().and_then(|one| one.publisher.as_ref());
        let heartbeat = Heartbeat {
            principal: publisher.map(ToString::to_string).unwrap_or_default(),
            ip: String::new(),
            speaker: device::Speaker::Claim,
        };
        let noted = self.heartbeat(&job.device, heartbeat, None).await?;
        let taken = || Stop::Rejected("an app uses this name".to_owned());
        noted.map(drop).ok_or_else(taken)
    }

    /// Whether anything was written: not if a newer connection of the device has spoken since.
    async fn report(&self, job: &Job, shadow: ShadowKind, reported: Members) -> Result<bool, Stop> {
        if reported.is_empty() {
            return Ok(false);
        }
        let reported = Json::Object(reported).to_text();
        let request = shadow::Request {
            shadow,
            verb: shadow::Verb::Update,
            payload: format!(r#"{{"state":{{"reported":{reported}}}}}"#).into(),
            origin: job
                .through()
                .map_or(Origin::Http, |epoch| Origin::Connection {
                    client: job.device.clone().into(),
                    epoch,
                }),
        };
        match self.shadow_patiently(&job.device, request).await {
            Ok(shadow::Reply::Accepted(_)) => Ok(true),
            Ok(shadow::Reply::Rejected(why)) => Err(Stop::Rejected(format!(
                "the shadow rejected the update: {}",
                why.error
            ))),
            Err(Refused::Superseded) => Ok(false),
            Err(refused) => Err(refused.into()),
        }
    }

    /// One section of the classic shadow.
    pub(super) async fn section(
        &self,
        device: &DeviceId,
        section: &str,
    ) -> Result<Members, Refused> {
        let request = shadow::Request {
            shadow: ShadowKind::Classic,
            verb: shadow::Verb::Get,
            payload: bytes::Bytes::new(),
            origin: Origin::Http,
        };
        let shadow::Reply::Accepted(body) = self.shadow_patiently(device, request).await? else {
            return Ok(Members::default());
        };
        let document = umbel_core::json::members(&String::from_utf8_lossy(&body));
        let document = document.unwrap_or_default();
        let state = document.get("state").and_then(Json::members);
        let section = state.and_then(|state| state.get(section)?.members());
        Ok(section.cloned().unwrap_or_default())
    }

    async fn keep_event(&self, device: &DeviceId, part: &Part) -> Result<(), Stop> {
        let written = self
            .event_store()?
            .write(device, vec![part.clone()])
            .await?;
        match written.and_then(|mut written| written.outcomes.pop()) {
            Some(Outcome::Created | Outcome::Merged | Outcome::Unchanged) => Ok(()),
            Some(Outcome::Rejected(why)) if why.is_full() => Err(Stop::Full(why.to_string())),
            Some(Outcome::Rejected(why)) => Err(Stop::Rejected(why.to_string())),
            None => Err(Stop::Rejected(
                "only registered devices have events".to_owned(),
            )),
        }
    }
}
