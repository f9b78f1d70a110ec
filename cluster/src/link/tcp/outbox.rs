//! Send queues and pending requests of one connection.
//!
//! Each service has its own queue, bounded by count and bytes, and its own in-flight window, which
//! the peer sets. A request leaves the queue only when the window has space, so a busy handler
//! applies backpressure only to its own callers.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::Instant,
};
use umbel_core::ids::NodeId;
use umbel_storage::PeerError;

use super::{
    super::{Limits, Service, dispatch::Outcome, limits::service_index, metrics::Meters},
    frame::Frame,
};

pub(super) type RpcResult = Result<Bytes, PeerError>;

/// Maximum queued control frames. Further ones are dropped.
const CONTROL_FRAMES_MAX: usize = 16;

pub(super) struct Outbox {
    peer: NodeId,
    limits: Limits,
    in_flight_max: usize,
    meters: Arc<Meters>,
    state: Mutex<State>,
    ready: Notify,
}

struct State {
    is_open: bool,
    /// Pings, pongs and `Goaway`, which are sent first.
    signals: VecDeque<Frame>,
    queues: [Queue; Service::ALL.len()],
    in_flight: HashMap<u64, InFlightRequest>,
    next_id: u64,
    /// Round-robin cursor over the normal-priority services.
    next_service: usize,
}

#[derive(Default)]
struct Queue {
    frames: VecDeque<QueuedFrame>,
    queued_bytes: usize,
    in_flight: usize,
    in_flight_bytes: usize,
}

/// A queued frame, with the response channel if it is a request.
struct QueuedFrame {
    frame: Frame,
    queued_at: Instant,
    bytes: usize,
    responder: Option<oneshot::Sender<RpcResult>>,
}

/// A sent request. It occupies the window until the response arrives, even after a timeout, because
/// its handler still runs.
struct InFlightRequest {
    service: Service,
    bytes: usize,
    responder: oneshot::Sender<RpcResult>,
}

/// Handle to a queued or in-flight request.
pub(super) struct Ticket {
    id: u64,
    response: oneshot::Receiver<RpcResult>,
}

impl Outbox {
    /// `in_flight_max` is the peer's limit of concurrent requests per service.
    pub(super) fn new(
        peer: NodeId,
        limits: Limits,
        in_flight_max: usize,
        meters: Arc<Meters>,
    ) -> Self {
        Self {
            peer,
            limits,
            in_flight_max,
            meters,
            state: Mutex::new(State {
                is_open: true,
                signals: VecDeque::new(),
                queues: Default::default(),
                in_flight: HashMap::new(),
                next_id: 1,
                next_service: 0,
            }),
            ready: Notify::new(),
        }
    }

