//! Multiplexes the Raft messages of all groups into shared frames per peer.
//!
//! Messages queued at the same time share a frame, without a timer. A heartbeat round is one or two
//! frames per peer, and frames grow with load.
//!
//! A request stays pending for a while after its timeout, because a late response still extends the
//! lease.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use openraft::LeaderId;
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{Notify, oneshot},
    task::JoinSet,
    time::Instant,
};
use umbel_core::{ids::NodeId, supervision::critical};
use umbel_storage::{PeerError, Reachability};

use crate::{
    clock::BootInstant,
    link::{Service, Transport},
    raft::{
        followers::Followers,
        lease::Lease,
        rpc::{self, Append, AppendResult, Envelope, RaftRequest, RaftResponse},
    },
    tick_rate::PollRate,
    verified_voters::VerifiedPeers,
    wire,
};

/// Maximum frame size, unless a single message is larger. Limits head-of-line blocking.
const FRAME_BYTES_MAX: usize = 1 << 20;
/// Maximum bytes queued for one peer. Each group has at most one large message in flight.
const LANE_BYTES_MAX: usize = 64 << 20;
/// Overhead per envelope.
const ENVELOPE_BYTES: usize = 32;
/// Time for which a late response is still accepted.
pub(super) const LATE_RESPONSE_WINDOW: Duration = Duration::from_secs(5);

/// A failed Raft RPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    /// There is no link to the node.
    #[error("the node is not connected")]
    NotConnected,
    /// The send queue for the node is full.
    #[error("the send queue for the node is full")]
    Busy,
    #[error("the node has no such group")]
    NoGroup,
    /// The response was unexpected, or the peer could not decode the request.
    #[error("the node sent an unexpected response")]
    UnexpectedResponse,
    #[error("the node did not answer in time")]
    Timeout,
}

/// The lease that an acknowledgment extends.
pub(crate) struct LeaseCredit {
    pub(crate) lease: Arc<Lease>,
    /// The leadership in which it was sent.
    pub(crate) leader: LeaderId<u64>,
}

/// The recipient of a response.
enum ResponseSink {
    /// A caller that awaits the response.
    Caller(oneshot::Sender<Result<RaftResponse, CallError>>),
    /// A direct heartbeat. The leader checks for the acknowledgment at its next heartbeat.
    Heartbeat(Arc<Followers>),
}

impl ResponseSink {
    fn deliver(
        self,
        from: NodeId,
        leader: Option<LeaderId<u64>>,
        response: Result<RaftResponse, CallError>,
    ) {
        match self {
            // The receiver is gone if the caller timed out.
            Self::Caller(response_tx) => drop(response_tx.send(response)),
            Self::Heartbeat(followers) => {
                let is_success = matches!(response, Ok(RaftResponse::Append(AppendResult::All)));
                if let Some(leader) = leader.filter(|_| is_success) {
                    followers.record_ack(from.0, leader);
                }
            },
        }
    }
}

struct PendingCall {
    peer: NodeId,
    sink: ResponseSink,
    credit: Option<LeaseCredit>,
    sent_at: BootInstant,
    started_at: Instant,
}

#[derive(Default)]
struct Lane {
    queue: Mutex<Outgoing>,
    arrived: Notify,
}

#[derive(Default)]
struct Outgoing {
    envelopes: std::collections::VecDeque<Envelope>,
    bytes: usize,
}

/// The lanes to all peers.
pub(crate) struct Mux {
    transport: Arc<dyn Transport>,
    lanes: Mutex<BTreeMap<NodeId, Arc<Lane>>>,
    pending_calls: Mutex<HashMap<u64, PendingCall>>,
    next_id: AtomicU64,
    tasks: Mutex<JoinSet<()>>,
    /// The groups' runtime. Lanes run here regardless of which task creates them.
    runtime: Handle,
    verified_peers: Arc<VerifiedPeers>,
    /// Nodes whose disks were full when a group last asked.
    full_peers: Mutex<BTreeSet<NodeId>>,
    /// This node's election timeout, on which its lease is based.
    election_max: Duration,
    poll_rate: Arc<PollRate>,
    /// Set once every node understands [heartbeat rounds](super::heartbeat_rounds).
    pub(crate) uses_heartbeat_rounds: AtomicBool,
    weak_self: Weak<Self>,
}

impl Mux {
    /// Lanes over a transport, for a node with this election timeout.
    pub(crate) fn new(transport: Arc<dyn Transport>, election_max: Duration) -> Arc<Self> {
        let verified_peers = Arc::new(VerifiedPeers::new(transport.peers()));
        let mux = Arc::new_cyclic(|weak_self| Self {
            transport,
            lanes: Mutex::default(),
            pending_calls: Mutex::default(),
            next_id: AtomicU64::new(1),
            tasks: Mutex::new(JoinSet::new()),
            runtime: Handle::current(),
            verified_peers,
            full_peers: Mutex::default(),
            election_max,
            poll_rate: Arc::new(PollRate::new()),
            uses_heartbeat_rounds: AtomicBool::new(false),
            weak_self: Weak::clone(weak_self),
        });

        let watcher = watch_links(Arc::clone(&mux.transport), Arc::downgrade(&mux));
        mux.tasks
            .lock()
            .spawn(critical("raft_peer_watcher", watcher));
        mux
    }

