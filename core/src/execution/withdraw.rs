//! Takes back a change that was stored for a device, so that `canceled` and `expired` mean that the device will not get it.
//!
//! A withdrawal is a rollback that does not wait for the device: the execution is `reverting` until the old value is stored.

use super::{Batch, Execution, Status, Task, batch::Read};

/// Marks a withdrawal in [`Execution::details`], with the status in which it ends.
const ENDS_AS: &str = "ends_as";

impl Execution {
    /// The status in which the execution ends, if its change is being withdrawn.
    pub(super) fn withdrawal(&self) -> Option<Status> {
        let marked = self
            .details
            .get(ENDS_AS)
            .filter(|_| self.task == Task::Change);
        Status::parse(marked?)
    }

    /// Ends a withdrawal, and returns the status in which the execution ends.
    pub(super) fn end_withdrawal(&mut self) -> Option<Status> {
        let status = self.withdrawal()?;
        self.details.remove(ENDS_AS);
        Some(status)
    }
}

impl Batch<'_> {
    /// Ends an execution as `canceled` or `expired`, after withdrawing its change if that may be stored already.
    pub(super) fn call_off(
        &mut self,
        execution: &mut Execution,
        status: Status,
        why: Option<&str>,
    ) -> Read {
        if execution.withdrawal().is_some() {
            return Ok(());
        }
        execution.reason = why.map(str::to_owned).or_else(|| execution.reason.take());
        if execution.is_fetched() {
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
                .insert(ENDS_AS.to_owned(), status.as_str().to_owned());
            (execution.deadline, execution.is_restored) = (None, false);
            self.set(execution, Status::Reverting);
            self.tracker
                .mark_due(&execution.key.device, super::Activity::Shadow);
        } else {
            execution.before.take_if(|_| is_stored);
            self.finish(execution, status);
        }
        Ok(())
    }
}
