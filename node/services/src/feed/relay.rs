//! Merges the events of all nodes into one local feed.
//!
//! Events originate at a device's shard owner. While this node has a reader, it also reads its
//! peers' feeds and numbers all events in arrival order. A sequence number therefore resumes only on
//! the same node.
//!
//! A reader gets a lag notice if it switches nodes, if it returns after the relay was idle, or if a
//! peer's events were lost.

use std::{
    collections::VecDeque,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep},
};
use umbel_actors::changes::LogMark;
use umbel_core::{supervision::critical, time::Timestamp};

use super::{
    EventStream, FeedItem,
    model::{Change, Event},
};

/// Events buffered for readers that reconnect.
const RING_CAPACITY: usize = 4096;
/// Time for which peers are still read after the last reader has left, in case it reconnects.
const LINGER: Duration = Duration::from_mins(1);

/// The wire form of an event between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardedEvent {
    at_ms: u64,
    client: String,
    /// JSON, because the type of change is identified by its content.
    change: String,
}

/// The JSON of a forwarded event. Releases before 0.4 ignore the mark.
#[derive(Serialize, Deserialize)]
struct MarkedChange {
    #[serde(flatten)]
    change: Change,
    #[serde(skip_serializing_if = "Option::is_none")]
    mark: Option<LogMark>,
}

impl From<&Event> for ForwardedEvent {
    fn from(event: &Event) -> Self {
        let marked = MarkedChange {
            change: event.change.clone(),
            mark: event.mark,
        };
        Self {
            at_ms: event.at.0.millis(),
            client: event.client.clone(),
            change: serde_json::to_string(&marked).unwrap_or_default(),
        }
    }
}

impl ForwardedEvent {
    /// The event, unless it is of a kind that only a newer release knows.
    pub fn into_event(self, sequence: u64) -> Option<Event> {
        let MarkedChange { change, mark } = serde_json::from_str(&self.change).ok()?;
        Some(Event {
            sequence,
            at: Timestamp::from_millis(self.at_ms).into(),
            client: self.client,
            change,
            mark,
        })
    }
}

/// A numbered slot in the ring buffer.
enum Entry {
    Event(Box<Event>),
    /// Marks lost events.
    Gap,
}

struct Ring {
    entries: VecDeque<Entry>,
    next_sequence: u64,
    reader_count: usize,
    forward_task: Option<JoinHandle<()>>,
}

impl Ring {
    fn first(&self) -> u64 {
        self.next_sequence - self.entries.len() as u64
    }

    fn push(&mut self, entry: Entry) -> u64 {
        if self.entries.len() >= RING_CAPACITY {
            self.entries.pop_front();
        }
        self.entries.push_back(entry);
        self.next_sequence += 1;
        self.next_sequence
    }

    /// Clears the buffer and skips a number, so that older cursors get a lag notice.
    fn reset(&mut self) {
        self.entries.clear();
        self.next_sequence += 1;
    }
}

/// The merged event feed.
pub(super) struct Relay {
    ring: Mutex<Ring>,
    next_sequence: watch::Sender<u64>,
}

impl Relay {
    /// Starts the sequence at the wall clock, so that it increases across restarts.
    pub(super) fn new(now: Timestamp) -> Arc<Self> {
        let next_sequence = now.millis().saturating_mul(1000);
        Arc::new(Self {
            ring: Mutex::new(Ring {
                entries: VecDeque::new(),
                next_sequence,
                reader_count: 0,
                forward_task: None,
            }),
            next_sequence: watch::Sender::new(next_sequence),
        })
    }

    /// Subscribes after a sequence number, or to new events only. `sources` are read only while
    /// there are readers.
    pub(super) fn events(
        self: &Arc<Self>,
        after: Option<u64>,
        sources: impl FnOnce() -> Vec<EventStream>,
    ) -> EventStream {
        let mut ring = self.ring.lock();
        ring.reader_count += 1;
        if ring
            .forward_task
            .as_ref()
            .is_none_or(JoinHandle::is_finished)
        {
            ring.reset();
            let relay = Arc::downgrade(self);
            let sources = sources();
            ring.forward_task = Some(tokio::spawn(critical(
                "feed_relay",
                forward_sources(relay, sources),
            )));
        }
        let position = after.map_or(ring.next_sequence, |sequence| sequence.saturating_add(1));
        drop(ring);

        let reader = Reader {
            next_sequence: self.next_sequence.subscribe(),
            relay: Arc::clone(self),
            position,
        };
        Box::pin(stream::unfold(reader, async |mut reader| {
            reader.next().await.map(|item| (item, reader))
        }))
    }

    pub(super) fn position(&self) -> u64 {
        self.ring.lock().next_sequence
    }

    pub(super) fn events_since_gap(&self) -> Vec<Event> {
        let ring = self.ring.lock();
        let mut events = Vec::new();
        for entry in &ring.entries {
            match entry {
                Entry::Event(event) => events.push(event.as_ref().clone()),
                Entry::Gap => events.clear(),
            }
        }
        events
    }

    fn publish(&self, item: FeedItem) {
        let mut ring = self.ring.lock();
        let next_sequence = match item {
            FeedItem::Event(mut event) => {
                event.sequence = ring.next_sequence;
                ring.push(Entry::Event(Box::new(event)))
            },
            FeedItem::Lagged { .. } => ring.push(Entry::Gap),
        };
        drop(ring);
        self.next_sequence.send_replace(next_sequence);
    }

    fn is_idle(&self) -> bool {
        self.ring.lock().reader_count == 0
    }
}

