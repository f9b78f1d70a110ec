//! The history of client requests and responses, timed with this machine's clock.

use std::{
    collections::BTreeMap,
    sync::Mutex,
    time::{Duration, Instant},
};

use serde::Serialize;

/// A shadow request.
#[derive(Clone, Debug, Serialize)]
pub(crate) enum Action {
    /// Set the marker to this unique number; with an expected version if there is one.
    Update { marker: u64, expected: Option<u64> },
    /// Read the document.
    Read,
}

/// The response to a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Outcome {
    /// Accepted or read at this version. A read includes the marker that it found.
    Ok { version: u64, marker: Option<u64> },
    /// 409: the expected version was not the current one.
    Conflict,
    /// 404: there is no document.
    Missing,
    /// Rejected for another reason, such as overload or a full disk. Nothing changed.
    Refused { code: u64 },
    /// No response. The request was applied at most once.
    Unknown,
}

/// One operation.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Operation {
    pub(crate) action: Action,
    pub(crate) began: Duration,
    /// Time of the response or the timeout.
    pub(crate) ended: Duration,
    pub(crate) outcome: Outcome,
    /// The node that handled the request.
    pub(crate) node: usize,
}

/// Everything that happened, by device and client.
#[derive(Debug)]
pub(crate) struct History {
    start: Instant,
    events: Mutex<Events>,
}

/// The recorded events.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Events {
    /// Operations by device, in the order they ended.
    pub(crate) devices: BTreeMap<String, Vec<Operation>>,
    /// Session epochs by client, in the order they were seen.
    pub(crate) epochs: BTreeMap<String, Vec<u64>>,
    /// Numbers published to each queue and acknowledged.
    pub(crate) acknowledged: BTreeMap<String, Vec<u64>>,
    /// Numbers received from each queue, in order.
    pub(crate) received: BTreeMap<String, Vec<u64>>,
    /// All queue events with their time and node, for debugging violations.
    pub(crate) queues: Vec<QueueEvent>,
}

/// The acknowledgment or reception of a queued message.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct QueueEvent {
    pub(crate) at: Duration,
    pub(crate) queue: String,
    /// `acknowledged` or `received`.
    pub(crate) what: &'static str,
    pub(crate) number: u64,
    /// MQTT port of the node it happened at.
    pub(crate) port: u16,
}

impl History {
    pub(crate) fn new() -> Self {
        Self {
            start: Instant::now(),
            events: Mutex::new(Events::default()),
        }
    }

    /// Time since the run began.
    pub(crate) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    pub(crate) fn operation(&self, device: &str, operation: Operation) {
        self.edit(|events| {
            events
                .devices
                .entry(device.to_owned())
                .or_default()
                .push(operation);
        });
    }

    pub(crate) fn epoch(&self, client: &str, epoch: u64) {
        self.edit(|events| {
            events
                .epochs
                .entry(client.to_owned())
                .or_default()
                .push(epoch);
        });
    }

    /// Registers a queue.
    pub(crate) fn queue(&self, queue: &str) {
        self.edit(|events| {
            events.acknowledged.entry(queue.to_owned()).or_default();
        });
    }

    pub(crate) fn acknowledged(&self, queue: &str, number: u64, port: u16) {
        let event = self.queue_event(queue, "acknowledged", number, port);
        self.edit(|events| {
            events.queues.push(event);
            events
                .acknowledged
                .entry(queue.to_owned())
                .or_default()
                .push(number);
        });
    }

    pub(crate) fn received(&self, queue: &str, number: u64, port: u16) {
        let event = self.queue_event(queue, "received", number, port);
        self.edit(|events| {
            events.queues.push(event);
            events
                .received
                .entry(queue.to_owned())
                .or_default()
                .push(number);
        });
    }

    /// Returns the number of completed operations.
    pub(crate) fn operations(&self) -> usize {
        let events = self.events.lock().expect("the lock is not poisoned");
        events.devices.values().map(Vec::len).sum()
    }

    /// Whether the last number acknowledged to a queue has been received.
    pub(crate) fn is_drained(&self, queue: &str) -> bool {
        let events = self.events.lock().expect("the lock is not poisoned");
        let last = |of: &BTreeMap<String, Vec<u64>>| of.get(queue)?.iter().max().copied();
        last(&events.received) >= last(&events.acknowledged)
    }

    /// A copy of everything so far.
    pub(crate) fn events(&self) -> Events {
        self.events
            .lock()
            .expect("the lock is not poisoned")
            .clone()
    }

    fn queue_event(&self, queue: &str, what: &'static str, number: u64, port: u16) -> QueueEvent {
        QueueEvent {
            at: self.now(),
            queue: queue.to_owned(),
            what,
            number,
            port,
        }
    }

    fn edit(&self, change: impl FnOnce(&mut Events)) {
        change(&mut self.events.lock().expect("the lock is not poisoned"));
    }
}
