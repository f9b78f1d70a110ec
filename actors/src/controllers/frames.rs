//! Frames of the sensors of F2 controllers. What one means stands in other shards, so they wait in a queue, and one task reads
//! the metadata for all that wait and decodes them in the order of their arrival.

use std::{
    collections::BTreeSet,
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
    controllers::{Frame, Missing, SensorTopic, Snapshot, Unknown, decode},
    message::{Message, Qos},
    streams::{DecodeError, F2_SENSORS, Spooled},
};

use crate::{
    metrics::CONTROLLER_UNKNOWN,
    router::Inner,
    streams::registry::{Dropped, RunningStream},
};

/// What may wait: some 20,000 frames a second for five seconds without any owner.
const BYTES_MAX: usize = 32 << 20;
/// Frames for which records are read at once, and held.
const BATCH_MAX: usize = 4_096;
/// Between two rounds, so that batches fill. The first frame after a pause does not wait.
const LINGER: Duration = Duration::from_millis(10);
/// Before records are asked for again that nobody could read.
const PAUSE: Duration = Duration::from_millis(100);
/// How long a frame waits for a shard without an owner, in room that others need.
const AGE_MAX: Duration = Duration::from_mins(1);
/// How long its publisher waits. It is decoded all the same.
const DECODED_WITHIN: Duration = Duration::from_secs(2);

/// The frames of a gateway that are not decoded yet.
#[derive(Default)]
pub(crate) struct FrameQueue {
    waiting: Mutex<Vec<Waiting>>,
    /// Also of those that the task has taken.
    bytes: AtomicUsize,
    has_work: Notify,
}

struct Waiting {
    topic: SensorTopic,
    message: Message,
    bytes: usize,
    decoded: oneshot::Sender<Option<Spooled>>,
}

impl FrameQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.load(Relaxed) == 0
    }
}

/// Decodes what is queued, until it is told to stop.
pub(crate) async fn run(inner: Arc<Inner>, mut stopped: watch::Receiver<bool>) {
    for what in Unknown::LABELS {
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
            sleep(if held.is_empty() { LINGER } else { PAUSE }).await;
        }
    };
    tokio::select! {
        () = decoding => {},
        _ = stopped.changed() => {},
    }
}

impl Inner {
    /// Queues a frame, or counts it as dropped. Its acknowledgement waits for what this returns.
    pub(crate) fn queue_frame(
        &self,
        running: &RunningStream,
        topic: SensorTopic,
        message: &Message,
    ) -> Option<Spooled> {
        let bytes = size_of::<Waiting>() + message.topic.len() + message.payload.len();
        if !self.do_all_know_streams() {
            running.meter.dropped(message, Dropped::OlderRelease);
            return None;
        }
        if self.frames.bytes.load(Relaxed) + bytes > BYTES_MAX {
            running.meter.dropped(message, Dropped::QueueFull);
            return None;
        }
        let (decoded, told) = oneshot::channel();
        let mut message = message.clone();
        // A payload may hold on to the whole buffer of its connection.
        message.payload = message.payload.to_vec().into();
        let is_awaited = message.qos > Qos::AtMostOnce;
        self.frames.bytes.fetch_add(bytes, Relaxed);
        self.frames.waiting.lock().push(Waiting {
            topic,
            message,
            bytes,
            decoded,
        });
        self.frames.has_work.notify_one();
        is_awaited.then(|| -> Spooled {
            Box::pin(async move {
                if let Ok(Ok(Some(spooled))) = timeout(DECODED_WITHIN, told).await {
                    spooled.await;
                }
            })
        })
    }

    /// Gives back those whose records nobody could read.
    async fn decode_all(self: &Arc<Self>, frames: Vec<Waiting>) -> Vec<Waiting> {
        let Some(running) = self.fleet.common.streams.get(F2_SENSORS) else {
            return frames;
        };
        let (mut frames, mut held) = (frames.into_iter(), Vec::new());
        // What could not be read is not asked for again in this round, so that no frame overtakes an earlier one of its pin.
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
                                self.finish(&running, one, frame);
                                None
                            },
                            Err(Missing(key)) => {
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
            running.meter.dropped(&one.message, Dropped::NoMetadata);
            self.frames.bytes.fetch_sub(one.bytes, Relaxed);
        }
        held
    }

    fn finish(&self, running: &RunningStream, one: Waiting, frame: Frame) {
        if let Some(DecodeError::Metadata { label, .. }) = &frame.decoded.error {
            counter!(CONTROLLER_UNKNOWN, "what" => *label).increment(1);
        }
        let spooled = self.pass_on(running, &one.message, frame.decoded, frame.ids.as_ref());
        self.frames.bytes.fetch_sub(one.bytes, Relaxed);
        drop(one.decoded.send(spooled));
    }
}
