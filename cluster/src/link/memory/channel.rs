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
    sent_at: Instant,
    body: Bytes,
    /// The timeout and response channel of a request.
    request: Option<(Duration, oneshot::Sender<Result<Bytes, PeerError>>)>,
}

/// The queue of one service.
struct ServiceQueue {
    items: mpsc::Sender<Item>,
    queued_bytes: Arc<AtomicUsize>,
}

/// A one-way connection between two node incarnations.
pub(super) struct MemoryConnection {
    to: NodeId,
    bytes_max: usize,
    queues: Vec<ServiceQueue>,
    broken: watch::Sender<bool>,
}

impl MemoryConnection {
    pub(super) fn new(
        shared: &Arc<Shared>,
        from: &Arc<NodeInstance>,
        to: &Arc<NodeInstance>,
    ) -> Arc<Self> {
        let broken = watch::Sender::new(false);
        let queues = Service::ALL.iter().map(|service| {
            let (items, receiver) = mpsc::channel(shared.limits.queue_messages_max);
            let queued_bytes = Arc::new(AtomicUsize::new(0));
            let task = DeliveryTask {
                shared: Arc::downgrade(shared),
                from: from.node,
                to: Arc::clone(to),
                service: *service,
                queued_bytes: Arc::clone(&queued_bytes),
                permits: Arc::new(Semaphore::new(shared.limits.requests_max)),
                broken: broken.subscribe(),
            };
            drop(tokio::spawn(task.run(receiver)));
            ServiceQueue {
                items,
                queued_bytes,
            }
        });

        Arc::new(Self {
            to: to.node,
            bytes_max: shared.limits.queue_bytes_max,
            queues: queues.collect(),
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
        timeout: Duration,
    ) -> Result<ResponseReceiver, PeerError> {
        let (sender, receiver) = oneshot::channel();
        self.send(service, body, Some((timeout, sender)))?;
        Ok(receiver)
    }

    pub(super) fn send_notification(&self, service: Service, body: Bytes) -> Result<(), PeerError> {
        self.send(service, body, None)
    }

    fn send(
        &self,
        service: Service,
        body: Bytes,
        request: Option<(Duration, oneshot::Sender<Result<Bytes, PeerError>>)>,
    ) -> Result<(), PeerError> {
        let queue = self.queues.get(service_index(service));
        let queue = queue.ok_or(PeerError::NotConnected(self.to))?;

        let body_bytes = body.len();
        let queued_bytes = queue.queued_bytes.fetch_add(body_bytes, Ordering::Relaxed);
        let item = Item {
            sent_at: Instant::now(),
            body,
            request,
        };

        let result = if queued_bytes > 0 && queued_bytes + body_bytes > self.bytes_max {
            Err(PeerError::Busy(self.to))
        } else {
            queue.items.try_send(item).map_err(|error| match error {
                mpsc::error::TrySendError::Full(_) => PeerError::Busy(self.to),
                mpsc::error::TrySendError::Closed(_) => PeerError::NotConnected(self.to),
            })
        };
        if result.is_err() {
            queue.queued_bytes.fetch_sub(body_bytes, Ordering::Relaxed);
        }
        result
    }
}

/// Delivers the messages of one service in order.
struct DeliveryTask {
    shared: Weak<Shared>,
    from: NodeId,
    to: Arc<NodeInstance>,
    service: Service,
    queued_bytes: Arc<AtomicUsize>,
    permits: Arc<Semaphore>,
    broken: watch::Receiver<bool>,
}

impl DeliveryTask {
    async fn run(self, mut receiver: mpsc::Receiver<Item>) {
        let mut broken = self.broken.clone();
        tokio::select! {
            biased;
            _ = broken.wait_for(|broken| *broken) => {},
            () = async {
                while let Some(item) = receiver.recv().await {
                    self.deliver_item(item).await;
                }
            } => {},
        }
    }

    async fn deliver_item(&self, item: Item) {
        let body_bytes = item.body.len();
        simulate_latency(&self.shared, (self.from, self.to.node), item.sent_at).await;
        if let Some(shared) = self.shared.upgrade() {
            shared
                .delivered_bytes
                .fetch_add(body_bytes, Ordering::Relaxed);
        }
        match item.request {
            Some((timeout, sender)) => self.deliver_request(item.body, timeout, sender).await,
            None => drop(self.to.dispatch.dispatch_notification(
                self.from,
                self.service,
                item.body,
            )),
        }
        self.queued_bytes.fetch_sub(body_bytes, Ordering::Relaxed);
    }

    async fn deliver_request(
        &self,
        body: Bytes,
        timeout: Duration,
        sender: oneshot::Sender<Result<Bytes, PeerError>>,
    ) {
        let Ok(permit) = Arc::clone(&self.permits).acquire_owned().await else {
            return;
        };

        let first_poll = self
            .to
            .dispatch
            .request(self.from, self.service, body, timeout)
            .await;
        let reply = self.reply(sender, permit);
        match first_poll {
            FirstPoll::Ended(outcome) => reply.send(outcome),
            FirstPoll::Running(future) => {
                let grace_period = self
                    .shared
                    .upgrade()
                    .map(|shared| shared.limits.grace_period);
                let time_limit = timeout + grace_period.unwrap_or_default();
                let stopped = self.to.stopped.subscribe();
                drop(tokio::spawn(finish(future, time_limit, stopped, reply)));
            },
        }
    }

    /// Sends the outcome to the caller and releases the permit on delivery.
    fn reply(
        &self,
        sender: oneshot::Sender<Result<Bytes, PeerError>>,
        permit: OwnedSemaphorePermit,
    ) -> Reply<impl FnOnce(Outcome) + Send + 'static> {
        let shared = Weak::clone(&self.shared);
        let node = self.to.node;
        let route = (self.to.node, self.from);
        let mut broken = self.broken.clone();
        let sent_at = Instant::now;

        Reply::new(move |outcome| {
            let sent_at = sent_at();
            let delivery = async move {
                tokio::select! {
                    biased;
                    _ = broken.wait_for(|broken| *broken) => {},
                    () = simulate_latency(&shared, route, sent_at) => drop(sender.send(outcome_to_result(node, outcome))),
                }
                drop(permit);
            };
            drop(tokio::spawn(delivery));
        })
    }
}

/// Runs a handler until it finishes, times out or its node stops.
async fn finish<F: FnOnce(Outcome)>(
    future: BoxFuture<'static, Result<Bytes, String>>,
    time_limit: Duration,
    mut stopped: watch::Receiver<bool>,
    reply: Reply<F>,
) {
    let outcome = tokio::select! {
        biased;
        _ = stopped.wait_for(|stopped| *stopped) => Outcome::Unknown,
        ended = timeout(time_limit, future) => ended.map_or(Outcome::Unknown, Outcome::from),
    };
    reply.send(outcome);
}

fn outcome_to_result(node: NodeId, outcome: Outcome) -> Result<Bytes, PeerError> {
    match outcome {
        Outcome::Done(body) => Ok(body),
        Outcome::Refused(reason) => Err(PeerError::Refused { node, reason }),
        Outcome::Busy => Err(PeerError::Busy(node)),
        Outcome::Unknown => Err(PeerError::Unknown(node)),
    }
}

/// Waits for the simulated latency, and for as long as the route is cut.
async fn simulate_latency(shared: &Weak<Shared>, route: Route, sent_at: Instant) {
    loop {
        let Some(live_shared) = shared.upgrade() else {
            return;
        };
        let mut route_changes = live_shared.route_changes.subscribe();
        let latency = live_shared.net.lock().latency(route);
        drop(live_shared);

        match latency {
            Some(latency) if sent_at + latency <= Instant::now() => return,
            Some(latency) => sleep_until(sent_at + latency).await,
            None => drop(route_changes.changed().await),
        }
    }
}
