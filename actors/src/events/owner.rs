//! The owner's part of the events of devices. They lie in the shard of their device. No actor holds them: they change one batch
//! at a time in each shard.

mod expiry;
mod lists;
mod writer;

use std::sync::Arc;

use umbel_core::event::Event;

use self::writer::Writer;
use super::LocalFleet;
use crate::{
    event_rows::Batch,
    model::Refused,
    ports::EventObserver,
    remote::events::{Ask, EventPage, Request, Told},
    shard::Shard,
};

/// Most events in a page.
pub(crate) const EVENTS_MAX: usize = 1_000;

impl LocalFleet {
    /// Tells somebody, from now on, of each change to an event of a device that this node owns.
    pub fn observe_events(&self, observer: Arc<dyn EventObserver>) {
        self.common.feed.event_observers.write().push(observer);
    }
}

/// The shard whose owner has to answer; none for what several answer.
pub(super) fn subject(fleet: &LocalFleet, ask: &Ask) -> Option<Arc<Shard>> {
    match ask {
        Ask::Of(shard, _) => fleet.numbered(*shard),
        Ask::List { .. } | Ask::Counts(..) | Ask::Garbage(..) => None,
    }
}

/// Answers for the shards of this node.
pub(super) async fn serve(fleet: &LocalFleet, ask: Ask) -> Result<Box<Told>, Refused> {
    let told = match ask {
        Ask::Of(shard, request) => {
            let shard = fleet.numbered(shard).ok_or(Refused::NotOwner)?;
            Box::pin(of_shard(fleet, &shard, request)).await?
        },
        Ask::List {
            shards,
            filter,
            before,
            limit,
        } => {
            let read = move |all: &[Arc<Shard>]| lists::page(all, &filter, before, limit as usize);
            Told::Page(fleet.read_all(&shards, read).await?)
        },
        Ask::Counts(shards, devices, since) => {
            let read = move |all: &[Arc<Shard>]| lists::counts(all, devices, since);
            Told::Counts(fleet.read_all(&shards, read).await?)
        },
        Ask::Garbage(shards, place) => {
            let read = move |all: &[Arc<Shard>]| lists::garbage(all, place);
            Told::Garbage(fleet.read_all(&shards, read).await?)
        },
    };
    Ok(Box::new(told))
}

async fn of_shard(fleet: &LocalFleet, shard: &Shard, request: Request) -> Result<Told, Refused> {
    let writer = Writer::of(shard);
    Ok(match request {
        Request::Write(device, parts) => Told::Written(writer.await?.write(&device, parts).await?),
        Request::Delete(numbers) => {
            writer.await?.erase(numbers).await?;
            Told::Done
        },
        Request::Held(files) => Told::Held(writer.await?.held(files)?),
        Request::Collected(files) => {
            writer.await?.collected(files).await?;
            Told::Done
        },
        Request::Get(device, id) => {
            let get = move |rows: &Batch<'_>| {
                let event = rows.named(&device, &id)?;
                let is_purged = rows.is_purged(&device)?;
                Ok(event.into_iter().filter(|_| !is_purged).collect())
            };
            read(fleet, shard, get).await?
        },
        Request::Arrivals(device, after, limit) => {
            let list = move |rows: &Batch<'_>| lists::arrivals(rows, &device, after, limit);
            read(fleet, shard, list).await?
        },
        Request::Changes(after, limit) => {
            let list = move |rows: &Batch<'_>| lists::changes(rows, after, limit);
            read(fleet, shard, list).await?
        },
    })
}

async fn read(
    fleet: &LocalFleet,
    shard: &Shard,
    events: impl FnOnce(&Batch<'_>) -> Result<Vec<Event>, Refused> + Send + 'static,
) -> Result<Told, Refused> {
    let read = move |shards: &[Arc<Shard>]| {
        let shard = shards.first().ok_or(Refused::NotOwner)?;
        events(&Batch::new(shard.rows()))
    };
    let events = fleet.read_all(&[shard.id], read).await?;
    Ok(Told::Page(EventPage { events, next: None }))
}
