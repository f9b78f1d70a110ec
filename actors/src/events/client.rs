//! The events of all devices, wherever their owners are.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use umbel_core::{
    events::{Event, FileId, Filter, MediaFile, Part, Place, Position},
    ids::{DeviceId, EventId, ShardId},
    query::Query,
    time::Timestamp,
};

use super::{
    owner::EVENTS_MAX,
    rpc::{
        CountEvents, EventCall, EventOperation, EventPage, EventResponse, ListEvents, ListGarbage,
        Written,
    },
};
use crate::{
    model::Refused,
    router::FleetRouter,
    rpc::{Variant, extract, pagination::trim_page, route::Patience},
};

/// What the parts in one message to an owner weigh, about: some hundred events, which a slow machine commits within a deadline.
const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// Events that are deleted at once, for the same reason.
const DELETED_MAX: usize = 400;
/// Devices whose events are counted with one question.
const COUNTED_MAX: usize = 1_000;

/// The events of all devices. Cheap to clone.
#[derive(Clone)]
pub struct EventStore(FleetRouter);

/// What was deleted, or would be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Deleted {
    /// Events.
    pub events: u64,
    /// Their attachments.
    pub files: u64,
    /// The bytes of those.
    pub bytes: u64,
}

impl FleetRouter {
    /// The events of all devices, once every member of the cluster can read their rows.
    pub fn event_store(&self) -> Result<EventStore, Refused> {
        self.0.require::<EventCall>()?;
        Ok(EventStore(self.clone()))
    }
}

impl EventStore {
    /// The shard in which the events of a device lie.
    pub fn shard_of(&self, device: &DeviceId) -> ShardId {
        self.0.0.fleet.shard_of_key(device.as_str()).id
    }

    /// Merges parts into the events of a device, in their order; `None` if there is no such device. After a refusal the first
    /// may be stored and the others not: all can be written again.
    pub async fn write(
        &self,
        device: &DeviceId,
        parts: Vec<Part>,
    ) -> Result<Option<Written>, Refused> {
        let (mut all, mut parts) = (Written::default(), parts.into_iter().peekable());
        loop {
            let (mut some, mut bytes) = (Vec::new(), 0);
            while let Some(part) = parts.next_if(|_| bytes < MESSAGE_BYTES_MAX) {
                bytes += part.weight();
                some.push(part);
            }
            let request = EventOperation::Write(device.clone(), some);
            let written: Option<Written> = self.ask(self.shard_of(device), request).await?;
            let Some(written) = written else {
                return Ok(None);
            };
            all.outcomes.extend(written.outcomes);
            all.held.extend(written.held);
            if parts.peek().is_none() {
                return Ok(Some(all));
            }
        }
    }

    /// One event of a device.
    pub async fn get(&self, device: &DeviceId, id: &EventId) -> Result<Option<Event>, Refused> {
        let request = EventOperation::Get(device.clone(), id.clone());
        Ok(self.events(self.shard_of(device), request).await?.pop())
    }

    /// The events that have an id, of devices that a query finds, in the order of arrival: who uses the id of another device's
    /// event comes after it.
    pub async fn find(&self, id: &EventId, devices: Option<Query>) -> Result<Vec<Event>, Refused> {
        let filter = Filter {
            id: Some(id.clone()),
            devices,
            ..Filter::default()
        };
        let mut events = self.list(filter, None, EVENTS_MAX).await?.events;
        events.sort_by_key(|event| (event.received_at, event.number));
        Ok(events)
    }

    /// A page of the events of the whole cluster, the latest first.
    pub async fn list(
        &self,
        filter: Filter,
        before: Option<Position>,
        limit: usize,
    ) -> Result<EventPage, Refused> {
        let limit = limit.clamp(1, EVENTS_MAX);
        let request = |shards| ListEvents {
            shards,
            filter: filter.clone(),
            before,
            limit: asked(limit),
        };
        let pages = if let Some(device) = &filter.device {
            // It does not depend on the other shards.
            let shard = self.0.local().shard_of_key(device.as_str());
            let page = self
                .0
                .0
                .call_shard(shard, request(vec![shard.id]), Patience::Short);
            vec![Box::pin(page).await?]
        } else {
            self.0.0.scatter(request).await?
        };
        Ok(merge(pages, limit))
    }

    /// Events of a device in the order of their arrival, after a number. Only an empty answer says that there are no more.
    pub async fn arrivals(
        &self,
        device: &DeviceId,
        after: u64,
        limit: usize,
    ) -> Result<Vec<Event>, Refused> {
        let request = EventOperation::Arrivals(device.clone(), after, asked(limit));
        self.events(self.shard_of(device), request).await
    }

    /// Events of a shard in the order of their last changes, after a revision. Only an empty answer says that there are no more.
    pub async fn changes(
        &self,
        shard: ShardId,
        after: u64,
        limit: usize,
    ) -> Result<Vec<Event>, Refused> {
        let request = EventOperation::Changes(after, asked(limit));
        self.events(shard, request).await
    }

