//! Forwards reports to shard owners, with one queue per shard and one task that sends batches.
//!
//! Each shard has at most one batch in flight, which is retried until an owner accepts it. This
//! keeps a device's reports in order, and a shard without an owner blocks no other shard.
//! Publishers do not wait for forwarding, and queued reports are lost when the process exits.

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
    registry::DropReason,
    rpc::{Batch, ForwardReports, Forwarded, StreamRequest},
};
use crate::{
    metrics::STREAM_QUEUE_BYTES,
    router::Inner,
    rpc::{FleetRequest, WireRequest as _, route::Route},
};

/// Total capacity of all queues: 33,000 reports per second for five seconds without any owner.
/// Above half of it, each shard is limited to its fair share.
const BYTES_MAX: usize = 128 << 20;
/// Batch size. With [`LINGER`], this allows about 100,000 reports per second per shard.
const BATCH_BYTES: usize = 2 << 20;
/// Size at which a message to another node is sent. Far below the link's limit, so that other
/// requests can interleave.
const MESSAGE_BYTES: usize = 1 << 20;
/// Delay between rounds, so that batches fill. The first report after an idle period does not wait.
const LINGER: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A gateway's report queues, one per shard.
pub(crate) struct ReportQueues {
    lanes: Box<[Mutex<ShardQueue>]>,
    /// Size of all reports that no owner has accepted yet.
    bytes: AtomicUsize,
    has_work: Notify,
}

#[derive(Default)]
struct ShardQueue {
    waiting: VecDeque<Forwarded>,
    /// The batch to retry: it was rejected or its outcome is unknown.
    again: Option<Batch>,
    /// Size of the batch that is in flight or awaits a retry.
    batch_bytes: usize,
    /// Size of that batch plus the queued reports.
    bytes: usize,
    is_under_way: bool,
}

impl ShardQueue {
    fn has_work(&self) -> bool {
        !self.is_under_way && self.bytes > 0
    }
}

impl ReportQueues {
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

    fn shard_queue(&self, shard: ShardId) -> &Mutex<ShardQueue> {
        let lane = self.lanes.get(usize::from(shard.0));
        lane.expect("each shard has a queue")
    }

    /// Completes a shard's in-flight batch. `again` holds the batch if it must be retried.
    fn complete_batch(&self, shard: ShardId, again: Option<Batch>) {
        let mut lane = self.shard_queue(shard).lock();
        if again.is_none() {
            let done = std::mem::take(&mut lane.batch_bytes);
            lane.bytes -= done;
            self.bytes.fetch_sub(done, Relaxed);
        }
        lane.again = again;
        lane.is_under_way = false;
        // Also wake the task when all queues are empty, so that it updates the gauge.
        if lane.has_work() || self.is_empty() {
            self.has_work.notify_one();
        }
    }
}

/// Sends queued reports until stopped.
pub(crate) async fn run(inner: Arc<Inner>, mut stopped: watch::Receiver<bool>) {
    let mut sendings = JoinSet::new();
    let forwarding = async {
        loop {
            gauge!(STREAM_QUEUE_BYTES).set(as_gauge(inner.reports.bytes.load(Relaxed)));
            inner.reports.has_work.notified().await;
            while sendings.try_join_next().is_some() {}
            for (owner, batches) in inner.dispatch_batches() {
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
            .shard_queue(self.fleet.shard_of_key(report.device.as_str()).id)
            .lock();
        let has_room = queues.bytes.load(Relaxed) < BYTES_MAX / 2
            || lane.bytes < BYTES_MAX / 2 / queues.lanes.len();
        if !has_room {
            drop(lane);
            self.fleet
                .common
                .streams
                .dropped(&report, DropReason::QueueFull);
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

    /// Delivers batches to local shards and returns the messages for other nodes.
    fn dispatch_batches(&self) -> Vec<(NodeId, Vec<Batch>)> {
        let mut full = Vec::new();
        let mut open = BTreeMap::<NodeId, (usize, Vec<Batch>)>::new();
        for shard in self.fleet.shards.iter() {
            let Some((batch, bytes)) = self.next_batch(shard.id) else {
                continue;
            };
            match self.find_route(shard) {
                Route::Local => self
                    .reports
                    .complete_batch(shard.id, self.fleet.ingest(batch).err()),
                Route::Unavailable => self.reports.complete_batch(shard.id, Some(batch)),
                Route::Remote(_) if !self.supports_streams() => {
                    for one in &batch.reports {
                        self.fleet
                            .common
                            .streams
                            .dropped(&one.report, DropReason::OlderRelease);
                    }
                    self.reports.complete_batch(shard.id, None);
                },
                Route::Remote(owner) => {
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

    /// Returns a shard's next batch and its size. The batch is in flight until
    /// `ReportQueues::complete_batch` is called.
    fn next_batch(&self, shard: ShardId) -> Option<(Batch, usize)> {
        let mut lane = self.reports.shard_queue(shard).lock();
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
        let response = self.peers.call(owner, &request, self.timing.deadline).await;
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
            self.reports.complete_batch(batch.shard, None);
        }
        if !again.is_empty() {
            sleep(RETRY_DELAY.saturating_sub(began.elapsed())).await;
        }
        for batch in again {
            self.reports.complete_batch(batch.shard, Some(batch));
        }
    }
}
