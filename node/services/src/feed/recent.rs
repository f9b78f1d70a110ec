//! Keeps the buffered events across a clean restart, for readers whose ID is only a number.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use futures_util::stream;
use serde::{Deserialize, Serialize};
use tokio::fs;
use umbel_actors::Delivery;

use super::{Event, EventStream, FeedItem, FeedService, ForwardedEvent};

/// Relative to the data directory. Without this file, a reader gets a lag notice.
const FILE: &str = "state/recent-events.json";

/// The last events of the previous process, without a gap.
pub(super) struct PreviousRun {
    path: PathBuf,
    events: Arc<[Event]>,
}

#[derive(Serialize, Deserialize)]
struct SavedEvent {
    sequence: u64,
    event: ForwardedEvent,
}

impl PreviousRun {
    /// Returns `None` unless the event that follows `sequence` was saved.
    pub(super) fn after(&self, sequence: u64) -> Option<EventStream> {
        let next_sequence = sequence.checked_add(1)?;
        let events = Arc::clone(&self.events);
        let start = events
            .binary_search_by_key(&next_sequence, |event| event.sequence)
            .ok()?;
        let items = (start..events.len())
            .filter_map(move |index| events.get(index).cloned().map(FeedItem::Event));
        Some(Box::pin(stream::iter(items)))
    }
}

impl FeedService {
    /// Call before the API listens.
    pub async fn load_recent(&self, data_dir: &Path) {
        let path = data_dir.join(FILE);
        let events = read(&path).await.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, "cannot read {FILE}: event streams will report a gap");
            }
            Vec::new()
        });
        self.previous_run.get_or_init(|| PreviousRun {
            path,
            events: events.into(),
        });
    }

    /// Call after the API has stopped.
    pub async fn save_recent(&self) {
        let Some(previous) = self.previous_run.get() else {
            return;
        };
        let events = self.buffered_events().await;
        if let Err(error) = write(&previous.path, events).await {
            tracing::warn!(%error, "cannot write {FILE}: event streams will report a gap");
        }
    }

    async fn buffered_events(&self) -> Vec<Event> {
        if self.cluster.0.transport.is_some() {
            return self.relay.events_since_gap();
        }

        let end = self.position();
        let mut feed = self.router.events(Some(0));
        let mut events = Vec::new();
        while feed.position() < end {
            match feed.next().await {
                Delivery::Event(event) => events.push(Event::from(&*event)),
                Delivery::Lagged { .. } => events.clear(),
                Delivery::Closed => break,
            }
        }
        events
    }
}

async fn read(path: &Path) -> io::Result<Vec<Event>> {
    let bytes = fs::read(path).await?;
    let saved: Vec<SavedEvent> = serde_json::from_slice(&bytes)?;
    let events = saved
        .into_iter()
        .map_while(|saved| saved.event.into_event(saved.sequence));
    Ok(events.collect())
}

async fn write(path: &Path, events: Vec<Event>) -> io::Result<()> {
    let mut saved = Vec::with_capacity(events.len());
    for mut event in events {
        // A lag notice always follows these events, so nothing reads their marks.
        event.mark = None;
        saved.push(SavedEvent {
            sequence: event.sequence,
            event: ForwardedEvent::from(&event),
        });
    }
    let bytes = serde_json::to_vec(&saved)?;
    fs::write(path, bytes).await
}
