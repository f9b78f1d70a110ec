//! Gateway side of profiles. A message is interpreted on its publisher's task, and its metrics are
//! handled like those of a stream. Changes that need a commit wait in a per-device queue
//! ([`queues`]) until they are [applied](apply) at the owner.

mod apply;
mod invocation;
mod presence;
mod queues;
pub(crate) mod repair;

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
};

use parking_lot::{Mutex, RwLock};
use tokio::task::AbortHandle;
use umbel_core::{
    device::Relay,
    ids::{ClientId, DeviceId, SessionEpoch},
    message::Message,
    profiles::{Interpretation, Profile, Profiles, is_secondary_client},
    streams::Author,
    time::Tick,
    topic::Filter,
};

use self::{
    apply::{Job, MessageSource},
    queues::JobQueues,
};
use crate::{
    model::{EditError, Refused},
    ports::{BoxFuture, PresenceObserver},
    router::FleetRouter,
    streams::client::TapOutcome,
};

/// Capacity of the gateway's cache of devices that already have a profile: about 10 MB.
const ASSIGNMENT_CACHE_MAX: usize = 100_000;
/// Cache TTL for a device that another client publishes for. The device may be deleted in the
/// meantime.
const ASSIGNMENT_CACHE_TTL: std::time::Duration = std::time::Duration::from_mins(1);

/// Resolves when the changes that a profile derives from a message are committed. Dropping it does
/// not cancel them.
pub type Committed = BoxFuture<'static, Result<(), Refused>>;

/// A gateway's state for profiles.
#[derive(Default)]
pub(crate) struct Interpreter {
    pub(crate) queues: JobQueues,
    /// The last relayed message that each device's owner has applied.
    relay_cache: RwLock<HashMap<DeviceId, (Relay, Tick)>>,
    /// Devices known to have a profile, with the connection epoch and the time of the check.
    assignment_cache: RwLock<HashMap<DeviceId, (Option<SessionEpoch>, Tick)>>,
    observer: OnceLock<Arc<dyn PresenceObserver>>,
    /// Task that watches for broken connections while any profile reports presence.
    offline_watcher: Mutex<Option<AbortHandle>>,
}

impl FleetRouter {
    /// Replaces the active profiles. Their streams are set together with [the other
    /// streams](crate::LocalFleet::set_streams).
    pub fn set_profiles(&self, profiles: Profiles) {
        let is_watched = profiles.iter().any(|profile| profile.announces_presence());
        self.0.fleet.common.profiles.store(Arc::new(profiles));
        let mut watcher = self.0.profiles.offline_watcher.lock();
        if is_watched {
            watcher.get_or_insert_with(|| presence::spawn_offline_watcher(self));
        } else if let Some(watcher) = watcher.take() {
            watcher.abort();
        }
    }

    /// Sets the observer of presence announcements. Only the first call has an effect.
    pub fn observe_presence(&self, observer: Arc<dyn PresenceObserver>) {
        if self.0.profiles.observer.set(observer).is_err() {
            tracing::warn!("a presence observer is already attached");
        }
    }

    /// Passes a message that enters the cluster on this node to the profiles.
    pub(crate) fn interpret(
        &self,
        message: &Message,
        author: Author<'_>,
        outcome: &mut TapOutcome,
    ) {
        let common = &self.0.fleet.common;
        let profiles = common.profiles.load();
        let Some((profile, mut interpretation)) = profiles.interpret(message, author) else {
            return;
        };

        outcome.is_matched = true;
        let decoded = std::mem::take(&mut interpretation.decoded);
        let device = decoded
            .device
            .clone()
            .filter(|_| !outcome.writes.is_retry());

        let streams = common.streams.all();
        if let Some(running_stream) = streams
            .iter()
            .find(|running_stream| running_stream.stream.name == profile.stream.name)
        {
            self.0
                .dispatch_decoded(running_stream, message, decoded, None, &mut outcome.writes);
        }
        outcome.committed = device.and_then(|device| {
            self.commit_interpretation(profile, device, interpretation, message, author)
        });
    }

    /// Retries the profile's commit for a message whose acknowledgment was withheld.
    pub fn interpret_again(&self, message: &Message, author: Author<'_>) -> Option<Committed> {
        let profiles = self.0.fleet.common.profiles.load();
        let (profile, mut interpretation) = profiles.interpret(message, author)?;
        let device = interpretation.decoded.device.take()?;
        self.commit_interpretation(profile, device, interpretation, message, author)
    }

