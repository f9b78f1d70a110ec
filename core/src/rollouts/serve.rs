//! Decides the requests of devices and people.

use super::{
    batch::{Batch, Unreadable},
    commands::{self, NO_RESPONSE},
    definition::Action,
    execution_record::{Delivery, Details, Execution, Invocation, Key, Source, Task},
    execution_status::Status,
    request::{Code, Rejection, Reply, Request, RequestId, Response, StepTimer, Update},
    tracker::Activity,
};
use crate::ids::{ClientId, Name};

/// Most open commands of one device.
const COMMANDS_MAX: usize = 32;
/// What the open commands to single devices of one shard may weigh.
const COMMAND_BYTES_MAX: usize = 8 << 20;
/// Most jobs in the list of a device's open ones.
const PENDING_MAX: usize = 100;

enum Stop {
    Rejected(Rejection),
    Unreadable,
}

impl From<Rejection> for Stop {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl From<Unreadable> for Stop {
    fn from(_: Unreadable) -> Self {
        Self::Unreadable
    }
}

type Served = Result<Execution, Stop>;

impl Batch<'_> {
    /// Decides a request. The answer holds once the batch is committed.
    pub fn serve(
        &mut self,
        device: &ClientId,
        id: RequestId,
        request: Request,
    ) -> Result<Result<Reply, Rejection>, Unreadable> {
        // An abort or a deadline holds from its moment on, however long the backlog is.
        self.review_device(device, Activity::Shadow)?;
        match self.decide(device, id, request) {
            Ok(reply) => Ok(Ok(reply)),
            Err(Stop::Rejected(rejection)) => Ok(Err(rejection)),
            Err(Stop::Unreadable) => Err(Unreadable),
        }
    }

