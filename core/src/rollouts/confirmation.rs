//! The result of a firmware job. A device reports its status and its version in either order.
//!
//! An execution succeeds only once the registry has the version, so a new owner completes a write
//! that its predecessor began.

use super::{
    Rollout,
    action_spec::DEFAULT_CONFIRM_WITHIN,
    batch::{Batch, ReadResult},
    eligibility::{ALREADY_INSTALLED, SUPERSEDED, VERSION_CHANGED, running_version},
    execution_record::{Details, Execution, JobWait},
    execution_status::Status,
    goal::EffectOutcome,
    request::{StepTimer, Update},
    version_reports::copy_version,
};
use crate::{device::DeviceRecord, json::truncate_for_display};

/// The [`Execution::code`] of a success that only the device's version shows.
const RESULT_NOT_REPORTED: &str = "RESULT_NOT_REPORTED";

/// The OTA library of `FreeRTOS` has no `version`. It reports 0.9.3 as the `reason` `accepted  v.9.3`.
fn reported_version(details: &Details) -> Option<String> {
    if let Some(version) = details.get("version") {
        return Some(version.clone());
    }

    let reason = details.get("reason")?.strip_prefix("accepted ")?;
    let version = reason.trim_start().strip_prefix('v')?;
    let parts = version
        .split('.')
        .map(|part| if part.is_empty() { "0" } else { part });
    Some(parts.collect::<Vec<_>>().join("."))
}

impl Execution {
    /// Whether the device has reported success, and the version is outstanding.
    pub(super) fn is_confirming(&self) -> bool {
        matches!(self.wait, Some(JobWait::Version | JobWait::Registry))
    }
}

impl Batch<'_> {
    /// Whether an update still counts for an ended job.
    pub(super) fn accepts_late_update(&self, execution: &Execution, update: &Update) -> bool {
        let key = &execution.key;
        let is_success = update.status == Status::Succeeded;
        if Status::FAILURES.contains(&execution.status) {
            let version = update.details.as_ref().and_then(reported_version);
            return is_success
                && self.rollout(key).is_some_and(Rollout::follows_versions)
                && self
                    .firmware(key)
                    .is_some_and(|firmware| firmware.has_version(version.as_deref()));
        }

        // The device may have run the job without `IN_PROGRESS`.
        execution.attempt > 0
            && match execution.code.as_deref() {
                Some(RESULT_NOT_REPORTED) => true,
                Some(VERSION_CHANGED) => is_success || update.status == Status::Failed,
                Some(ALREADY_INSTALLED | SUPERSEDED) => is_success,
                _ => false,
            }
    }

    /// Replaces a reported success with the status that the device's version justifies.
    pub(super) fn check_reported_version(
        &self,
        execution: &mut Execution,
        update: &mut Update,
    ) -> ReadResult {
        let is_confirming = execution.is_confirming();
        let claims_success = update.status == Status::Succeeded
            || (is_confirming && update.status == Status::InProgress);
        let rollout = self.rollout(&execution.key).filter(|_| claims_success);
        let Some(firmware) = rollout.and_then(|rollout| rollout.definition.action.firmware())
        else {
            return Ok(());
        };

        // An update without details keeps the earlier ones. Their version can confirm, but not contradict.
        let version = reported_version(update.details.as_ref().unwrap_or(&execution.details));
        let names_target = firmware.has_version(version.as_deref());
        if let Some(other_version) = version.filter(|_| !names_target && update.details.is_some()) {
            execution.reason = Some(format!(
                "the device reported success, but not the new version: it runs {}",
                truncate_for_display(&other_version)
            ));
            update.status = Status::Failed;
            return Ok(());
        }

        let is_confirmed = names_target
            || firmware.confirm_within.is_none()
            || execution.wait == Some(JobWait::Registry);
        let is_component = firmware.component.is_some();
        if self.runs_image(&execution.key)? || (is_component && is_confirmed) {
            update.status = Status::Succeeded;
        } else if is_component {
            let reason =
                "the device reported success, but not the new version in `statusDetails.version`";
            execution.reason = Some(reason.to_owned());
            update.status = Status::Failed;
        } else {
            execution.code = None;
            execution.wait = Some(if is_confirmed {
                JobWait::Registry
            } else {
                JobWait::Version
            });
            update.status = Status::InProgress;
            let limit = firmware.confirm_within.filter(|_| !is_confirming);
            update.step_timer = limit.map_or(StepTimer::Keep, StepTimer::Set);
        }
        Ok(())
    }

    /// Keeps a version that preceded a reported failure from turning it into a success.
    pub(super) fn note_failure(&self, execution: &mut Execution, status: Status) -> ReadResult {
        if Status::FAILURES.contains(&status)
            && self.runs_image(&execution.key)?
            && let Some(record) = self.context.store.record(&execution.key.device)?
        {
            self.set_baseline(execution, &record);
        }
        Ok(())
    }

    /// Advances an execution that [is confirming](Execution::is_confirming).
    pub(super) fn confirm(
        &mut self,
        execution: &mut Execution,
        record: &DeviceRecord,
    ) -> ReadResult {
        let key = execution.key.clone();
        let Some(firmware) = self.firmware(&key) else {
            return Ok(());
        };

        if self.runs_image(&key)? {
            self.finish(execution, Status::Succeeded);
        } else if execution.wait == Some(JobWait::Registry) {
            let in_flight = &mut self.tracker.effects_in_flight;
            if in_flight.insert(key.clone(), Status::InProgress).is_none() {
                // The device's spelling keeps its later reports in the same group.
                let claimed_version = reported_version(&execution.details)
                    .filter(|version| firmware.has_version(Some(version)));
                let version = claimed_version.as_deref().or(firmware.version.as_deref());
                self.changes
                    .effects
                    .push((key, copy_version(firmware, version)));
            }
        } else if execution
            .deadline
            .is_some_and(|deadline| deadline <= self.context.now)
        {
            let reason = format!(
                "the device reported success, but not the new version in time (last reported: {}): \
                 set a longer `confirm_within`, or `trust_status: true` for agents that report no version",
                running_version(record).unwrap_or("none")
            );
            self.end_with(execution, Status::Failed, reason);
        }
        Ok(())
    }

    /// Reopens a successful job until the device reports the new version.
    pub(super) fn await_version(&mut self, execution: &mut Execution) {
        execution.end_forwarding();
        execution.code = None;
        execution.wait = Some(JobWait::Version);
        execution.deadline = Some(self.context.now + DEFAULT_CONFIRM_WITHIN);
        self.set_status(execution, Status::InProgress);
    }

    /// Ends a job after the write of its version. The installation succeeded even if that write failed.
    pub(super) fn finish_recording(&mut self, execution: &mut Execution, outcome: &EffectOutcome) {
        if !execution.is_confirming() {
            return;
        }
        if let EffectOutcome::Refused(reason) = outcome {
            execution.reason = Some(format!(
                "cannot store the new version in the registry: {reason}"
            ));
        }
        self.finish(execution, Status::Succeeded);
    }

    pub(super) fn succeed_unreported(&mut self, execution: &mut Execution) -> ReadResult {
        self.mark_obsolete(execution)?;
        execution.set_code(RESULT_NOT_REPORTED);
        let reason = "the device runs the new version, but did not report the job's success";
        self.end_with(execution, Status::Succeeded, reason);
        Ok(())
    }
}
