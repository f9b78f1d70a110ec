//! The writer of a shard's events: it decides, commits and then notifies.

use std::sync::Arc;

use futures_util::future::join_all;
use metrics::counter;
use tokio::time::timeout;
use umbel_core::{
    changes::AuthorKind,
    device::Kind,
    events::{self, Event, EventPart, FileId, MediaFile, Outcome, Replacement, Usage},
    ids::{self, DeviceId},
    streams::{SinkPort, SpoolFuture},
    time::Timestamp,
};
use umbel_storage::table::Table;

use super::{
    rows::{self, ARRIVAL, Batch, DEVICE_COUNT, LAST, PURGE, SHARD_COUNT, key, parse_number},
    rpc::Written,
    sinks,
};
use crate::{
    caller,
    device::publish::DELIVERY_TIMEOUT,
    erasure::marker::Marker,
    feed::FleetEventKind,
    metrics::{DEVICE_EVENTS, quota_exceeded},
    model::Refused,
    shard::{Shard, writer::WriteGuard},
};

/// Maximum deletions per lock acquisition, so that devices can write in between.
pub(super) const REMOVALS_MAX: usize = 500;

/// Exclusive write access to a shard's events.
pub(super) struct Writer<'a> {
    shard: &'a Shard,
    guard: WriteGuard<'a>,
    pub(super) batch: Batch<'a>,
    /// The old and new versions of uncommitted events.
    uncommitted_events: Vec<(Option<Event>, Event)>,
    /// The events that the sinks get after the next commit.
    events_for_sinks: Vec<Event>,
    spool_writes: Vec<SpoolFuture>,
    /// Events before this time get no timeline entry.
    erased_before: Option<Timestamp>,
}

impl<'a> Writer<'a> {
    pub(super) async fn acquire(shard: &'a Shard) -> Result<Self, Refused> {
        Ok(Self {
            shard,
            guard: shard.events.lock(shard).await?,
            batch: Batch::new(shard.rows()),
            uncommitted_events: Vec::new(),
            events_for_sinks: Vec::new(),
            spool_writes: Vec::new(),
            erased_before: None,
        })
    }

    pub(super) async fn commit(&mut self) -> Result<(), Refused> {
        self.guard.commit(self.batch.take()).await?;

        let common = &self.shard.common;
        let observers = common.feed.event_observers.read();
        for (before, after) in self.uncommitted_events.drain(..) {
            if let Some(name) = after.newly_set_kind(before.as_ref())
                && self
                    .erased_before
                    .is_none_or(|cutoff| after.time() >= cutoff)
            {
                let id = after.merged.id.clone();
                let name = name.to_owned();
                let device = after.device.clone();
                let kind = FleetEventKind::Event { id, name };
                common
                    .feed
                    .publish(common.clock.shared(), device.into(), kind);
            }
            for observer in observers.iter() {
                observer.merged(before.as_ref(), &after);
            }
        }

        for event in self.events_for_sinks.drain(..) {
            let offer = |port: &Arc<dyn SinkPort>| sinks::offer(port.as_ref(), &event);
            self.spool_writes.extend(common.sinks.get().and_then(offer));
        }
        Ok(())
    }

    pub(super) async fn commit_if_full(&mut self) -> Result<(), Refused> {
        if self.batch.is_full() {
            self.commit().await?;
        }
        Ok(())
    }

