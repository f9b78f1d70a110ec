//! Many decisions for one commit, and the steps that all of them share: queue, start, finish.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{
    Rollout, Rollouts, commands,
    definition::Action,
    execution_record::{Execution, Key, Task},
    execution_status::Status,
    goal::Effect,
    job_documents,
    obsolete::Obsolete,
    tracker::{Activity, Progress, Tracker},
};
use crate::{
    configurations::Plan,
    device::DeviceRecord,
    ids::{ClientId, Name},
    message::{Command, Message},
    profiles::Profile,
    query::Query,
    shadow::Shadow,
    time::Timestamp,
    topic::ShadowKind,
};

/// What a batch may weigh before it takes nothing more: a quarter of the largest entry of a log.
const BYTES_MAX: usize = 1 << 20;

/// A row could not be read: the batch is void.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unreadable;

pub(super) type Read<T = ()> = Result<T, Unreadable>;

/// What is committed in one shard.
pub trait Store {
    /// One execution.
    fn execution(&self, key: &Key) -> Result<Option<Execution>, Unreadable>;
    /// The devices that have an execution of a rollout.
    fn devices_of(&self, rollout: u64) -> Result<Vec<ClientId>, Unreadable>;
    /// Whether a device of this name would be in this shard.
    fn owns(&self, device: &ClientId) -> bool;
    /// The devices that a query may want.
    fn candidates(&self, query: &Query) -> Vec<ClientId>;
    /// Whether it wants this one.
    fn matches(&self, query: &Query, device: &ClientId) -> Result<bool, Unreadable>;
    /// The record of a device; `None` for an application, too.
    fn record(&self, device: &ClientId) -> Result<Option<Arc<DeviceRecord>>, Unreadable>;
    /// One of its shadows.
    fn shadow(&self, device: &ClientId, kind: &ShadowKind) -> Result<Shadow, Unreadable>;
    /// The profile of a device.
    fn profile(&self, _record: &DeviceRecord) -> Option<Arc<Profile>> {
        None
    }
    /// In the cloud: whether the device's linked site has yet to acknowledge its record or this shadow.
    fn is_unsynced(
        &self,
        _device: &ClientId,
        _record: &DeviceRecord,
        _shadow: Option<&ShadowKind>,
    ) -> Result<bool, Unreadable> {
        Ok(false)
    }
    /// The ids of its certificates.
    fn certificates(&self, device: &ClientId) -> Result<Vec<String>, Unreadable>;
}

/// What a batch goes by.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// The rows.
    pub store: &'a dyn Store,
    /// The rollouts.
    pub rollouts: &'a Rollouts,
    /// The configurations, no older than the rollouts.
    pub plan: &'a Plan,
    /// The time.
    pub now: Timestamp,
}

/// What a batch comes to. Messages, events and effects follow the commit of the rest.
#[derive(Debug, Default)]
pub struct Changes {
    /// Executions to store, or to remove.
    pub executions: BTreeMap<Key, Option<Execution>>,
    /// Rollouts of which all executions are removed, after that.
    pub purged: Vec<u64>,
    /// Progress to store, or to remove.
    pub progress: BTreeMap<u64, Option<Progress>>,
    /// Queued messages to drop before the commit, so that no device receives them after its execution has ended.
    pub obsolete: Vec<Obsolete>,
    /// For devices and subscribers, in this order.
    pub messages: Vec<Message>,
    /// Executions that got another status.
    pub events: Vec<Execution>,
    /// For the actors of devices; [`Batch::applied`] is told what came of each.
    pub effects: Vec<(Key, Effect)>,
}

/// See the module.
pub struct Batch<'a> {
    pub(super) tracker: &'a mut Tracker,
    pub(super) context: Context<'a>,
    pub(super) changes: Changes,
    bytes: usize,
}

