//! Passes handler calls from the crate's threads to Python threads, and the results back.
//!
//! When the interpreter exits, it stops its other threads by unwinding them. Unwinding through Rust frames aborts the process. A
//! thread of the crate therefore only waits here, and the handler runs on a thread that Python created.

use std::sync::mpsc::{self, Receiver, SyncSender};

use pyo3::prelude::*;
use serde_json::json;
use umbel_edge::{ClientBuilder, Execution, Outcome};

use crate::convert::invalid;

/// The handler kind and, for deltas, the shadow name.
pub(crate) type Hook = (String, Option<String>);

/// One call of a handler.
#[pyclass(frozen, module = "umbel_edge._native")]
pub(crate) struct Call {
    #[pyo3(get)]
    hook: String,
    #[pyo3(get)]
    shadow: Option<String>,
    #[pyo3(get)]
    json: String,
    #[pyo3(get)]
    payload: Vec<u8>,
    answers: SyncSender<HandlerResult>,
}

#[pymethods]
impl Call {
    fn answer(&self, status: String, reason: String, details: Vec<(String, String)>) {
        // Only the first answer counts.
        drop(self.answers.try_send(HandlerResult {
            status,
            reason,
            details,
        }));
    }
}

struct HandlerResult {
    status: String,
    reason: String,
    details: Vec<(String, String)>,
}

impl HandlerResult {
    fn result(self) -> Result<(), String> {
        (self.status == "succeeded")
            .then_some(())
            .ok_or(self.reason)
    }

    fn outcome(self) -> Outcome {
        let outcome = match self.status.as_str() {
            "succeeded" => Outcome::succeeded(),
            "rejected" => Outcome::rejected(self.reason),
            _ => Outcome::failed(self.reason),
        };
        let details = self.details.into_iter();
        details.fold(outcome, |outcome, (name, text)| outcome.with(&name, text))
    }
}

/// Sender of handler calls. `None` signals that the client has stopped.
pub(crate) type Calls = SyncSender<Option<Call>>;

struct Caller {
    hook: Hook,
    calls: Calls,
}

impl Caller {
    fn call(&self, json: String, payload: &[u8]) -> HandlerResult {
        let (answers, answer) = mpsc::sync_channel(1);
        let (hook, shadow) = self.hook.clone();
        let payload = payload.to_owned();

        // Keep the channel open: a call dropped at interpreter exit was interrupted, not failed.
        // The next start detects that.
        let _unanswered = answers.clone();
        drop(self.calls.send(Some(Call {
            hook,
            shadow,
            json,
            payload,
            answers,
        })));
        answer.recv().expect("a sender is kept")
    }

    fn execute(&self, execution: &Execution) -> Outcome {
        let metadata =
            json!({"id": execution.id, "kind": execution.kind, "document": execution.document});
        self.call(metadata.to_string(), &execution.payload)
            .outcome()
    }
}

/// Creates the call channel. Each caller waits for its result, so the crate's thread count bounds the pending calls.
pub(crate) fn channel() -> (Calls, Receiver<Option<Call>>) {
    mpsc::sync_channel(1)
}

/// Registers a handler that calls Python for this hook.
pub(crate) fn connect(
    builder: ClientBuilder,
    hook: Hook,
    calls: &Calls,
) -> PyResult<ClientBuilder> {
    let (name, shadow) = hook.clone();
    let calls = calls.clone();
    let caller = Caller { hook, calls };

    Ok(match name.as_str() {
        "configuration" => builder.on_configuration(move |configuration| {
            caller.call(json!(configuration).to_string(), &[]).result()
        }),
        "health" => builder.health_check(move || caller.call(String::new(), &[]).result()),
        "command" => builder.on_command(move |execution| caller.execute(execution)),
        "job" => builder.on_job(move |execution| caller.execute(execution)),
        "interrupted" => builder.on_interrupted(move |execution| caller.execute(execution)),
        "delta" => builder.on_delta(shadow.as_deref(), move |delta| {
            drop(caller.call(delta.to_string(), &[]));
        }),
        other => return Err(invalid(format_args!("there is no hook {other}"))),
    })
}
