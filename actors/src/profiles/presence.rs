//! Presence that devices announce. It updates the device record and is stored in the shadow, so
//! that each change is reported once.

use std::{sync::Arc, time::Duration};

use tokio::task::AbortHandle;
use umbel_core::{
    device::{Announcement, MISSED_HEARTBEATS, Presence, Reason, Relay, RelayedMessage, Signal},
    ids::ClientId,
    json::Json,
    profiles::{CONNECTED, Interpretation},
    streams::{NotStored, SinkPort},
    supervision::critical,
};

use super::{
    ASSIGNMENT_CACHE_MAX,
    apply::{Job, JobError, MessageSource},
};
use crate::{
    feed::{Delivery, FleetEventKind},
    model::Refused,
    relays::rpc::RecordRelayed,
    router::FleetRouter,
};

/// Further metrics from the same connection skip the owner for this long, so `last_seen` can lag.
const RELAY_CACHE_TTL: Duration = Duration::from_secs(2);

/// A presence change that the shadow does not reflect yet.
#[derive(Clone, Copy)]
pub(super) struct PresenceChange {
    pub(super) is_online: bool,
    /// Whether to notify the observer. `false` when a device that was never online goes offline.
    should_notify: bool,
}

/// Spawns a task that synthesizes an offline announcement for this node's devices that go offline
/// without an announcement or a will, and an online announcement for relayed devices that return.
pub(super) fn spawn_offline_watcher(router: &FleetRouter) -> AbortHandle {
    let repairs = Arc::clone(&router.0.fleet.common.shadow_repairs);
    let repair_loop = Box::pin(repairs.run(Arc::downgrade(&router.0)));
    let mut events = router.events(None);
    let router = Arc::downgrade(&router.0);
    let watch_loop = async move {
        loop {
            let event = match events.next().await {
                Delivery::Event(event) => event,
                Delivery::Lagged { .. } => continue,
                Delivery::Closed => return,
            };
            let Some(router) = router.upgrade().map(FleetRouter) else {
                return;
            };

            if let FleetEventKind::Presence {
                presence, reason, ..
            } = event.kind
                && (presence == Presence::Offline.as_str() || reason == Reason::HeardAgain.as_str())
                && let Some(job) =
                    router.unannounced_job(&event.device, presence == Presence::Online.as_str())
            {
                drop(router.submit_profile_job(job));
            }
        }
    };
    let task = tokio::spawn(critical("profile_presence", async move {
        tokio::select! {
            biased;
            () = watch_loop => {},
            () = repair_loop => {},
        }
    }));
    task.abort_handle()
}

/// Returns `None` if the job has no meaning for presence.
fn relayed_message(job: &Job, sinks: Option<&Arc<dyn SinkPort>>) -> Option<RelayedMessage> {
    let message = job.message.as_ref()?;
    let clears_retained = message.retain && message.payload.is_empty();
    let signal = match job.interpretation.presence {
        Some(false) if job.is_will => Signal::Will,
        Some(false) if clears_retained => Signal::Cleared,
        Some(false) => Signal::Offline,
        _ if job.is_will || clears_retained => return None,
        Some(true) => Signal::Online {
            is_retained: message.retain,
        },
        None => Signal::Activity {
            ends_offline: !job.profile.announces_online(),
        },
    };

    let relay = Relay::of(message);
    let is_bridged = relay.as_ref().is_some_and(|relay| relay.epoch.is_none());
    let status_device = job.profile.relay.status_device.clone();
    let is_status_device = status_device.as_ref() == Some(&job.device);
    let is_mapped = relay
        .as_ref()
        .filter(|_| is_bridged)
        .and_then(|relay| sinks?.bridge_maps_to(&relay.client, &message.topic));

    Some(RelayedMessage {
        bridged_topic: (is_mapped == Some(true)).then(|| message.topic.as_str().into()),
        relay,
        is_persistent: job.profile.relay.is_persistent,
        status_device: status_device
            .filter(|_| is_bridged && !is_status_device)
            .map(ClientId::from),
        signal,
        timeout: job
            .profile
            .heartbeat_interval
            .filter(|_| !is_status_device)
            .map(|interval| interval * MISSED_HEARTBEATS),
        principal: message
            .publisher
            .as_ref()
            .map_or_default(ToString::to_string),
    })
}

