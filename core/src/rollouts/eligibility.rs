//! Decides whether a job suits a device: by its type, its firmware version and its other firmware jobs.
//!
//! The rules apply when the device joins the rollout, when it is released, and until it starts the job.
//! A device below the target gets the job, unless a newer rollout has chosen its version.

use std::{sync::Arc, time::Duration};

use super::{
    Rollout,
    batch::{Batch, ReadResult},
    definition::Firmware,
    execution_record::{Execution, JobWait, Key, offline_reason},
    execution_status::Status,
};
use crate::{device::DeviceRecord, query::version_order, time::Timestamp};

/// Values of [`Execution::code`].
const WRONG_TYPE: &str = "WRONG_DEVICE_TYPE";
pub(super) const ALREADY_INSTALLED: &str = "ALREADY_INSTALLED";
pub(super) const VERSION_CHANGED: &str = "VERSION_CHANGED";
pub(super) const SUPERSEDED: &str = "SUPERSEDED";

struct Skip {
    code: &'static str,
    reason: String,
}

impl Skip {
    fn superseded(newer: &Execution) -> Self {
        Self {
            code: SUPERSEDED,
            reason: format!("the newer rollout `{}` replaces this update", newer.name),
        }
    }

    fn record_reason(self, execution: &mut Execution) {
        execution.set_code(self.code);
        execution.reason = Some(self.reason);
    }
}

pub(super) fn running_version(record: &DeviceRecord) -> Option<&str> {
    record.attributes.derived.first("firmware")
}

/// Whether a newer rollout skipped the device because the user wants it to keep its version.
fn is_rollback(execution: &Execution, newer: &Rollout, older: &Firmware) -> bool {
    let firmware = newer.definition.action.main_firmware();
    execution.code.as_deref() == Some(ALREADY_INSTALLED)
        && newer.status.cancel.is_none()
        && firmware.is_some_and(|firmware| firmware.reverts(older))
}

impl Execution {
    /// Whether the device may have started the job, and Umbel does not have the device's result.
    fn has_unknown_outcome(&self) -> bool {
        let has_started = self.started_at.is_some() || self.retries.1 > 0;
        let was_cut_off = matches!(self.status, Status::Canceled | Status::TimedOut);
        // A site reports a start only with its next exchange, and checks the version again itself.
        if self.is_fetched() {
            return was_cut_off || self.status.is_open();
        }
        has_started && was_cut_off
    }
}

