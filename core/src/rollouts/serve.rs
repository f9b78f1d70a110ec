//! Handles execution requests from devices and users.

use super::{
    batch::{Batch, RowReadError},
    commands::{self, NO_RESPONSE},
    definition::Action,
    execution_record::{Delivery, Details, Execution, Invocation, Key, Source, Task},
    execution_status::Status,
    request::{Code, Rejection, Reply, Request, RequestId, Response, StepTimer, Update},
    tracker::Activity,
};
use crate::{
    extensions::EXTENSIONS_BYTES_MAX,
    ids::{ClientId, Name},
    query::Query,
};

/// Maximum open commands per device.
const COMMANDS_MAX: usize = 32;
/// Maximum total size of the open direct commands in one shard.
const COMMAND_BYTES_MAX: usize = 8 << 20;
/// Leaves room for the other tagged fields of an execution.
const SCOPE_BYTES_MAX: usize = EXTENSIONS_BYTES_MAX / 2;
/// Maximum jobs in a pending-jobs response.
const PENDING_MAX: usize = 100;

pub(super) enum ServeError {
    Rejected(Rejection),
    Unreadable,
}

impl From<Rejection> for ServeError {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl From<RowReadError> for ServeError {
    fn from(_: RowReadError) -> Self {
        Self::Unreadable
    }
}

type ServeResult = Result<Execution, ServeError>;

impl Batch<'_> {
    /// Handles a request. The response is valid once the batch is committed.
    pub fn serve(
        &mut self,
        device: &ClientId,
        request_id: RequestId,
        request: Request,
    ) -> Result<Result<Reply, Rejection>, RowReadError> {
        // Reconcile first, so that an abort or a deadline applies immediately regardless of the
        // backlog.
        self.reconcile_device(device, Activity::Shadow)?;

        match self.decide(device, request_id, request) {
            Ok(reply) => Ok(Ok(reply)),
            Err(ServeError::Rejected(rejection)) => Ok(Err(rejection)),
            Err(ServeError::Unreadable) => Err(RowReadError),
        }
    }

    #[expect(clippy::too_many_lines, reason = "an arm for each request")]
    fn decide(
        &mut self,
        device: &ClientId,
        request_id: RequestId,
        request: Request,
    ) -> Result<Reply, ServeError> {
        let execution = match request {
            Request::Pending(namespace) => {
                let pending = self.tracker.pending(device, namespace.as_ref());
                let executions = pending.into_iter().take(PENDING_MAX).cloned().collect();
                return Ok(Reply {
                    executions,
                    document: None,
                });
            },
            Request::Describe {
                namespace,
                job,
                number: attempt,
            } => match job {
                None => self.next_job(device, namespace.as_ref()),
                Some(job) => {
                    let execution = self.find_job(device, namespace.as_ref(), &job, attempt)?;
                    check_open(&execution, Code::TerminalStateReached)?;
                    if self.tracker.is_held(&execution) {
                        return Err(not_found());
                    }
                    Some(execution)
                },
            },
            Request::StartNext {
                namespace,
                details,
                step: step_timer,
            } => {
                let mut next = self.next_job(device, namespace.as_ref());
                if let Some(next) = next.as_mut().filter(|next| next.status == Status::Queued) {
                    self.report(next, Status::InProgress, details, step_timer);
                }
                next
            },
            Request::Update(update) => Some(self.update(device, request_id, update)?),
            Request::Respond(response) => Some(self.respond(device, request_id, response)?),
            Request::Answer(response) => self.on_profile_response(device, request_id, response),
            Request::FetchForSite(site) => {
                return Ok(Reply {
                    executions: self.fetch_for_site(device, &site),
                    document: None,
                });
            },
            Request::FetchJobsForSite(site) => {
                return Ok(Reply {
                    executions: self.fetch_jobs_for_site(device, &site)?,
                    document: None,
                });
            },
            Request::FollowCloud(job) => self.follow_cloud(&job)?,
            Request::ReportOfSite(site, report) => {
                self.adopt_report(&site, *report)?;
                None
            },
            Request::Listening => {
                self.tracker
                    .on_activity(device, Activity::Connected, self.context.now);
                None
            },
            Request::Invoke(name, invocation) => Some(self.invoke(device, name, invocation, None)?),
            Request::InvokeInScope(name, invocation, scope) => {
                Some(self.invoke(device, name, invocation, Some(scope))?)
            },
            Request::Get(source) => Some(self.find(device, source)?),
            Request::Cancel {
                source,
                force,
                expected_version,
                details,
            } => {
                let mut execution = self.find(device, source)?;
                if execution.last_request != Some(request_id) {
                    check_version(&execution, expected_version)?;
                    execution.last_request = Some(request_id);
                    self.cancel(&mut execution, force, details)?;
                }
                Some(execution)
            },
            Request::Delete { source, force } => Some(self.delete(device, source, force)?),
        };

        let document = execution
            .as_ref()
            .and_then(|execution| self.document(&execution.key));
        Ok(Reply {
            document: document.map(str::to_owned),
            executions: execution.into_iter().collect(),
        })
    }

