//! Withdraws a change that was stored for a device, so that `canceled` and `expired` guarantee that
//! the device will not get it.
//!
//! A withdrawal is a rollback that does not wait for the device. The execution is `reverting` until
//! the old value is stored, including at the device's linked site.

use std::time::Duration;

use super::{
    batch::{Batch, ReadResult},
    definition::Action,
    execution_record::{Execution, Key, Task},
    execution_status::Status,
    goal::Effect,
    patch::is_patch_applied,
    tracker::Tracker,
};
use crate::{
    device::{ConfigShadow, DeviceRecord},
    time::Timestamp,
    topic::ShadowKind,
};

/// Time that a withdrawal or a rollback waits for the device's site.
const SITE_TIMEOUT: Duration = Duration::from_hours(24);
/// Poll interval of that wait, in milliseconds.
const SITE_POLL_MILLIS: u64 = 2_000;

/// Marks a withdrawal in [`Execution::details`], with the status in which it ends.
const FINAL_STATUS_KEY: &str = "ends_as";
const DELETED: &str = "the device was deleted";

impl Execution {
    /// The status in which the execution ends, if its change is being withdrawn.
    pub(super) fn withdrawal(&self) -> Option<Status> {
        let marker = self
            .details
            .get(FINAL_STATUS_KEY)
            .filter(|_| self.task == Task::Change);
        Status::parse(marker?)
    }

    /// Ends a withdrawal, and returns the status in which the execution ends.
    pub(super) fn end_withdrawal(&mut self) -> Option<Status> {
        let status = self.withdrawal()?;
        self.details.remove(FINAL_STATUS_KEY);
        Some(status)
    }
}

impl Tracker {
    /// Whether the outstanding effect of an execution restores an earlier value.
    pub fn is_restoring(&self, key: &Key) -> bool {
        self.effects_in_flight.get(key) == Some(&Status::Reverting)
    }
}