impl FleetRouter {
    /// Whether the owner has just applied a message from the job's connection.
    pub(super) fn is_relay_cached(&self, job: &Job) -> bool {
        // In such a profile, any message can end an `offline`.
        if job.profile.announces_presence() && !job.profile.announces_online() {
            return false;
        }
        let sender = job.message.as_ref().and_then(Relay::of);
        let now = self.0.fleet.common.clock.tick();
        let cache = self.0.profiles.relay_cache.read();
        cache.get(&job.device).is_some_and(|(relay, cached_at)| {
            sender.as_ref() == Some(relay) && now < *cached_at + RELAY_CACHE_TTL
        })
    }

    fn cache_relay(&self, job: &Job) {
        let Some(relay) = job.message.as_ref().and_then(Relay::of) else {
            return;
        };
        let now = self.0.fleet.common.clock.tick();
        let mut cache = self.0.profiles.relay_cache.write();
        if cache.len() >= ASSIGNMENT_CACHE_MAX {
            cache.clear();
        }
        cache.insert(job.device.clone(), (relay, now));
    }

    pub(super) async fn record_relayed(&self, job: &Job) -> Result<(), JobError> {
        let Some(message) = relayed_message(job, self.0.fleet.common.sinks.get()) else {
            return Ok(());
        };
        let device = job.device.clone();
        if !self.0.call(RecordRelayed { device, message }).await? {
            return Err(JobError::Rejected("an app uses this name".to_owned()));
        }
        self.cache_relay(job);

        if job.is_heartbeat() {
            let stored = self.0.tap_heartbeat(&job.device, None).wait().await;
            stored.map_err(|NotStored| Refused::NotStored)?;
        }
        Ok(())
    }

    pub(super) fn unannounced_job(&self, client: &ClientId, is_online: bool) -> Option<Job> {
        let fleet = &self.0.fleet;
        let device = client.as_device()?;
        let view = fleet.client_view(client).ok()??;
        if is_online && view.record.relay_state.is_none() {
            return None;
        }

        let profiles = fleet.common.profiles.load();
        let profile = profiles.for_device(&view.record.attributes)?;
        // A device that announced going offline and is still connected has already had its job.
        (profile.announces_presence() && !view.record.is_connected()).then(|| Job {
            profile: Arc::clone(profile),
            device,
            interpretation: Interpretation {
                presence: Some(is_online),
                ..Interpretation::default()
            },
            message: None,
            source: MessageSource::Other,
            caller: None,
            is_will: true,
        })
    }

    /// Applies the job's presence to the device record and returns the change that the shadow still
    /// needs.
    pub(super) async fn presence_change(
        &self,
        job: &Job,
    ) -> Result<Option<PresenceChange>, Refused> {
        let Some(is_online) = job
            .interpretation
            .presence
            .filter(|_| job.source != MessageSource::SecondaryClient)
        else {
            return Ok(None);
        };

        if job.message.is_some() && job.source != MessageSource::Other {
            let epoch = job.connection_epoch();
            self.announce(
                &job.device,
                Announcement {
                    is_online,
                    connection_epoch: epoch,
                },
            )
            .await?;
        }

        let presence = self
            .device(&job.device)
            .await?
            .map(|view| view.record.presence);
        let announced_presence = if is_online {
            Presence::Online
        } else {
            Presence::Offline
        };
        if presence != Some(announced_presence) {
            // The device's presence has changed since the announcement.
            return Ok(None);
        }

        let reported = self.read_shadow_section(&job.device, "reported").await?;
        let reported_connected = reported.get(CONNECTED);
        Ok(
            (reported_connected != Some(&Json::Bool(is_online))).then_some(PresenceChange {
                is_online,
                should_notify: is_online || reported_connected.is_some(),
            }),
        )
    }

    pub(super) fn notify_presence_observer(&self, job: &Job, change: PresenceChange) {
        if let Some(observer) = self
            .0
            .profiles
            .observer
            .get()
            .filter(|_| change.should_notify)
        {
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
