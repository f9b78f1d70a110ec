//! Reports on their way to the owners of their devices: a queue for each shard, and one task that sends batches.
//!
//! A shard has one batch under way at most, which is sent again until an owner has taken it. So the reports of a device keep
//! their order, and a shard that has no owner holds up no other. Nobody waits for any of this, and what waits dies with the
//! process.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use metrics::gauge;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    task::JoinSet,
    time::{Instant, sleep},
};
use umbel_core::{
    ids::{NodeId, ShardId},
    streams::Report,
};

use super::{
    registry::Dropped,
    rpc::{Batch, ForwardReports, Forwarded, StreamRequest},
};
use crate::{
    metrics::STREAM_QUEUE_BYTES,
    router::Inner,
    rpc::{FleetRequest, WireRequest as _, route::Way},
};

/// What may wait in all queues together: 33,000 reports a second for five seconds without any owner. Beyond half of it a shard
/// gets no more than its share.
const BYTES_MAX: usize = 128 << 20;
/// Of one batch. With [`LINGER`] one shard takes some 100,000 reports a second.
const BATCH_BYTES: usize = 2 << 20;
/// A message to another node is sent when it has so many. It is far below what the link takes, so that requests pass between.
const MESSAGE_BYTES: usize = 1 << 20;
/// Between two rounds, so that batches fill. The first report after a pause does not wait.
const LINGER: Duration = Duration::from_millis(20);
/// Before a batch is sent again.
const PAUSE: Duration = Duration::from_millis(100);

/// The queues of a gateway.
pub(crate) struct Queues {
    lanes: Box<[Mutex<Lane>]>,
    /// Of all that is not taken yet.
    bytes: AtomicUsize,
    has_work: Notify,
}

#[derive(Default)]
struct Lane {
    waiting: VecDeque<Forwarded>,
    /// A batch that was not taken, or not surely.
    again: Option<Batch>,
    /// Of the batch that is under way, or is to be sent again.
    batch_bytes: usize,
    /// Of that batch and of what waits.
    bytes: usize,
    is_under_way: bool,
}

impl Lane {
    fn has_work(&self) -> bool {
        !self.is_under_way && self.bytes > 0
    }
}

