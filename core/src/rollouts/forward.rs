//! In the cloud: commands to devices that connect to an edge site.
//!
//! The site fetches each command, runs it as an execution of its own, and reports its status ([`super::site`]). Once the site
//! may have a command, only its report can cancel or expire it: the cloud cannot know whether the device got it.

use std::time::Duration;

use super::{
    batch::{Batch, ReadResult},
    execution_record::{Delivery, Details, Execution, Invocation, JobWait, Task},
    execution_status::Status,
    interruption::{INTERRUPTED, REPLACED},
    sender::ROLLOUT_PREFIX,
    site::SiteReport,
};
use crate::{device::DeviceRecord, ids::ClientId};

/// Keys in [`Execution::details`]: the site's name, the forwarding state, and two flags.
pub(super) const SITE: &str = "site";
const FORWARDING: &str = "forwarding";
pub(super) const CANCEL: &str = "cancel_requested";
pub(super) const DESIRED_STATE: &str = "desired_state";
/// Values of [`FORWARDING`]. It is absent until the site fetches the command.
const FETCHED: &str = "fetched";
const CONFIRMED: &str = "confirmed";

/// Time that the cloud waits for the site's report after the command's own deadlines.
pub(super) const REPORT_GRACE: Duration = Duration::from_hours(24);
/// Substitute for a rollout without `expires`, because an invocation requires a value.
const UNLIMITED: Duration = Duration::from_hours(10 * 365 * 24);

impl Execution {
    /// The site that has to send this command or job to the device, while it is open.
    pub fn site(&self) -> Option<&str> {
        let site = self.details.get(SITE).map(String::as_str);
        site.filter(|_| (self.is_command() || self.is_forwarded_job()) && self.status.is_open())
    }

    const fn is_forwarded_job(&self) -> bool {
        matches!(self.task, Task::Job(_)) && self.is_restored
    }

    /// Whether this is a job whose site has yet to confirm its cancellation.
    pub(super) fn is_recalled(&self) -> bool {
        self.is_forwarded_job() && self.details.contains_key(CANCEL)
    }

    pub(super) fn end_forwarding(&mut self) {
        if self.is_forwarded_job() {
            self.is_restored = false;
            self.reason = None;
            self.code = None;
            self.wait = None;
            self.details.clear();
        }
    }

    /// Whether its site has yet to confirm the command or its cancellation.
    pub fn awaits_site(&self) -> bool {
        self.site().is_some() && (!self.is_confirmed() || self.details.contains_key(CANCEL))
    }

    /// Whether this open command changes the desired state at a site.
    pub fn sets_state_at_site(&self) -> bool {
        self.site().is_some() && self.details.contains_key(DESIRED_STATE)
    }

    /// Whether the site may have the command.
    pub(super) fn is_fetched(&self) -> bool {
        self.site().is_some() && self.details.contains_key(FORWARDING)
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.details
            .get(FORWARDING)
            .is_some_and(|state| state == CONFIRMED)
    }
}