    /// Queues a request.
    pub(super) fn request(
        &self,
        service: Service,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Ticket, PeerError> {
        let (responder, response) = oneshot::channel();
        let mut state = self.state.lock();
        let id = state.next_id;
        state.next_id += 1;

        let frame = Frame::Request {
            service,
            id,
            timeout,
            body,
        };
        self.queue(&mut state, service, frame, Some(responder))?;
        Ok(Ticket { id, response })
    }

    /// Queues a notice.
    pub(super) fn queue_notification(
        &self,
        service: Service,
        body: Bytes,
    ) -> Result<(), PeerError> {
        let frame = Frame::Notice { service, body };
        self.queue(&mut self.state.lock(), service, frame, None)
    }

    /// Queues a response. The request window bounds their number. If the queue is full, an unknown
    /// outcome is sent instead.
    pub(super) fn respond(&self, service: Service, id: u64, outcome: Outcome) {
        let mut state = self.state.lock();
        let frame = Frame::Response { id, outcome };
        if self.queue(&mut state, service, frame, None).is_ok() || !state.is_open {
            return;
        }

        let frame = Frame::Response {
            id,
            outcome: Outcome::Unknown,
        };
        let bytes = frame.estimated_bytes();
        state.push(
            service,
            QueuedFrame {
                queued_at: Instant::now(),
                frame,
                bytes,
                responder: None,
            },
        );
        drop(state);

        self.meters.queued.increment(1.0);
        self.ready.notify_one();
    }

    /// Queues a control frame. Returns `false` if the queue is full or closed.
    pub(super) fn signal(&self, frame: Frame) -> bool {
        let mut state = self.state.lock();
        if !state.is_open || state.signals.len() >= CONTROL_FRAMES_MAX {
            return false;
        }
        state.signals.push_back(frame);
        drop(state);
        self.ready.notify_one();
        true
    }

    fn queue(
        &self,
        state: &mut State,
        service: Service,
        frame: Frame,
        responder: Option<oneshot::Sender<RpcResult>>,
    ) -> Result<(), PeerError> {
        if !state.is_open {
            return Err(PeerError::NotConnected(self.peer));
        }

        let frame_bytes = frame.estimated_bytes();
        let (queued_frames, queued_bytes) = state
            .queues
            .get(service_index(service))
            .map_or((0, 0), |queue| (queue.frames.len(), queue.queued_bytes));
        let is_full = queued_frames >= self.limits.queue_messages_max
            || (queued_frames > 0 && queued_bytes + frame_bytes > self.limits.queue_bytes_max);
        if is_full {
            self.meters.busy(service);
            return Err(PeerError::Busy(self.peer));
        }

        state.push(
            service,
            QueuedFrame {
                queued_at: Instant::now(),
                frame,
                bytes: frame_bytes,
                responder,
            },
        );
        self.meters.queued.increment(1.0);
        self.ready.notify_one();
        Ok(())
    }

    /// Waits up to `timeout` for the response. A request that is still queued then is canceled.
    pub(super) async fn wait(&self, ticket: Ticket, timeout: Duration) -> RpcResult {
        let Ticket { id, mut response } = ticket;
        match tokio::time::timeout(timeout, &mut response).await {
            Ok(Ok(response)) => return response,
            Ok(Err(_)) => return Err(PeerError::Unknown(self.peer)),
            Err(_) => {},
        }

        // Close the channel before checking the table, so that the request can no longer be sent.
        response.close();
        if let Ok(response) = response.try_recv() {
            return response;
        }
        if self.state.lock().in_flight.contains_key(&id) {
            return Err(PeerError::Unknown(self.peer));
        }
        Err(PeerError::Busy(self.peer))
    }

    /// Completes a request. Returns `false` for an unknown ID.
    pub(super) fn complete(&self, id: u64, outcome: Outcome) -> bool {
        let mut state = self.state.lock();
        let Some(request) = state.in_flight.remove(&id) else {
            return false;
        };

        let mut has_waiting = false;
        if let Some(queue) = state.queues.get_mut(service_index(request.service)) {
            queue.in_flight = queue.in_flight.saturating_sub(1);
            queue.in_flight_bytes = queue.in_flight_bytes.saturating_sub(request.bytes);
            has_waiting = !queue.frames.is_empty();
        }
        drop(state);
        if has_waiting {
            self.ready.notify_one();
        }

        let node = self.peer;
        // The caller may have stopped waiting.
        drop(request.responder.send(match outcome {
            Outcome::Done(body) => Ok(body),
            Outcome::Refused(reason) => Err(PeerError::Refused { node, reason }),
            Outcome::Busy => Err(PeerError::Busy(node)),
            Outcome::Unknown => Err(PeerError::Unknown(node)),
        }));
        true
    }

    /// Waits until something may be there to write.
    pub(super) async fn ready(&self) {
        self.ready.notified().await;
    }

    /// Dequeues up to `bytes_max` by priority: control frames, Raft, Control, then the other
    /// services round-robin.
    pub(super) fn collect(&self, bytes_max: usize, frames: &mut Vec<Frame>) {
        let mut state = self.state.lock();
        let state = &mut *state;
        frames.extend(state.signals.drain(..));

        let mut collected_bytes = 0;
        let mut frame_count = 0;
        for service in [Service::Raft, Service::Control] {
            while collected_bytes < bytes_max
                && let Some(frame) = self.next_frame(state, service)
            {
                collected_bytes += frame.estimated_bytes();
                frame_count += 1;
                frames.push(frame);
            }
        }

        let mut empty_queues = 0;
        while collected_bytes < bytes_max && empty_queues < NORMAL_PRIORITY.len() {
            let service = NORMAL_PRIORITY.get(state.next_service % NORMAL_PRIORITY.len());
            state.next_service = (state.next_service + 1) % NORMAL_PRIORITY.len();
            match service.and_then(|service| self.next_frame(state, *service)) {
                Some(frame) => {
                    collected_bytes += frame.estimated_bytes();
                    frame_count += 1;
                    empty_queues = 0;
                    frames.push(frame);
                },
                None => empty_queues += 1,
            }
        }

        self.meters.queued.decrement(f64::from(frame_count));
    }

    /// The next frame of a service that may be sent now.
    fn next_frame(&self, state: &mut State, service: Service) -> Option<Frame> {
        let queue = state.queues.get_mut(service_index(service))?;
        loop {
            let queued_frame = queue.frames.front()?;
            let is_abandoned = queued_frame
                .responder
                .as_ref()
                .is_some_and(oneshot::Sender::is_closed);
            let is_request = queued_frame.responder.is_some() && !is_abandoned;
            let in_flight_bytes = queue.in_flight_bytes + queued_frame.bytes;
            let is_full = queue.in_flight >= self.in_flight_max
                || (queue.in_flight > 0 && in_flight_bytes > self.limits.request_bytes_max);
            if is_request && is_full {
                return None;
            }

            let mut queued_frame = queue.frames.pop_front()?;
            queue.queued_bytes = queue.queued_bytes.saturating_sub(queued_frame.bytes);
            if is_abandoned {
                self.meters.queued.decrement(1.0);
                continue;
            }

            if let (Some(responder), Frame::Request { id, timeout, .. }) =
                (queued_frame.responder, &mut queued_frame.frame)
            {
                // The peer skips a request that has too little time left.
                *timeout = timeout.saturating_sub(queued_frame.queued_at.elapsed());
                queue.in_flight += 1;
                queue.in_flight_bytes += queued_frame.bytes;
                state.in_flight.insert(
                    *id,
                    InFlightRequest {
                        service,
                        bytes: queued_frame.bytes,
                        responder,
                    },
                );
            }
            return Some(queued_frame.frame);
        }
    }

    /// Fails queued requests as not sent, and in-flight requests as unknown.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.is_open = false;
        state.signals.clear();
        let in_flight = std::mem::take(&mut state.in_flight);
        let queues = std::mem::take(&mut state.queues);
        drop(state);

        let mut dropped_count = 0;
        for queued in queues.into_iter().flat_map(|queue| queue.frames) {
            dropped_count += 1;
            if let Some(responder) = queued.responder {
                drop(responder.send(Err(PeerError::NotConnected(self.peer))));
            }
        }
        self.meters.queued.decrement(f64::from(dropped_count));

        for in_flight in in_flight.into_values() {
            drop(in_flight.responder.send(Err(PeerError::Unknown(self.peer))));
        }
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        self.close();
    }
}

/// Services without precedence.
const NORMAL_PRIORITY: [Service; 4] = [
    Service::Fleet,
    Service::Broker,
    Service::Bulk,
    Service::Operator,
];

impl State {
    fn push(&mut self, service: Service, queued: QueuedFrame) {
        if let Some(queue) = self.queues.get_mut(service_index(service)) {
            queue.queued_bytes += queued.bytes;
            queue.frames.push_back(queued);
        }
    }
}
