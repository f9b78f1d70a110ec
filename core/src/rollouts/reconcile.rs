//! Idempotent reconciliation of each execution with its rollout, its device and the time.

use std::{sync::Arc, time::Duration};

use super::{
    Reach, Rollout,
    batch::{Batch, ReadResult, RowReadError},
    commands::{self, NO_RESPONSE},
    execution_record::{Execution, Key, Task},
    execution_status::Status,
    profile::AWAITS,
    status::{Cancel, State},
    tracker::Activity,
};
use crate::{device::DeviceRecord, ids::ClientId};

/// Devices that one batch reconciles from each queue. Takes a few milliseconds.
const RECONCILE_BATCH_SIZE: usize = 256;
/// Interval of the check for rollouts whose retention has ended.
const SWEEP_INTERVAL: Duration = Duration::from_mins(1);

impl Batch<'_> {
    /// Builds the backlog of each changed rollout, and purges deleted and expired rollouts.
    pub(super) fn sync_rollouts(&mut self) -> ReadResult {
        let rollouts = self.context.rollouts;
        let now = self.context.now;
        self.tracker.set_hold(rollouts.hold(), now);
        let mut changed_ids = rollouts.changed_since(&self.tracker.last_rollouts);
        if !changed_ids.is_empty() {
            self.tracker.last_rollouts = rollouts.clone();
            self.tracker.set_blocked(rollouts, &changed_ids, now);
        }

        if self
            .tracker
            .swept_at
            .is_none_or(|swept_at| swept_at > now || now.since(swept_at) >= SWEEP_INTERVAL)
        {
            self.tracker.swept_at = Some(now);
            changed_ids.extend(self.tracker.progress.keys());
        }

        for id in &changed_ids {
            if let Some(progress) = self.tracker.progress.get(id)
                && rollouts
                    .get(*id)
                    .is_none_or(|rollout| rollout.is_expired(now) && !progress.is_purged)
            {
                self.purge(*id);
            }
        }

        for rollout in changed_ids.into_iter().filter_map(|id| rollouts.get(id)) {
            let id = rollout.id();
            let state = rollout.status.state;
            let active = self.tracker.active_rollouts.get(&id);
            if state.has_ended() || !state.has_started() {
                self.tracker.active_rollouts.remove(&id);
            } else if !active.is_some_and(|active| Arc::ptr_eq(active, rollout)) {
                let backlog = self.backlog(rollout)?;
                self.tracker.backlog.insert(id, backlog);
                self.tracker.active_rollouts.insert(id, Arc::clone(rollout));
                self.update_progress(id, |progress| progress.started_revision = rollout.revision);
                self.tracker.revision = self.tracker.revision.max(rollout.revision);
            }
        }
        Ok(())
    }

    fn purge(&mut self, id: u64) {
        self.tracker.waiting_devices.remove(&id);
        self.tracker.backlog.remove(&id);
        self.tracker.active_rollouts.remove(&id);

        for device in self.tracker.unfinished_devices(id) {
            let key = Key::for_rollout(id, device);
            if let Some(execution) = self.tracker.open_executions.get(&key).cloned() {
                self.remove(&execution);
                // The purge deletes all rows with one write.
                self.changes.executions.remove(&key);
            }
        }

        self.tracker.repeats.remove(&id);
        self.changes.purged_rollouts.push(id);
        if self.context.rollouts.get(id).is_some() {
            self.update_progress(id, |progress| progress.is_purged = true);
        } else {
            self.tracker.progress.remove(&id);
            self.changes.progress.insert(id, None);
        }
    }

    /// Returns the devices that the rollout's state may affect.
    fn backlog(&self, rollout: &Rollout) -> ReadResult<Vec<ClientId>> {
        let store = self.context.store;
        let state = rollout.status.state;
        if state == State::RollingBack {
            return store.devices_of(rollout.id());
        }

        let mut devices = Vec::new();
        // The device types of an artifact can change.
        let active = self.tracker.active_rollouts.get(&rollout.id());
        let has_new_files = active.is_some_and(|active| active.files != rollout.files);
        if state == State::Aborting || rollout.is_continuous() || has_new_files {
            devices = self.tracker.unfinished_devices(rollout.id());
        }

        // The previous owner may have missed the last version reports.
        if active.is_none() && rollout.follows_versions() {
            devices = store.devices_of(rollout.id())?;
        }

        if self.accepts_targets(rollout) {
            let listed_devices = rollout.definition.targets.devices.iter();
            devices.extend(listed_devices.filter(|device| store.owns(device)).cloned());
            devices.extend(
                rollout
                    .selector
                    .iter()
                    .flat_map(|query| store.candidates(query)),
            );
        }
        Ok(devices)
    }

    pub(super) fn accepts_targets(&self, rollout: &Rollout) -> bool {
        if rollout.status.is_mirror {
            return false;
        }
        let progress = self.tracker.progress.get(&rollout.id());
        let is_new = progress.is_none_or(|progress| progress.applied_revision == 0);
        rollout.is_continuous() || (is_new && rollout.status.state.is_live())
    }

    /// Reconciles a bounded amount of due work. `Tracker::idle_for` reports whether more
    /// remains.
    pub fn reconcile_due(&mut self) -> Result<(), RowReadError> {
        while self
            .tracker
            .timers
            .first()
            .is_some_and(|(due_at, _)| *due_at <= self.context.now)
            && let Some((_, key)) = self.tracker.timers.pop_first()
        {
            self.tracker.mark_due(&key.device, Activity::Shadow);
        }

        for _ in 0..RECONCILE_BATCH_SIZE {
            if self.is_full() {
                break;
            }
            if let Some((device, activity)) = self.tracker.due_devices.pop_first() {
                self.reconcile_device(&device, activity)?;
            }
            self.work_on_backlog()?;
        }
        Ok(())
    }

    fn work_on_backlog(&mut self) -> ReadResult {
        let Some(mut entry) = self.tracker.backlog.first_entry() else {
            return Ok(());
        };
        let id = *entry.key();
        if let Some(device) = entry.get_mut().pop() {
            return self.reconcile(&Key::for_rollout(id, device));
        }
        entry.remove();
        self.update_progress(id, |progress| {
            progress.applied_revision = progress.started_revision;
        });
        Ok(())
    }

    /// Dequeues the next waiting device within reach. Moves the others to the end of the queue.
    fn next_waiting(&mut self, id: u64, reach: Reach) -> ReadResult<Option<ClientId>> {
        while let Some(waiting) = self.tracker.waiting_devices.get_mut(&id)
            && let Some((last_reach, hash, device)) = waiting.pop_first()
        {
            if reach == Reach::Any {
                return Ok(Some(device));
            }

            let record = self.context.store.record(&device)?;
            let device_reach = if self.is_precaution(&Key::for_rollout(id, device.clone()))? {
                Reach::Any
            } else {
                record.map_or(Reach::Online, |record| Reach::of(record.presence))
            };
            if device_reach <= reach {
                return Ok(Some(device));
            }
            let waiting = self.tracker.waiting_devices.entry(id).or_default();
            waiting.insert((device_reach, hash, device));
            if last_reach > reach {
                break;
            }
        }
        Ok(None)
    }

    /// Releases waiting devices within reach until this shard has released `limit`, or the batch is full.
    pub fn release(&mut self, id: u64, limit: u64, reach: Reach) -> Result<(), RowReadError> {
        let rollout = self
            .context
            .rollouts
            .get(id)
            .filter(|rollout| rollout.blocker.is_none());
        let Some(rollout) = rollout.filter(|entry| entry.status.state == State::Running) else {
            return Ok(());
        };

        while !self.is_full()
            && self
                .tracker
                .progress
                .get(&id)
                .is_some_and(|entry| entry.counts.released() < limit)
            && let Some(device) = self.next_waiting(id, reach)?
        {
            let mut execution = self
                .get(&Key::for_rollout(id, device))?
                .ok_or(RowReadError)?;
            if self.is_replaced_by_other(rollout, &execution)? {
                let reason = "the device was replaced by one that is not a target";
                self.end_with(&mut execution, Status::Skipped, reason);
                continue;
            }
            if !self.check_release(&mut execution)? {
                continue;
            }

            match self.capture_undo(&rollout.definition.action, &execution.key.device)? {
                Err(reason) => self.end_with(&mut execution, Status::Skipped, reason),
                Ok(undo) => {
                    execution.baseline = undo;
                    self.begin_execution(rollout, &mut execution)?;
                },
            }
        }
        Ok(())
    }

    /// Queues a released execution. A queued change to a device with a profile is always written
    /// and sent, so a device that already has the state succeeds here.
    fn begin_execution(&mut self, rollout: &Rollout, execution: &mut Execution) -> ReadResult {
        self.queue(execution);

        if let Some(record) = self.context.store.record(&execution.key.device)?
            && self.needs_no_command(&execution.key, &rollout.definition.action, &record)?
        {
            self.set_status(execution, Status::Succeeded);
            return Ok(());
        }
        self.advance(execution)
    }

    pub(super) fn reconcile_device(&mut self, device: &ClientId, activity: Activity) -> ReadResult {
        let mut executions: Vec<_> = self.tracker.open_executions(device).collect();
        executions.sort_by_key(|entry| entry.queued_at);
        let mut keys: Vec<_> = executions.iter().map(|entry| entry.key.clone()).collect();

        if activity >= Activity::Record {
            let rollouts = self.tracker.watching_rollouts();
            keys.extend(rollouts.map(|rollout| Key::for_rollout(rollout.id(), device.clone())));
        }
        keys.iter().try_for_each(|key| self.reconcile(key))
    }

    pub(super) fn reconcile(&mut self, key: &Key) -> ReadResult {
        let mut existing = self.get(key)?;
        if let Some(rollout) = self.rollout(key) {
            if self.accepts_targets(rollout) {
                existing = self.reconcile_membership(rollout, &key.device, existing)?;
            }
            if let Some(execution) = &mut existing {
                if rollout.follows_versions() {
                    self.follow_version(rollout, execution)?;
                }
                self.apply_rollout_state(rollout, execution)?;
            }
        }

        match existing.filter(|execution| execution.status.is_open()) {
            Some(mut execution) => self.advance(&mut execution),
            None => Ok(()),
        }
    }

    pub(super) fn is_target(&self, rollout: &Rollout, device: &ClientId) -> ReadResult<bool> {
        if rollout.definition.targets.devices.contains(device) {
            return Ok(true);
        }
        match &rollout.selector {
            Some(query) => self.context.store.matches(query, device),
            None => Ok(false),
        }
    }

    /// Whether the ID of a waiting execution now belongs to a new device that the rollout does not target.
    fn is_replaced_by_other(&self, rollout: &Rollout, waiting: &Execution) -> ReadResult<bool> {
        let device = &waiting.key.device;
        let record = self.context.store.record(device)?;
        let is_recreated = record.is_some_and(|record| record.created_at > waiting.updated_at);
        Ok(is_recreated && !self.is_target(rollout, device)?)
    }

    /// Adds a device to a rollout, or removes one that has not received anything yet.
    fn reconcile_membership(
        &mut self,
        rollout: &Rollout,
        device: &ClientId,
        existing: Option<Execution>,
    ) -> ReadResult<Option<Execution>> {
        let is_target = self.is_target(rollout, device)?;
        let action = &rollout.definition.action;

        let Some(mut execution) = existing else {
            if !is_target {
                return Ok(None);
            }

            let mut execution = Execution::for_rollout(rollout, device, self.context.now);
            if let Some(reason) = self.skip_reason(action, device)? {
                execution.status = Status::Skipped;
                execution.reason = Some(reason);
            }
            self.check_new_target(&mut execution)?;
            self.insert(&execution);
            return Ok(Some(execution));
        };

        let record = self.context.store.record(device)?;
        let is_replaced = execution.status != Status::Waiting
            && record.is_some_and(|record| execution.predates_device(&record, self.context.now));

        if is_target {
            let may_rejoin = is_replaced || execution.status == Status::Skipped;
            if may_rejoin && self.skip_reason(action, device)?.is_none() {
                self.rejoin(&mut execution, is_replaced, None)?;
            }
        } else if is_untouched(&execution)
            // The update itself takes a device out of a query such as `firmware:<2.1`.
            && !(execution.status == Status::Queued && self.runs_image(&execution.key)?)
        {
            self.end_with(&mut execution, Status::Skipped, "no longer a target");
        }
        Ok(Some(execution))
    }

    /// Applies an abort or a rollback to one execution.
    fn apply_rollout_state(&mut self, rollout: &Rollout, execution: &mut Execution) -> ReadResult {
        if rollout.status.state == State::RollingBack {
            if execution.status == Status::Waiting {
                self.end_with(execution, Status::Canceled, "the rollout was rolled back");
            }
            return self.begin_rollback(&rollout.definition.action, execution);
        }

        if rollout
            .status
            .cancel
            .is_some_and(|cancel| is_canceled_by(cancel, execution))
        {
            if execution.awaits_repeat() {
                self.set_status(execution, Status::Failed);
            } else {
                self.withdraw(execution, Status::Canceled, Some("the rollout was aborted"))?;
            }
        }
        Ok(())
    }

    /// Advances an open execution as far as possible without input from its device.
    pub(super) fn advance(&mut self, execution: &mut Execution) -> ReadResult {
        let key = execution.key.clone();
        let now = self.context.now;
        let record = self.context.store.record(&key.device)?;
        if record.is_none() && execution.is_fetched() {
            // Only the site knows whether the device has run the command.
            self.cancel_at_site(execution);
        } else if record.is_none() && !execution.is_sent_once() {
            return self.skip_deleted(execution);
        }

        // An offline device would otherwise run the seller's command in the buyer's house.
        if let Some(scope) = &execution.sender_scope
            && !self.context.store.matches(scope, &key.device)?
        {
            let reason = "the sender no longer controls the device";
            self.withdraw(execution, Status::Canceled, Some(reason))?;
            if !execution.status.is_open() {
                return Ok(());
            }
        }

        if let (Task::Job(_), Some(record)) = (&execution.task, &record) {
            self.review_job(execution, record)?;
            if execution.is_confirming() || !execution.status.is_open() {
                return Ok(());
            }
        }

        let is_held = self.tracker.is_held(execution);
        // A change that is already stored needs no delivery, and its device can still confirm it.
        if let (Task::Change, Some(record)) = (&execution.task, &record)
            && !(is_held && execution.status == Status::Queued)
        {
            self.drive_change(execution, record)?;
        }

        if execution.deadline.is_some_and(|deadline| deadline <= now) {
            return self.time_out(execution);
        }
        if is_held
            || self
                .tracker
                .reminders
                .get(&key)
                .is_some_and(|remind_at| *remind_at > now)
        {
            return Ok(());
        }

        let is_reminder_due = self.tracker.reminders.remove(&key).is_some();
        if let (Task::Job(namespace), true) = (&execution.task, is_reminder_due) {
            let pending = self.tracker.pending(&key.device, namespace.as_ref());
            // A device that is running another job would mistake the notification for a new job.
            if pending.first().is_some_and(|next| next.key == key) {
                self.notify(&key.device, namespace.as_ref(), &[]);
            }
        }

        if self.forward(execution, record.as_deref())? {
            return Ok(());
        }
        if let Some(profile) = self.profile_for(execution, record.as_deref()) {
            return self.send_via_profile(&profile, execution, record.as_deref());
        }
        if execution.is_sent_once() || record.is_some_and(|record| record.is_connected()) {
            self.send(execution, is_reminder_due);
        }
        Ok(())
    }

    fn review_job(&mut self, execution: &mut Execution, record: &DeviceRecord) -> ReadResult {
        if self.tracker.is_blocked(execution)
            && self.tracker.reminders.remove(&execution.key).is_some()
        {
            self.mark_obsolete(execution)?;
        }
        if execution.is_confirming() {
            self.confirm(execution, record)?;
        } else if let Some(reason) = self.interruption(execution, record)? {
            self.interrupt(execution, reason)?;
        } else if execution.status == Status::Queued {
            self.check_queued(execution, record)?;
        }
        Ok(())
    }

    fn time_out(&mut self, execution: &mut Execution) -> ReadResult {
        if self.has_installed(execution)? {
            return self.succeed_unreported(execution);
        }

        let (status, reason) = if execution.is_fetched() {
            (Status::TimedOut, "the site did not report the result")
        } else if execution.is_sent_once() {
            execution.set_code(NO_RESPONSE);
            (Status::TimedOut, "the device did not answer in time")
        } else if execution.site().is_some() {
            (Status::Expired, "the site did not fetch it in time")
        } else if execution.is_command() && execution.details.contains_key(AWAITS) {
            // The broker resends a message that was in flight, even after its expiry.
            self.mark_obsolete(execution)?;
            (Status::TimedOut, "the device did not answer in time")
        } else if execution.status == Status::InProgress {
            (Status::TimedOut, "the device did not finish in time")
        } else if execution.status == Status::Sent {
            (Status::Expired, "the device did not answer in time")
        } else {
            (Status::Expired, "the device did not start in time")
        };

        if status == Status::Expired {
            return self.withdraw(execution, status, Some(reason));
        }
        self.end_with(execution, status, reason);
        Ok(())
    }

    /// Publishes a command that is due, or that the device may have missed.
    fn send(&mut self, execution: &mut Execution, is_reminder_due: bool) {
        let Some(command) = self.command(execution) else {
            return;
        };

        if execution.status == Status::Queued {
            let is_earlier =
                |entry: &Execution| entry.is_command() && entry.queued_at < execution.queued_at;
            if command.is_serial
                && self
                    .tracker
                    .open_executions(&execution.key.device)
                    .any(is_earlier)
            {
                return;
            }
            self.set_status(execution, Status::Sent);
        } else {
            let cancel = self
                .rollout(&execution.key)
                .and_then(|entry| entry.status.cancel);
            let may_repeat = !execution.is_sent_once() && cancel < Some(Cancel::Queued);
            if !(is_reminder_due && may_repeat && execution.status == Status::Sent) {
                return;
            }
        }

        let request = commands::request(execution, &command, self.context.now);
        self.changes.messages.push(request);
    }
}

/// Whether nothing has been sent to the device or stored for it. A queued change is already being stored.
fn is_untouched(execution: &Execution) -> bool {
    execution.status == Status::Waiting
        || execution.status == Status::Queued
            && execution.task != Task::Change
            && !execution.is_fetched()
}

/// A change that is `sent` waits in a shadow for its device, and can still be withdrawn.
fn is_canceled_by(cancel: Cancel, execution: &Execution) -> bool {
    execution.status == Status::Waiting
        || match cancel {
            Cancel::Waiting => false,
            Cancel::Queued => {
                execution.status == Status::Queued
                    || execution.status == Status::Sent && execution.task == Task::Change
            },
            Cancel::All => execution.status.is_open(),
        }
}
