//! What devices say of their presence: the record follows it, and the shadow keeps it, so that each change is told once.

use std::sync::Arc;

use tokio::task::AbortHandle;
use umbel_core::{
    device::{Announcement, Presence},
    ids::ClientId,
    json::Json,
    profiles::{CONNECTED, Interpretation},
};

use super::apply::{Job, Speaker};
use crate::{
    feed::{Delivery, FleetEventKind},
    model::Refused,
    router::FleetRouter,
};

/// The shadow has to say something else.
#[derive(Clone, Copy)]
pub(super) struct PresenceChange {
    pub(super) is_online: bool,
    /// Of a device that was never there it is no news that it is gone.
    is_news: bool,
}

/// Has the devices of this node that go without a word, or without a will, count as if they had said it.
pub(super) fn watch(router: &FleetRouter) -> AbortHandle {
    let (mut events, router) = (router.events(None), Arc::downgrade(&router.0));
    let watching = tokio::spawn(async move {
        loop {
            let event = match events.next().await {
                Delivery::Event(event) => event,
                Delivery::Lagged { .. } => continue,
                Delivery::Closed => return,
            };
            let Some(router) = router.upgrade().map(FleetRouter) else {
                return;
            };
            if let FleetEventKind::Presence { presence, .. } = event.kind
                && presence == Presence::Offline.as_str()
                && let Some(job) = router.departure(&event.device)
            {
                drop(router.submit(job));
            }
        }
    });
    watching.abort_handle()
}

impl FleetRouter {
    fn departure(&self, client: &ClientId) -> Option<Job> {
        let (fleet, device) = (&self.0.fleet, client.as_device()?);
        let view = fleet.client(client).ok()??;
        let profiles = fleet.common.profiles.load();
        let profile = profiles.of(&view.record.attributes)?;
        // Who said goodbye and is still connected has had its job.
        (profile.tells_presence() && !view.record.is_connected()).then(|| Job {
            profile: Arc::clone(profile),
            device,
            meant: Interpretation {
                presence: Some(false),
                ..Interpretation::default()
            },
            message: None,
            speaker: Speaker::Other,
            is_will: true,
        })
    }

    /// Has the record follow what the job says, and tells what the shadow lacks of it.
    pub(super) async fn presence_change(
        &self,
        job: &Job,
    ) -> Result<Option<PresenceChange>, Refused> {
        let Some(is_online) = job
            .meant
            .presence
            .filter(|_| job.speaker != Speaker::Further)
        else {
            return Ok(None);
        };
        if job.message.is_some() {
            let through = job.through();
            self.announce(&job.device, Announcement { is_online, through })
                .await?;
        }
        let presence = self
            .device(&job.device)
            .await?
            .map(|view| view.record.presence);
        let said = if is_online {
            Presence::Online
        } else {
            Presence::Offline
        };
        if presence != Some(said) {
            // It has come back, or gone, since it said so.
            return Ok(None);
        }
        let reported = self.section(&job.device, "reported").await?;
        let before = reported.get(CONNECTED);
        Ok(
            (before != Some(&Json::Bool(is_online))).then_some(PresenceChange {
                is_online,
                is_news: is_online || before.is_some(),
            }),
        )
    }

    pub(super) fn tell(&self, job: &Job, change: PresenceChange) {
        if let Some(observer) = self.0.profiles.observer.get().filter(|_| change.is_news) {
            let now = self.0.fleet.common.clock.shared();
            observer.presence_changed(
                job.profile.name.as_str(),
                &job.device,
                change.is_online,
                now,
            );
        }
    }
}
