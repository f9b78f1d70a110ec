//! Runs the device's job queue over the AWS job topics.

use serde_json::{Value, json};

use super::{
    Execution, ExecutionKind, Outcome,
    execution::{self, Protocol, Record, Step},
    renewal,
    shadow::with_client_token,
    shared::{PendingFetch, Shared},
};
use crate::{Result, mqtt::MqttConnection};

struct Jobs;

pub(super) fn topic(shared: &Shared, suffix: &str) -> String {
    format!("$aws/things/{}/jobs/{suffix}", shared.access.device)
}

pub(super) fn filters(shared: &Shared) -> Vec<String> {
    let suffixes = ["notify-next", "+/+/accepted", "+/+/rejected"];
    suffixes.map(|suffix| topic(shared, suffix)).into()
}

pub(super) fn run(shared: &Shared) {
    super::firmware::report_version(shared);
    let mut is_running = execution::resume::<Jobs>(shared);
    while is_running && shared.wait_for_fetch(&PendingFetch::Jobs) {
        is_running = run_pending(shared);
    }
}

/// Runs all pending jobs. Returns false if the client stops.
fn run_pending(shared: &Shared) -> bool {
    let mut last_job = None;
    let mut backoff = shared.settings.backoff;
    loop {
        let record = match shared.with_retry(|connection| next(shared, connection)) {
            None => return false,
            Some(Ok(response)) => response.get("execution").and_then(record),
            Some(Err(error)) => {
                tracing::warn!(%error, "cannot fetch the next job");
                None
            },
        };
        let Some(record) = record else {
            return true;
        };

        // If the server rejects every update of a job, it stays the next job, so back off.
        let current_job = Some((record.execution.id.clone(), record.execution_number));
        if current_job == last_job && !shared.sleep(backoff.next_delay(None)) {
            return false;
        }
        last_job = current_job;

        if !execution::complete::<Jobs>(shared, record) {
            return false;
        }
    }
}

/// Fetches the server's time unless it is known. Every job response has a timestamp, even if there are no jobs.
pub(super) fn fetch_server_time(shared: &Shared, connection: &MqttConnection) {
    if !shared.access.clock.is_fresh() {
        drop(next(shared, connection));
    }
}

fn next(shared: &Shared, connection: &MqttConnection) -> Result<Value> {
    connection.request(&topic(shared, "$next/get"), &with_client_token(json!({})))
}

fn record(execution: &Value) -> Option<Record> {
    let document = execution.get("jobDocument").cloned().unwrap_or_default();
    Some(Record {
        execution: Execution {
            id: execution.get("jobId")?.as_str()?.to_owned(),
            kind: ExecutionKind::Job,
            payload: document.to_string().into_bytes(),
            document,
        },
        execution_number: execution.get("executionNumber").and_then(Value::as_u64),
        // A job that is in progress without a local record was started by a run whose state is
        // lost.
        step: if execution.get("status")? == "QUEUED" {
            Step::Received
        } else {
            Step::Started
        },
    })
}

impl Protocol for Jobs {
    const KIND: ExecutionKind = ExecutionKind::Job;

    fn report_status(
        shared: &Shared,
        connection: &MqttConnection,
        record: &Record,
        outcome: &Outcome,
    ) -> Result<()> {
        let mut details = outcome.details.clone();
        details.extend(
            outcome
                .reason
                .clone()
                .map(|reason| ("reason".to_owned(), reason)),
        );

        // The execution number keeps a repeated failure report from applying to the next attempt.
        let body = json!({ "status": outcome.status, "statusDetails": details, "executionNumber": record.execution_number });
        let topic = topic(shared, &format!("{}/update", record.execution.id));
        connection
            .request(&topic, &with_client_token(body))
            .map(drop)
    }

    fn execute(shared: &Shared, job: &Execution) -> Outcome {
        if Self::is_repeatable(job) {
            return match renewal::renew(shared) {
                Ok(identity) => Outcome::succeeded().with("certificate", identity.fingerprint),
                Err(error) => Outcome::failed(error.to_string()),
            };
        }
        match &shared.handlers.job {
            Some(handler) => handler(job),
            None => Outcome::rejected("this device takes no jobs"),
        }
    }

    fn is_repeatable(job: &Execution) -> bool {
        let operation = job.document.get("operation");
        operation.is_some_and(|operation| operation == "renew-certificate")
    }
}
