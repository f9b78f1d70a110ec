//! The gateway's part of profiles: a message is interpreted on its publisher's task, its metrics go the way of a stream's, and what
//! has to be committed waits in a queue of its device ([`queues`]) until it is [applied](apply) at the owner.

mod apply;
mod invocation;
mod presence;
mod queues;

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
};

use parking_lot::{Mutex, RwLock};
use tokio::task::AbortHandle;
use umbel_core::{
    ids::{ClientId, DeviceId, SessionEpoch},
    message::Message,
    profiles::{Interpretation, Profile, Profiles, is_further_client},
    streams::Author,
    time::Tick,
    topic::Filter,
};

use self::{
    apply::{Job, Speaker},
    queues::Queues,
};
use crate::{
    model::{EditError, Refused},
    ports::{BoxFuture, PresenceObserver},
    router::FleetRouter,
    streams::client::Tapped,
};

/// Devices of which a gateway remembers that they have their profile: some 10 MB.
const MARKED_MAX: usize = 100_000;
/// How long that holds for a device that others speak for. It may be deleted meanwhile.
const MARKED_FOR: std::time::Duration = std::time::Duration::from_mins(1);

/// Ready when what a profile makes of a message is committed. Dropping it takes nothing back.
pub type Committed = BoxFuture<'static, Result<(), Refused>>;

/// What a gateway holds for profiles.
#[derive(Default)]
pub(crate) struct Interpreter {
    queues: Queues,
    /// With the connection that it was found out for, and when.
    marked: RwLock<HashMap<DeviceId, (Option<SessionEpoch>, Tick)>>,
    observer: OnceLock<Arc<dyn PresenceObserver>>,
    /// Looks for broken connections while some profile tells presence.
    watcher: Mutex<Option<AbortHandle>>,
}

impl FleetRouter {
    /// Goes by these profiles from now on. Their streams are among [the others](crate::LocalFleet::adopt_streams).
    pub fn adopt_profiles(&self, profiles: Profiles) {
        let is_watched = profiles.iter().any(|profile| profile.tells_presence());
        self.0.fleet.common.profiles.store(Arc::new(profiles));
        let mut watcher = self.0.profiles.watcher.lock();
        if is_watched {
            watcher.get_or_insert_with(|| presence::watch(self));
        } else if let Some(watcher) = watcher.take() {
            watcher.abort();
        }
    }

    /// Says who hears when devices say that they come or go. Only the first call counts.
    pub fn observe_presence(&self, observer: Arc<dyn PresenceObserver>) {
        if self.0.profiles.observer.set(observer).is_err() {
            tracing::warn!("a presence observer is already attached");
        }
    }

    /// Shows profiles a message that enters the cluster here.
    pub(crate) fn interpret(&self, message: &Message, author: Author<'_>, tapped: &mut Tapped) {
        let common = &self.0.fleet.common;
        let profiles = common.profiles.load();
        let Some((profile, mut meant)) = profiles.interpret(message, author) else {
            return;
        };
        tapped.is_taken = true;
        let decoded = std::mem::take(&mut meant.decoded);
        let device = decoded.device.clone();
        let streams = common.streams.all();
        if let Some(running) = streams
            .iter()
            .find(|one| one.stream.name == profile.stream.name)
        {
            tapped
                .spooled
                .extend(self.0.pass_on(running, message, decoded, None));
        }
        tapped.committed =
            device.and_then(|device| self.commit(profile, device, meant, message, author));
    }

    /// Commits once more what a profile makes of a message whose acknowledgement was held back.
    pub fn interpret_again(&self, message: &Message, author: Author<'_>) -> Option<Committed> {
        let profiles = self.0.fleet.common.profiles.load();
        let (profile, mut meant) = profiles.interpret(message, author)?;
        let device = meant.decoded.device.take()?;
        self.commit(profile, device, meant, message, author)
    }

    fn commit(
        &self,
        profile: &Arc<Profile>,
        device: DeviceId,
        meant: Interpretation,
        message: &Message,
        author: Author<'_>,
    ) -> Option<Committed> {
        // A device that publishes over HTTPS has no connection that would tell whether it is there.
        let over_mqtt = message
            .publisher
            .as_ref()
            .filter(|_| message.came_through().is_some());
        let speaker = match over_mqtt {
            Some(client) if client.as_str() == device.as_str() => Speaker::Itself,
            Some(client) if is_further_client(client, &device) => Speaker::Further,
            Some(_) | None => Speaker::Other,
        };
        let job = Job {
            profile: Arc::clone(profile),
            device,
            meant,
            message: Some(message.clone()),
            speaker,
            is_will: matches!(author, Author::Unproven),
        };
        if !job.meant.is_durable() && !job.is_heartbeat() && self.is_marked(&job) {
            return None;
        }
        // The actor of the device publishes a will, and could not take what it would be waiting for.
        let is_awaited = !job.is_will;
        Some(self.submit(job)).filter(|_| is_awaited)
    }

    fn is_marked(&self, job: &Job) -> bool {
        let known = self.0.profiles.marked.read().get(&job.device).copied();
        known.is_some_and(|(through, at)| {
            let is_fresh = || self.0.fleet.common.clock.tick() - at < MARKED_FOR;
            through == job.through() && (through.is_some() || is_fresh())
        })
    }

    fn remember_marked(&self, job: &Job) {
        let now = self.0.fleet.common.clock.tick();
        let mut marked = self.0.profiles.marked.write();
        if marked.len() >= MARKED_MAX {
            marked.clear();
        }
        marked.insert(job.device.clone(), (job.through(), now));
    }

    /// A client has subscribed. If that is for the commands of a profile, they go to its spelling when this is done.
    pub fn subscribed(&self, client: &ClientId, filters: &[Filter]) -> Option<Committed> {
        let profiles = self.0.fleet.common.profiles.load();
        profiles.iter().next()?;
        let device = client.as_device()?;
        let (spelling, router) = (profiles.spelling(&device, filters)?, self.clone());
        Some(Box::pin(async move {
            let view = router.device(&device).await?;
            let Some(patch) = view.and_then(|view| spelling.patch(&view.record.attributes)) else {
                return Ok(());
            };
            match router.set_attributes(&device, patch, None).await {
                Err(EditError::Refused(why)) => Err(why),
                Ok(_) | Err(_) => Ok(()),
            }
        }))
    }

    /// Has the record of a device name its profile, unless it names one. A device of another type is marked only if it `is_sure`
    /// to be one of this profile. False if there is no such device.
    pub async fn mark(
        &self,
        profile: &Profile,
        device: &DeviceId,
        is_sure: bool,
    ) -> Result<bool, Refused> {
        let Some(view) = self.device(device).await? else {
            return Ok(false);
        };
        let said = &view.record.attributes;
        let Some(patch) = profile
            .mark(said)
            .filter(|_| is_sure || !profile.is_foreign(said))
        else {
            return Ok(true);
        };
        match self
            .set_attributes(device, patch, Some(view.record.revision))
            .await
        {
            Ok(_) | Err(EditError::Exists) => Ok(true),
            Err(EditError::NotFound) => Ok(false),
            Err(EditError::Invalid(why)) => {
                tracing::warn!(%device, profile = %profile.name, why, "cannot assign the profile to the device");
                Ok(true)
            },
            // Somebody was quicker, and may have said what it is.
            Err(EditError::PreconditionFailed { .. }) => Err(Refused::TooManyInFlight),
            Err(EditError::Refused(why)) => Err(why),
        }
    }
}
