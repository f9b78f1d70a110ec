//! A simulated connection, with one queue and one task per service.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch},
    time::{Instant, sleep_until, timeout},
};
use umbel_core::ids::NodeId;
use umbel_storage::PeerError;

use super::{NodeInstance, Shared, net::Route};
use crate::link::{
    BoxFuture, Service,
    dispatch::{FirstPoll, Outcome, Reply},
    limits::service_index,
};

/// Receives the response. A dropped sender means an unknown outcome.
type ResponseReceiver = oneshot::Receiver<Result<Bytes, PeerError>>;

/// An in-flight message.
struct Item {
    sent: Instant,
    body: Bytes,
    /// The timeout and response channel of a request.
    asked: Option<(Duration, oneshot::Sender<Result<Bytes, PeerError>>)>,
}

/// The queue of one service.
struct ServiceQueue {
    items: mpsc::Sender<Item>,
    bytes: Arc<AtomicUsize>,
}

/// A one-way connection between two node incarnations.
pub(super) struct MemoryConnection {
    to: NodeId,
    bytes_max: usize,
    tracks: Vec<ServiceQueue>,
    broken: watch::Sender<bool>,
}

impl MemoryConnection {
    pub(super) fn new(
        shared: &Arc<Shared>,
        from: &Arc<NodeInstance>,
        to: &Arc<NodeInstance>,
    ) -> Arc<Self> {
        let broken = watch::Sender::new(false);
        let tracks = Service::ALL.iter().map(|service| {
            let (items, waiting) = mpsc::channel(shared.limits.queue_messages_max);
            let bytes = Arc::new(AtomicUsize::new(0));
            let carrier = DeliveryTask {
                shared: Arc::downgrade(shared),
                from: from.node,
                to: Arc::clone(to),
                service: *service,
                bytes: Arc::clone(&bytes),
                places: Arc::new(Semaphore::new(shared.limits.requests_max)),
                broken: broken.subscribe(),
            };
            drop(tokio::spawn(carrier.run(waiting)));
            ServiceQueue { items, bytes }
        });
        Arc::new(Self {
            to: to.node,
            bytes_max: shared.limits.queue_bytes_max,
            tracks: tracks.collect(),
            broken,
        })
    }

    /// Breaks the connection and drops in-flight messages.
    pub(super) fn break_off(&self) {
        self.broken.send_replace(true);
    }

    pub(super) fn request(
        &self,
        service: Service,
        body: Bytes,
        within: Duration,
    ) -> Result<ResponseReceiver, PeerError> {
        let (sender, answer) = oneshot::channel();
        self.send(service, body, Some((within, sender)))?;
        Ok(answer)
    }

    pub(super) fn notice(&self, service: Service, body: Bytes) -> Result<(), PeerError> {
        self.send(service, body, None)
    }

    fn send(
        &self,
        service: Service,
        body: Bytes,
        asked: Option<(Duration, oneshot::Sender<Result<Bytes, PeerError>>)>,
    ) -> Result<(), PeerError> {
        let track = self.tracks.get(service_index(service));
        let track = track.ok_or(PeerError::NotConnected(self.to))?;
        let size = body.len();
        let waiting = track.bytes.fetch_add(size, Ordering::Relaxed);
        let item = Item {
            sent: Instant::now(),
            body,
            asked,
        };
        let sent = if waiting > 0 && waiting + size > self.bytes_max {
            Err(PeerError::Busy(self.to))
        } else {
            track.items.try_send(item).map_err(|error| match error {
                mpsc::error::TrySendError::Full(_) => PeerError::Busy(self.to),
                mpsc::error::TrySendError::Closed(_) => PeerError::NotConnected(self.to),
            })
        };
        if sent.is_err() {
            track.bytes.fetch_sub(size, Ordering::Relaxed);
        }
        sent
    }
}

/// Delivers the messages of one service in order.
struct DeliveryTask {
    shared: Weak<Shared>,
    from: NodeId,
    to: Arc<NodeInstance>,
    service: Service,
    bytes: Arc<AtomicUsize>,
    places: Arc<Semaphore>,
    broken: watch::Receiver<bool>,
}