impl Queues {
    pub(crate) fn new(shards: usize) -> Self {
        Self {
            lanes: (0..shards).map(|_| Mutex::default()).collect(),
            bytes: AtomicUsize::new(0),
            has_work: Notify::new(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.load(Relaxed) == 0
    }

    fn lane(&self, shard: ShardId) -> &Mutex<Lane> {
        let lane = self.lanes.get(usize::from(shard.0));
        lane.expect("there is a lane for each shard")
    }

    /// The batch of a shard is back: to be sent again, or done with.
    fn settle(&self, shard: ShardId, again: Option<Batch>) {
        let mut lane = self.lane(shard).lock();
        if again.is_none() {
            let done = std::mem::take(&mut lane.batch_bytes);
            lane.bytes -= done;
            self.bytes.fetch_sub(done, Relaxed);
        }
        lane.again = again;
        lane.is_under_way = false;
        // Also when nothing waits: the gauge has to say so.
        if lane.has_work() || self.is_empty() {
            self.has_work.notify_one();
        }
    }
}

/// Sends what is queued, until it is told to stop.
pub(crate) async fn run(inner: Arc<Inner>, mut stopped: watch::Receiver<bool>) {
    let mut sendings = JoinSet::new();
    let forwarding = async {
        loop {
            gauge!(STREAM_QUEUE_BYTES).set(as_gauge(inner.reports.bytes.load(Relaxed)));
            inner.reports.has_work.notified().await;
            while sendings.try_join_next().is_some() {}
            for (owner, batches) in inner.round() {
                sendings.spawn(Arc::clone(&inner).send_batches(owner, batches));
            }
            sleep(LINGER).await;
        }
    };
    tokio::select! {
        () = forwarding => {},
        _ = stopped.changed() => {},
    }
}

fn as_gauge(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

impl Inner {
    /// Queues a report for the owner of its device, or counts it as dropped.
    pub(super) fn enqueue(&self, report: Report, is_for_history: bool) {
        let queues = &self.reports;
        let bytes = report.bytes();
        let mut lane = queues
            .lane(self.fleet.shard_of_key(report.device.as_str()).id)
            .lock();
        let has_room = queues.bytes.load(Relaxed) < BYTES_MAX / 2
            || lane.bytes < BYTES_MAX / 2 / queues.lanes.len();
        if !has_room {
            drop(lane);
            self.fleet
                .common
                .streams
                .dropped(&report, Dropped::QueueFull);
            return;
        }
        if lane.bytes == 0 {
            queues.has_work.notify_one();
        }
        lane.bytes += bytes;
        queues.bytes.fetch_add(bytes, Relaxed);
        lane.waiting.push_back(Forwarded {
            report,
            is_for_history,
        });
    }

    /// Gives this node's shards their batches, and tells the messages for other nodes.
    fn round(&self) -> Vec<(NodeId, Vec<Batch>)> {
        let mut full = Vec::new();
        let mut open = BTreeMap::<NodeId, (usize, Vec<Batch>)>::new();
        for shard in self.fleet.shards.iter() {
            let Some((batch, bytes)) = self.next_batch(shard.id) else {
                continue;
            };
            match self.way(shard) {
                Way::Here => self.reports.settle(shard.id, self.fleet.take(batch).err()),
                Way::Nowhere => self.reports.settle(shard.id, Some(batch)),
                Way::There(_) if !self.do_all_know_streams() => {
                    for one in &batch.reports {
                        self.fleet
                            .common
                            .streams
                            .dropped(&one.report, Dropped::OlderRelease);
                    }
                    self.reports.settle(shard.id, None);
                },
                Way::There(owner) => {
                    let (total, batches) = open.entry(owner.node).or_default();
                    *total += bytes;
                    batches.push(batch);
                    if *total >= MESSAGE_BYTES {
                        full.extend(open.remove_entry(&owner.node));
                    }
                },
            }
        }
        let all = full.into_iter().chain(open);
        all.map(|(owner, (_, batches))| (owner, batches)).collect()
    }

    /// What a shard is to get now, and its bytes. It is under way until it is [settled](Queues::settle).
    fn next_batch(&self, shard: ShardId) -> Option<(Batch, usize)> {
        let mut lane = self.reports.lane(shard).lock();
        if !lane.has_work() {
            return None;
        }
        lane.is_under_way = true;
        if let Some(again) = lane.again.take() {
            return Some((again, lane.batch_bytes));
        }
        let (mut count, mut bytes) = (0, 0);
        for one in &lane.waiting {
            if bytes >= BATCH_BYTES {
                break;
            }
            count += 1;
            bytes += one.report.bytes();
        }
        lane.batch_bytes = bytes;
        let reports = lane.waiting.drain(..count).collect();
        if lane.waiting.is_empty() {
            lane.waiting.shrink_to(2 * count);
        }
        let id = self.new_call().id;
        Some((Batch { id, shard, reports }, bytes))
    }

    async fn send_batches(self: Arc<Self>, owner: NodeId, batches: Vec<Batch>) {
        let began = Instant::now();
        // Unlike `call_node`, this keeps the request, so that a retry needs no copy of the batches.
        let request = ForwardReports { batches }.into_request();
        let response = self.peers.ask(owner, &request, self.timing.deadline).await;
        let refused = response
            .ok()
            .and_then(|response| response.into_reply::<ForwardReports>().ok());
        let FleetRequest::Streams(request) = request else {
            return;
        };
        let StreamRequest::Forward(ForwardReports { batches }) = *request else {
            return;
        };
        let is_again = |batch: &Batch| {
            refused
                .as_ref()
                .is_none_or(|shards| shards.contains(&batch.shard))
        };
        let (again, taken): (Vec<_>, Vec<_>) = batches.into_iter().partition(is_again);
        for batch in taken {
            self.reports.settle(batch.shard, None);
        }
        if !again.is_empty() {
            sleep(PAUSE.saturating_sub(began.elapsed())).await;
        }
        for batch in again {
            self.reports.settle(batch.shard, Some(batch));
        }
    }
}