async fn forward_sources(relay: Weak<Relay>, sources: Vec<EventStream>) {
    let mut merged = stream::select_all(sources);
    let mut idle_since: Option<Instant> = None;
    loop {
        let next = tokio::select! {
            next = merged.next() => Some(next),
            () = sleep(LINGER / 4) => None,
        };

        let Some(relay) = relay.upgrade() else { return };
        match next {
            Some(Some(item)) => relay.publish(item),
            Some(None) => return,
            None => {},
        }

        if !relay.is_idle() {
            idle_since = None;
        } else if idle_since.get_or_insert_with(Instant::now).elapsed() >= LINGER {
            return;
        }
    }
}

struct Reader {
    relay: Arc<Relay>,
    next_sequence: watch::Receiver<u64>,
    position: u64,
}

impl Reader {
    async fn next(&mut self) -> Option<FeedItem> {
        loop {
            self.next_sequence.borrow_and_update();
            if let Some(item) = self.try_next() {
                return Some(item);
            }
            self.next_sequence.changed().await.ok()?;
        }
    }

    fn try_next(&mut self) -> Option<FeedItem> {
        let ring = self.relay.ring.lock();
        let first_sequence = ring.first();
        if self.position < first_sequence || self.position > ring.next_sequence {
            // The cursor is too old, or comes from another node whose clock is ahead.
            let next_sequence = if self.position < first_sequence {
                first_sequence
            } else {
                ring.next_sequence
            };
            self.position = next_sequence;
            return Some(FeedItem::Lagged {
                next: next_sequence,
            });
        }

        let index = usize::try_from(self.position - first_sequence).unwrap_or(usize::MAX);
        let entry = ring.entries.get(index)?;
        self.position += 1;
        Some(match entry {
            Entry::Event(event) => FeedItem::Event(event.as_ref().clone()),
            Entry::Gap => FeedItem::Lagged {
                next: self.position,
            },
        })
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.relay.ring.lock().reader_count -= 1;
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;
    use umbel_actors::changes::Frontier;
    use umbel_core::{changes::LogId, ids::ShardId};

    use super::*;
    use crate::time::Moment;

    const NOW: Timestamp = Timestamp::from_millis(1_795_000_000_000);

    fn event(client: &str) -> Event {
        Event {
            sequence: 7,
            at: Moment(NOW),
            client: client.to_owned(),
            change: Change::Attributes { revision: 3 },
            mark: Some(LogMark {
                shard: ShardId(1),
                end: LogId(2).at(9),
                before: Frontier::default(),
                complete: 9,
            }),
        }
    }

    fn source() -> (mpsc::Sender<FeedItem>, EventStream) {
        let (sender, receiver) = mpsc::channel(8);
        let stream = stream::unfold(receiver, async |mut receiver: mpsc::Receiver<_>| {
            receiver.recv().await.map(|feed| (feed, receiver))
        });
        (sender, Box::pin(stream))
    }

    fn sequence_and_client(feed: Option<FeedItem>) -> (u64, String) {
        match feed.expect("the stream does not end") {
            FeedItem::Event(event) => (event.sequence, event.client),
            FeedItem::Lagged { next } => (next, "lagged".to_owned()),
        }
    }

    #[tokio::test]
    async fn events_of_all_nodes_get_local_sequence_numbers() {
        let relay = Relay::new(NOW);
        let ((local_tx, local_source), (remote_tx, remote_source)) = (source(), source());
        let mut events = relay.events(None, || vec![local_source, remote_source]);
        local_tx
            .try_send(FeedItem::Event(event("a")))
            .expect("heard");
        let (first_sequence, client) = sequence_and_client(events.next().await);
        assert_eq!(client, "a");
        remote_tx
            .try_send(FeedItem::Event(event("b")))
            .expect("heard");
        assert_eq!(
            sequence_and_client(events.next().await),
            (first_sequence + 1, "b".to_owned())
        );
        remote_tx
            .try_send(FeedItem::Lagged { next: 0 })
            .expect("heard");
        assert_eq!(sequence_and_client(events.next().await).1, "lagged");
        // A reconnecting reader resumes from its cursor.
        let mut resumed = relay.events(Some(first_sequence), Vec::new);
        assert_eq!(
            sequence_and_client(resumed.next().await),
            (first_sequence + 1, "b".to_owned())
        );
        // A reader with another node's cursor gets a lag notice.
        let mut foreign = relay.events(Some(5), Vec::new);
        assert_eq!(sequence_and_client(foreign.next().await).1, "lagged");
        let mut ahead = relay.events(Some(u64::MAX - 1), Vec::new);
        assert_eq!(sequence_and_client(ahead.next().await).1, "lagged");
    }

    #[tokio::test(start_paused = true)]
    async fn sources_are_dropped_without_readers() {
        let relay = Relay::new(NOW);
        let (first_tx, first_source) = source();
        let events = relay.events(None, || vec![first_source]);
        drop(events);
        sleep(LINGER / 2).await;
        assert!(
            first_tx.try_send(FeedItem::Event(event("a"))).is_ok(),
            "still read"
        );
        sleep(LINGER * 2).await;
        assert!(first_tx.is_closed());
        let (second_tx, second_source) = source();
        let mut resumed = relay.events(Some(NOW.millis() * 1000), || vec![second_source]);
        assert_eq!(sequence_and_client(resumed.next().await).1, "lagged");
        second_tx
            .try_send(FeedItem::Event(event("b")))
            .expect("heard");
        assert_eq!(sequence_and_client(resumed.next().await).1, "b");
    }

    #[test]
    fn forwarded_event_round_trips() {
        let before = event("a");
        let carried = ForwardedEvent::from(&before);
        assert_eq!(carried.into_event(7), Some(before));
        let newer = ForwardedEvent {
            at_ms: 1,
            client: "a".to_owned(),
            change: r#"{"kind":"unheard"}"#.to_owned(),
        };
        assert_eq!(newer.into_event(1), None);
    }
}
