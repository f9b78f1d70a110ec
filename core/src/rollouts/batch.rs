//! Batches operations into one commit, and implements their shared steps: queue, start, finish.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{
    Rollout, Rollouts, commands,
    definition::{Action, Firmware},
    execution_record::{Execution, Key, Task},
    execution_status::Status,
    goal::Effect,
    job_documents,
    obsolete::Obsolete,
    tracker::{Activity, Progress, Tracker},
};
use crate::{
    configurations::ConfigPlan,
    contracts::Contract,
    device::DeviceRecord,
    ids::{ClientId, Name},
    message::{Command, Message},
    profiles::Profile,
    query::Query,
    shadow::Shadow,
    time::Timestamp,
    topic::ShadowKind,
};

/// Size at which a batch is full: a quarter of the largest log entry.
const BYTES_MAX: usize = 1 << 20;

/// A row could not be read. The batch must be discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowReadError;

pub(super) type ReadResult<T = ()> = Result<T, RowReadError>;

/// Read access to the committed state of one shard.
pub trait Store {
    fn execution(&self, key: &Key) -> Result<Option<Execution>, RowReadError>;
    /// The devices that have an execution of a rollout.
    fn devices_of(&self, rollout: u64) -> Result<Vec<ClientId>, RowReadError>;
    /// Returns whether the device ID maps to this shard.
    fn owns(&self, device: &ClientId) -> bool;
    /// Returns the devices that may match a query.
    fn candidates(&self, query: &Query) -> Vec<ClientId>;
    fn matches(&self, query: &Query, device: &ClientId) -> Result<bool, RowReadError>;
    /// Returns a device's record. An app has none.
    fn record(&self, device: &ClientId) -> Result<Option<Arc<DeviceRecord>>, RowReadError>;
    fn shadow(&self, device: &ClientId, kind: &ShadowKind) -> Result<Shadow, RowReadError>;
    /// The profile of a device.
    fn profile(&self, _record: &DeviceRecord) -> Option<Arc<Profile>> {
        None
    }
    /// The contract of a device's classic shadow.
    fn contract(&self, record: &DeviceRecord) -> Option<Arc<Contract>>;
    /// In the cloud: whether the device's linked site has yet to acknowledge its record or this shadow.
    fn is_unsynced(
        &self,
        _device: &ClientId,
        _record: &DeviceRecord,
        _shadow: Option<&ShadowKind>,
    ) -> Result<bool, RowReadError> {
        Ok(false)
    }
    /// Returns when the current hardware got the device ID, if that is stored.
    fn replaced_at(&self, device: &ClientId) -> Result<Option<Timestamp>, RowReadError>;
    /// Returns the IDs of a device's certificates.
    fn certificates(&self, device: &ClientId) -> Result<Vec<String>, RowReadError>;
}

/// The inputs of a batch.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    pub store: &'a dyn Store,
    pub rollouts: &'a Rollouts,
    /// The configurations, no older than the rollouts.
    pub plan: &'a ConfigPlan,
    pub now: Timestamp,
    /// Every node can read the tagged fields of an execution.
    pub is_upgraded: bool,
}

/// The result of a batch. Messages, events and effects are emitted after the commit.
#[derive(Debug, Default)]
pub struct Changes {
    /// Executions to store, or to remove.
    pub executions: BTreeMap<Key, Option<Execution>>,
    /// Rollouts whose executions are all deleted, after `executions` is applied.
    pub purged_rollouts: Vec<u64>,
    /// Progress to store, or to remove.
    pub progress: BTreeMap<u64, Option<Progress>>,
    /// Queued messages to drop before the commit, so that no device receives them after its execution has ended.
    pub obsolete_messages: Vec<Obsolete>,
    /// Published in this order.
    pub messages: Vec<Message>,
    /// Executions whose status changed.
    pub events: Vec<Execution>,
    /// Effects for device actors. Report each result to [`Batch::record_effect_outcome`].
    pub effects: Vec<(Key, Effect)>,
}

/// Accumulates execution changes for one commit.
pub struct Batch<'a> {
    pub(super) tracker: &'a mut Tracker,
    pub(super) context: Context<'a>,
    pub(super) changes: Changes,
    estimated_bytes: usize,
}

impl<'a> Batch<'a> {
    /// Starts a batch by processing the rollouts that changed since the last one.
    pub fn begin(tracker: &'a mut Tracker, context: Context<'a>) -> Result<Self, RowReadError> {
        let mut batch = Self {
            tracker,
            context,
            changes: Changes::default(),
            estimated_bytes: 0,
        };
        batch.sync_rollouts()?;
        Ok(batch)
    }