impl Batch<'_> {
    /// Ends an execution as `canceled` or `expired`, after withdrawing its change if that may be stored already.
    pub(super) fn withdraw(
        &mut self,
        execution: &mut Execution,
        status: Status,
        reason: Option<&str>,
    ) -> ReadResult {
        if execution.withdrawal().is_some() {
            return Ok(());
        }

        execution.reason = reason
            .map(str::to_owned)
            .or_else(|| execution.reason.take());
        if execution.is_fetched() {
            if !execution.is_command() && !execution.is_recalled() {
                // Drops the reason for which the site waited.
                execution.reason = reason.map(str::to_owned);
                self.mark_obsolete(execution)?;
            }
            self.cancel_at_site(execution);
            return Ok(());
        }

        let is_stored = execution.task == Task::Change
            && matches!(
                execution.status,
                Status::Queued | Status::Sent | Status::InProgress
            );
        if is_stored && self.needs_undo(execution)? {
            execution
                .details
                .insert(FINAL_STATUS_KEY.to_owned(), status.as_str().to_owned());
            execution.deadline = None;
            execution.is_restored = false;
            self.set_status(execution, Status::Reverting);
            self.tracker
                .mark_due(&execution.key.device, super::tracker::Activity::Shadow);
        } else {
            execution.baseline.take_if(|_| is_stored);
            if execution.status.is_open() {
                self.mark_obsolete(execution)?;
            }
            self.finish(execution, status);
        }
        Ok(())
    }

    /// The shadow that carries the change of an execution to its device.
    pub(super) fn target_shadow(&self, execution: &Execution) -> Option<ShadowKind> {
        match &self.rollout(&execution.key)?.definition.action {
            Action::Shadow(kind, _) => Some(kind.clone()),
            Action::Configuration(..) => {
                let shadow_name = self.context.plan.delivery().shadow.clone();
                shadow_name.map(ShadowKind::Named)
            },
            Action::Edit(_)
            | Action::Job { .. }
            | Action::Command(_)
            | Action::RenewCertificate => None,
        }
    }

    /// Ends a withdrawal whose old value is stored, unless the device's site can still deliver the change.
    pub(super) fn finish_withdrawal(
        &mut self,
        execution: &mut Execution,
        record: &DeviceRecord,
    ) -> ReadResult {
        if self.stop_delivery(execution, record)?
            && let Some(status) = execution.end_withdrawal()
        {
            execution.baseline = None;
            self.set_status(execution, status);
        }
        Ok(())
    }

    /// Whether the device's site has yet to acknowledge the stored state of a change.
    pub(super) fn is_in_transit(
        &self,
        execution: &Execution,
        record: &DeviceRecord,
    ) -> ReadResult<bool> {
        let store = self.context.store;
        let shadow = self.target_shadow(execution);
        Ok(!record.is_local()
            && store.is_unsynced(&execution.key.device, record, shadow.as_ref())?)
    }

    pub(super) fn poll_site(&mut self, key: &Key) {
        // Rounded, so that repeated reviews share one timer.
        let poll_millis = (self.context.now.millis() / SITE_POLL_MILLIS + 1) * SITE_POLL_MILLIS;
        let timer = (Timestamp::from_millis(poll_millis), key.clone());
        self.tracker.timers.insert(timer);
    }

    /// Waits until the device's site has the old value, then drops the queued deltas. Returns whether both are done.
    pub(super) fn stop_delivery(
        &mut self,
        execution: &mut Execution,
        record: &DeviceRecord,
    ) -> ReadResult<bool> {
        let awaits_site = self.is_in_transit(execution, record)?;
        if awaits_site && !execution.is_restored {
            execution.is_restored = true;
            self.set_status(execution, Status::Reverting);
        }

        if awaits_site && self.context.now.since(execution.updated_at) < SITE_TIMEOUT {
            self.poll_site(&execution.key);
            return Ok(false);
        }

        self.mark_obsolete(execution)?;
        if awaits_site {
            let reason = "the site did not confirm the earlier value within 24 hours, so the device may get the change";
            self.fail(execution, reason.to_owned());
        }
        Ok(!awaits_site)
    }

    /// Skips the execution of a deleted device. Its shadows outlive it, so a pending shadow update is withdrawn first:
    /// a new device with the same ID would get it.
    pub(super) fn skip_deleted(&mut self, execution: &mut Execution) -> ReadResult {
        let key = execution.key.clone();
        if execution.task == Task::Change {
            if self.tracker.effects_in_flight.contains_key(&key) {
                return Ok(());
            }
            if let Some(effect) = self.undo_in_shadow(execution)? {
                if execution.withdrawal() != Some(Status::Skipped) {
                    let skipped = Status::Skipped.as_str().to_owned();
                    execution
                        .details
                        .insert(FINAL_STATUS_KEY.to_owned(), skipped);
                    execution.reason = Some(DELETED.to_owned());
                    execution.deadline = None;
                    execution.is_restored = false;
                    self.set_status(execution, Status::Reverting);
                }

                self.tracker
                    .effects_in_flight
                    .insert(key.clone(), Status::Reverting);
                self.changes.effects.push((key, effect));
                return Ok(());
            }
            execution.end_withdrawal();
        }

        self.end_with(execution, Status::Skipped, DELETED);
        Ok(())
    }

    /// The update that takes the change of a `shadow` action out of `desired`, if it is still there.
    fn undo_in_shadow(&self, execution: &Execution) -> ReadResult<Option<Effect>> {
        let action = self
            .rollout(&execution.key)
            .map(|rollout| &rollout.definition.action);
        let (Some(Action::Shadow(kind, patch)), Some(undo_patch)) = (action, &execution.baseline)
        else {
            return Ok(None);
        };

        let shadow =
            ConfigShadow::from_shadow(&self.context.store.shadow(&execution.key.device, kind)?);
        let is_undone = execution.status == Status::Reverting && execution.is_restored;
        let is_pending = !is_undone && is_patch_applied(&shadow.desired, patch);

        // The version keeps the update from recreating a shadow that is being deleted with its device.
        Ok(shadow.version.filter(|_| is_pending).map(|version| {
            let update = format!(r#"{{"state":{{"desired":{undo_patch}}},"version":{version}}}"#);
            Effect::Shadow(kind.clone(), update.into())
        }))
    }
}