impl Batch<'_> {
    /// Addresses a queued command to the device's site, or takes it back if the device has left. Returns whether a site sends it.
    pub(super) fn forward(
        &mut self,
        execution: &mut Execution,
        record: Option<&DeviceRecord>,
    ) -> ReadResult<bool> {
        if matches!(execution.task, Task::Job(_)) {
            self.forward_job(execution, record);
            return Ok(execution.site().is_some());
        }
        if execution.is_fetched() {
            return Ok(true);
        }

        let site = record.and_then(DeviceRecord::remote_site);
        let is_due = execution.is_command()
            && execution.status == Status::Queued
            && !self.tracker.effects_in_flight.contains_key(&execution.key);
        if !is_due || site == execution.site() {
            return Ok(execution.site().is_some());
        }

        execution.details.clear();
        execution.baseline = None;
        if let Some(site) = site {
            if let Err(reason) = self.prepare_for_site(execution, record)? {
                self.end_with(execution, Status::Failed, reason);
                return Ok(true);
            }
            execution.details.insert(SITE.to_owned(), site.to_owned());
        }
        self.set_status(execution, Status::Queued);
        Ok(site.is_some())
    }

    /// Returns the open commands of a device that a site has to send, oldest first, each as a command to this device alone.
    pub(super) fn fetch_for_site(&mut self, device: &ClientId, site: &str) -> Vec<Execution> {
        let executions = self.tracker.open_executions(device);
        let mut executions: Vec<_> = executions
            .filter(|execution| {
                execution.is_command()
                    && execution.site() == Some(site)
                    && !self.tracker.is_held(execution)
            })
            .cloned()
            .collect();
        executions.sort_by_key(|execution| execution.queued_at);

        for execution in &mut executions {
            let timeout = self.timeout(execution);
            let deadline_extension = timeout.unwrap_or_default() + REPORT_GRACE;
            self.mark_fetched(execution);

            let remaining = execution
                .deadline
                .map(|deadline| deadline.since(self.context.now));
            let start_timeout = remaining.map_or(UNLIMITED, |remaining| {
                remaining.saturating_sub(deadline_extension)
            });
            let invocation = execution.invocation().cloned().or_else(|| {
                Some(Invocation {
                    command: self.command(execution)?,
                    delivery: Delivery::UntilAnswered,
                    start_timeout,
                    timeout,
                    sender: format!("{ROLLOUT_PREFIX}{}", execution.name),
                    annotations: String::new(),
                    is_from_user: false,
                })
            });
            if let Some(invocation) = invocation {
                execution.task = Task::Direct(Box::new(Invocation {
                    start_timeout,
                    ..invocation
                }));
            }
        }

        executions
    }

    /// Records that the site may have the execution, and allows time for its report.
    pub(super) fn mark_fetched(&mut self, execution: &mut Execution) {
        if !execution.is_fetched() {
            let deadline_extension = self.timeout(execution).unwrap_or_default() + REPORT_GRACE;
            execution
                .details
                .insert(FORWARDING.to_owned(), FETCHED.to_owned());
            execution.deadline = execution
                .deadline
                .map(|deadline| deadline + deadline_extension);
            self.set_status(execution, Status::Queued);
        }
    }

    /// Adopts the status that a site reports. Ignores a report about another attempt or another site's command.
    pub(super) fn adopt_report(&mut self, site: &str, report: SiteReport) -> ReadResult {
        let open_execution = self
            .tracker
            .open_executions
            .get(&report.key)
            .filter(|execution| {
                execution.site() == Some(site)
                    && execution.is_fetched()
                    && execution.queued_at == report.queued_at
            });
        let Some(mut execution) = open_execution.filter(|_| report.is_valid()).cloned() else {
            return Ok(());
        };

        if execution.is_recalled() {
            if report.status == execution.status {
                return Ok(());
            }
            // The code is that of a skip, which waited for the site.
            if report.status == Status::Canceled && execution.shown_code().is_some() {
                execution.details.remove(CANCEL);
                self.finish(&mut execution, Status::Skipped);
                return Ok(());
            }
        } else if execution.is_forwarded_job() && report.code.as_deref() == Some(INTERRUPTED) {
            return self.interrupt(&mut execution, REPLACED);
        }

        let confirmed = CONFIRMED.to_owned();
        execution.details.insert(FORWARDING.to_owned(), confirmed);
        let previous_reason = execution.reason.take();
        execution.details.remove(CANCEL);
        execution.reason = report
            .reason
            .or_else(|| previous_reason.filter(|_| report.status == Status::Canceled));
        // The site does the waiting.
        (execution.code, _) = JobWait::split(report.code, &execution.task);
        execution.wait = None;
        execution.result = report.result;

        // The result of a job holds its final `statusDetails`, which must not replace the forwarding state.
        if execution.is_forwarded_job()
            && let Some(result) = execution.result.take()
        {
            let mut details: Details = serde_json::from_str(&result).unwrap_or_default();
            details.remove(CANCEL);
            details.append(&mut execution.details);
            execution.details = details;
        }

        if report.status == Status::InProgress {
            let run_deadline = self
                .start(&mut execution)
                .filter(|_| !execution.is_sent_once());
            execution.deadline = run_deadline
                .map(|deadline| deadline + REPORT_GRACE)
                .or(execution.deadline);
        }
        self.note_failure(&mut execution, report.status)?;
        self.finish(&mut execution, report.status);
        Ok(())
    }

    /// Asks the site to cancel a command that it may have.
    pub(super) fn cancel_at_site(&mut self, execution: &mut Execution) {
        if !execution.details.contains_key(CANCEL) {
            execution
                .details
                .insert(CANCEL.to_owned(), "true".to_owned());
            // A job can be without a deadline, and its site may never return.
            if execution.is_forwarded_job() {
                execution
                    .deadline
                    .get_or_insert(self.context.now + REPORT_GRACE);
            }
            self.set_status(execution, execution.status);
        }
    }
}
