//! Decodes sensor frames of F2 controllers. The metadata needed for decoding is stored in other
//! shards, so frames are queued. One task reads the metadata for all queued frames and decodes them
//! in arrival order.

use std::{
    collections::BTreeSet,
    future::ready,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use metrics::counter;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot, watch},
    time::{sleep, timeout},
};
use umbel_core::{
    controllers::{Frame, MissingKey, MissingMetadata, SensorTopic, Snapshot, decode},
    message::Message,
    streams::{DecodeError, F2_SENSORS, Report, SpoolFuture, SpoolRetry, join_spools},
};

use crate::{
    metrics::CONTROLLER_UNKNOWN,
    router::Inner,
    streams::{
        receipt::{Receipt, Writes},
        registry::{DropReason, RunningStream},
    },
};

/// Queue capacity: about 20,000 frames per second for five seconds without any owner.
const BYTES_MAX: usize = 32 << 20;
/// Frames whose metadata is read and kept in memory together.
const BATCH_MAX: usize = 4_096;
/// Delay between rounds, so that batches fill. The first frame after an idle period does not wait.
const LINGER: Duration = Duration::from_millis(10);
/// Delay before a failed metadata read is retried.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Maximum time a frame occupies the queue while a shard has no owner.
const AGE_MAX: Duration = Duration::from_mins(1);
/// Maximum time the publisher waits before its message is rejected. The frame is still decoded
/// afterwards.
const DECODE_TIMEOUT: Duration = Duration::from_secs(8);

/// The frames of a gateway that are not decoded yet.
#[derive(Default)]
pub(crate) struct FrameQueue {
    waiting: Mutex<Vec<QueuedFrame>>,
    /// Includes the frames that the task has dequeued.
    bytes: AtomicUsize,
    has_work: Notify,
}

struct QueuedFrame {
    topic: SensorTopic,
    message: Message,
    bytes: usize,
    /// Set if the publisher waits.
    decoded: Option<oneshot::Sender<SpoolFuture>>,
}

impl FrameQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.load(Relaxed) == 0
    }
}

/// Decodes queued frames until stopped.
pub(crate) async fn run(inner: Arc<Inner>, mut stopped: watch::Receiver<bool>) {
    for what in MissingMetadata::LABELS {
        counter!(CONTROLLER_UNKNOWN, "what" => what).increment(0);
    }
    let decoding = async {
        let mut held = Vec::new();
        loop {
            if held.is_empty() {
                inner.frames.has_work.notified().await;
            }
            held.append(&mut inner.frames.waiting.lock());
            held = inner.decode_all(held).await;
            sleep(if held.is_empty() { LINGER } else { RETRY_DELAY }).await;
        }
    };
    tokio::select! {
        () = decoding => {},
        _ = stopped.changed() => {},
    }
}

impl Inner {
    /// Queues a frame, or counts it as dropped. Returns its writes if the publisher waits.
    pub(crate) fn queue_frame(
        self: &Arc<Self>,
        running: &RunningStream,
        topic: SensorTopic,
        message: &Message,
        is_awaited: bool,
    ) -> Option<SpoolFuture> {
        let bytes = size_of::<QueuedFrame>() + message.topic.len() + message.payload.len();
        if !self.supports_streams() {
            running.meter.dropped(message, DropReason::OlderRelease);
            return None;
        }
        if self.frames.bytes.load(Relaxed) + bytes > BYTES_MAX {
            running.meter.dropped(message, DropReason::QueueFull);
            return is_awaited.then(|| Arc::clone(self).reject_frame(topic, message.clone()));
        }
        let (decoded, told) = oneshot::channel();
        let mut message = message.clone();
        // Copy the payload, which may keep its connection's whole buffer alive.
        message.payload = message.payload.to_vec().into();
        self.frames.bytes.fetch_add(bytes, Relaxed);
        self.frames.waiting.lock().push(QueuedFrame {
            topic,
            message,
            bytes,
            decoded: is_awaited.then_some(decoded),
        });
        self.frames.has_work.notify_one();
        is_awaited.then(|| wait_for_frame(told))
    }