    /// How many events each of these devices has at a time or later.
    pub async fn counts(
        &self,
        devices: Vec<DeviceId>,
        since: Timestamp,
    ) -> Result<BTreeMap<DeviceId, u64>, Refused> {
        let mut all = BTreeMap::new();
        for some in devices.chunks(COUNTED_MAX) {
            let request = |shards| CountEvents {
                shards,
                devices: some.to_vec(),
                since,
            };
            for counts in self.0.0.scatter(request).await? {
                all.extend(counts);
            }
        }
        Ok(all)
    }

    /// Deletes the events that a filter wants, or only counts them. Their files become garbage in the same commits.
    pub async fn delete(&self, filter: Filter, is_dry_run: bool) -> Result<Deleted, Refused> {
        self.delete_where(filter, |_| true, is_dry_run).await
    }

    /// Face-recognition boxes upload the clip of event `E` as an event `DEVICE_E` that names no person.
    async fn separate_clip(&self, event: &Event) -> Result<Option<Event>, Refused> {
        let Ok(id) = EventId::parse(&format!("{}_{}", event.device, event.known.id.as_str()))
        else {
            return Ok(None);
        };
        let clip = self.get(&event.device, &id).await?;
        Ok(clip.filter(|clip| clip.known.person.is_none()))
    }

    /// As [`Self::delete`], of those for which `is_wanted` holds, too.
    pub async fn delete_where(
        &self,
        filter: Filter,
        is_wanted: impl Fn(&Event) -> bool + Send + Sync,
        is_dry_run: bool,
    ) -> Result<Deleted, Refused> {
        let (mut deleted, mut before) = (Deleted::default(), None);
        loop {
            let page = self.list(filter.clone(), before, DELETED_MAX).await?;
            let mut numbers: BTreeMap<ShardId, Vec<u64>> = BTreeMap::new();
            let mut events: Vec<_> = page.events.into_iter().filter(&is_wanted).collect();
            if filter.person.is_some() || filter.id.is_some() {
                let clips: Vec<_> = events
                    .iter()
                    .map(|event| self.separate_clip(event))
                    .collect();
                let clips = try_join_all(clips).await?;
                events.extend(clips.into_iter().flatten());
            }
            for event in events {
                let attachments = event.known.attachments.values();
                deleted.events += 1;
                deleted.files += attachments.len() as u64;
                deleted.bytes += attachments.map(|one| one.size).sum::<u64>();
                let shard = self.shard_of(&event.device);
                numbers.entry(shard).or_default().push(event.number);
            }
            if !is_dry_run {
                let delete =
                    |(shard, numbers)| self.ask::<()>(shard, EventOperation::Delete(numbers));
                try_join_all(numbers.into_iter().map(delete).collect::<Vec<_>>()).await?;
            }
            before = page.next;
            if before.is_none() {
                return Ok(deleted);
            }
        }
    }

    /// Those of some files that an event of a shard holds.
    pub async fn held(&self, shard: ShardId, files: Vec<FileId>) -> Result<Vec<FileId>, Refused> {
        self.ask(shard, EventOperation::Held(files)).await
    }

    /// Some of the files at a place that are to be deleted, by the shard that says so. Shards without an owner say it later.
    pub async fn garbage(&self, place: Place) -> Result<BTreeMap<ShardId, Vec<FileId>>, Refused> {
        let request = |shards| ListGarbage { shards, place };
        let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for files in self.0.0.gather(request).await?.0 {
            for (shard, file) in files {
                all.entry(shard).or_default().push(file);
            }
        }
        Ok(all)
    }

    /// Tells a shard that files which it named as garbage are gone.
    pub async fn collected(&self, shard: ShardId, files: Vec<MediaFile>) -> Result<(), Refused> {
        self.ask(shard, EventOperation::Collected(files)).await
    }

    async fn events(&self, shard: ShardId, request: EventOperation) -> Result<Vec<Event>, Refused> {
        Ok(self.ask::<EventPage>(shard, request).await?.events)
    }

    async fn ask<T: Variant<EventResponse>>(
        &self,
        shard: ShardId,
        operation: EventOperation,
    ) -> Result<T, Refused> {
        extract(self.0.0.call(EventCall { shard, operation }).await?)
    }
}

fn asked(limit: usize) -> u32 {
    u32::try_from(limit).unwrap_or(u32::MAX)
}

/// Pages of several owners as one. What is older than the end of the shortest look is on the next page.
fn merge(pages: Vec<EventPage>, limit: usize) -> EventPage {
    let cursors: Vec<_> = pages.iter().filter_map(|page| page.next).collect();
    let mut events: Vec<_> = pages.into_iter().flat_map(|page| page.events).collect();
    let next = trim_page(&mut events, cursors, limit, Position::of, |a, b| b.cmp(a));
    EventPage { events, next }
}
