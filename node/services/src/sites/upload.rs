//! Events go up, and only up. Their store has them by last change already, so a cursor for each shard is all that is kept.

use std::time::Duration;

use futures_util::{StreamExt as _, future::try_join_all, stream};
use serde_json::{Value, json};
use umbel_actors::{Refused, metrics::SITE_SKIPPED, sites::Party};
use umbel_core::{
    events::{Confidence, Data, Event, Outcome, Part},
    ids::{DeviceId, ShardId},
    sites::{Clash, Conflict, End, Item, Side, Why},
    time::Timestamp,
};

use super::{SiteService, wire::Events};

/// Events that are read of each shard for a batch.
const OF_A_SHARD: usize = 64;
/// Devices whose events are written at once.
const AT_ONCE: usize = 64;
/// By then all parts of an event have come.
const COMPLETE_AFTER: Duration = Duration::from_mins(10);

/// Events that the cloud lacks.
#[derive(Default)]
pub(super) struct Unsent {
    pub(super) events: Events,
    pub(super) count: usize,
    pub(super) bytes: usize,
    /// Once the cloud has them.
    pub(super) cursors: Vec<u64>,
}

impl SiteService {
    async fn events_after(
        &self,
        cursors: &[u64],
        limit: usize,
    ) -> Result<Vec<Vec<Event>>, Refused> {
        let (store, mut asked) = (self.certificates.router.event_store()?, Vec::new());
        for shard in 0..self.shards {
            let after = cursors.get(usize::from(shard)).copied().unwrap_or_default();
            asked.push(Box::pin(store.changes(ShardId(shard), after, limit)));
        }
        try_join_all(asked).await
    }

    /// When the oldest of the next events came, if any wait.
    pub(super) async fn oldest_event(&self, cursors: &[u64]) -> Result<Option<Timestamp>, Refused> {
        let next = self.events_after(cursors, 1).await?;
        Ok(next.iter().flatten().map(|event| event.received_at).min())
    }

    /// The next ones, about so many bytes.
    pub(super) async fn unsent_events(
        &self,
        cursors: &[u64],
        bytes: u32,
    ) -> Result<Unsent, Refused> {
        let mut unsent = Unsent {
            cursors: cursors.to_vec(),
            ..Unsent::default()
        };
        unsent.cursors.resize(usize::from(self.shards), 0);
        let all = self.events_after(cursors, OF_A_SHARD).await?;
        for (events, cursor) in all.into_iter().zip(&mut unsent.cursors) {
            for event in events {
                if unsent.bytes >= bytes as usize {
                    break;
                }
                let (came, mut part) = (event.received_at, event.known);
                // Files lie in this cluster.
                part.attachments.clear();
                // Without a time it is dated by its arrival in the cloud; with one, no later part can bring the right one.
                // The part that says the kind says the time, too, if any does.
                let is_complete = part.kind.is_some() || self.now().since(came) > COMPLETE_AFTER;
                part.at = part.at.or_else(|| is_complete.then_some(came));
                (unsent.count, unsent.bytes) = (unsent.count + 1, unsent.bytes + part.weight());
                unsent.events.entry(event.device).or_default().push(part);
                *cursor = event.revision;
            }
        }
        Ok(unsent)
    }

    /// In the cloud: stores those of the site's devices, and of those that it does not know to be moved; whether none has to come again.
    pub(super) async fn store_events(&self, site: &str, events: Events) -> bool {
        let mut work = Vec::new();
        for (device, parts) in events {
            work.push(Box::pin(self.store_of(site, device, parts)));
        }
        let stored: Vec<_> = stream::iter(work).buffer_unordered(AT_ONCE).collect().await;
        stored.iter().all(Result::is_ok)
    }

    async fn store_of(
        &self,
        site: &str,
        device: DeviceId,
        parts: Vec<Part>,
    ) -> Result<(), Refused> {
        let router = &self.certificates.router;
        let cloud = Party {
            site: site.to_owned(),
            end: End::Cloud,
        };
        let view = router.device(&device).await?;
        let is_there = view.map(|view| view.record.attributes.site.as_deref() == Some(site));
        let is_taken = match is_there {
            Some(true) => true,
            Some(false) => self.rows()?.is_leaving(&cloud, &device).await?,
            None => false,
        };
        if !is_taken {
            return self.log_dropped(&cloud, device, &parts).await;
        }
        let parts = parts.into_iter().filter_map(checked).collect();
        let written = router.event_store()?.write(&device, parts).await?;
        let outcomes = written.into_iter().flat_map(|written| written.outcomes);
        // One device that is full must not hold up the events of all others.
        let rejected = outcomes
            .filter(|one| matches!(one, Outcome::Rejected(_)))
            .count();
        if rejected > 0 {
            metrics::counter!(SITE_SKIPPED).increment(rejected as u64);
            tracing::warn!(site, %device, rejected, "no space for events from an edge site: they stay at the site");
        }
        Ok(())
    }

    /// Names the events of a device that is not the site's in the conflict log, without whom they are about.
    async fn log_dropped(
        &self,
        cloud: &Party,
        device: DeviceId,
        parts: &[Part],
    ) -> Result<(), Refused> {
        metrics::counter!(SITE_SKIPPED).increment(parts.len() as u64);
        let named = parts.iter().map(|one| json!({"id": one.id.as_str(), "kind": one.kind, "at": one.at.map(Timestamp::rfc3339)}));
        let (lost, now) = (named.collect::<Value>().to_string(), self.now());
        let version = |end, value| Side {
            end,
            at: now,
            value,
        };
        let clash = Clash {
            member: "/events".to_owned(),
            why: Why::Refused,
            kept: version(End::Cloud, None),
            lost: version(End::Site, Some(lost)),
        };
        let conflict = Conflict::new(&Item::Device(device), clash, now);
        self.rows()?.log(cloud, conflict, true).await
    }
}

/// Another cluster made it, and no constructor here.
fn checked(mut part: Part) -> Option<Part> {
    part.attachments.clear();
    part.confidence = part.confidence.and_then(|one| Confidence::new(one.get()));
    part.data = Data::of(&part.data.members()).ok()?;
    Some(part)
}
