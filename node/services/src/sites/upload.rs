//! Forwards events from a site to the cloud, never the reverse. The event store is ordered by last
//! change, so one cursor per shard suffices.

use std::time::Duration;

use futures_util::{StreamExt as _, future::try_join_all, stream};
use serde_json::{Value, json};
use umbel_actors::{Refused, metrics::SITE_SKIPPED, sites::LinkedSite};
use umbel_core::{
    changes::{Author, AuthorKind},
    events::{Confidence, Data, Event, EventPart, Outcome},
    extensions::Extensions,
    ids::{DeviceId, ShardId},
    sites::{Conflict, ConflictReason, ConflictingWrite, FieldConflict, SyncItem, SyncSide},
    time::Timestamp,
};

use super::{SiteService, wire::Events};

/// Events read per shard and batch.
const EVENTS_PER_SHARD: usize = 64;
/// Number of devices whose events are written concurrently.
const WRITE_CONCURRENCY: usize = 64;
/// Age at which all parts of an event are assumed to have arrived.
const COMPLETE_AFTER: Duration = Duration::from_mins(10);

/// Events that the cloud lacks.
#[derive(Default)]
pub(super) struct UnsentEvents {
    pub(super) events: Events,
    pub(super) count: usize,
    pub(super) bytes: usize,
    /// Cursors to store once the cloud has acknowledged the events.
    pub(super) cursors: Vec<u64>,
}

impl UnsentEvents {
    /// Omits the fields that a cloud of release 0.4 rejects.
    pub(super) fn omit_new_fields(&mut self) {
        for part in self.events.values_mut().flatten() {
            part.site_received_at = None;
        }
    }
}

impl SiteService {
    async fn events_after(
        &self,
        cursors: &[u64],
        limit: usize,
    ) -> Result<Vec<Vec<Event>>, Refused> {
        let store = self.certificates.router.event_store();
        let mut requests = Vec::new();
        for shard in 0..self.shard_count {
            let after = cursors.get(usize::from(shard)).copied().unwrap_or_default();
            requests.push(Box::pin(store.changes(ShardId(shard), after, limit)));
        }
        try_join_all(requests).await
    }

    /// Returns the arrival time of the oldest event at the cursors, if any.
    pub(super) async fn oldest_event_time(
        &self,
        cursors: &[u64],
    ) -> Result<Option<Timestamp>, Refused> {
        let next_events = self.events_after(cursors, 1).await?;
        Ok(next_events
            .iter()
            .flatten()
            .map(|event| event.received_at)
            .min())
    }

    /// Returns the next unsent events, up to about `max_bytes`.
    pub(super) async fn unsent_events(
        &self,
        cursors: &[u64],
        max_bytes: u32,
    ) -> Result<UnsentEvents, Refused> {
        let mut unsent = UnsentEvents {
            cursors: cursors.to_vec(),
            ..UnsentEvents::default()
        };
        unsent.cursors.resize(usize::from(self.shard_count), 0);

        let by_shard = self.events_after(cursors, EVENTS_PER_SHARD).await?;
        for (events, cursor) in by_shard.into_iter().zip(&mut unsent.cursors) {
            for event in events {
                if unsent.bytes >= max_bytes as usize {
                    break;
                }
                let received_at = event.received_at;
                let mut part = event.merged;
                // Attachments stay in this cluster.
                part.attachments.clear();
                // The cloud dates an event without a time by its arrival, but a time that is set
                // cannot be corrected by a later part. If any part has the time, it is the part
                // with the kind.
                let is_complete =
                    part.kind.is_some() || self.now().since(received_at) > COMPLETE_AFTER;
                part.at = part.at.or_else(|| is_complete.then_some(received_at));
                part.site_received_at = Some(received_at);

                (unsent.count, unsent.bytes) =
                    (unsent.count + 1, unsent.bytes + part.encoded_size_bound());
                unsent.events.entry(event.device).or_default().push(part);
                *cursor = event.revision;
            }
        }
        Ok(unsent)
    }