    /// `None` if there is no such device.
    pub(super) async fn write(
        mut self,
        device: &DeviceId,
        parts: Vec<EventPart>,
    ) -> Result<Option<Written>, Refused> {
        let record = self.batch.rows.device(&device.clone().into())?;
        let record = record.filter(|record| record.kind == Kind::Device);
        let Some(created_at) = record.map(|record| record.created_at) else {
            return self.guard.ensure_term().map(|()| None);
        };

        // A new device does not inherit the events of one that had its name.
        if self.batch.is_purged(device)? && self.purge(device).await? {
            return Err(Refused::Overloaded);
        }

        // A site's backlog must not refill an erased timeline.
        if caller::author().is_some_and(|author| author.kind == AuthorKind::Site) {
            self.erased_before = self.erasure_cutoff(device)?;
        }

        let files = parts.iter().flat_map(EventPart::files);
        let files = files.map(|file| file.id).collect();
        let mut outcomes = Vec::with_capacity(parts.len());
        for part in parts {
            outcomes.push(self.merge(device, created_at, part)?);
            self.commit_if_full().await?;
        }
        self.commit().await?;

        for outcome in &outcomes {
            counter!(DEVICE_EVENTS, "outcome" => label(*outcome)).increment(1);
        }
        let referenced = self.referenced_files(files)?;

        // After the response, no retry would make up for a record that a killed node loses.
        let spool_writes = std::mem::take(&mut self.spool_writes);
        drop(self);
        drop(timeout(DELIVERY_TIMEOUT, join_all(spool_writes)).await);
        Ok(Some(Written {
            outcomes,
            referenced,
        }))
    }

    /// This node's copy of the log can lag, and the marker can expire before the site syncs.
    fn erasure_cutoff(&self, device: &DeviceId) -> Result<Option<Timestamp>, Refused> {
        let marker = Marker::get(self.shard.rows(), device.as_str())?;
        let erasures = &self.shard.common.erasures;
        let logged = erasures
            .read()
            .latest(device.as_str())
            .map(|erasure| erasure.cutoff);
        Ok(logged.max(marker.map(|marker| marker.cutoff)))
    }

    fn merge(
        &mut self,
        device: &DeviceId,
        created_at: Timestamp,
        part: EventPart,
    ) -> Result<Outcome, Refused> {
        let common = &self.shard.common;
        let batch = &mut self.batch;
        let before = batch.event_by_id(device, &part.id)?;
        let now = common.clock.shared();

        if before.is_none() {
            // A late clip or a retry must not restore a deleted person's event. Tombstones from
            // before the device was created do not apply.
            let mut deleted_at = batch.deleted_at(device, &part.id, now)?;
            if let Some(event_id) = event_of_clip(device, &part) {
                deleted_at = deleted_at.max(batch.deleted_at(device, &event_id, now)?);
            }
            if deleted_at.is_some_and(|at| at >= created_at) {
                return Ok(Outcome::Unchanged);
            }

            let device_event_count = batch.count(key(DEVICE_COUNT, device, &[]))?;
            let shard_event_count = batch.count(vec![SHARD_COUNT])?;
            if let Err(error) = common
                .config
                .events
                .check_capacity(device_event_count, shard_event_count)
            {
                return Ok(Outcome::Rejected(error));
            }
        }

        let number = events::next_number(batch.count(vec![LAST])?, now);
        let has_kind = part.kind.is_some();
        let after = match events::merge(before.as_ref(), part, device, number, now) {
            Ok(Some(after)) => after,
            Ok(None) => {
                // The previous owner may have failed between the commit and the offer to its sinks.
                let may_be_missed =
                    |event: &Event| has_kind && !self.shard.has_published(event.received_at);
                self.events_for_sinks.extend(before.filter(may_be_missed));
                return Ok(Outcome::Unchanged);
            },
            Err(error) => return Ok(Outcome::Rejected(error)),
        };

        let usage = batch
            .usage(device)?
            .unwrap_or_else(|| Usage::from_revision(number));
        // Only the number of events and the size of the media store limit a trusted caller.
        if !caller::is_trusted()
            && let Err(error) = usage.check_quotas(before.as_ref(), &after, common.config.events)
        {
            error.quota().into_iter().for_each(quota_exceeded);
            return Ok(Outcome::Rejected(error));
        }
        batch.put_usage(device, usage)?;

        batch.replace(before.as_ref(), Some(&after))?;
        let outcome = before
            .as_ref()
            .map_or(Outcome::Created, |_| Outcome::Merged);
        if after.newly_set_kind(before.as_ref()).is_some() {
            self.events_for_sinks.push(after.clone());
        }
        self.uncommitted_events.push((before, after));
        Ok(outcome)
    }

