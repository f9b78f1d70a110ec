//! Per-device queues of profile jobs. A device runs one job at a time, so the later of two states
//! wins. A flooding device fills only its own queue.

use std::{
    collections::{HashMap, VecDeque, hash_map::Entry},
    panic::AssertUnwindSafe,
};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use umbel_core::ids::DeviceId;

use super::{Committed, apply::Job};
use crate::{model::Refused, router::FleetRouter};

/// Total capacity: one message each from 60,000 devices that reconnect at once.
const BYTES_MAX: usize = 64 << 20;
/// Capacity per device: 1,000 small messages, or a few seconds of work.
const DEVICE_BYTES_MAX: usize = 1 << 20;
/// Memory overhead of a job, excluding its message.
const JOB_OVERHEAD_BYTES: usize = 1 << 10;

type ResultSender = oneshot::Sender<Result<(), Refused>>;

#[derive(Default)]
pub(crate) struct JobQueues(Mutex<State>);

#[derive(Default)]
struct State {
    /// Devices that have a running task.
    queues: HashMap<DeviceId, Queue>,
    total_bytes: usize,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<(Job, ResultSender)>,
    bytes: usize,
}

fn estimated_bytes(job: &Job) -> usize {
    let message = job.message.as_ref();
    JOB_OVERHEAD_BYTES + message.map_or(0, |message| message.topic.len() + message.payload.len())
}

impl JobQueues {
    pub(crate) fn is_half_full(&self) -> bool {
        self.0.lock().total_bytes >= BYTES_MAX / 2
    }

    /// Queues a job and returns whether the device needs a new task. Returns the job as the error
    /// if the queue is full.
    fn push(&self, job: Job, sender: ResultSender) -> Result<bool, Box<Job>> {
        let job_bytes = estimated_bytes(&job);
        let mut state = self.0.lock();
        let device_bytes = state.queues.get(&job.device).map_or(0, |queue| queue.bytes);
        if device_bytes >= DEVICE_BYTES_MAX || state.total_bytes >= BYTES_MAX {
            return Err(Box::new(job));
        }

        state.total_bytes += job_bytes;
        let entry = state.queues.entry(job.device.clone());
        let is_new = matches!(entry, Entry::Vacant(_));
        let queue = entry.or_default();
        queue.bytes += job_bytes;
        queue.jobs.push_back((job, sender));
        Ok(is_new)
    }

    /// Releases the `finished_bytes` of the previous job and returns the device's next job. On
    /// `None` the task must exit.
    fn next(&self, device: &DeviceId, finished_bytes: usize) -> Option<(Job, ResultSender)> {
        let mut state = self.0.lock();
        state.total_bytes -= finished_bytes;
        let queue = state.queues.get_mut(device)?;
        queue.bytes -= finished_bytes;
        let next = queue.jobs.pop_front();
        if next.is_none() {
            state.queues.remove(device);
        }
        next
    }
}

impl FleetRouter {
    /// Queues the job before returning, so jobs run in call order.
    pub(super) fn submit_profile_job(&self, job: Job) -> Committed {
        let device = job.device.clone();
        let (sender, receiver) = oneshot::channel();
        match self.0.profiles.queues.push(job, sender) {
            Ok(false) => {},
            Ok(true) => drop(tokio::spawn(self.clone().drain_device_queue(device))),
            Err(job) => {
                self.record_job_failure(&job, "too many messages are waiting to be stored");
                self.repair_later(&job);
                return Box::pin(std::future::ready(Err(Refused::Overloaded)));
            },
        }
        Box::pin(async move { receiver.await.unwrap_or(Err(Refused::Stopping)) })
    }

    async fn drain_device_queue(self, device: DeviceId) {
        let mut finished_bytes = 0;
        while let Some((job, sender)) = self.0.profiles.queues.next(&device, finished_bytes) {
            finished_bytes = estimated_bytes(&job);
            // A panic fails one message, and must not block the device's queue.
            let outcome = AssertUnwindSafe(Box::pin(self.apply_profile_job(&job)))
                .catch_unwind()
                .await;
            let outcome = outcome.unwrap_or(Err(Refused::Unknown));
            if outcome.is_err() {
                self.repair_later(&job);
            }
            // A QoS 0 message has no waiting receiver.
            sender.send(outcome).unwrap_or_default();
        }
    }
}