    /// In the cloud: stores the events of the site's devices, including those whose move the site
    /// has not learned of yet. Returns `false` if the site must resend.
    pub(super) async fn store_events(
        &self,
        site: &str,
        events: Events,
        site_now: Timestamp,
    ) -> bool {
        let is_upgraded = self.certificates.cluster.0.nodes.is_upgraded();
        let now = self.now();
        // The site's clock can be wrong, so only the age counts.
        let to_local_time = |at: Timestamp| {
            let age_millis = site_now.millis().saturating_sub(at.millis());
            Timestamp::from_millis(now.millis().saturating_sub(age_millis))
        };

        let mut writes = Vec::new();
        for (device, mut parts) in events {
            for part in &mut parts {
                let received_at = part.site_received_at.filter(|_| is_upgraded);
                part.site_received_at = received_at.map(to_local_time);
            }
            writes.push(Box::pin(self.store_device_events(site, device, parts)));
        }
        let results: Vec<_> = stream::iter(writes)
            .buffer_unordered(WRITE_CONCURRENCY)
            .collect()
            .await;
        results.iter().all(Result::is_ok)
    }

    async fn store_device_events(
        &self,
        site: &str,
        device: DeviceId,
        parts: Vec<EventPart>,
    ) -> Result<(), Refused> {
        let router = &self.certificates.router;
        let linked_site = LinkedSite {
            site: site.to_owned(),
            side: SyncSide::Cloud,
        };
        let view = router.device(&device).await?;
        let is_at_site = view.map(|view| view.record.attributes.site.as_deref() == Some(site));
        let is_accepted = match is_at_site {
            Some(true) => true,
            Some(false) => self.site_store().is_leaving(&linked_site, &device).await?,
            None => false,
        };
        if !is_accepted {
            return self.log_dropped(&linked_site, device, &parts).await;
        }

        let parts = parts.into_iter().filter_map(sanitize_part).collect();
        let store = router.event_store();
        let author = Author::new(AuthorKind::Site, site);
        let write_result =
            umbel_actors::caller::with_author(author, Box::pin(store.write(&device, parts)))
                .await?;
        let outcomes = write_result
            .into_iter()
            .flat_map(|write_result| write_result.outcomes);
        // One device that exceeds its storage limit must not block the events of the others.
        let rejected = outcomes
            .filter(|outcome| matches!(outcome, Outcome::Rejected(_)))
            .count();
        if rejected > 0 {
            metrics::counter!(SITE_SKIPPED).increment(rejected as u64);
            tracing::warn!(site, %device, rejected, "no space for events from an edge site: they stay at the site");
        }
        Ok(())
    }

    /// Records the dropped events of a foreign device in the conflict log, without personal data.
    async fn log_dropped(
        &self,
        linked_site: &LinkedSite,
        device: DeviceId,
        parts: &[EventPart],
    ) -> Result<(), Refused> {
        metrics::counter!(SITE_SKIPPED).increment(parts.len() as u64);
        let summaries = parts.iter().map(|part| json!({"id": part.id.as_str(), "kind": part.kind, "at": part.at.map(Timestamp::rfc3339)}));
        let dropped_json = summaries.collect::<Value>().to_string();
        let now = self.now();

        let conflicting_write = |side, value| ConflictingWrite {
            side,
            at: now,
            value,
        };
        let details = FieldConflict {
            pointer: "/events".to_owned(),
            reason: ConflictReason::Refused,
            winner: conflicting_write(SyncSide::Cloud, None),
            loser: conflicting_write(SyncSide::Site, Some(dropped_json)),
        };
        let conflict = Conflict::new(&SyncItem::Device(device), details, now);
        self.site_store()
            .log_conflict(linked_site, conflict, true)
            .await
    }
}

/// Revalidates a part from another cluster, which has bypassed the local constructors.
fn sanitize_part(mut part: EventPart) -> Option<EventPart> {
    part.attachments.clear();
    part.extensions = Extensions::NONE;
    part.confidence = part
        .confidence
        .and_then(|confidence| Confidence::new(confidence.get()));
    part.data = Data::from_fields(&part.data.fields()).ok()?;
    Some(part)
}
