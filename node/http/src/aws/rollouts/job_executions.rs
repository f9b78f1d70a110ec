//! Job executions. Only the last attempt on each thing is stored.

use axum::{http::Method, response::Response};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use umbel_actors::rollouts::ExecutionScope;
use umbel_core::{
    access::Verb::{Read, Write},
    ids::Name,
    rollouts::{
        execution::{Execution, Request, Source, Status, Task},
        jobs::details,
    },
    time::Timestamp,
};
use umbel_services::{json::merge_objects, rollouts::ExecutionTarget};

use super::{
    executions::{authorize_thing, listing, page, request_execution, unknown},
    jobs::Job,
    jobs_data::{JOB_PATH, JOBS_PATH, JobsDataRequest},
};
use crate::aws::{
    call::Call,
    catalog::JOBS,
    error::AwsError,
    input::{self, Parameters, Segment, Segments},
    routes::{Route, routes},
    wire::{json_response, parse_body},
};

pub(in crate::aws) fn routes() -> Vec<Route> {
    routes! {
        GET "/jobs/{name}/things" => list_for_job, Scoped(Catalog(Kind::Rollout), Read);
        GET JOBS_PATH => handle_jobs_request, InHandler;
        GET JOB_PATH => handle_jobs_request, InHandler;
        PUT JOB_PATH => handle_jobs_request, InHandler, ("execution", "start");
        POST JOB_PATH => handle_jobs_request, InHandler, ("execution", "change");
        PUT "/things/{id}/jobs/{name}/cancel" => cancel,
            Scoped(Catalog(Kind::Rollout), Write), ("execution", "cancel");
        DELETE "/things/{id}/jobs/{name}/executionNumber/{number}" => delete,
            Scoped(Catalog(Kind::Rollout), Write), ("execution", "delete");
    }
}

/// `ListJobExecutionsForThing`, `DescribeJobExecution`, and the calls of `iot-jobs-data` that a token signs.
async fn handle_jobs_request(call: Call, request: JobsDataRequest) -> Result<Response, AwsError> {
    let verb = if request.method == Method::GET {
        Read
    } else {
        Write
    };
    let device = authorize_thing(&call, verb, &request.thing).await?;
    if call.is_for_jobs_data || verb == Write {
        // Responses include the job document.
        JOBS.authorize(&call, Read)?;
        return request.execute(&device, call.services.clock.as_ref()).await;
    }

    let parameters = &request.parameters;
    let Some(job) = &request.job else {
        return list(
            &call,
            parameters,
            ExecutionScope::RolloutsOf(device.id().clone()),
            |execution| {
                let namespace = parameters.get("namespaceId");
                matches!(&execution.task, Task::Job(own) if own.as_ref().map(Name::as_str) == namespace)
                    && parameters
                        .get("jobId")
                        .is_none_or(|job| job == execution.name.as_str())
            },
        )
        .await;
    };

    let execution = find_execution(&call, &device, job, parameters.get("executionNumber")).await?;
    let deadline = execution
        .deadline
        .filter(|_| execution.status == Status::InProgress);
    let extra_fields = json!({
        "forceCanceled": (execution.status == Status::Canceled).then_some(execution.started_at.is_some()),
        "statusDetails": { "detailsMap": Some(&execution.details).filter(|details| !details.is_empty()) },
        "versionNumber": execution.version,
        "approximateSecondsBeforeTimedOut": deadline.map(|at| at.since(call.services.clock.wall()).as_secs()),
    });
    Ok(json_response(
        json!({ "execution": merge_objects(merge_objects(identity_fields(&call, &execution), summary(&execution)), extra_fields) }),
    ))
}

/// `ListJobExecutionsForJob`.
async fn list_for_job(
    call: Call,
    Segment(id): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let scope = ExecutionScope::Rollout(Job::find_visible(&call, &id).await?.rollout.id());
    list(&call, &parameters, scope, |_| true).await
}

/// `CancelJobExecution`.
async fn cancel(
    call: Call,
    Segments((thing, job)): Segments<(String, String)>,
    parameters: Parameters,
    body: Bytes,
) -> Result<Response, AwsError> {
    #[derive(Default, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct CancelJobExecutionRequest {
        expected_version: Option<u64>,
        status_details: Option<Value>,
    }

    let device = authorize_thing(&call, Write, &input::parse_thing_name(&thing)?).await?;
    let options: CancelJobExecutionRequest = parse_body(&body)?;

    let request = Request::Cancel {
        source: find_execution(&call, &device, &job, None).await?.key.source,
        force: parameters.flag("force")?,
        expected_version: options.expected_version,
        details: options.status_details.as_ref().map(details).transpose()?,
    };
    request_execution(&device, request).await?;
    Ok(json_response(json!({})))
}

/// `DeleteJobExecution`.
async fn delete(
    call: Call,
    Segments((thing, job, execution_number)): Segments<(String, String, String)>,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let device = authorize_thing(&call, Write, &input::parse_thing_name(&thing)?).await?;
    let request = Request::Delete {
        source: find_execution(&call, &device, &job, Some(&execution_number))
            .await?
            .key
            .source,
        force: parameters.flag("force")?,
    };
    request_execution(&device, request).await?;
    Ok(json_response(json!({})))
}

async fn find_execution(
    call: &Call,
    device: &ExecutionTarget,
    job: &str,
    execution_number: Option<&str>,
) -> Result<Execution, AwsError> {
    let source = Source::Rollout(Job::find(call, job)?.rollout.id());
    let execution = request_execution(device, Request::Get(source)).await?;
    let number_matches = execution_number
        .is_none_or(|execution_number| execution_number.parse() == Ok(execution.attempt));
    number_matches.then_some(execution).ok_or_else(unknown)
}

async fn list(
    call: &Call,
    parameters: &Parameters,
    scope: ExecutionScope,
    predicate: impl Fn(&Execution) -> bool,
) -> Result<Response, AwsError> {
    let listing = listing(
        call,
        scope,
        parameters.get("status"),
        Status::aws_job_status,
    )?;
    let (executions, next) = page(call, parameters, listing, predicate).await?;

    let summaries = |execution| {
        merge_objects(
            identity_fields(call, execution),
            json!({ "jobExecutionSummary": summary(execution) }),
        )
    };
    let summaries: Value = executions.iter().map(summaries).collect();
    Ok(json_response(
        json!({ "executionSummaries": summaries, "nextToken": next }),
    ))
}

fn identity_fields(call: &Call, execution: &Execution) -> Value {
    json!({ "jobId": execution.name, "thingArn": call.arn("thing", execution.key.device.as_str()) })
}

fn summary(execution: &Execution) -> Value {
    let (after_failures, after_timeouts) = execution.retries;
    json!({
        "status": execution.status.aws_job_status(),
        "queuedAt": execution.queued_at.seconds(),
        "startedAt": execution.started_at.map(Timestamp::seconds),
        "lastUpdatedAt": execution.updated_at.seconds(),
        "executionNumber": execution.attempt,
        "retryAttempt": after_failures + after_timeouts,
    })
}
