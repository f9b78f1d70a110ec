//! Bounded feed of fleet events that readers can resume by sequence number.
//!
//! All readers share one ring buffer and hold only a cursor. Slow readers thus cost no memory and
//! cause no backpressure. A lagging reader learns how many events it missed.

use std::{
    collections::VecDeque,
    sync::{Arc, OnceLock},
};

use parking_lot::{Mutex, RwLock};
use serde::Serialize;
use tokio::sync::watch;
use umbel_core::{
    certificates::CertificateId,
    ids::{ClientId, EventId},
    time::Timestamp,
};

use crate::{
    AccessChanges,
    changes::LogMark,
    ports::{EventObserver, Observer},
};

/// A committed change to a device or client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FleetEvent {
    /// Sequence number. Increases by one per event, and keeps increasing across restarts.
    pub seq: u64,
    pub at: Timestamp,
    pub device: ClientId,
    #[serde(flatten)]
    pub kind: FleetEventKind,
    /// Set if the change log has the change.
    #[serde(skip)]
    #[serde(rename = "mark")]
    pub log_mark: Option<LogMark>,
}

/// The kind and details of an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum FleetEventKind {
    /// The device's presence changed.
    Presence {
        presence: &'static str,
        reason: &'static str,
        /// The session epoch. Consumers drop events of older epochs.
        epoch: u64,
        flapping: bool,
    },
    /// A shadow was written or deleted.
    Shadow {
        /// `None` for the classic shadow.
        #[serde(skip_serializing_if = "Option::is_none")]
        name: Option<String>,
        /// The version after the write.
        version: u64,
        deleted: bool,
    },
    /// The device's record or attributes were changed by an operator or application.
    Attributes {
        /// The version after the change.
        version: u64,
    },
    /// A certificate of the device expires soon.
    Expiring {
        certificate: CertificateId,
        ends_at: Timestamp,
    },
    /// An execution changed its status.
    Execution {
        /// The rollout name or the command ID.
        name: String,
        /// The name of its command, such as `reboot`. `None` for a rollout.
        command: Option<String>,
        is_rollout: bool,
        status: &'static str,
        reason: Option<String>,
    },
    /// The device reported an event. Its subject and content are omitted because they require other
    /// permissions.
    Event {
        /// Assigned by the device.
        id: EventId,
        /// Its kind.
        name: String,
    },
    /// The device was removed from the fleet.
    Deleted,
    /// The device's actor failed too often.
    Quarantined,
    /// An operator released the device from quarantine.
    Released,
}

/// An item delivered to a feed reader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The next event.
    Event(Arc<FleetEvent>),
    /// The requested events were evicted. The reader should reload the state.
    Lagged {
        /// Estimated number of missed events, at least one.
        missed: u64,
        /// The number of the event that is delivered next, once it happens.
        next: u64,
    },
    /// The fleet has stopped. No more events follow.
    Closed,
}

#[derive(Debug)]
struct Ring {
    events: VecDeque<Arc<FleetEvent>>,
    next_seq: u64,
    is_closed: bool,
}

/// The sending side of the feed. Cheap to share.
pub(crate) struct Feed {
    ring: Mutex<Ring>,
    capacity: usize,
    seq_sender: watch::Sender<u64>,
    pub(crate) access_changes: AccessChanges,
    pub(crate) observer: OnceLock<Arc<dyn Observer>>,
    pub(crate) event_observers: RwLock<Vec<Arc<dyn EventObserver>>>,
}

impl std::fmt::Debug for Feed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Feed").finish_non_exhaustive()
    }
}

impl Feed {
    /// Numbering starts at the wall clock in milliseconds times 1,000. That exceeds all numbers
    /// from before a restart, as long as the rate stays below a million events per second.
    pub(crate) fn new(capacity: usize, started_at: Timestamp) -> Self {
        let next_seq = started_at.millis().saturating_mul(1000);
        let ring = Ring {
            events: VecDeque::with_capacity(capacity.min(1024)),
            next_seq,
            is_closed: false,
        };

        Self {
            ring: Mutex::new(ring),
            capacity: capacity.max(1),
            seq_sender: watch::Sender::new(next_seq),
            access_changes: AccessChanges::default(),
            observer: OnceLock::new(),
            event_observers: RwLock::default(),
        }
    }

    pub(crate) fn publish(&self, at: Timestamp, device: ClientId, kind: FleetEventKind) {
        self.push(at, device, kind, None);
    }

    /// Publishes the events of one commit. Only the last one advances a reader's cursor.
    pub(crate) fn publish_all(
        &self,
        at: Timestamp,
        device: &ClientId,
        mut events: Vec<FleetEventKind>,
        log_mark: Option<LogMark>,
    ) {
        let Some(last_event) = events.pop() else {
            return;
        };
        let unfinished_mark = log_mark.map(|log_mark| LogMark {
            complete: log_mark.before.complete,
            ..log_mark
        });
        for kind in events {
            self.push(at, device.clone(), kind, unfinished_mark);
        }
        self.push(at, device.clone(), last_event, log_mark);
    }

    fn push(
        &self,
        at: Timestamp,
        device: ClientId,
        kind: FleetEventKind,
        log_mark: Option<LogMark>,
    ) {
        if let Some(observer) = self.observer.get() {
            observer.event(&device, &kind, at);
        }

        let next_seq = {
            let mut ring = self.ring.lock();
            let seq = ring.next_seq;
            ring.next_seq += 1;
            if ring.events.len() >= self.capacity {
                ring.events.pop_front();
            }
            ring.events.push_back(Arc::new(FleetEvent {
                seq,
                at,
                device,
                kind,
                log_mark,
            }));
            ring.next_seq
        };

        // Concurrent publishers may get here out of order. Readers check the ring anyway.
        self.seq_sender.send_if_modified(|latest| {
            let has_advanced = next_seq > *latest;
            *latest = (*latest).max(next_seq);
            has_advanced
        });
    }

