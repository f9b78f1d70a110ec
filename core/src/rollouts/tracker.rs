//! What the owner of a shard holds in memory: the executions that have not finished, and what is still to be looked at.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{
    Rollout, Rollouts,
    execution_record::{Execution, Key, Task},
    execution_status::{Counts, Status},
};
use crate::{
    ids::{ClientId, Name},
    time::Timestamp,
};

/// Between a sign that a device listens and its commands: a connect and a subscription are one sign, and a device that has a
/// command already can say so first.
const WAKE_DELAY: Duration = Duration::from_millis(500);
/// Before a new owner repeats what its predecessor may not have published: answers are on their way to it.
const REPEAT_DELAY: Duration = Duration::from_secs(3);

/// How far one shard is with one rollout. It is committed with the executions that it counts, so it is exact.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Its executions.
    pub counts: Counts,
    /// The revision of the rollout that it has begun to obey.
    pub seen: u64,
    /// The one of which it has done everything; 0 until it has found its targets.
    pub settled: u64,
    /// Its executions are not kept any more.
    pub is_purged: bool,
}

/// What happened to a device; each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    /// Something that its open executions may wait for.
    Shadow,
    /// Its record changed, so it may be a target now, or none any more.
    Record,
    /// It can hear commands that it has missed.
    Connected,
    /// Its gateway was out of reach, and it does not know that it may have missed notices of jobs.
    Reachable,
}

/// See the module. After a commit that failed it is thrown away, and made anew from the rows.
#[derive(Debug, Default)]
pub struct Tracker {
    pub(super) progress: BTreeMap<u64, Progress>,
    pub(super) open: BTreeMap<Key, Execution>,
    /// By rollout, in the order in which they are released.
    pub(super) waiting: BTreeMap<u64, BTreeSet<Rank>>,
    /// Each rollout that has not ended, as it was when its backlog was made.
    pub(super) obeyed: BTreeMap<u64, Arc<Rollout>>,
    /// The rollouts of the last batch, so that the next one visits only those that changed.
    pub(super) followed: Rollouts,
    /// When all rollouts were last checked for the end of their retention.
    pub(super) swept_at: Option<Timestamp>,
    /// The highest [`Progress::seen`].
    pub(super) revision: u64,
    /// Devices to review because their rollout changed.
    pub(super) backlog: BTreeMap<u64, Vec<ClientId>>,
    /// Devices to review because something happened to them.
    pub(super) due: BTreeMap<ClientId, Activity>,
    pub(super) timers: BTreeSet<(Timestamp, Key)>,
    /// When a device is told (again) of an execution.
    pub(super) reminders: BTreeMap<Key, Timestamp>,
    /// Executions whose effect is under way, with the status that asked for it.
    pub(super) applying: BTreeMap<Key, Status>,
    /// Weight of the open commands to single devices.
    pub(super) command_bytes: usize,
}

impl Tracker {
    /// Of a shard with these rows of progress.
    pub fn new(progress: BTreeMap<u64, Progress>) -> Self {
        let seen = progress.values().map(|progress| progress.seen);
        Self {
            revision: seen.max().unwrap_or_default(),
            progress,
            ..Self::default()
        }
    }

    /// Takes up a stored execution.
    pub fn recover(&mut self, execution: &Execution, now: Timestamp) {
        self.remember(execution);
        if execution.status.is_open() {
            self.mark_due(&execution.key.device, Activity::Shadow);
            if execution.status != Status::InProgress && execution.task != Task::Change {
                self.remind(&execution.key, now + REPEAT_DELAY);
            }
        }
    }

    /// The revision of the catalog without which rows would be judged by rollouts older than themselves.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The executions that are released and not finished.
    pub fn open(&self) -> impl Iterator<Item = &Execution> {
        self.open.values()
    }

    /// Whether it matters what happens to devices.
    pub fn is_watching(&self) -> bool {
        !self.open.is_empty() || self.has_continuous()
    }

    fn has_continuous(&self) -> bool {
        self.obeyed.values().any(|rollout| rollout.is_continuous())
    }