    fn find(&self, device: &ClientId, source: Source) -> ServeResult {
        let device = device.clone();
        let key = Key { device, source };
        // The rows of a deleted rollout are there until this batch is committed.
        let is_deleted = key.rollout().is_some() && self.rollout(&key).is_none();
        self.get(&key)?
            .filter(|_| !is_deleted)
            .ok_or_else(not_found)
    }

    fn next_job(&self, device: &ClientId, namespace: Option<&Name>) -> Option<Execution> {
        self.tracker
            .pending(device, namespace)
            .into_iter()
            .next()
            .cloned()
    }

    /// Finds a job that is visible to its device.
    fn find_job(
        &self,
        device: &ClientId,
        namespace: Option<&Name>,
        job_id: &Name,
        attempt: Option<u64>,
    ) -> ServeResult {
        let rollout = self.context.rollouts.named(job_id).ok_or_else(not_found)?;
        let execution = self.find(device, Source::Rollout(rollout.id()))?;
        let is_match = execution.is_job_in(namespace)
            && execution.status != Status::Waiting
            && attempt.is_none_or(|attempt| attempt == execution.attempt);
        is_match.then_some(execution).ok_or_else(not_found)
    }

    fn update(
        &mut self,
        device: &ClientId,
        request_id: RequestId,
        mut update: Update,
    ) -> ServeResult {
        let mut execution = self.find_job(device, update.namespace.as_ref(), &update.job, None)?;
        if execution.last_request == Some(request_id) {
            return Ok(execution);
        }
        if update
            .attempt
            .is_some_and(|attempt| attempt != execution.attempt)
        {
            return Err(not_found());
        }

        if self.accepts_late_update(&execution, &update) {
            execution.code = None;
            execution.reason = None;
        } else {
            check_open(&execution, Code::InvalidStateTransition)?;
            check_version(&execution, update.expected_version)?;
        }

        execution.last_request = Some(request_id);
        execution.end_forwarding();
        if update.status == Status::Succeeded && self.lacks_certificate(&execution)? {
            execution.reason =
                Some("the device reported success, but has no new certificate".into());
            update.status = Status::Failed;
        }
        self.check_reported_version(&mut execution, &mut update)?;
        self.note_failure(&mut execution, update.status)?;

        self.report(
            &mut execution,
            update.status,
            update.details,
            update.step_timer,
        );
        if execution.is_confirming() {
            self.advance(&mut execution)?;
        }
        Ok(execution)
    }

    fn lacks_certificate(&self, execution: &Execution) -> Result<bool, RowReadError> {
        let action = self
            .rollout(&execution.key)
            .map(|rollout| &rollout.definition.action);
        let (Some(Action::RenewCertificate), Some(old_certificates)) =
            (action, &execution.baseline)
        else {
            return Ok(false);
        };
        let current_certificates = self.context.store.certificates(&execution.key.device)?;
        Ok(current_certificates
            .iter()
            .all(|id| old_certificates.contains(id)))
    }

    /// Applies a device's status report.
    fn report(
        &mut self,
        execution: &mut Execution,
        status: Status,
        details: Option<Details>,
        step_timer: StepTimer,
    ) {
        // The device has come to the cloud, so its site must drop the job.
        execution.end_forwarding();

        let deadline = self.start(execution);
        execution.deadline = match step_timer {
            StepTimer::Keep => execution.deadline,
            StepTimer::Clear => deadline,
            StepTimer::Set(step_timeout) => deadline
                .into_iter()
                .chain([self.context.now + step_timeout])
                .min(),
        };

        if let Some(details) = details {
            execution.details = details;
        }
        if status == Status::InProgress {
            self.set_status(execution, status);
        } else {
            // The AWS device agent reports the reason in this field.
            let reported_reason = || execution.details.get("reason").cloned();
            execution.reason = execution.reason.take().or_else(reported_reason);
            self.finish(execution, status);
        }
    }

    fn respond(
        &mut self,
        device: &ClientId,
        request_id: RequestId,
        response: Response,
    ) -> ServeResult {
        let (source, attempt) = commands::parse_execution_id(&response.id);
        let mut execution = self.find(device, source)?;
        if execution.last_request == Some(request_id) {
            return Ok(execution);
        }

        if !execution.is_command() || execution.attempt != attempt {
            return Err(not_found());
        }
        // As in AWS, a late final response overrides the timeout.
        if execution.code.as_deref() != Some(NO_RESPONSE) {
            check_open(&execution, Code::TerminalStateReached)?;
        } else if response.status == Status::InProgress {
            check_open(&execution, Code::InvalidStateTransition)?;
        }

        execution.last_request = Some(request_id);
        execution.code = response.code;
        execution.reason = response.reason;
        execution.result = response.result.or(execution.result);
        self.report(&mut execution, response.status, None, StepTimer::Keep);
        Ok(execution)
    }