    fn reject_frame(self: Arc<Self>, topic: SensorTopic, message: Message) -> SpoolFuture {
        Box::pin(ready(Err(SpoolRetry::new(move || {
            let running = self.fleet.common.streams.get(F2_SENSORS);
            let stored =
                running.and_then(|running| self.queue_frame(&running, topic, &message, true));
            stored.unwrap_or_else(lost_frame)
        }))))
    }

    fn wait_for_history(self: Arc<Self>, receipt: Receipt, reports: Vec<Report>) -> SpoolFuture {
        Box::pin(async move {
            if receipt.wait_with_timeout().await.is_ok() {
                return Ok(());
            }
            Err(SpoolRetry::new(move || {
                if let Some(mut writes) = Writes::for_retry(&receipt) {
                    self.enqueue_all(reports.clone(), true, &mut writes);
                }
                self.wait_for_history(receipt, reports)
            }))
        })
    }

    /// Returns the frames whose metadata was unavailable.
    async fn decode_all(self: &Arc<Self>, frames: Vec<QueuedFrame>) -> Vec<QueuedFrame> {
        let Some(running) = self.fleet.common.streams.get(F2_SENSORS) else {
            return frames;
        };
        let (mut frames, mut held) = (frames.into_iter(), Vec::new());
        // Do not retry failed keys in this round, so that no frame overtakes an earlier frame of
        // the same pin.
        let mut unread = BTreeSet::new();
        while frames.len() > 0 {
            let mut batch: Vec<_> = frames.by_ref().take(BATCH_MAX).collect();
            let mut snapshot = Snapshot::default();
            loop {
                let mut wanted = BTreeSet::new();
                batch = batch
                    .into_iter()
                    .filter_map(|one| {
                        match decode(&snapshot, &running.stream, one.topic, &one.message) {
                            Ok(frame) => {
                                self.finish_frame(&running, one, frame);
                                None
                            },
                            Err(MissingKey(key)) => {
                                wanted.insert(key);
                                Some(one)
                            },
                        }
                    })
                    .collect();
                let wanted = &wanted - &unread;
                if wanted.is_empty() {
                    break;
                }
                if let Err(error) = self.read_records(&wanted, &mut snapshot).await {
                    tracing::debug!(%error, "the metadata of controllers cannot be read");
                }
                unread.extend(
                    wanted
                        .into_iter()
                        .filter(|key| !snapshot.0.contains_key(key)),
                );
            }
            held.append(&mut batch);
        }
        let now = self.fleet.common.clock.shared();
        for one in held.extract_if(.., |one| now.since(one.message.received_at) > AGE_MAX) {
            running.meter.dropped(&one.message, DropReason::NoMetadata);
            self.frames.bytes.fetch_sub(one.bytes, Relaxed);
        }
        held
    }

    fn finish_frame(self: &Arc<Self>, running: &RunningStream, one: QueuedFrame, frame: Frame) {
        if let Some(DecodeError::Metadata { label, .. }) = &frame.decoded.error {
            counter!(CONTROLLER_UNKNOWN, "what" => *label).increment(1);
        }
        let (ids, mut writes) = (frame.ids.as_ref(), Writes::new(one.decoded.is_some()));
        let reports = writes.is_awaited.then(|| frame.decoded.reports.clone());
        self.dispatch_decoded(running, &one.message, frame.decoded, ids, &mut writes);
        self.frames.bytes.fetch_sub(one.bytes, Relaxed);

        if let Some((receipt, reports)) = writes.history.zip(reports) {
            writes
                .spooled
                .push(Arc::clone(self).wait_for_history(receipt, reports));
        }
        if let Some(decoded) = one.decoded {
            drop(decoded.send(join_spools(writes.spooled)));
        }
    }
}

fn wait_for_frame(mut decoded: oneshot::Receiver<SpoolFuture>) -> SpoolFuture {
    Box::pin(async move {
        match timeout(DECODE_TIMEOUT, &mut decoded).await {
            Ok(Ok(writes)) => writes.await,
            Ok(Err(_dropped)) => lost_frame().await,
            Err(_elapsed) => Err(SpoolRetry::new(|| wait_for_frame(decoded))),
        }
    })
}

/// Fails at every retry, so that the publisher sends the frame again.
fn lost_frame() -> SpoolFuture {
    Box::pin(ready(Err(SpoolRetry::new(lost_frame))))
}