impl<'a> Batch<'a> {
    /// Begins with what changed of rollouts since the last batch.
    pub fn begin(tracker: &'a mut Tracker, context: Context<'a>) -> Result<Self, Unreadable> {
        let mut batch = Self {
            tracker,
            context,
            changes: Changes::default(),
            bytes: 0,
        };
        batch.follow_rollouts()?;
        Ok(batch)
    }

    /// Whether the next decision belongs in the next batch.
    pub const fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    /// What has to be committed, and what follows.
    pub fn end(self) -> Changes {
        self.changes
    }

    pub(super) fn rollout(&self, key: &Key) -> Option<&'a Rollout> {
        self.context.rollouts.get(key.rollout()?).map(AsRef::as_ref)
    }

    pub(super) fn document(&self, key: &Key) -> Option<&'a str> {
        self.rollout(key)?.definition.action.document()
    }

    pub(super) fn command(&self, execution: &Execution) -> Option<Command> {
        match self
            .rollout(&execution.key)
            .map(|one| &one.definition.action)
        {
            Some(Action::Command(command)) => Some(command.clone()),
            _ => execution.invocation().map(|one| one.command.clone()),
        }
    }

    /// An execution as this batch has left it.
    pub(super) fn get(&self, key: &Key) -> Read<Option<Execution>> {
        if let Some(open) = self.tracker.open.get(key) {
            return Ok(Some(open.clone()));
        }
        match self.changes.executions.get(key) {
            Some(changed) => Ok(changed.clone()),
            None => self.context.store.execution(key),
        }
    }

    pub(super) fn progress(&mut self, rollout: u64, change: impl FnOnce(&mut Progress)) {
        let progress = self.tracker.progress.entry(rollout).or_default();
        change(progress);
        self.changes.progress.insert(rollout, Some(*progress));
    }

    /// Stores an execution that had none before it.
    pub(super) fn insert(&mut self, execution: &Execution) {
        self.write(execution, None, true);
    }

    pub(super) fn remove(&mut self, execution: &Execution) {
        self.write(execution, Some(execution.status), false);
    }

    /// Stores an execution with this status. Every change goes through here, so counts and notices cannot be forgotten.
    pub(super) fn set(&mut self, execution: &mut Execution, status: Status) {
        let before = self.stamp(execution, status);
        self.write(execution, Some(before), true);
    }

    /// Gives back the status that it had.
    fn stamp(&mut self, execution: &mut Execution, status: Status) -> Status {
        let before = std::mem::replace(&mut execution.status, status);
        execution.version += 1;
        execution.updated_at = self.context.now;
        execution.deadline = execution.deadline.filter(|_| status.is_open());
        if before != status {
            if let Some(command) = self.command(execution) {
                self.changes
                    .messages
                    .extend(commands::event(execution, &command));
            }
            self.changes.events.push(execution.clone());
        }
        before
    }

    fn write(&mut self, execution: &Execution, before: Option<Status>, is_kept: bool) {
        let key = &execution.key;
        let pending = self.pending_beside(execution);
        self.tracker.forget(key);
        if is_kept {
            self.tracker.remember(execution);
        }
        if let Some(rollout) = key.rollout() {
            self.progress(rollout, |progress| {
                if let Some(before) = before {
                    progress.counts.add(before, -1);
                }
                progress.counts.add(execution.status, is_kept.into());
            });
        }
        self.bytes += execution.weight();
        let stored = is_kept.then(|| execution.clone());
        self.changes.executions.insert(key.clone(), stored);
        if let Task::Job(namespace) = &execution.task {
            self.notify(&key.device, namespace.as_ref(), &pending);
        } else if execution.is_command() && before.is_some_and(Status::is_open) {
            // The next of its commands may have waited for this one.
            self.tracker
                .notice(&key.device, Activity::Shadow, self.context.now);
        }
    }

    /// The open jobs that stand in one list with this execution.
    fn pending_beside(&self, execution: &Execution) -> Vec<Attempt> {
        let Task::Job(namespace) = &execution.task else {
            return Vec::new();
        };
        attempts(
            &self
                .tracker
                .pending(&execution.key.device, namespace.as_ref()),
        )
    }

    /// Tells a device if its open jobs are others than `before`, and if its next one is.
    pub(super) fn notify(
        &mut self,
        device: &ClientId,
        namespace: Option<&Name>,
        before: &[Attempt],
    ) {
        let (pending, now) = (self.tracker.pending(device, namespace), self.context.now);
        let after = attempts(&pending);
        if after.len() != before.len() || after.iter().any(|one| !before.contains(one)) {
            self.changes
                .messages
                .push(job_documents::notify(device, namespace, &pending, now));
        }
        if after.first() != before.first() && namespace.is_none() {
            let next = match pending
                .first()
                .map(|next| (*next, self.document(&next.key)))
            {
                None => None,
                Some((next, Some(document))) => Some((next, document)),
                // Its rollout is deleted, too: the device is told when it goes.
                Some((_, None)) => return,
            };
            self.changes
                .messages
                .push(job_documents::notify_next(device, next, now));
        }
    }

    /// Makes the next attempt of an execution.
    pub(super) fn queue(&mut self, execution: &mut Execution) {
        let now = self.context.now;
        let last = self
            .tracker
            .open_of(&execution.key.device)
            .map(|one| one.queued_at)
            .max();
        let expires = match self.rollout(&execution.key) {
            Some(rollout) => rollout.definition.expires,
            None => execution.invocation().map(|one| one.expires),
        };
        execution.queued_at = last.map_or(now, |last| now.max(last + Duration::from_millis(1)));
        execution.deadline = expires.map(|expires| now + expires);
        execution.number += 1;
        (execution.version, execution.started_at) = (0, None);
        (execution.reason, execution.code, execution.result) = (None, None, None);
        execution.details.clear();
        self.set(execution, Status::Queued);
    }

    /// How long the device may take after it has started.
    pub(super) fn timeout(&self, execution: &Execution) -> Option<Duration> {
        match self.rollout(&execution.key) {
            Some(rollout) => rollout.definition.timeout,
            None => execution.invocation().and_then(|one| one.timeout),
        }
    }

    /// Notes that the device has begun, unless it had; gives back when its time is up at the latest.
    pub(super) fn start(&self, execution: &mut Execution) -> Option<Timestamp> {
        let timeout = self.timeout(execution);
        let is_new = execution.started_at.is_none();
        let started_at = *execution.started_at.get_or_insert(self.context.now);
        let limit = timeout.map(|timeout| started_at + timeout);
        if is_new && !execution.is_sent_once() {
            execution.deadline = limit;
        }
        limit
    }

    /// Ends an attempt with a reason of ours.
    pub(super) fn end_with(
        &mut self,
        execution: &mut Execution,
        status: Status,
        reason: impl Into<String>,
    ) {
        execution.reason = Some(reason.into());
        self.finish(execution, status);
    }

    /// Ends an attempt, which `execution` then shows, and queues the next one if its rollout says so.
    pub(super) fn finish(&mut self, execution: &mut Execution, status: Status) {
        let live = self
            .rollout(&execution.key)
            .filter(|one| one.status.state.is_live());
        let allowed = live.map(|one| one.definition.retries).unwrap_or_default();
        let failed = execution.retries.0 + u8::from(status == Status::Failed);
        let timed_out = execution.retries.1 + u8::from(status == Status::TimedOut);
        let is_retried = (failed, timed_out) != execution.retries
            && failed <= allowed.failed
            && timed_out <= allowed.timed_out
            && failed + timed_out <= allowed.total;
        self.set(execution, status);
        if is_retried {
            let mut next = execution.clone();
            next.retries = (failed, timed_out);
            self.queue(&mut next);
            self.tracker.mark_due(&next.key.device, Activity::Shadow);
        }
    }
}

/// A rollout and the number of its execution.
pub(super) type Attempt = (Option<u64>, u64);

fn attempts(pending: &[&Execution]) -> Vec<Attempt> {
    let attempts = pending.iter().map(|one| (one.key.rollout(), one.number));
    attempts.collect()
}