    #[expect(clippy::too_many_lines, reason = "an arm for each request")]
    fn decide(
        &mut self,
        device: &ClientId,
        id: RequestId,
        request: Request,
    ) -> Result<Reply, Stop> {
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
                number,
            } => match job {
                None => self.next_job(device, namespace.as_ref()),
                Some(job) => {
                    let execution = self.job(device, namespace.as_ref(), &job, number)?;
                    check_open(&execution, Code::TerminalStateReached)?;
                    Some(execution)
                },
            },
            Request::StartNext {
                namespace,
                details,
                step,
            } => {
                let mut next = self.next_job(device, namespace.as_ref());
                if let Some(next) = next.as_mut().filter(|next| next.status == Status::Queued) {
                    self.report(next, Status::InProgress, details, step);
                }
                next
            },
            Request::Update(update) => Some(self.update(device, id, update)?),
            Request::Respond(response) => Some(self.respond(device, id, response)?),
            Request::Answer(answer) => self.answered(device, id, answer),
            Request::FetchForSite(site) => {
                return Ok(Reply {
                    executions: self.fetch_for_site(device, &site),
                    document: None,
                });
            },
            Request::ReportOfSite(site, report) => {
                self.adopt_report(&site, *report);
                None
            },
            Request::Listening => {
                self.tracker
                    .notice(device, Activity::Connected, self.context.now);
                None
            },
            Request::Invoke(name, invocation) => Some(self.invoke(device, name, invocation)?),
            Request::Get(source) => Some(self.find(device, source)?),
            Request::Cancel {
                source,
                force,
                expected_version,
                details,
            } => {
                let mut execution = self.find(device, source)?;
                if execution.request != Some(id) {
                    check_version(&execution, expected_version)?;
                    execution.request = Some(id);
                    self.cancel(&mut execution, force, details)?;
                }
                Some(execution)
            },
            Request::Delete { source, force } => Some(self.delete(device, source, force)?),
        };
        let document = execution.as_ref().and_then(|one| self.document(&one.key));
        Ok(Reply {
            document: document.map(str::to_owned),
            executions: execution.into_iter().collect(),
        })
    }

    fn find(&self, device: &ClientId, source: Source) -> Served {
        let device = device.clone();
        let key = Key { device, source };
        // The rows of a deleted rollout are there until this batch is committed.
        let is_gone = key.rollout().is_some() && self.rollout(&key).is_none();
        self.get(&key)?.filter(|_| !is_gone).ok_or_else(not_found)
    }

    fn next_job(&self, device: &ClientId, namespace: Option<&Name>) -> Option<Execution> {
        self.tracker
            .pending(device, namespace)
            .into_iter()
            .next()
            .cloned()
    }

    /// A job as its device may know it.
    fn job(
        &self,
        device: &ClientId,
        namespace: Option<&Name>,
        job: &Name,
        number: Option<u64>,
    ) -> Served {
        let rollout = self.context.rollouts.named(job).ok_or_else(not_found)?;
        let execution = self.find(device, Source::Rollout(rollout.id()))?;
        let is_meant = execution.is_job_in(namespace)
            && execution.status != Status::Waiting
            && number.is_none_or(|number| number == execution.number);
        is_meant.then_some(execution).ok_or_else(not_found)
    }

    fn update(&mut self, device: &ClientId, id: RequestId, update: Update) -> Served {
        let mut execution = self.job(device, update.namespace.as_ref(), &update.job, None)?;
        if execution.request == Some(id) {
            return Ok(execution);
        }
        if update
            .number
            .is_some_and(|number| number != execution.number)
        {
            return Err(not_found());
        }
        check_open(&execution, Code::InvalidStateTransition)?;
        check_version(&execution, update.expected_version)?;
        execution.request = Some(id);
        let mut status = update.status;
        if status == Status::Succeeded && self.lacks_certificate(&execution)? {
            execution.reason =
                Some("the device reported success, but has no new certificate".into());
            status = Status::Failed;
        }
        self.report(&mut execution, status, update.details, update.step);
        Ok(execution)
    }

    fn lacks_certificate(&self, execution: &Execution) -> Result<bool, Unreadable> {
        let action = self
            .rollout(&execution.key)
            .map(|one| &one.definition.action);
        let (Some(Action::RenewCertificate), Some(before)) = (action, &execution.before) else {
            return Ok(false);
        };
        let now = self.context.store.certificates(&execution.key.device)?;
        Ok(now.iter().all(|id| before.contains(id)))
    }

    /// Takes a device's word for how it goes.
    fn report(
        &mut self,
        execution: &mut Execution,
        status: Status,
        details: Option<Details>,
        step: StepTimer,
    ) {
        let limit = self.start(execution);
        execution.deadline = match step {
            StepTimer::Keep => execution.deadline,
            StepTimer::Clear => limit,
            StepTimer::Set(span) => limit.into_iter().chain([self.context.now + span]).min(),
        };
        if let Some(details) = details {
            execution.details = details;
        }
        if status == Status::InProgress {
            self.set(execution, status);
        } else {
            // Where AWS's own agent says it.
            let said = || execution.details.get("reason").cloned();
            execution.reason = execution.reason.take().or_else(said);
            self.finish(execution, status);
        }
    }

    fn respond(&mut self, device: &ClientId, id: RequestId, response: Response) -> Served {
        let (source, number) = commands::source_of(&response.id);
        let mut execution = self.find(device, source)?;
        if execution.request == Some(id) {
            return Ok(execution);
        }
        if !execution.is_command() || execution.number != number {
            return Err(not_found());
        }
        // As on AWS, a device that is late has the last word.
        if execution.code.as_deref() != Some(NO_RESPONSE) {
            check_open(&execution, Code::TerminalStateReached)?;
        } else if response.status == Status::InProgress {
            check_open(&execution, Code::InvalidStateTransition)?;
        }
        execution.request = Some(id);
        (execution.code, execution.reason) = (response.code, response.reason);
        execution.result = response.result.or(execution.result);
        self.report(&mut execution, response.status, None, StepTimer::Keep);
        Ok(execution)
    }

    fn invoke(&mut self, device: &ClientId, id: Name, invocation: Box<Invocation>) -> Served {
        commands::check(device, &id, &invocation)?;
        let key = Key {
            device: device.clone(),
            source: Source::Command(id.clone()),
        };
        if let Some(first) = self.get(&key)? {
            if first
                .invocation()
                .is_some_and(|first| first.command == invocation.command)
            {
                return Ok(first);
            }
            return Err(Code::DataConflict
                .because(format!("`{id}` is already the ID of another command"))
                .into());
        }
        if invocation.delivery != Delivery::OnceToClient
            && self.context.store.record(device)?.is_none()
        {
            return Err(Code::ResourceNotFound
                .because(format!("there is no device `{device}`"))
                .into());
        }
        if self
            .tracker
            .open_of(device)
            .filter(|one| one.is_command())
            .count()
            >= COMMANDS_MAX
        {
            let why = format!("the device has {COMMANDS_MAX} commands that have not finished");
            return Err(Code::RequestThrottled.because(why).into());
        }
        if self.tracker.command_bytes >= COMMAND_BYTES_MAX {
            let why = "too many unfinished commands in this device's shard: retry later";
            return Err(Code::RequestThrottled.because(why).into());
        }
        let mut execution = Execution::new(key, id, Task::Direct(invocation), self.context.now);
        if let Some(why) = self.objection(&execution)? {
            return Err(Code::InvalidRequest.because(why).into());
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
    ) -> Result<(), Stop> {
        if execution.status != Status::Waiting {
            check_open(execution, Code::InvalidStateTransition)?;
        }
        if execution.status == Status::InProgress && !force {
            let why = "the execution is in progress: use force to cancel it";
            return Err(about(execution, Code::InvalidStateTransition, why.into()));
        }
        let is_final = execution.withdrawal().is_none() && !execution.is_fetched();
        if let Some(details) = details.filter(|_| is_final) {
            execution.details = details;
        }
        Ok(self.call_off(execution, Status::Canceled, None)?)
    }

    fn delete(&mut self, device: &ClientId, source: Source, force: bool) -> Served {
        let execution = self.find(device, source)?;
        if !force && (execution.status.is_open() || execution.status == Status::Waiting) {
            let why = format!(
                "the execution is {}: use force to delete it",
                execution.status
            );
            return Err(about(&execution, Code::InvalidStateTransition, why));
        }
        self.remove(&execution);
        Ok(execution)
    }
}

fn not_found() -> Stop {
    Code::ResourceNotFound
        .because("the device has no such execution")
        .into()
}

fn about(execution: &Execution, code: Code, message: String) -> Stop {
    let execution = Some(Box::new(execution.clone()));
    Stop::Rejected(Rejection {
        code,
        message,
        execution,
    })
}

fn check_open(execution: &Execution, code: Code) -> Result<(), Stop> {
    if execution.status.is_open() {
        return Ok(());
    }
    let why = format!("the execution has ended: {}", execution.status);
    Err(about(execution, code, why))
}

fn check_version(execution: &Execution, expected: Option<u64>) -> Result<(), Stop> {
    if expected.is_none_or(|expected| expected == execution.version) {
        return Ok(());
    }
    let why = format!("the execution has version {}", execution.version);
    Err(about(execution, Code::VersionMismatch, why))
}