    pub(crate) fn transport(&self) -> &Arc<dyn Transport> {
        &self.transport
    }

    pub(crate) fn poll_rate(&self) -> &Arc<PollRate> {
        &self.poll_rate
    }

    /// The peers whose votes count.
    pub(crate) fn verified_peers(&self) -> &Arc<VerifiedPeers> {
        &self.verified_peers
    }

    /// Records whether a peer has free disk space.
    pub(crate) fn record_disk_space(&self, node: NodeId, has_space: bool) {
        let mut full_peers = self.full_peers.lock();
        if has_space {
            full_peers.remove(&node);
        } else {
            full_peers.insert(node);
        }
    }

    /// Returns `true` if any peer last reported a full disk.
    pub(crate) fn any_peer_full(&self) -> bool {
        !self.full_peers.lock().is_empty()
    }

    /// Returns `true` if the peer last reported a full disk.
    pub(crate) fn was_full(&self, node: NodeId) -> bool {
        self.full_peers.lock().contains(&node)
    }

    pub(crate) fn is_connected(&self, to: NodeId) -> bool {
        let peers = self.transport.peers();
        let peers = peers.borrow();
        peers
            .iter()
            .any(|peer| peer.node == to && peer.reachability == Reachability::Connected)
    }

    /// Sends an RPC and waits for the response.
    pub(crate) async fn call(
        &self,
        to: NodeId,
        group: u64,
        request: &RaftRequest,
        credit: Option<LeaseCredit>,
        timeout: Duration,
    ) -> Result<RaftResponse, CallError> {
        let (sender, receiver) = oneshot::channel();
        self.send(to, group, request, credit, ResponseSink::Caller(sender))?;
        match tokio::time::timeout(timeout, receiver).await {
            Ok(Ok(Ok(RaftResponse::NoGroup))) => Err(CallError::NoGroup),
            Ok(Ok(Ok(RaftResponse::NotUnderstood))) => Err(CallError::UnexpectedResponse),
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) | Err(_) => Err(CallError::Timeout),
        }
    }

    /// Sends a heartbeat without waiting. The acknowledgment updates the lease and `followers`.
    pub(crate) fn send_heartbeat(
        &self,
        to: NodeId,
        group: u64,
        heartbeat: Append,
        credit: LeaseCredit,
        followers: &Arc<Followers>,
    ) {
        let sink = ResponseSink::Heartbeat(Arc::clone(followers));
        if let Err(error) = self.send(
            to,
            group,
            &RaftRequest::Append(heartbeat),
            Some(credit),
            sink,
        ) {
            tracing::trace!(node = to.0, group, lost = %error, "a heartbeat is not sent");
        }
    }

    fn send(
        &self,
        to: NodeId,
        group: u64,
        request: &RaftRequest,
        credit: Option<LeaseCredit>,
        sink: ResponseSink,
    ) -> Result<(), CallError> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        // Take the time before queuing, so that the lease ends before the follower's timeout.
        let sent_at = BootInstant::now();
        let call = PendingCall {
            peer: to,
            sink,
            credit,
            sent_at,
            started_at: Instant::now(),
        };
        self.pending_calls.lock().insert(id, call);

        let pushed = self.push(
            to,
            Envelope {
                id,
                group,
                is_response: false,
                body: wire::encode(request),
            },
        );
        if let Err(error) = pushed {
            self.pending_calls.lock().remove(&id);
            return Err(error);
        }
        Ok(())
    }

    /// Sends a response.
    pub(crate) fn reply(&self, to: NodeId, id: u64, response: &RaftResponse) {
        let envelope = Envelope {
            id,
            group: 0,
            is_response: true,
            body: wire::encode(response),
        };
        if let Err(error) = self.push(to, envelope) {
            tracing::debug!(node = to.0, lost = %error, "cannot send a Raft response");
        }
    }

    fn push(&self, to: NodeId, envelope: Envelope) -> Result<(), CallError> {
        let lane = self.lane(to);
        let mut queue = lane.queue.lock();
        let envelope_bytes = envelope.body.len() + ENVELOPE_BYTES;
        if queue.bytes > 0 && queue.bytes + envelope_bytes > LANE_BYTES_MAX {
            return Err(CallError::Busy);
        }
        queue.bytes += envelope_bytes;
        queue.envelopes.push_back(envelope);
        drop(queue);
        lane.arrived.notify_one();
        Ok(())
    }

    fn lane(&self, to: NodeId) -> Arc<Lane> {
        let mut lanes = self.lanes.lock();
        if let Some(lane) = lanes.get(&to) {
            return Arc::clone(lane);
        }

        let lane = Arc::new(Lane::default());
        lanes.insert(to, Arc::clone(&lane));
        let send_loop = send_all(
            to,
            Arc::clone(&lane),
            Arc::clone(&self.transport),
            Weak::clone(&self.weak_self),
        );
        self.tasks
            .lock()
            .spawn_on(critical("raft_sender", send_loop), &self.runtime);
        lane
    }

    /// Completes the pending request `id`.
    pub(crate) fn handle_response(&self, from: NodeId, id: u64, body: &[u8]) {
        let mut pending = self.pending_calls.lock();
        if pending.get(&id).is_none_or(|call| call.peer != from) {
            return;
        }
        let Some(call) = pending.remove(&id) else {
            return;
        };
        drop(pending);

        let response =
            wire::decode::<RaftResponse>(body).map_err(|_unknown| CallError::UnexpectedResponse);
        let is_ack = matches!(
            response,
            Ok(RaftResponse::Append(
                AppendResult::All | AppendResult::UpTo(_) | AppendResult::Conflict
            ))
        );
        if let (true, Some(credit)) = (is_ack, &call.credit) {
            let sent_at = self.lease_start(from, call.sent_at);
            credit.lease.record_ack(credit.leader, from.0, sent_at);
        }

        let leader = call.credit.map(|credit| credit.leader);
        call.sink.deliver(from, leader, response);
    }

    /// Backdates the send time of an acknowledged request if the peer's election timeout is shorter.
    pub(super) fn lease_start(&self, peer: NodeId, sent_at: BootInstant) -> BootInstant {
        let peer_timeout = self.transport.election_timeout(peer);
        sent_at.minus(self.election_max.saturating_sub(peer_timeout))
    }

    fn fail_pending(&self, error: CallError, predicate: impl Fn(u64, &PendingCall) -> bool) {
        let mut pending = self.pending_calls.lock();
        let failed_ids: Vec<u64> = pending
            .iter()
            .filter(|(id, call)| predicate(**id, call))
            .map(|(id, _)| *id)
            .collect();
        for id in failed_ids {
            if let Some(call) = pending.remove(&id) {
                call.sink.deliver(call.peer, None, Err(error));
            }
        }
    }

    /// Drops expired requests.
    pub(crate) fn sweep(&self) {
        self.fail_pending(CallError::Timeout, |_, call| {
            call.started_at.elapsed() > LATE_RESPONSE_WINDOW
        });
    }
}