    /// Closes the feed. Readers see that after the remaining events.
    pub(crate) fn close(&self) {
        self.ring.lock().is_closed = true;
        self.seq_sender.send_modify(|_| {});
    }

    fn delivery_at(&self, seq: u64) -> Option<Delivery> {
        let ring = self.ring.lock();
        let buffered_count = u64::try_from(ring.events.len()).unwrap_or(u64::MAX);
        let oldest_seq = ring.next_seq.saturating_sub(buffered_count);

        if seq < oldest_seq {
            return Some(Delivery::Lagged {
                missed: oldest_seq - seq,
                next: oldest_seq,
            });
        }
        if seq > ring.next_seq {
            // The reader's cursor comes from a clock that was ahead, so treat it as lagged.
            return Some(Delivery::Lagged {
                missed: buffered_count.max(1),
                next: oldest_seq,
            });
        }

        let index = usize::try_from(seq - oldest_seq).unwrap_or(usize::MAX);
        match ring.events.get(index) {
            Some(event) => Some(Delivery::Event(Arc::clone(event))),
            None => ring.is_closed.then_some(Delivery::Closed),
        }
    }
}

/// A reader's cursor into the feed.
#[derive(Debug)]
pub struct Events {
    feed: Arc<Feed>,
    seq_receiver: watch::Receiver<u64>,
    next_seq: u64,
}

impl Events {
    /// Subscribes to the events after `after`, the last one the reader has seen. With `None`,
    /// subscribes to new events only.
    pub(crate) fn new(feed: &Arc<Feed>, after: Option<u64>) -> Self {
        let seq_receiver = feed.seq_sender.subscribe();
        let next_seq = after.map_or_else(|| feed.ring.lock().next_seq, |seq| seq.saturating_add(1));
        Self {
            feed: Arc::clone(feed),
            seq_receiver,
            next_seq,
        }
    }

    /// The number of the event that comes next, if none is lost.
    pub fn position(&self) -> u64 {
        self.next_seq
    }

    /// Waits for the next event. Cancel safe.
    pub async fn next(&mut self) -> Delivery {
        loop {
            self.seq_receiver.borrow_and_update();
            match self.feed.delivery_at(self.next_seq) {
                Some(Delivery::Event(event)) => {
                    self.next_seq = event.seq + 1;
                    return Delivery::Event(event);
                },
                Some(Delivery::Lagged { missed, next }) => {
                    self.next_seq = next;
                    return Delivery::Lagged { missed, next };
                },
                Some(Delivery::Closed) => return Delivery::Closed,
                None => {},
            }
            if self.seq_receiver.changed().await.is_err() {
                return Delivery::Closed;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn feed(capacity: usize) -> Arc<Feed> {
        Arc::new(Feed::new(capacity, Timestamp::from_millis(1)))
    }

    fn publish_events(feed: &Feed, count: usize) {
        for _ in 0..count {
            let device = ClientId::parse("a").expect("id");
            feed.publish(Timestamp::from_millis(1), device, FleetEventKind::Deleted);
        }
    }

    async fn sequence(events: &mut Events, count: usize) -> Vec<u64> {
        let mut seen = Vec::new();
        for _ in 0..count {
            match events.next().await {
                Delivery::Event(event) => seen.push(event.seq),
                other @ (Delivery::Lagged { .. } | Delivery::Closed) => {
                    panic!("expected an event, got {other:?}")
                },
            }
        }
        seen
    }

    #[tokio::test]
    async fn a_reader_that_comes_back_continues_after_the_last_event_it_saw() {
        let feed = feed(8);
        publish_events(&feed, 5);
        let mut events = Events::new(&feed, Some(1001));
        assert_eq!(sequence(&mut events, 3).await, [1002, 1003, 1004]);
        publish_events(&feed, 1);
        assert_eq!(sequence(&mut events, 1).await, [1005]);
    }

    #[tokio::test]
    async fn a_reader_without_a_cursor_gets_only_new_events() {
        let feed = feed(8);
        publish_events(&feed, 5);
        let mut events = Events::new(&feed, None);
        publish_events(&feed, 1);
        assert_eq!(sequence(&mut events, 1).await, [1005]);
    }

    #[tokio::test]
    async fn a_slow_reader_gets_the_missed_count_and_continues() {
        let feed = feed(4);
        let mut events = Events::new(&feed, None);
        publish_events(&feed, 10);
        assert_eq!(
            events.next().await,
            Delivery::Lagged {
                missed: 6,
                next: 1006
            }
        );
        assert_eq!(sequence(&mut events, 4).await, [1006, 1007, 1008, 1009]);
    }

    #[tokio::test]
    async fn a_future_cursor_is_reported_as_lagged() {
        let feed = feed(4);
        publish_events(&feed, 2);
        let mut events = Events::new(&feed, Some(9_999_999));
        assert_eq!(
            events.next().await,
            Delivery::Lagged {
                missed: 2,
                next: 1000
            }
        );
        assert_eq!(sequence(&mut events, 2).await, [1000, 1001]);
    }

    #[tokio::test]
    async fn numbers_after_a_restart_are_larger() {
        let before = feed(4);
        publish_events(&before, 3);
        let after = Arc::new(Feed::new(4, Timestamp::from_millis(2)));
        let mut events = Events::new(&after, Some(1002));
        publish_events(&after, 1);
        assert!(matches!(events.next().await, Delivery::Lagged { .. }));
        assert_eq!(sequence(&mut events, 1).await, [2000]);
    }
}