    /// Returns the new files that an event references afterwards. A replacement that would exceed
    /// the device's quota is skipped.
    pub(super) async fn replace(
        mut self,
        replacements: Vec<Replacement>,
    ) -> Result<Vec<FileId>, Refused> {
        let limits = self.shard.common.config.events;
        let mut files = Vec::new();
        for replacement in replacements {
            files.extend(
                replacement
                    .attachments
                    .values()
                    .map(|attachment| attachment.file.id),
            );
            let Some(before) = self.batch.event(replacement.event_number)? else {
                continue;
            };

            let after = replacement.apply(before.clone());
            let usage = self.batch.usage(&before.device)?;
            let is_within_quota =
                |usage: Usage| usage.check_quotas(Some(&before), &after, limits).is_ok();
            if after != before && usage.is_none_or(is_within_quota) {
                self.batch.replace(Some(&before), Some(&after))?;
                self.commit_if_full().await?;
            }
        }

        self.commit().await?;
        files.dedup();
        self.referenced_files(files)
    }

    /// Deletes events on request, with tombstones for those about a person.
    pub(super) async fn erase(&mut self, event_numbers: Vec<u64>) -> Result<(), Refused> {
        let now = self.shard.common.clock.shared();
        for number in &event_numbers {
            if let Some(event) = self.batch.event(*number)?
                && event.merged.person.is_some()
            {
                self.batch.put_tombstone(&event, now)?;
            }
        }
        self.delete(event_numbers).await
    }

    pub(super) async fn delete(&mut self, event_numbers: Vec<u64>) -> Result<(), Refused> {
        for number in event_numbers {
            let event = self.batch.event(number)?;
            self.batch.replace(event.as_ref(), None)?;
            self.commit_if_full().await?;
        }
        self.commit().await
    }

    /// Deletes a batch of a deleted device's events. Returns `true` if more may remain.
    pub(super) async fn purge(&mut self, device: &DeviceId) -> Result<bool, Refused> {
        let rows = self.batch.rows;
        let prefix = key(ARRIVAL, device, &[]);
        let arrivals = rows.scan(Table::Event, &prefix, None, REMOVALS_MAX)?;
        let event_numbers = arrivals.iter().map(|(key, _)| parse_number(key));
        let event_numbers = event_numbers.collect::<Result<_, _>>()?;
        self.delete(event_numbers).await?;
        if arrivals.len() == REMOVALS_MAX {
            return Ok(true);
        }
        self.batch.delete(Table::Event, key(PURGE, device, &[]));
        self.commit().await.map(|()| false)
    }

    pub(super) fn referenced_files(&self, files: Vec<FileId>) -> Result<Vec<FileId>, Refused> {
        let mut referenced = Vec::new();
        for file in files {
            if self
                .batch
                .contains(Table::Media, rows::file_reference_key(file))?
            {
                referenced.push(file);
            }
        }
        self.guard.ensure_term().map(|()| referenced)
    }

    pub(super) async fn mark_collected(mut self, files: Vec<MediaFile>) -> Result<(), Refused> {
        for file in files {
            self.batch.delete(Table::Media, rows::garbage_key(file));
        }
        self.commit().await
    }
}

/// Face-recognition boxes upload the clip of event `E` as an event `DEVICE_E` that names no person.
fn event_of_clip(device: &DeviceId, part: &EventPart) -> Option<ids::EventId> {
    let id = part.id.as_str().strip_prefix(device.as_str())?;
    let id = ids::EventId::parse(id.strip_prefix('_')?).ok();
    id.filter(|_| part.person.is_none())
}

const fn label(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Created => "created",
        Outcome::Merged => "merged",
        Outcome::Unchanged => "unchanged",
        Outcome::Rejected(error) if error.is_full() => "full",
        Outcome::Rejected(_) => "invalid",
    }
}