impl Lane {
    fn take(&self) -> Vec<Envelope> {
        let mut queue = self.queue.lock();
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        while let Some(next) = queue.envelopes.front() {
            let envelope_bytes = next.body.len() + ENVELOPE_BYTES;
            if !batch.is_empty() && batch_bytes + envelope_bytes > FRAME_BYTES_MAX {
                break;
            }
            batch_bytes += envelope_bytes;
            batch.extend(queue.envelopes.pop_front());
        }

        queue.bytes = queue.bytes.saturating_sub(batch_bytes);
        batch
    }
}

/// Send loop of one lane.
async fn send_all(to: NodeId, lane: Arc<Lane>, transport: Arc<dyn Transport>, mux: Weak<Mux>) {
    loop {
        lane.arrived.notified().await;
        // Yield so that other groups can join this frame.
        tokio::task::yield_now().await;

        loop {
            let envelopes = lane.take();
            if envelopes.is_empty() {
                break;
            }
            let frame = rpc::encode_frame(&envelopes);
            let Err(error) = transport.notify(to, Service::Raft, frame) else {
                continue;
            };

            let call_error = match error {
                PeerError::Busy(_) => CallError::Busy,
                PeerError::NotConnected(_) | PeerError::Refused { .. } | PeerError::Unknown(_) => {
                    CallError::NotConnected
                },
            };
            let Some(mux) = mux.upgrade() else { return };
            let request_ids: BTreeSet<u64> = envelopes
                .iter()
                .filter(|envelope| !envelope.is_response)
                .map(|envelope| envelope.id)
                .collect();
            mux.fail_pending(call_error, |id, _| request_ids.contains(&id));
        }
    }
}

/// Fails a peer's pending requests when its link breaks.
async fn watch_links(transport: Arc<dyn Transport>, mux: Weak<Mux>) {
    let mut peers = transport.peers();
    drop(transport);

    while peers.changed().await.is_ok() {
        let down_peers: Vec<NodeId> = peers
            .borrow_and_update()
            .iter()
            .filter(|peer| peer.reachability != Reachability::Connected)
            .map(|peer| peer.node)
            .collect();

        let Some(mux) = mux.upgrade() else { return };
        mux.poll_rate.start_fast_polling();
        if !down_peers.is_empty() {
            mux.fail_pending(CallError::NotConnected, |_, call| {
                down_peers.contains(&call.peer)
            });
        }
    }
}
