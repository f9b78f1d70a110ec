//! Jobs whose result cannot arrive, because the device has moved or its hardware was replaced.
//!
//! An attempt belongs to the cluster and the hardware that started it. If either changes, a running
//! rollout makes a new attempt. Otherwise the job is canceled, and a rollback treats it as possibly installed.

use super::{
    batch::{Batch, ReadResult},
    execution_record::Execution,
    execution_status::Status,
    tracker::Activity,
};
use crate::{
    device::{DeviceRecord, Presence},
    time::Timestamp,
};

/// A value of [`Execution::code`]. A site reports it, so that the cloud decides on a new attempt.
pub(super) const INTERRUPTED: &str = "INTERRUPTED";
const MOVED: &str = "the device moved before it reported the result";
pub(super) const REPLACED: &str = "the hardware was replaced before it reported the result";

impl Batch<'_> {
    /// Returns why the device cannot report the result of the current attempt.
    pub(super) fn interruption(
        &self,
        execution: &Execution,
        record: &DeviceRecord,
    ) -> ReadResult<Option<&'static str>> {
        // The old site may never sync again, so its report is not awaited.
        if execution.is_fetched() {
            let has_left = record.attributes.site.as_deref() != execution.site();
            return Ok(has_left.then_some(MOVED));
        }

        let started_at = execution.started_at;
        let started_at = started_at.filter(|_| execution.status == Status::InProgress);
        let (Some(started_at), Some(rollout)) = (started_at, self.rollout(&execution.key)) else {
            return Ok(None);
        };

        let has_connected_at_site = record.remote_site().is_some()
            && record.presence == Presence::Online
            && record.since > started_at;
        if has_connected_at_site && !rollout.files.is_empty() {
            return Ok(Some(MOVED));
        }

        // Another job, such as a factory reset, can itself make the device enroll with a new key.
        let is_firmware = self.firmware(&execution.key).is_some();
        Ok((is_firmware && self.is_replaced_since(execution, started_at)?).then_some(REPLACED))
    }

    pub(super) fn is_replaced_since(
        &self,
        execution: &Execution,
        time: Timestamp,
    ) -> ReadResult<bool> {
        let replaced_at = self.context.store.replaced_at(&execution.key.device)?;
        Ok(replaced_at.is_some_and(|replaced_at| replaced_at > time))
    }

    pub(super) fn interrupt(&mut self, execution: &mut Execution, reason: &str) -> ReadResult {
        if self.has_installed(execution)? {
            return self.succeed_unreported(execution);
        }

        let status = self.rollout(&execution.key).map(|rollout| &rollout.status);
        let may_repeat = status.is_some_and(|status| status.state.is_live() && !status.is_mirror);
        if may_repeat && !execution.is_recalled() {
            self.queue(execution);
            self.tracker
                .mark_due(&execution.key.device, Activity::Shadow);
        } else {
            execution.end_forwarding();
            execution.set_code(INTERRUPTED);
            self.end_with(execution, Status::Canceled, reason);
        }
        Ok(())
    }
}