    /// Returns whether further operations belong in the next batch.
    pub const fn is_full(&self) -> bool {
        self.estimated_bytes >= BYTES_MAX
    }

    pub fn into_changes(self) -> Changes {
        self.changes
    }

    pub(super) fn rollout(&self, key: &Key) -> Option<&'a Rollout> {
        self.context.rollouts.get(key.rollout()?).map(AsRef::as_ref)
    }

    pub(super) fn document(&self, key: &Key) -> Option<&'a str> {
        self.rollout(key)?.deliverable_document()
    }

    pub(super) fn firmware(&self, key: &Key) -> Option<&'a Firmware> {
        self.rollout(key)?.definition.action.main_firmware()
    }

    pub(super) fn command(&self, execution: &Execution) -> Option<Command> {
        match self
            .rollout(&execution.key)
            .map(|source| &source.definition.action)
        {
            Some(Action::Command(command)) => Some(command.clone()),
            _ => execution.invocation().map(|source| source.command.clone()),
        }
    }

    /// Returns an execution, including this batch's changes.
    pub(super) fn get(&self, key: &Key) -> ReadResult<Option<Execution>> {
        if let Some(execution) = self.tracker.open_executions.get(key) {
            return Ok(Some(execution.clone()));
        }
        match self.changes.executions.get(key) {
            Some(changed) => Ok(changed.clone()),
            None => self.context.store.execution(key),
        }
    }

    pub(super) fn update_progress(&mut self, rollout_id: u64, change: impl FnOnce(&mut Progress)) {
        let progress = self.tracker.progress.entry(rollout_id).or_default();
        change(progress);
        self.changes.progress.insert(rollout_id, Some(*progress));
    }

    /// Stores a new execution.
    pub(super) fn insert(&mut self, execution: &Execution) {
        self.write(execution, None, true);
    }

    /// Stores a change that users do not see, without a new version or time.
    pub(super) fn rewrite(&mut self, execution: &Execution) {
        self.write(execution, Some(execution.status), true);
    }

    pub(super) fn remove(&mut self, execution: &Execution) {
        self.write(execution, Some(execution.status), false);
    }

    /// Stores an execution with a new status. All updates go through here, which keeps counts and
    /// notifications consistent.
    pub(super) fn set_status(&mut self, execution: &mut Execution, status: Status) {
        let previous_status = self.transition(execution, status);
        self.write(execution, Some(previous_status), true);
    }

    /// Sets the status and version, and emits events. Returns the previous status.
    fn transition(&mut self, execution: &mut Execution, status: Status) -> Status {
        let previous_status = std::mem::replace(&mut execution.status, status);
        // FreeRTOS agents hard-code `expectedVersion`, and assume that a queued job has version 1.
        if status == Status::Queued
            && previous_status == status
            && matches!(execution.task, Task::Job(_))
        {
            execution.version = execution.version.max(1);
        } else {
            execution.version += 1;
        }

        execution.updated_at = self.context.now;
        execution.deadline = execution.deadline.filter(|_| status.is_open());
        if execution.wait.is_some_and(|wait| wait.status() != status) {
            execution.wait = None;
        }

        if previous_status != status {
            if let Some(command) = self.command(execution) {
                self.changes
                    .messages
                    .extend(commands::event(execution, &command));
            }
            self.changes.events.push(execution.clone());
        }
        previous_status
    }

    fn write(&mut self, execution: &Execution, previous_status: Option<Status>, is_stored: bool) {
        let key = &execution.key;
        let pending_before = self.pending_in_namespace(execution);
        self.tracker.untrack(key);
        if let Some(previous_status) = previous_status {
            self.tracker.count_repeat(execution, previous_status, -1);
        }
        if is_stored {
            self.tracker.track(execution);
            self.tracker.count_repeat(execution, execution.status, 1);
        }

        if let Some(rollout_id) = key.rollout() {
            self.update_progress(rollout_id, |progress| {
                if let Some(previous_status) = previous_status {
                    progress.counts.add(previous_status, -1);
                }
                progress.counts.add(execution.status, is_stored.into());
            });
        }

        self.estimated_bytes += execution.estimated_bytes();
        let stored = is_stored.then(|| execution.clone());
        self.changes.executions.insert(key.clone(), stored);

        if let Task::Job(namespace) = &execution.task {
            self.notify(&key.device, namespace.as_ref(), &pending_before);
        }

        let has_ended = !is_stored || !execution.status.is_open();
        let is_awaited = execution.is_command() || (has_ended && execution.is_job_in(None));
        if is_awaited && previous_status.is_some_and(Status::is_open) {
            // The device's next command or firmware job may have waited for this one.
            self.tracker
                .on_activity(&key.device, Activity::Shadow, self.context.now);
        }
    }

    /// Returns the device's open jobs in the namespace of this execution.
    fn pending_in_namespace(&self, execution: &Execution) -> Vec<Attempt> {
        let Task::Job(namespace) = &execution.task else {
            return Vec::new();
        };
        attempts(
            &self
                .tracker
                .pending(&execution.key.device, namespace.as_ref()),
        )
    }

    /// Notifies a device if its open jobs or its next job differ from `before`.
    pub(super) fn notify(
        &mut self,
        device: &ClientId,
        namespace: Option<&Name>,
        before: &[Attempt],
    ) {
        let pending = self.tracker.pending(device, namespace);
        let now = self.context.now;
        let after = attempts(&pending);

        if after.len() != before.len() || after.iter().any(|attempt| !before.contains(attempt)) {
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
                // The next job's rollout is deleted too. Removing that job notifies the device.
                Some((_, None)) => return,
            };
            self.changes
                .messages
                .push(job_documents::notify_next(device, next, now));
        }
    }

    /// Queues the next attempt of an execution.
    pub(super) fn queue(&mut self, execution: &mut Execution) {
        let start_timeout = match self.rollout(&execution.key) {
            Some(rollout) => rollout.definition.start_timeout,
            None => execution
                .invocation()
                .map(|invocation| invocation.start_timeout),
        };
        self.queue_with_timeout(execution, start_timeout);
    }

    pub(super) fn queue_with_timeout(
        &mut self,
        execution: &mut Execution,
        start_timeout: Option<Duration>,
    ) {
        let now = self.context.now;
        let last_queued_at = self
            .tracker
            .open_executions(&execution.key.device)
            .map(|open_execution| open_execution.queued_at)
            .max();

        execution.end_forwarding();
        execution.queued_at = last_queued_at.map_or(now, |last_queued_at| {
            now.max(last_queued_at + Duration::from_millis(1))
        });
        execution.deadline = start_timeout.map(|start_timeout| now + start_timeout);
        execution.attempt += 1;
        execution.version = 0;
        execution.started_at = None;
        execution.reason = None;
        execution.code = None;
        execution.wait = None;
        execution.result = None;
        execution.details.clear();

        self.defer_behind_other_update(execution);
        self.set_status(execution, Status::Queued);
    }

    /// Returns the time allowed after the device has started.
    pub(super) fn timeout(&self, execution: &Execution) -> Option<Duration> {
        match self.rollout(&execution.key) {
            Some(rollout) => rollout.definition.timeout,
            None => execution
                .invocation()
                .and_then(|invocation| invocation.timeout),
        }
    }

    /// Records the start time if it is unset. Returns the overall deadline.
    pub(super) fn start(&self, execution: &mut Execution) -> Option<Timestamp> {
        let timeout = self.timeout(execution);
        let is_first_start = execution.started_at.is_none();
        let started_at = *execution.started_at.get_or_insert(self.context.now);
        let deadline = timeout.map(|timeout| started_at + timeout);
        if is_first_start && !execution.is_sent_once() {
            execution.deadline = deadline;
        }
        deadline
    }

    /// Ends an attempt with a server-generated reason.
    pub(super) fn end_with(
        &mut self,
        execution: &mut Execution,
        status: Status,
        reason: impl Into<String>,
    ) {
        execution.reason = Some(reason.into());
        self.finish(execution, status);
    }

    /// Ends an attempt and queues a retry if the rollout allows one. `execution` keeps the ended
    /// attempt.
    pub(super) fn finish(&mut self, execution: &mut Execution, status: Status) {
        let live_rollout = self
            .rollout(&execution.key)
            .filter(|rollout| rollout.status.state.is_live());
        let retry_limits = live_rollout.map_or_default(|rollout| rollout.definition.retries);
        let failure_count = execution.retries.0 + u8::from(status == Status::Failed);
        let timeout_count = execution.retries.1 + u8::from(status == Status::TimedOut);
        let is_retried = (failure_count, timeout_count) != execution.retries
            && failure_count <= retry_limits.failed
            && timeout_count <= retry_limits.timed_out
            && failure_count + timeout_count <= retry_limits.total;

        self.set_status(execution, status);
        if is_retried {
            let mut retry = execution.clone();
            retry.retries = (failure_count, timeout_count);
            self.queue(&mut retry);
            self.tracker.mark_due(&retry.key.device, Activity::Shadow);
        }
    }
}

/// A rollout ID and an attempt number.
pub(super) type Attempt = (Option<u64>, u64);

fn attempts(pending: &[&Execution]) -> Vec<Attempt> {
    let attempts = pending
        .iter()
        .map(|execution| (execution.key.rollout(), execution.attempt));
    attempts.collect()
}