    /// Something happened to a device.
    pub fn notice(&mut self, device: &ClientId, activity: Activity, now: Timestamp) {
        if activity >= Activity::Connected {
            for (rollout, waiting) in self.waiting.iter_mut().filter(|(_, line)| !line.is_empty()) {
                if waiting.remove(&rank(*rollout, device, true)) {
                    waiting.insert(rank(*rollout, device, false));
                }
            }
            let missed = self.open_of(device).filter(|one| {
                one.is_command()
                    || (activity == Activity::Reachable && one.status == Status::Queued)
            });
            for key in missed.map(|one| one.key.clone()).collect::<Vec<_>>() {
                self.remind(&key, now + WAKE_DELAY);
            }
        }
        let may_join = activity >= Activity::Record && self.has_continuous();
        if may_join || self.open_of(device).next().is_some() {
            self.mark_due(device, activity);
        }
    }

    /// How long there is nothing to review; `None` until something happens.
    pub fn idle_for(&self, now: Timestamp) -> Option<Duration> {
        if self.due.is_empty() && self.backlog.is_empty() {
            self.timers.first().map(|(at, _)| at.since(now))
        } else {
            Some(Duration::ZERO)
        }
    }

    pub(super) fn mark_due(&mut self, device: &ClientId, activity: Activity) {
        let due = self.due.entry(device.clone()).or_insert(activity);
        *due = activity.max(*due);
    }

    fn remind(&mut self, key: &Key, at: Timestamp) {
        self.reminders.insert(key.clone(), at);
        self.timers.insert((at, key.clone()));
    }

    pub(super) fn open_of(&self, device: &ClientId) -> impl Iterator<Item = &Execution> + use<'_> {
        let device = device.clone();
        let from = self.open.range(Key::of(0, device.clone())..);
        let from = from.map(|(_, execution)| execution);
        from.take_while(move |execution| execution.key.device == device)
    }

    /// The open jobs of a device: those in progress first, then by age.
    pub(super) fn pending(&self, device: &ClientId, namespace: Option<&Name>) -> Vec<&Execution> {
        let jobs = self.open_of(device).filter(|one| one.is_job_in(namespace));
        let mut jobs: Vec<_> = jobs.collect();
        jobs.sort_by_key(|one| (one.status != Status::InProgress, one.queued_at));
        jobs
    }

    /// The devices whose execution of a rollout has not finished.
    pub(super) fn unfinished(&self, rollout: u64) -> Vec<ClientId> {
        let waiting = self.waiting.get(&rollout).into_iter().flatten();
        let open = self
            .open
            .keys()
            .filter(|key| key.rollout() == Some(rollout));
        let waiting = waiting.map(|(.., device)| device);
        waiting
            .chain(open.map(|key| &key.device))
            .cloned()
            .collect()
    }

    pub(super) fn remember(&mut self, execution: &Execution) {
        let key = &execution.key;
        if let (Status::Waiting, Some(rollout)) = (execution.status, key.rollout()) {
            let waiting = self.waiting.entry(rollout).or_default();
            waiting.insert(rank(rollout, &key.device, false));
        }
        if execution.status.is_open() {
            self.timers
                .extend(execution.deadline.map(|at| (at, key.clone())));
            self.command_bytes += command_bytes(execution);
            self.open.insert(key.clone(), execution.clone());
        }
    }

    pub(super) fn forget(&mut self, key: &Key) {
        if let Some(rollout) = key.rollout()
            && let Some(waiting) = self.waiting.get_mut(&rollout)
        {
            for is_absent in [false, true] {
                waiting.remove(&rank(rollout, &key.device, is_absent));
            }
        }
        self.reminders.remove(key);
        if let Some(execution) = self.open.remove(key) {
            self.command_bytes -= command_bytes(&execution);
            if let Some(at) = execution.deadline {
                self.timers.remove(&(at, execution.key));
            }
        }
    }
}

/// Whether a waiting device was found absent, a hash, and its ID.
type Rank = (bool, u64, ClientId);

/// By a hash, so that a first stage is a sample of the fleet, and another one with each rollout.
fn rank(rollout: u64, device: &ClientId, is_absent: bool) -> Rank {
    let hash = xxh3_64_with_seed(device.as_str().as_bytes(), rollout);
    (is_absent, hash, device.clone())
}

fn command_bytes(execution: &Execution) -> usize {
    execution.invocation().map_or(0, |_| execution.weight())
}
