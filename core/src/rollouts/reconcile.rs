//! What nobody asks for: each execution is compared with its rollout, its device and the time. Doing so twice changes nothing.

use std::{sync::Arc, time::Duration};

use super::{
    Rollout,
    batch::{Batch, Read, Unreadable},
    commands::{self, NO_RESPONSE},
    execution_record::{Execution, Key, Task, absence},
    execution_status::Status,
    profile::AWAITS,
    status::{Cancel, State},
    tracker::Activity,
};
use crate::ids::ClientId;

/// Devices that one batch reviews for each cause: a few milliseconds of work.
const REVIEWS_MAX: usize = 256;
/// Interval of the check for rollouts whose retention has ended.
const SWEEP_INTERVAL: Duration = Duration::from_mins(1);

impl Batch<'_> {
    /// Makes the backlog of each rollout that changed, and removes what is left of those that are gone.
    pub(super) fn follow_rollouts(&mut self) -> Read {
        let (rollouts, now) = (self.context.rollouts, self.context.now);
        let mut changed = rollouts.changed_since(&self.tracker.followed);
        if !changed.is_empty() {
            self.tracker.followed = rollouts.clone();
        }
        if self
            .tracker
            .swept_at
            .is_none_or(|at| at > now || now.since(at) >= SWEEP_INTERVAL)
        {
            self.tracker.swept_at = Some(now);
            changed.extend(self.tracker.progress.keys());
        }
        for id in &changed {
            if let Some(progress) = self.tracker.progress.get(id)
                && rollouts
                    .get(*id)
                    .is_none_or(|one| one.is_expired(now) && !progress.is_purged)
            {
                self.purge(*id);
            }
        }
        for rollout in changed.into_iter().filter_map(|id| rollouts.get(id)) {
            let (id, state) = (rollout.id(), rollout.status.state);
            let obeyed = self.tracker.obeyed.get(&id);
            if state.has_ended() || !state.has_started() {
                self.tracker.obeyed.remove(&id);
            } else if !obeyed.is_some_and(|obeyed| Arc::ptr_eq(obeyed, rollout)) {
                let backlog = self.backlog(rollout)?;
                self.tracker.backlog.insert(id, backlog);
                self.tracker.obeyed.insert(id, Arc::clone(rollout));
                self.progress(id, |progress| progress.seen = rollout.revision);
                self.tracker.revision = self.tracker.revision.max(rollout.revision);
            }
        }
        Ok(())
    }

    fn purge(&mut self, id: u64) {
        self.tracker.waiting.remove(&id);
        self.tracker.backlog.remove(&id);
        self.tracker.obeyed.remove(&id);
        for device in self.tracker.unfinished(id) {
            let key = Key::of(id, device);
            if let Some(open) = self.tracker.open.get(&key).cloned() {
                self.remove(&open);
                // One write takes them all.
                self.changes.executions.remove(&key);
            }
        }
        self.changes.purged.push(id);
        if self.context.rollouts.get(id).is_some() {
            self.progress(id, |progress| progress.is_purged = true);
        } else {
            self.tracker.progress.remove(&id);
            self.changes.progress.insert(id, None);
        }
    }

    /// The devices for which the state of a rollout may mean something new.
    fn backlog(&self, rollout: &Rollout) -> Read<Vec<ClientId>> {
        let (store, state) = (self.context.store, rollout.status.state);
        if state == State::RollingBack {
            return store.devices_of(rollout.id());
        }
        let mut devices = Vec::new();
        if state == State::Aborting || rollout.is_continuous() {
            devices = self.tracker.unfinished(rollout.id());
        }
        if self.takes_targets(rollout) {
            let named = rollout.definition.targets.devices.iter();
            devices.extend(named.filter(|device| store.owns(device)).cloned());
            devices.extend(
                rollout
                    .selector
                    .iter()
                    .flat_map(|query| store.candidates(query)),
            );
        }
        Ok(devices)
    }

    fn takes_targets(&self, rollout: &Rollout) -> bool {
        let progress = self.tracker.progress.get(&rollout.id());
        let is_new = progress.is_none_or(|progress| progress.settled == 0);
        rollout.is_continuous() || (is_new && rollout.status.state.is_live())
    }

    /// Reviews a bounded part of what is due; [`super::Tracker::idle_for`] tells whether there is more.
    pub fn work(&mut self) -> Result<(), Unreadable> {
        while self
            .tracker
            .timers
            .first()
            .is_some_and(|(at, _)| *at <= self.context.now)
            && let Some((_, key)) = self.tracker.timers.pop_first()
        {
            self.tracker.mark_due(&key.device, Activity::Shadow);
        }
        for _ in 0..REVIEWS_MAX {
            if self.is_full() {
                break;
            }
            if let Some((device, activity)) = self.tracker.due.pop_first() {
                self.review_device(&device, activity)?;
            }
            self.work_on_backlog()?;
        }
        Ok(())
    }

    fn work_on_backlog(&mut self) -> Read {
        let Some(mut first) = self.tracker.backlog.first_entry() else {
            return Ok(());
        };
        let id = *first.key();
        if let Some(device) = first.get_mut().pop() {
            return self.review(&Key::of(id, device));
        }
        first.remove();
        self.progress(id, |progress| progress.settled = progress.seen);
        Ok(())
    }

    /// Releases waiting devices until so many of this shard are, or the batch has its share.
    pub fn release(&mut self, id: u64, up_to: u64) -> Result<(), Unreadable> {
        self.release_some(id, up_to, false)
    }

    /// The same without absent devices. They move to the end of the line.
    pub fn release_present(&mut self, id: u64, up_to: u64) -> Result<(), Unreadable> {
        self.release_some(id, up_to, true)
    }

    /// Takes the next waiting device out of the line.
    fn next_waiting(&mut self, id: u64, is_only_present: bool) -> Read<Option<ClientId>> {
        let Some(waiting) = self.tracker.waiting.get_mut(&id) else {
            return Ok(None);
        };
        while let Some((is_absent, hash, device)) = waiting.pop_first() {
            if !is_only_present {
                return Ok(Some(device));
            }
            let record = self.context.store.record(&device)?;
            if record.is_none_or(|record| absence(&record).is_none()) {
                return Ok(Some(device));
            }
            waiting.insert((true, hash, device));
            if is_absent {
                break;
            }
        }
        Ok(None)
    }

    fn release_some(&mut self, id: u64, up_to: u64, is_only_present: bool) -> Read {
        let rollout = self.context.rollouts.get(id);
        let Some(rollout) = rollout.filter(|one| one.status.state == State::Running) else {
            return Ok(());
        };
        while !self.is_full()
            && self
                .tracker
                .progress
                .get(&id)
                .is_some_and(|one| one.counts.released() < up_to)
            && let Some(device) = self.next_waiting(id, is_only_present)?
        {
            let mut execution = self.get(&Key::of(id, device))?.ok_or(Unreadable)?;
            if self.is_replaced_by_other(rollout, &execution)? {
                let why = "the device was replaced by one that is not a target";
                self.end_with(&mut execution, Status::Skipped, why);
                continue;
            }
            match self.snapshot(&rollout.definition.action, &execution.key.device)? {
                Err(why) => self.end_with(&mut execution, Status::Skipped, why),
                Ok(before) => {
                    execution.before = before;
                    self.queue(&mut execution);
                    self.advance(&mut execution)?;
                },
            }
        }
        Ok(())
    }

    pub(super) fn review_device(&mut self, device: &ClientId, activity: Activity) -> Read {
        let mut open: Vec<_> = self.tracker.open_of(device).collect();
        open.sort_by_key(|one| one.queued_at);
        let mut keys: Vec<_> = open.iter().map(|one| one.key.clone()).collect();
        if activity >= Activity::Record {
            let continuous = self
                .tracker
                .obeyed
                .values()
                .filter(|one| one.is_continuous());
            keys.extend(continuous.map(|rollout| Key::of(rollout.id(), device.clone())));
        }
        keys.iter().try_for_each(|key| self.review(key))
    }

    pub(super) fn review(&mut self, key: &Key) -> Read {
        let mut found = self.get(key)?;
        if let Some(rollout) = self.rollout(key) {
            if self.takes_targets(rollout) {
                found = self.review_membership(rollout, &key.device, found)?;
            }
            if let Some(execution) = &mut found {
                self.obey(rollout, execution)?;
            }
        }
        match found.filter(|execution| execution.status.is_open()) {
            Some(mut execution) => self.advance(&mut execution),
            None => Ok(()),
        }
    }

    fn is_target(&self, rollout: &Rollout, device: &ClientId) -> Read<bool> {
        if rollout.definition.targets.devices.contains(device) {
            return Ok(true);
        }
        match &rollout.selector {
            Some(query) => self.context.store.matches(query, device),
            None => Ok(false),
        }
    }

    /// Whether the ID of a waiting execution now belongs to a new device that the rollout does not target.
    fn is_replaced_by_other(&self, rollout: &Rollout, waiting: &Execution) -> Read<bool> {
        let device = &waiting.key.device;
        let record = self.context.store.record(device)?;
        let is_new = record.is_some_and(|record| record.created_at > waiting.updated_at);
        Ok(is_new && !self.is_target(rollout, device)?)
    }

    /// Has a device join a rollout, or leave it before it has got anything.
    fn review_membership(
        &mut self,
        rollout: &Rollout,
        device: &ClientId,
        found: Option<Execution>,
    ) -> Read<Option<Execution>> {
        let is_target = self.is_target(rollout, device)?;
        let action = &rollout.definition.action;
        let Some(mut execution) = found else {
            if !is_target {
                return Ok(None);
            }
            let mut execution = Execution::of(rollout, device, self.context.now);
            if let Some(why) = self.obstacle(action, device)? {
                (execution.status, execution.reason) = (Status::Skipped, Some(why));
            }
            self.insert(&execution);
            return Ok(Some(execution));
        };
        let record = self.context.store.record(device)?;
        let is_replaced = execution.status != Status::Waiting
            && record.is_some_and(|record| execution.is_of_earlier(&record, self.context.now));
        if is_target && is_replaced && self.obstacle(action, device)?.is_none() {
            (execution.reason, execution.before, execution.retries) = (None, None, (0, 0));
            execution.details.clear();
            self.set(&mut execution, Status::Waiting);
        } else if !is_target && is_untouched(&execution) {
            self.end_with(&mut execution, Status::Skipped, "no longer a target");
        } else if is_target
            && execution.status == Status::Skipped
            && self.obstacle(action, device)?.is_none()
        {
            (execution.reason, execution.retries) = (None, (0, 0));
            self.set(&mut execution, Status::Waiting);
        }
        Ok(Some(execution))
    }

    /// What an abort or a rollback means for one execution.
    fn obey(&mut self, rollout: &Rollout, execution: &mut Execution) -> Read {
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
            self.call_off(execution, Status::Canceled, Some("the rollout was aborted"))?;
        }
        Ok(())
    }

    /// Takes an open execution as far as it can go without its device.
    pub(super) fn advance(&mut self, execution: &mut Execution) -> Read {
        let (key, now) = (execution.key.clone(), self.context.now);
        let record = self.context.store.record(&key.device)?;
        if record.is_none() && execution.is_fetched() {
            // Only the site knows whether the device has run the command.
            self.cancel_at_site(execution);
        } else if record.is_none() && !execution.is_sent_once() {
            return self.skip_deleted(execution);
        }
        if let (Task::Change, Some(record)) = (&execution.task, &record) {
            self.pursue(execution, record)?;
        }
        if execution.deadline.is_some_and(|deadline| deadline <= now) {
            return self.time_out(execution);
        }
        if self.tracker.reminders.get(&key).is_some_and(|at| *at > now) {
            return Ok(());
        }
        let is_reminded = self.tracker.reminders.remove(&key).is_some();
        if let (Task::Job(namespace), true) = (&execution.task, is_reminded) {
            let pending = self.tracker.pending(&key.device, namespace.as_ref());
            // A device that works on another job would take the notice for a new one.
            if pending.first().is_some_and(|next| next.key == key) {
                self.notify(&key.device, namespace.as_ref(), &[]);
            }
        }
        if self.forward(execution, record.as_deref())? {
            return Ok(());
        }
        if let Some(profile) = self.profile_for(execution, record.as_deref()) {
            return self.send_through(&profile, execution, record.as_deref());
        }
        if execution.is_sent_once() || record.is_some_and(|record| record.is_connected()) {
            self.send(execution, is_reminded);
        }
        Ok(())
    }

    fn time_out(&mut self, execution: &mut Execution) -> Read {
        let (status, why) = if execution.is_fetched() {
            (Status::TimedOut, "the site did not report the result")
        } else if execution.is_sent_once() {
            execution.code = Some(NO_RESPONSE.to_owned());
            (Status::TimedOut, "the device did not answer in time")
        } else if execution.site().is_some() {
            (Status::Expired, "the site did not fetch it in time")
        } else if execution.is_command() && execution.details.contains_key(AWAITS) {
            (Status::TimedOut, "the device did not answer in time")
        } else if execution.status == Status::InProgress {
            (Status::TimedOut, "the device did not finish in time")
        } else if execution.status == Status::Sent {
            (Status::Expired, "the device did not answer in time")
        } else {
            (Status::Expired, "the device did not start in time")
        };
        if status == Status::Expired {
            return self.call_off(execution, status, Some(why));
        }
        self.end_with(execution, status, why);
        Ok(())
    }

    /// Publishes a command whose turn it is, or one that the device may have missed.
    fn send(&mut self, execution: &mut Execution, is_reminded: bool) {
        let Some(command) = self.command(execution) else {
            return;
        };
        if execution.status == Status::Queued {
            let is_earlier =
                |one: &Execution| one.is_command() && one.queued_at < execution.queued_at;
            if command.is_serial && self.tracker.open_of(&execution.key.device).any(is_earlier) {
                return;
            }
            self.set(execution, Status::Sent);
        } else {
            let cancel = self
                .rollout(&execution.key)
                .and_then(|one| one.status.cancel);
            let may_repeat = !execution.is_sent_once() && cancel < Some(Cancel::Queued);
            if !(is_reminded && may_repeat && execution.status == Status::Sent) {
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