    pub(super) fn invoke(
        &mut self,
        device: &ClientId,
        id: Name,
        invocation: Box<Invocation>,
        sender_scope: Option<Box<Query>>,
    ) -> ServeResult {
        commands::check(device, &id, &invocation)?;
        if sender_scope
            .as_ref()
            .is_some_and(|scope| scope.as_str().len() > SCOPE_BYTES_MAX)
        {
            let message = format!(
                "the device scope of your roles exceeds {SCOPE_BYTES_MAX} bytes: use fewer roles or terms"
            );
            return Err(Code::InvalidRequest.with_message(message).into());
        }

        let key = Key {
            device: device.clone(),
            source: Source::Command(id.clone()),
        };
        if let Some(existing) = self.get(&key)? {
            if existing
                .invocation()
                .is_some_and(|existing| existing.command == invocation.command)
            {
                return Ok(existing);
            }
            return Err(Code::DataConflict
                .with_message(format!("`{id}` is already the ID of another command"))
                .into());
        }

        if invocation.delivery != Delivery::OnceToClient
            && self.context.store.record(device)?.is_none()
        {
            return Err(Code::ResourceNotFound
                .with_message(format!("there is no device `{device}`"))
                .into());
        }

        if self
            .tracker
            .open_executions(device)
            .filter(|open_execution| open_execution.is_command())
            .count()
            >= COMMANDS_MAX
        {
            let message = format!("the device has {COMMANDS_MAX} commands that have not finished");
            return Err(Code::RequestThrottled.with_message(message).into());
        }
        if self.tracker.command_bytes >= COMMAND_BYTES_MAX {
            let message = "too many unfinished commands in this device's shard: retry later";
            return Err(Code::RequestThrottled.with_message(message).into());
        }

        let mut execution = Execution::new(key, id, Task::Direct(invocation), self.context.now);
        execution.sender_scope = sender_scope;
        if let Some(message) = self.profile_rejection(&execution)? {
            return Err(Code::InvalidRequest.with_message(message).into());
        }
        self.queue(&mut execution);
        self.advance(&mut execution)?;
        Ok(execution)
    }

    fn cancel(
        &mut self,
        execution: &mut Execution,
        force: bool,
        details: Option<Details>,
    ) -> Result<(), ServeError> {
        if execution.status != Status::Waiting {
            check_open(execution, Code::InvalidStateTransition)?;
        }
        if execution.status == Status::InProgress && !force {
            let message = "the execution is in progress: use force to cancel it";
            return Err(rejection_with_execution(
                execution,
                Code::InvalidStateTransition,
                message.into(),
            ));
        }

        let is_final = execution.withdrawal().is_none() && !execution.is_fetched();
        if let Some(details) = details.filter(|_| is_final) {
            execution.details = details;
        }
        Ok(self.withdraw(execution, Status::Canceled, None)?)
    }

    fn delete(&mut self, device: &ClientId, source: Source, force: bool) -> ServeResult {
        let execution = self.find(device, source)?;
        if !force && (execution.status.is_open() || execution.status == Status::Waiting) {
            let message = format!(
                "the execution is {}: use force to delete it",
                execution.status
            );
            return Err(rejection_with_execution(
                &execution,
                Code::InvalidStateTransition,
                message,
            ));
        }

        self.remove(&execution);
        Ok(execution)
    }
}

fn not_found() -> ServeError {
    Code::ResourceNotFound
        .with_message("the device has no such execution")
        .into()
}

fn rejection_with_execution(execution: &Execution, code: Code, message: String) -> ServeError {
    let execution = Some(Box::new(execution.clone()));
    ServeError::Rejected(Rejection {
        code,
        message,
        execution,
    })
}

fn check_open(execution: &Execution, code: Code) -> Result<(), ServeError> {
    if execution.status.is_open() {
        return Ok(());
    }
    let message = format!("the execution has ended: {}", execution.status);
    Err(rejection_with_execution(execution, code, message))
}

fn check_version(execution: &Execution, expected: Option<u64>) -> Result<(), ServeError> {
    if expected.is_none_or(|expected| expected == execution.version) {
        return Ok(());
    }
    let message = format!("the execution has version {}", execution.version);
    Err(rejection_with_execution(
        execution,
        Code::VersionMismatch,
        message,
    ))
}
