//! Combines a shard's connects during a storm. They reach the owner together, so they share a log
//! entry. Those for another node also share one RPC. Each keeps its own request ID, response and
//! retries.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::join_all};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};
use umbel_core::ids::{NodeId, ShardId};
use umbel_storage::PeerError;

use super::rpc::OpenSession;
use crate::{
    fleet::LocalFleet,
    model::Refused,
    ports::Peers,
    router::Inner,
    rpc::{FleetRequest, FleetResponse, Rpc, WireRequest as _, server},
};

/// A shard's connects in flight that are sent singly and without delay.
const SINGLE_CONNECTS_MAX: u16 = 2;
/// Time for which a batch accepts more connects.
const LINGER: Duration = Duration::from_millis(20);
/// The fewest local connects per [`LINGER`] that form a storm, also on a node with few shards. A
/// slower rate costs little, and a delay would only throttle clients that connect in sequence.
const STORM_CONNECTS_MIN: u16 = 32;

type Responder = oneshot::Sender<Result<FleetResponse, PeerError>>;
type Batch = Vec<(OpenSession, Responder)>;

/// The batches that still accept connects. The shard's connect window bounds their size.
#[derive(Default)]
pub(crate) struct ConnectBatches(Mutex<BTreeMap<(ShardId, NodeId), Batch>>);

/// Times the connects for this node's own shards, which need no RPC and only have to start together.
pub(crate) struct LocalConnects {
    started_at: Instant,
    shard_count: u16,
    counts: Mutex<PeriodCounts>,
}

/// The connects in two successive periods of [`LINGER`].
#[derive(Default)]
struct PeriodCounts {
    period: u128,
    current: u16,
    previous: u16,
}

impl LocalConnects {
    pub(crate) fn new(shard_count: u16) -> Self {
        Self {
            started_at: Instant::now(),
            shard_count: shard_count.max(1),
            counts: Mutex::default(),
        }
    }

    /// Counts a connect. Returns its shard's next turn if the previous period had enough connects for
    /// some of them to share a shard.
    fn record(&self, shard: ShardId, now: Instant) -> Option<Instant> {
        let period = (now - self.started_at).as_millis() / LINGER.as_millis();
        let mut counts = self.counts.lock();
        if period > counts.period {
            let is_next = period == counts.period + 1;
            *counts = PeriodCounts {
                period,
                current: 0,
                previous: if is_next { counts.current } else { 0 },
            };
        }
        counts.current = counts.current.saturating_add(1);
        if counts.previous < self.shard_count.max(STORM_CONNECTS_MIN) {
            return None;
        }

        // If all shards had their turn at once, their connects would reach each log too far apart.
        let first_turn =
            self.started_at + LINGER * u32::from(shard.0) / u32::from(self.shard_count);
        let turns = (now - first_turn).div_duration_f64(LINGER).ceil();
        Some(first_turn + LINGER.mul_f64(turns))
    }
}

/// Opens several sessions. The responses have the same order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenSessions(pub Vec<OpenSession>);

impl Rpc for OpenSessions {
    type Reply = Vec<FleetResponse>;

    async fn handle(self, fleet: &LocalFleet, from: NodeId) -> Result<Self::Reply, Refused> {
        let connects = self.0.into_iter().map(|connect| async move {
            let response = server::serve(fleet, from, Box::new(connect).into_request());
            // One blocked device must not make the other connects time out.
            let response = timeout(fleet.common.config.connect_timeout * 3 / 4, response).await;
            response.unwrap_or(FleetResponse::Refused(Refused::Unknown))
        });
        Ok(join_all(connects).await)
    }
}

impl Inner {
    pub(crate) fn has_connect_backlog(&self) -> bool {
        self.fleet.common.connect_window.has_waiters() || self.connect_limiter.is_congested()
    }

    /// A connect with little time left cannot wait for the slowest one of a batch. A request with a
    /// large will could exceed the frame size together with others.
    pub(crate) fn should_batch(
        &self,
        shard: ShardId,
        connect: &OpenSession,
        remaining_time: Duration,
    ) -> bool {
        const WILL_BYTES_MAX: usize = 512;
        self.connect_limiter.in_flight(shard) > SINGLE_CONNECTS_MAX
            && remaining_time > self.timing.request_timeout * 3 / 4
            && umbel_storage::codec::encode(0, &connect.connect.will)
                .is_ok_and(|will| will.len() <= WILL_BYTES_MAX)
    }

    /// Serves a connect for a shard of this node. In a storm, it waits for the shard's next turn.
    pub(crate) async fn send_local(&self, shard: ShardId, connect: &FleetRequest) -> FleetResponse {
        if let Some(turn) = self.local_connects.record(shard, Instant::now()) {
            sleep_until(turn).await;
        }

        let response = server::serve(&self.fleet, self.node_id, connect.clone());
        let response = self.await_local(response.map(Ok)).await;
        response.unwrap_or_else(FleetResponse::Refused)
    }

    pub(crate) async fn send_batched(
        &self,
        shard: ShardId,
        owner: NodeId,
        connect: &OpenSession,
        deadline: Instant,
    ) -> Result<FleetResponse, PeerError> {
        let (responder, response) = oneshot::channel();
        let is_first = {
            let mut batches = self.connect_batches.0.lock();
            let batch = batches.entry((shard, owner)).or_default();
            batch.push((connect.clone(), responder));
            batch.len() == 1
        };

        if is_first {
            // A task sends the batch, because any of its callers can be cancelled.
            let batches = Arc::clone(&self.connect_batches);
            let peers = Arc::clone(&self.peers);
            tokio::spawn(async move {
                sleep(LINGER).await;
                let batch = batches.0.lock().remove(&(shard, owner));
                send(peers.as_ref(), owner, batch.unwrap_or_default(), deadline).await;
            });
        }

        match timeout_at(deadline, response).await {
            Ok(Ok(response)) => response,
            Ok(Err(_)) | Err(_) => Err(PeerError::Unknown(owner)),
        }
    }
}

async fn send(peers: &dyn Peers, owner: NodeId, mut batch: Batch, deadline: Instant) {
    batch.retain(|(_, responder)| !responder.is_closed());
    let (connects, responders): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
    let request = FleetRequest::Connects(OpenSessions(connects));
    let remaining_time = deadline.saturating_duration_since(Instant::now());

    let responses = match peers.call(owner, &request, remaining_time).await {
        Ok(FleetResponse::Connects(responses)) => responses.into_iter().map(Ok).collect(),
        failure => vec![failure; responders.len()],
    };
    for (responder, response) in responders.into_iter().zip(responses) {
        drop(responder.send(response));
    }
}