impl<'a> Batch<'a> {
    /// Returns the firmware of an execution, unless its rollout ignores versions.
    pub(super) fn checked_firmware(&self, key: &Key) -> Option<&'a Firmware> {
        self.firmware(key).filter(|firmware| !firmware.is_forced)
    }

    /// Returns the open firmware jobs that compete with this one for its device.
    fn other_updates(&self, key: &Key) -> Vec<&Execution> {
        if self.checked_firmware(key).is_none() {
            return Vec::new();
        }
        self.tracker
            .open_executions(&key.device)
            .filter(|other| other.key != *key && self.checked_firmware(&other.key).is_some())
            .collect()
    }

    pub(super) fn is_behind_other_update(&self, key: &Key) -> bool {
        self.other_updates(key)
            .iter()
            // A device cannot end a job that it cannot see.
            .any(|other| {
                other.status == Status::InProgress
                    && (other.is_confirming() || !self.tracker.is_blocked(other))
            })
    }

    /// Hides a job that is being queued, until the result of the running update decides whether the device needs it.
    pub(super) fn defer_behind_other_update(&self, execution: &mut Execution) {
        if self.is_behind_other_update(&execution.key) {
            execution.wait = Some(JobWait::OtherUpdate);
        }
    }

    /// Returns the record of the device, if these rules apply to the execution.
    fn record_to_check(&self, key: &Key) -> ReadResult<Option<Arc<DeviceRecord>>> {
        if self
            .rollout(key)
            .is_none_or(|rollout| rollout.files.is_empty())
        {
            return Ok(None);
        }
        self.context.store.record(&key.device)
    }

    /// Stores the version that a firmware job replaces.
    pub(super) fn set_baseline(&self, execution: &mut Execution, record: &DeviceRecord) {
        if self.firmware(&execution.key).is_some() {
            execution.baseline = Some(running_version(record).unwrap_or_default().to_owned());
        }
    }

    /// Whether the user saw the device's version when the rollout began. Only that version may be downgraded.
    fn is_initial_version(&self, key: &Key) -> ReadResult<bool> {
        let Some(status) = self.rollout(key).map(|rollout| &rollout.status) else {
            return Ok(false);
        };
        let progress = self.tracker.progress.get(&status.id);
        let joins_later = progress.is_some_and(|progress| progress.applied_revision > 0);
        let was_deferred = status.history.iter().any(|step| !step.state.has_started());
        Ok(!(joins_later || (was_deferred && self.has_reported_since(key, status.created_at)?)))
    }

    /// Prepares a new execution. An early skip keeps the device out of the sizes of the stages.
    pub(super) fn check_new_target(&self, execution: &mut Execution) -> ReadResult {
        let Some(record) = self.record_to_check(&execution.key)? else {
            return Ok(());
        };

        if self.is_initial_version(&execution.key)? {
            self.set_baseline(execution, &record);
        }

        if let Some(skip) = self.find_skip(execution, &record)?
            && (skip.code == WRONG_TYPE || self.other_updates(&execution.key).is_empty())
        {
            skip.record_reason(execution);
            execution.status = Status::Skipped;
        }
        Ok(())
    }

    fn forget_replaced_device(&self, execution: &mut Execution, record: &DeviceRecord) {
        if record.created_at > execution.updated_at
            || execution.predates_device(record, self.context.now)
        {
            execution.baseline = None;
        }
    }

    /// Returns an execution to the waiting devices, unless it would be skipped again.
    pub(super) fn rejoin(
        &mut self,
        execution: &mut Execution,
        is_reset: bool,
        fell_back_at: Option<Timestamp>,
    ) -> ReadResult {
        let mut next = Execution {
            reason: None,
            code: None,
            retries: (0, 0),
            ..execution.clone()
        };
        if is_reset {
            next.details.clear();
        }
        if !execution.status.is_open() {
            next.fell_back_at = fell_back_at;
        }

        if let Some(record) = self.record_to_check(&next.key)? {
            self.forget_replaced_device(&mut next, &record);
            if self.find_skip(&next, &record)?.is_some() {
                return Ok(());
            }
        }

        *execution = next;
        self.set_status(execution, Status::Waiting);
        Ok(())
    }

    /// Skips a device whose turn has come, or returns `true`.
    pub(super) fn check_release(&mut self, execution: &mut Execution) -> ReadResult<bool> {
        let Some(record) = self.record_to_check(&execution.key)? else {
            return Ok(true);
        };
        self.forget_replaced_device(execution, &record);
        let skip = self.find_skip(execution, &record)?;

        // A rollout back to the running version must also stop the update away from it.
        if let Some(firmware) = self.firmware(&execution.key)
            && skip
                .as_ref()
                .is_none_or(|skip| skip.code == ALREADY_INSTALLED)
        {
            let key = &execution.key;
            self.detach_earlier_updates(key, firmware)?;

            let older_updates = self.tracker.open_executions(&key.device).filter(|other| {
                self.checked_firmware(&other.key).is_some()
                    && !self.is_newer(self.rollout(&other.key), key)
            });
            let superseded_jobs = older_updates.filter(|other| {
                let is_reverted = skip.is_some()
                    && self
                        .firmware(&other.key)
                        .is_some_and(|older| firmware.reverts(older));
                other.status == Status::Queued && (firmware.supersedes || is_reverted)
            });
            for mut older in superseded_jobs.cloned().collect::<Vec<_>>() {
                self.skip_job(&mut older, Skip::superseded(execution))?;
            }
        }

        skip.map_or(Ok(true), |skip| {
            self.skip_job(execution, skip).map(|()| false)
        })
    }

    /// Applies the rules to a job that its device has not started.
    pub(super) fn check_queued(
        &mut self,
        execution: &mut Execution,
        record: &DeviceRecord,
    ) -> ReadResult {
        let is_deferred = execution.wait.is_some();
        if is_deferred {
            self.end_unwanted_updates(&execution.key)?;
        }
        let was_offline = offline_reason(record).is_some() && record.since <= execution.queued_at;

        // Some agents install without `IN_PROGRESS`, and report the version before the result.
        // A skip would give their place in the stage to another device.
        let may_have_run = !is_deferred
            && !was_offline
            && self.checked_firmware(&execution.key).is_some()
            && !self.is_behind_other_update(&execution.key);
        if may_have_run && self.has_installed(execution)? {
            let awaits_site = execution.is_fetched() && record.remote_site().is_some();
            if !awaits_site {
                self.succeed_unreported(execution)?;
            }
        } else if let Some(skip) = self.find_skip(execution, record)? {
            self.skip_job(execution, skip)?;
        } else if is_deferred && !self.is_behind_other_update(&execution.key) {
            execution.wait = None;
            self.set_baseline(execution, record);
            self.set_status(execution, Status::Queued);
        }
        Ok(())
    }

    /// Ends the running updates that the user has given up, once the device has reported a version. A bad image
    /// may never report its result, and would block its own hotfix. Other updates may be in their self-test.
    fn end_unwanted_updates(&mut self, key: &Key) -> ReadResult {
        let supersedes = self
            .firmware(key)
            .is_some_and(|firmware| firmware.supersedes);
        let unwanted = self.other_updates(key).into_iter().filter(|other| {
            let is_running =
                other.status == Status::InProgress && !other.is_confirming() && !other.is_fetched();
            is_running && (supersedes || self.is_aborted(&other.key))
        });
        for mut other in unwanted.cloned().collect::<Vec<_>>() {
            if self.has_installed(&other)? {
                self.succeed_unreported(&mut other)?;
            } else if self.is_aborted(&other.key)
                && let Some(started_at) = other.started_at
                && self.has_reported_since(key, started_at + Duration::from_secs(1))?
            {
                let reason = "the rollout was aborted, and another update is waiting";
                self.withdraw(&mut other, Status::Canceled, Some(reason))?;
            }
        }
        Ok(())
    }

    fn is_aborted(&self, key: &Key) -> bool {
        let rollout = self.rollout(key);
        rollout.is_some_and(|rollout| rollout.status.cancel.is_some())
    }

    fn skip_job(&mut self, execution: &mut Execution, skip: Skip) -> ReadResult {
        if execution.is_recalled() {
            return Ok(());
        }

        if execution.status.is_open() {
            self.mark_obsolete(execution)?;
        }
        skip.record_reason(execution);
        if execution.is_fetched() {
            // Only the site knows whether the device has started.
            self.cancel_at_site(execution);
        } else {
            self.finish(execution, Status::Skipped);
        }
        Ok(())
    }

    /// Whether `other` is the user's later decision. Mirrors arrive in any order, so only the cloud compares them.
    pub(super) fn is_newer(&self, other: Option<&Rollout>, key: &Key) -> bool {
        other
            .zip(self.rollout(key))
            .is_some_and(|(other, current)| {
                match (other.status.is_mirror, current.status.is_mirror) {
                    (true, true) => false,
                    (false, false) => other.id() > current.id(),
                    // The ID of a mirror only shows when it arrived.
                    _ => {
                        (other.status.created_at, other.id())
                            > (current.status.created_at, current.id())
                    },
                }
            })
    }

    fn find_skip(&self, execution: &Execution, record: &DeviceRecord) -> ReadResult<Option<Skip>> {
        let key = &execution.key;
        let Some(rollout) = self.rollout(key) else {
            return Ok(None);
        };

        if let Some(reason) = rollout
            .files
            .type_mismatch(record.attributes.device_type.as_deref())
        {
            return Ok(Some(Skip {
                code: WRONG_TYPE,
                reason,
            }));
        }

        // A job that was queued first runs first, so it cannot undo the newer one.
        let mut others = self.other_updates(key).into_iter().filter(|other| {
            execution.status != Status::Queued || other.queued_at < execution.queued_at
        });
        if let Some(newer) = others.find(|other| self.is_newer(self.rollout(&other.key), key)) {
            return Ok(Some(Skip::superseded(newer)));
        }

        match self.firmware(key).zip(running_version(record)) {
            Some((firmware, version)) if !self.is_behind_other_update(key) => {
                self.compare_versions(execution, firmware, version)
            },
            _ => Ok(None),
        }
    }

    fn compare_versions(
        &self,
        execution: &Execution,
        firmware: &Firmware,
        version: &str,
    ) -> ReadResult<Option<Skip>> {
        let key = &execution.key;
        // A failed attempt may have changed the version, and a skip would hide that failure.
        let is_retry = execution.retries != (0, 0);
        if firmware.has_version(Some(version)) {
            let is_needless = !firmware.is_forced
                && !is_retry
                && self.runs_image(key)?
                && !self.may_finish_reverted_update(key, firmware)?;
            return Ok(is_needless.then(|| Skip {
                code: ALREADY_INSTALLED,
                reason: format!("the device already runs version {version}"),
            }));
        }

        if !firmware.is_forced
            && let Some(newer) = self.find_newer_update(key, firmware, version)?
        {
            return Ok(Some(Skip::superseded(&newer)));
        }

        let is_downgrade = firmware.is_below(Some(version));
        // A commit hash has no order, so any change may be a hotfix.
        let may_be_hotfix = match execution.baseline.as_deref() {
            None | Some("") => is_downgrade,
            Some(baseline) => {
                !firmware.is_above(Some(version)) && !version_order::is_same(baseline, version)
            },
        };
        let remedy = if is_downgrade && !firmware.allows_downgrade {
            "which is newer, and the rollout has `downgrade: false`"
        } else if may_be_hotfix
            && !firmware.is_forced
            && !self.is_from_older_rollout(key, version)?
        {
            "which this rollout did not start with: create another rollout to replace it"
        } else {
            return Ok(None);
        };
        Ok(Some(Skip {
            code: VERSION_CHANGED,
            reason: format!("the device runs version {version}, {remedy}"),
        }))
    }

    /// Whether the device gets a rollback only as a precaution. Its success then tests nothing.
    pub(super) fn is_precaution(&self, key: &Key) -> ReadResult<bool> {
        let Some(firmware) = self.checked_firmware(key) else {
            return Ok(false);
        };
        Ok(self.runs_image(key)? && self.may_finish_reverted_update(key, firmware)?)
    }

    /// Whether the device may still be installing an update that this job reverts. A cancellation or a
    /// timeout ends only the execution, and a device also reports its old version on a reconnect in mid-download.
    fn may_finish_reverted_update(&self, key: &Key, firmware: &Firmware) -> ReadResult<bool> {
        for older in self.context.rollouts.iter() {
            let older_key = Key::for_rollout(older.id(), key.device.clone());
            let is_reverted = self.firmware(&older_key).is_some_and(|older| {
                firmware.reverts(older) && !firmware.has_version(older.version.as_deref())
            });
            if is_reverted
                && firmware.allows_downgrade
                && !self.is_newer(Some(older), key)
                && let Some(update) = self.get(&older_key)?
                && (update.has_unknown_outcome() || self.is_version_in_transit(&update)?)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a site has reported the success of an update, but not yet the version that it installed.
    fn is_version_in_transit(&self, update: &Execution) -> ReadResult<bool> {
        let record = self.context.store.record(&update.key.device)?;
        let is_at_site = record.is_some_and(|record| record.remote_site().is_some());
        let since = update.queued_at + Duration::from_secs(1);
        Ok(is_at_site
            && update.status == Status::Succeeded
            && !self.has_reported_since(&update.key, since)?)
    }

    /// Returns the execution of a newer rollout that gave the device this version, or wants it to keep it.
    pub(super) fn find_newer_update(
        &self,
        key: &Key,
        firmware: &Firmware,
        version: &str,
    ) -> ReadResult<Option<Execution>> {
        for newer in self.context.rollouts.iter() {
            if self.is_newer(Some(newer), key)
                && let Some(update) = self.find_update_to_version(version, newer, key)?
                && (update.attempt > 0 || is_rollback(&update, newer, firmware))
            {
                return Ok(Some(update));
            }
        }
        Ok(None)
    }

    /// Whether an older rollout has sent the device this version. Even a canceled job may have been installed.
    fn is_from_older_rollout(&self, key: &Key, version: &str) -> ReadResult<bool> {
        for older in self.context.rollouts.iter() {
            if !self.is_newer(Some(older), key)
                && let Some(update) = self.find_update_to_version(version, older, key)?
                && update.attempt > 0
                && update.status != Status::Skipped
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the device's execution in another rollout, if that rollout installs this version.
    fn find_update_to_version(
        &self,
        version: &str,
        other: &Rollout,
        key: &Key,
    ) -> ReadResult<Option<Execution>> {
        let firmware = other.definition.action.main_firmware();
        if !firmware.is_some_and(|firmware| firmware.has_version(Some(version))) {
            return Ok(None);
        }
        self.get(&Key::for_rollout(other.id(), key.device.clone()))
    }
}
