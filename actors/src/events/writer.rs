//! The one who changes the events of a shard: decide, commit, then tell.

use metrics::counter;
use umbel_core::{
    cluster::Release,
    device::Kind,
    events::{self, Event, FileId, MediaFile, Outcome, Part, Usage},
    ids::{self, DeviceId},
    time::Timestamp,
};
use umbel_storage::table::Table;

use super::{
    rows::{self, ARRIVAL, Batch, LAST, OF_DEVICE, OF_SHARD, PURGE, key, number_in},
    rpc::Written,
};
use crate::{
    feed::FleetEventKind,
    metrics::{DEVICE_EVENTS, quota_exceeded},
    model::Refused,
    shard::{Shard, writer::WriteGuard},
};

/// Events or files that go in one turn, so that devices get theirs in between.
pub(super) const REMOVALS_MAX: usize = 500;

/// A turn at the events of a shard.
pub(super) struct Writer<'a> {
    shard: &'a Shard,
    guard: WriteGuard<'a>,
    pub(super) batch: Batch<'a>,
    /// Events before and after what is not committed yet.
    merged: Vec<(Option<Event>, Event)>,
}

impl<'a> Writer<'a> {
    pub(super) async fn of(shard: &'a Shard) -> Result<Self, Refused> {
        Ok(Self {
            shard,
            guard: shard.events.lock(shard).await?,
            batch: Batch::new(shard.rows()),
            merged: Vec::new(),
        })
    }

    pub(super) async fn commit(&mut self) -> Result<(), Refused> {
        self.guard.commit(self.batch.take()).await?;
        let common = &self.shard.common;
        let observers = common.feed.event_observers.read();
        for (before, after) in self.merged.drain(..) {
            if let Some(name) = after.newly_named(before.as_ref()) {
                let (id, name) = (after.known.id.clone(), name.to_owned());
                let (device, kind) = (after.device.clone(), FleetEventKind::Event { id, name });
                common.feed.tell(common.clock.shared(), device.into(), kind);
            }
            for observer in observers.iter() {
                observer.merged(before.as_ref(), &after);
            }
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
        parts: Vec<Part>,
    ) -> Result<Option<Written>, Refused> {
        let record = self.batch.rows.device(&device.clone().into())?;
        let record = record.filter(|record| record.kind == Kind::Device);
        let Some(made_at) = record.map(|record| record.created_at) else {
            return self.guard.ensure_term().map(|()| None);
        };
        // A new device does not inherit the events of one that had its name.
        if self.batch.is_purged(device)? && self.purge(device).await? {
            return Err(Refused::Overloaded);
        }
        let files = parts.iter().flat_map(Part::files);
        let files = files.map(|file| file.id).collect();
        let mut outcomes = Vec::with_capacity(parts.len());
        for part in parts {
            outcomes.push(self.merge(device, made_at, part)?);
            self.commit_if_full().await?;
        }
        self.commit().await?;
        for outcome in &outcomes {
            counter!(DEVICE_EVENTS, "outcome" => label(*outcome)).increment(1);
        }
        let held = self.held(files)?;
        Ok(Some(Written { outcomes, held }))
    }

    fn merge(
        &mut self,
        device: &DeviceId,
        made_at: Timestamp,
        part: Part,
    ) -> Result<Outcome, Refused> {
        let (common, batch) = (&self.shard.common, &mut self.batch);
        let before = batch.named(device, &part.id)?;
        let now = common.clock.shared();
        if before.is_none() {
            // A late clip or a repetition would bring back who was deleted. The ids of a new device are its own.
            let mut deleted_at = batch.deleted_at(device, &part.id, now)?;
            if let Some(event) = event_of_clip(device, &part) {
                deleted_at = deleted_at.max(batch.deleted_at(device, &event, now)?);
            }
            if deleted_at.is_some_and(|at| at >= made_at) {
                return Ok(Outcome::Unchanged);
            }
            let of_device = batch.count(key(OF_DEVICE, device, &[]))?;
            let of_shard = batch.count(vec![OF_SHARD])?;
            if let Err(full) = common.config.events.admit(of_device, of_shard) {
                return Ok(Outcome::Rejected(full));
            }
        }
        let number = events::next_number(batch.count(vec![LAST])?, now);
        let after = match events::merge(before.as_ref(), part, device, (number, now)) {
            Ok(Some(after)) => after,
            Ok(None) => return Ok(Outcome::Unchanged),
            Err(why) => return Ok(Outcome::Rejected(why)),
        };
        if common.oldest_release() >= Release::V0_3 {
            let usage = batch.usage(device)?.unwrap_or_else(|| Usage::since(number));
            if let Err(full) = usage.admit(before.as_ref(), &after, common.config.events) {
                full.quota().into_iter().for_each(quota_exceeded);
                return Ok(Outcome::Rejected(full));
            }
            batch.put_usage(device, usage)?;
        }
        batch.replace(before.as_ref(), Some(&after))?;
        let outcome = before
            .as_ref()
            .map_or(Outcome::Created, |_| Outcome::Merged);
        self.merged.push((before, after));
        Ok(outcome)
    }

    /// Deletes events because somebody asks for it.
    pub(super) async fn erase(&mut self, numbers: Vec<u64>) -> Result<(), Refused> {
        let now = self.shard.common.clock.shared();
        for number in &numbers {
            if let Some(event) = self.batch.event(*number)?
                && event.known.person.is_some()
            {
                self.batch.note_deleted(&event, now)?;
            }
        }
        self.delete(numbers).await
    }

    pub(super) async fn delete(&mut self, numbers: Vec<u64>) -> Result<(), Refused> {
        for number in numbers {
            let event = self.batch.event(number)?;
            self.batch.replace(event.as_ref(), None)?;
            self.commit_if_full().await?;
        }
        self.commit().await
    }

    /// Deletes some events of a device that was deleted; whether there may be more.
    pub(super) async fn purge(&mut self, device: &DeviceId) -> Result<bool, Refused> {
        let (rows, all) = (self.batch.rows, key(ARRIVAL, device, &[]));
        let some = rows.scan(Table::Event, &all, None, REMOVALS_MAX)?;
        let numbers = some.iter().map(|(key, _)| number_in(key));
        let numbers = numbers.collect::<Result<_, _>>()?;
        self.delete(numbers).await?;
        if some.len() == REMOVALS_MAX {
            return Ok(true);
        }
        self.batch.delete(Table::Event, key(PURGE, device, &[]));
        self.commit().await.map(|()| false)
    }

    pub(super) fn held(&self, files: Vec<FileId>) -> Result<Vec<FileId>, Refused> {
        let mut held = Vec::new();
        for file in files {
            if self.batch.has(Table::Media, rows::held(file))? {
                held.push(file);
            }
        }
        self.guard.ensure_term().map(|()| held)
    }

    pub(super) async fn collected(mut self, files: Vec<MediaFile>) -> Result<(), Refused> {
        for file in files {
            self.batch.delete(Table::Media, rows::garbage(file));
        }
        self.commit().await
    }
}

/// Face-recognition boxes upload the clip of event `E` as an event `DEVICE_E` that names no person.
fn event_of_clip(device: &DeviceId, part: &Part) -> Option<ids::EventId> {
    let id = part.id.as_str().strip_prefix(device.as_str())?;
    let id = ids::EventId::parse(id.strip_prefix('_')?).ok();
    id.filter(|_| part.person.is_none())
}

const fn label(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Created => "created",
        Outcome::Merged => "merged",
        Outcome::Unchanged => "unchanged",
        Outcome::Rejected(why) if why.is_full() => "full",
        Outcome::Rejected(_) => "invalid",
    }
}