    fn commit_interpretation(
        &self,
        profile: &Arc<Profile>,
        device: DeviceId,
        interpretation: Interpretation,
        message: &Message,
        author: Author<'_>,
    ) -> Option<Committed> {
        // A device that publishes over HTTPS has no connection to derive presence from.
        let mqtt_client = message
            .publisher
            .as_ref()
            .filter(|_| message.publisher_epoch().is_some());
        let source = match mqtt_client {
            Some(client) if client.as_str() == device.as_str() => MessageSource::Device,
            Some(client) if is_secondary_client(client, &device) => MessageSource::SecondaryClient,
            Some(_) | None => MessageSource::Other,
        };

        let job = Job {
            profile: Arc::clone(profile),
            device,
            interpretation,
            message: Some(message.clone()),
            source,
            caller: crate::caller::author(),
            is_will: matches!(author, Author::Unverified),
        };

        let affects_presence =
            job.is_heartbeat() || job.source == MessageSource::Other && !self.is_relay_cached(&job);
        if !job.interpretation.is_durable() && !affects_presence && self.is_assignment_cached(&job)
        {
            return None;
        }

        // Awaiting a will would deadlock: the device's actor publishes it and would also have to
        // process the commit.
        let is_awaited = !job.is_will;
        let result = self.submit_profile_job(job);
        is_awaited.then_some(result)
    }

    fn is_assignment_cached(&self, job: &Job) -> bool {
        let cached = self
            .0
            .profiles
            .assignment_cache
            .read()
            .get(&job.device)
            .copied();
        cached.is_some_and(|(epoch, checked_at)| {
            let is_fresh = || self.0.fleet.common.clock.tick() - checked_at < ASSIGNMENT_CACHE_TTL;
            epoch == job.connection_epoch() && (epoch.is_some() || is_fresh())
        })
    }

    fn cache_assignment(&self, job: &Job) {
        let now = self.0.fleet.common.clock.tick();
        let mut assignments = self.0.profiles.assignment_cache.write();
        if assignments.len() >= ASSIGNMENT_CACHE_MAX {
            assignments.clear();
        }
        assignments.insert(job.device.clone(), (job.connection_epoch(), now));
    }

    /// Handles a new subscription. If it is for a profile's commands, they use the client's
    /// spelling of the topic once the future completes.
    pub fn on_subscribe(&self, client: &ClientId, filters: &[Filter]) -> Option<Committed> {
        let profiles = self.0.fleet.common.profiles.load();
        profiles.iter().next()?;
        let device = client.as_device()?;
        let spelling = profiles.spelling(&device, filters)?;
        let router = self.clone();

        Some(Box::pin(async move {
            let view = router.device(&device).await?;
            let Some(patch) = view.and_then(|view| spelling.patch(&view.record.attributes)) else {
                return Ok(());
            };
            match router.set_attributes(&device, patch, None).await {
                Err(EditError::Refused(error)) => Err(error),
                Ok(_) | Err(_) => Ok(()),
            }
        }))
    }

    /// Assigns the profile to a device that has none. A device of another type is assigned only if
    /// `is_certain` is set. Returns `false` if the device does not exist.
    pub async fn assign_profile(
        &self,
        profile: &Profile,
        device: &DeviceId,
        is_certain: bool,
    ) -> Result<bool, Refused> {
        let Some(view) = self.device(device).await? else {
            return Ok(false);
        };
        let attributes = &view.record.attributes;
        let Some(patch) = profile
            .assignment_patch(attributes)
            .filter(|_| is_certain || !profile.is_foreign(attributes))
        else {
            return Ok(true);
        };

        match self
            .set_attributes(device, patch, Some(view.record.revision))
            .await
        {
            Ok(_) | Err(EditError::Exists | EditError::Customer(_)) => Ok(true),
            Err(EditError::NotFound) => Ok(false),
            Err(EditError::Invalid(error)) => {
                tracing::warn!(%device, profile = %profile.name, why = error, "cannot assign the profile to the device");
                Ok(true)
            },
            // A concurrent edit may have set the device's type or profile.
            Err(EditError::PreconditionFailed { .. }) => Err(Refused::TooManyInFlight),
            Err(EditError::Refused(error)) => Err(error),
        }
    }
}
