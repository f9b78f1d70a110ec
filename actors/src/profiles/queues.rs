//! What waits to be committed for the devices of profiles. A device has one job under way at a time, so that of two states the
//! later one stays; one that floods fills its own queue only.

use std::collections::{HashMap, VecDeque, hash_map::Entry};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use umbel_core::ids::DeviceId;

use super::{Committed, apply::Job};
use crate::{model::Refused, router::FleetRouter};

/// Of all devices: a message of each of 60,000 that come back at once.
const BYTES_MAX: usize = 64 << 20;
/// Of one device: a thousand small messages, which take it some seconds.
const DEVICE_BYTES_MAX: usize = 1 << 20;
/// What a job takes beside its message.
const JOB_BYTES: usize = 1 << 10;

type Done = oneshot::Sender<Result<(), Refused>>;

#[derive(Default)]
pub(super) struct Queues(Mutex<State>);

#[derive(Default)]
struct State {
    /// Those that have a task.
    devices: HashMap<DeviceId, Queue>,
    bytes: usize,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<(Job, Done)>,
    bytes: usize,
}

fn weight(job: &Job) -> usize {
    let message = job.message.as_ref();
    JOB_BYTES + message.map_or(0, |message| message.topic.len() + message.payload.len())
}

impl Queues {
    /// Whether the device needs a task now; the job comes back if there is no room.
    fn push(&self, job: Job, done: Done) -> Result<bool, Box<Job>> {
        let (bytes, mut state) = (weight(&job), self.0.lock());
        let own = state
            .devices
            .get(&job.device)
            .map_or(0, |queue| queue.bytes);
        if own >= DEVICE_BYTES_MAX || state.bytes >= BYTES_MAX {
            return Err(Box::new(job));
        }
        state.bytes += bytes;
        let entry = state.devices.entry(job.device.clone());
        let is_new = matches!(entry, Entry::Vacant(_));
        let queue = entry.or_default();
        queue.bytes += bytes;
        queue.waiting.push_back((job, done));
        Ok(is_new)
    }

    /// The next job of a device, after one of `done` bytes. With `None` its task ends.
    fn next(&self, device: &DeviceId, done: usize) -> Option<(Job, Done)> {
        let mut state = self.0.lock();
        state.bytes -= done;
        let queue = state.devices.get_mut(device)?;
        queue.bytes -= done;
        let next = queue.waiting.pop_front();
        if next.is_none() {
            state.devices.remove(device);
        }
        next
    }
}

impl FleetRouter {
    /// The job has its place when this returns.
    pub(super) fn submit(&self, job: Job) -> Committed {
        let (device, (done, told)) = (job.device.clone(), oneshot::channel());
        match self.0.profiles.queues.push(job, done) {
            Ok(false) => {},
            Ok(true) => drop(tokio::spawn(self.clone().work_off(device))),
            Err(job) => {
                self.give_up(&job, "too many messages are waiting to be stored");
                return Box::pin(std::future::ready(Err(Refused::Overloaded)));
            },
        }
        Box::pin(async move { told.await.unwrap_or(Err(Refused::Stopping)) })
    }

    async fn work_off(self, device: DeviceId) {
        let mut bytes = 0;
        while let Some((job, done)) = self.0.profiles.queues.next(&device, bytes) {
            bytes = weight(&job);
            let outcome = Box::pin(self.apply(&job)).await;
            // Nobody waits for a message of QoS 0.
            done.send(outcome).unwrap_or_default();
        }
    }
}
