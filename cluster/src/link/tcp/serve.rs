//! Serves the requests on an inbound connection.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{sync::watch, time::timeout};
use tokio_rustls::server::TlsStream;
use umbel_core::ids::NodeId;

use super::{
    super::{
        Service,
        dispatch::{FirstPoll, Outcome, Reply},
        limits::service_index,
    },
    conn::{CloseReason, Conn, ConnectionIo, Keepalive},
    frame::Frame,
    handshake::Lane,
    outbox::Outbox,
    shared::{Phase, Shared},
    socket::Socket,
};

/// Idle timeout. The dialer pings at least three times within it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(150);

/// An inbound connection, one per node and lane. A new connection replaces the old one only after
/// the old reader has stopped.
pub(super) struct InboundConnection {
    pub(super) conn: Arc<Conn>,
    closed: watch::Sender<bool>,
}

/// Exclusive slot for a node and lane, released on drop.
pub(super) struct InboundSlot<'a> {
    shared: &'a Shared,
    key: (NodeId, Lane),
    inbound: Arc<InboundConnection>,
}

impl<'a> InboundSlot<'a> {
    /// Closes the slot's current connection and acquires the slot.
    pub(super) async fn acquire(shared: &'a Shared, from: NodeId, lane: Lane) -> InboundSlot<'a> {
        let meters = Arc::clone(&shared.meters);
        let outbox = Outbox::new(from, shared.limits, usize::MAX, meters);
        let inbound = Arc::new(InboundConnection {
            conn: Conn::new(outbox),
            closed: watch::Sender::new(false),
        });

        let key = (from, lane);
        loop {
            let previous = {
                let mut connections = shared.inbound.lock();
                let Some(previous) = connections.get(&key) else {
                    connections.insert(key, Arc::clone(&inbound));
                    break;
                };
                Arc::clone(previous)
            };
            previous.conn.close("a newer connection replaced this one");
            drop(
                previous
                    .closed
                    .subscribe()
                    .wait_for(|is_closed| *is_closed)
                    .await,
            );
        }

        InboundSlot {
            shared,
            key,
            inbound,
        }
    }

    /// Serves a connection until its end.
    pub(super) async fn serve(
        &self,
        stream: TlsStream<Socket>,
        shared: &Arc<Shared>,
    ) -> CloseReason {
        let conn = &self.inbound.conn;
        let peer = InboundPeer {
            shared: Arc::clone(shared),
            conn: Arc::clone(conn),
            from: self.key.0,
            in_flight: Arc::default(),
        };
        let io = ConnectionIo::new(&conn.outbox, &shared.meters, shared.limits.body_bytes_max);
        let mut phase = shared.phase();
        let keepalive = Keepalive::Listen {
            interval: IDLE_TIMEOUT,
        };

        tokio::select! {
            biased;
            end = conn.wait_for_close() => end,
            _ = phase.wait_for(|phase| *phase == Phase::Stopped) => CloseReason::Cut("stopping"),
            end = io.run(stream, keepalive, |frame| peer.handle_frame(frame)) => end,
        }
    }
}

impl Drop for InboundSlot<'_> {
    fn drop(&mut self) {
        self.inbound.conn.outbox.close();
        self.shared.inbound.lock().remove(&self.key);
        self.inbound.closed.send_replace(true);
    }
}

/// Dispatches the frames of one inbound connection.
struct InboundPeer {
    shared: Arc<Shared>,
    conn: Arc<Conn>,
    from: NodeId,
    in_flight: Arc<[InFlight; Service::ALL.len()]>,
}

/// In-flight requests of one service.
#[derive(Default)]
struct InFlight {
    requests: AtomicUsize,
    bytes: AtomicUsize,
}

impl InboundPeer {
    async fn handle_frame(&self, frame: Frame) -> Result<(), CloseReason> {
        match frame {
            Frame::Request {
                service,
                id,
                timeout,
                body,
            } => self.request(service, id, timeout, body).await,
            Frame::Notice { service, body } => {
                self.shared
                    .dispatch
                    .dispatch_notification(self.from, service, body);
            },
            Frame::Response { .. } | Frame::Ping(_) | Frame::Pong(_) | Frame::Goaway(_) => {
                return Err(CloseReason::Protocol(
                    "a response without a request".to_owned(),
                ));
            },
        }
        Ok(())
    }

    /// Never waits. Requests that exceed the window are rejected as busy.
    async fn request(&self, service: Service, id: u64, request_timeout: Duration, body: Bytes) {
        let limits = &self.shared.limits;
        let body_bytes = body.len();
        let Some(usage) = self.in_flight.get(service_index(service)) else {
            return;
        };
        let in_flight_requests = usage.requests.fetch_add(1, Ordering::Relaxed);
        let in_flight_bytes = usage.bytes.fetch_add(body_bytes, Ordering::Relaxed);

        let conn = Arc::clone(&self.conn);
        let in_flight = Arc::clone(&self.in_flight);
        let reply = Reply::new(move |outcome| {
            if let Some(usage) = in_flight.get(service_index(service)) {
                usage.requests.fetch_sub(1, Ordering::Relaxed);
                usage.bytes.fetch_sub(body_bytes, Ordering::Relaxed);
            }
            conn.outbox.respond(service, id, outcome);
        });

        if in_flight_requests >= limits.requests_max
            || (in_flight_bytes > 0 && in_flight_bytes > limits.request_bytes_max)
        {
            self.shared.meters.busy(service);
            reply.send(Outcome::Busy);
            return;
        }

        match self
            .shared
            .dispatch
            .request(self.from, service, body, request_timeout)
            .await
        {
            FirstPoll::Ended(outcome) => reply.send(outcome),
            FirstPoll::Running(future) => {
                let time_limit = request_timeout.saturating_add(limits.grace_period);
                drop(tokio::spawn(async move {
                    let result = timeout(time_limit, future).await;
                    reply.send(result.map_or(Outcome::Unknown, Outcome::from));
                }));
            },
        }
    }
}