impl DeliveryTask {
    async fn run(self, mut waiting: mpsc::Receiver<Item>) {
        let mut broken = self.broken.clone();
        tokio::select! {
            biased;
            _ = broken.wait_for(|broken| *broken) => {},
            () = async {
                while let Some(item) = waiting.recv().await {
                    self.carry(item).await;
                }
            } => {},
        }
    }

    async fn carry(&self, item: Item) {
        let size = item.body.len();
        travel(&self.shared, (self.from, self.to.node), item.sent).await;
        match item.asked {
            Some((within, sender)) => self.deliver_request(item.body, within, sender).await,
            None => drop(self.to.dispatch.notice(self.from, self.service, item.body)),
        }
        self.bytes.fetch_sub(size, Ordering::Relaxed);
    }

    async fn deliver_request(
        &self,
        body: Bytes,
        within: Duration,
        sender: oneshot::Sender<Result<Bytes, PeerError>>,
    ) {
        let Ok(place) = Arc::clone(&self.places).acquire_owned().await else {
            return;
        };
        let begun = self
            .to
            .dispatch
            .request(self.from, self.service, body, within)
            .await;
        let reply = self.reply(sender, place);
        match begun {
            FirstPoll::Ended(outcome) => reply.send(outcome),
            FirstPoll::Running(future) => {
                let overtime = self.shared.upgrade().map(|shared| shared.limits.overtime);
                let allowed = within + overtime.unwrap_or_default();
                let over = self.to.over.subscribe();
                drop(tokio::spawn(finish(future, allowed, over, reply)));
            },
        }
    }

    /// Sends the outcome to the caller and releases the permit on delivery.
    fn reply(
        &self,
        sender: oneshot::Sender<Result<Bytes, PeerError>>,
        place: OwnedSemaphorePermit,
    ) -> Reply<impl FnOnce(Outcome) + Send + 'static> {
        let shared = Weak::clone(&self.shared);
        let (node, way) = (self.to.node, (self.to.node, self.from));
        let mut broken = self.broken.clone();
        let sent = Instant::now;
        Reply::new(move |outcome| {
            let sent = sent();
            let travelling = async move {
                tokio::select! {
                    biased;
                    _ = broken.wait_for(|broken| *broken) => {},
                    () = travel(&shared, way, sent) => drop(sender.send(result(node, outcome))),
                }
                drop(place);
            };
            drop(tokio::spawn(travelling));
        })
    }
}

/// Runs a handler until it finishes, times out or its node stops.
async fn finish<F: FnOnce(Outcome)>(
    future: BoxFuture<'static, Result<Bytes, String>>,
    allowed: Duration,
    mut over: watch::Receiver<bool>,
    reply: Reply<F>,
) {
    let outcome = tokio::select! {
        biased;
        _ = over.wait_for(|over| *over) => Outcome::Unknown,
        ended = timeout(allowed, future) => ended.map_or(Outcome::Unknown, Outcome::from),
    };
    reply.send(outcome);
}

fn result(node: NodeId, outcome: Outcome) -> Result<Bytes, PeerError> {
    match outcome {
        Outcome::Done(body) => Ok(body),
        Outcome::Refused(why) => Err(PeerError::Refused { node, why }),
        Outcome::Busy => Err(PeerError::Busy(node)),
        Outcome::Unknown => Err(PeerError::Unknown(node)),
    }
}

/// Waits for the simulated latency, and for as long as the route is cut.
async fn travel(shared: &Weak<Shared>, way: Route, sent: Instant) {
    loop {
        let Some(strong) = shared.upgrade() else {
            return;
        };
        let mut ways = strong.ways.subscribe();
        let takes = strong.net.lock().latency(way);
        drop(strong);
        match takes {
            Some(takes) if sent + takes <= Instant::now() => return,
            Some(takes) => sleep_until(sent + takes).await,
            None => drop(ways.changed().await),
        }
    }
}
