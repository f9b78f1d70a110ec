//! Owner side of device events. They are stored in their device's shard and have no actors. Each
//! shard commits one batch at a time.

use std::sync::Arc;

use umbel_core::{events::Event, overload::Load};

use super::{
    queries,
    rows::Batch,
    rpc::{EventOperation, EventPage, EventResponse},
    writer::Writer,
};
use crate::{fleet::LocalFleet, model::Refused, ports::EventObserver, shard::Shard};

/// Maximum events per page.
pub(super) const EVENTS_MAX: usize = 1_000;

impl LocalFleet {
    /// Adds an observer for changes to the events of locally owned devices.
    pub fn observe_events(&self, observer: Arc<dyn EventObserver>) {
        self.common.feed.event_observers.write().push(observer);
    }
}

pub(super) async fn handle_shard_request(
    fleet: &LocalFleet,
    shard: &Shard,
    operation: EventOperation,
) -> Result<EventResponse, Refused> {
    let writer = Writer::acquire(shard);
    Ok(match operation {
        EventOperation::Write(device, parts) => {
            if fleet.common.config.shedder.rejects(Load::Requests) {
                return Err(Refused::Overloaded);
            }
            EventResponse::Written(writer.await?.write(&device, parts).await?)
        },
        EventOperation::Delete(numbers) => {
            writer.await?.erase(numbers).await?;
            EventResponse::Done(())
        },
        EventOperation::Held(files) => EventResponse::Held(writer.await?.referenced_files(files)?),
        EventOperation::Collected(files) => {
            writer.await?.mark_collected(files).await?;
            EventResponse::Done(())
        },
        EventOperation::Get(device, id) => {
            let get = move |batch: &Batch<'_>| {
                let event = batch.event_by_id(&device, &id)?;
                let is_purged = batch.is_purged(&device)?;
                Ok(event.into_iter().filter(|_| !is_purged).collect())
            };
            read(fleet, shard, get).await?
        },
        EventOperation::Arrivals(device, after, limit) => {
            let list = move |batch: &Batch<'_>| queries::arrivals(batch, &device, after, limit);
            read(fleet, shard, list).await?
        },
        EventOperation::Changes(after, limit) => {
            let list = move |batch: &Batch<'_>| queries::changes(batch, after, limit);
            read(fleet, shard, list).await?
        },
    })
}

async fn read(
    fleet: &LocalFleet,
    shard: &Shard,
    load_events: impl FnOnce(&Batch<'_>) -> Result<Vec<Event>, Refused> + Send + 'static,
) -> Result<EventResponse, Refused> {
    let read = move |shards: &[Arc<Shard>]| {
        let shard = shards.first().ok_or(Refused::NotOwner)?;
        load_events(&Batch::new(shard.rows()))
    };
    let load_events = fleet.read_all(&[shard.id], read).await?;
    Ok(EventResponse::Page(EventPage {
        events: load_events,
        next: None,
    }))
}
