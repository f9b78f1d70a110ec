//! What became of a job on each thing. Of several attempts the last is kept.

use axum::{http::Method, response::Response};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use umbel_actors::rollouts::Of;
use umbel_core::{
    access::Verb::{Read, Write},
    ids::{ClientId, Name},
    rollouts::{
        execution::{Execution, Request, Source, Status, Task},
        jobs::details,
    },
    time::Timestamp,
};
use umbel_services::json::both;

use super::{
    executions::{ask, listing, page, reached, unknown},
    jobs::Job,
    jobs_data::{ALL, Asking, ONE},
};
use crate::aws::{
    call::Call,
    catalog::JOBS,
    error::AwsError,
    input::{self, Parameters, Segment, Segments},
    routes::{Route, routes},
    wire::{answer, shape},
};

pub(in crate::aws) fn routes() -> Vec<Route> {
    routes! {
        GET "/jobs/{name}/things" => of_job, Scoped(Catalog(Kind::Rollout), Read);
        GET ALL => of_either_plane, InHandler;
        GET ONE => of_either_plane, InHandler;
        PUT ONE => of_either_plane, InHandler, ("execution", "start");
        POST ONE => of_either_plane, InHandler, ("execution", "change");
        PUT "/things/{id}/jobs/{name}/cancel" => cancel,
            Scoped(Catalog(Kind::Rollout), Write), ("execution", "cancel");
        DELETE "/things/{id}/jobs/{name}/executionNumber/{number}" => delete,
            Scoped(Catalog(Kind::Rollout), Write), ("execution", "delete");
    }
}

/// `ListJobExecutionsForThing`, `DescribeJobExecution`, and the calls of `iot-jobs-data` that a token signs.
async fn of_either_plane(call: Call, asking: Asking) -> Result<Response, AwsError> {
    let verb = if asking.method == Method::GET {
        Read
    } else {
        Write
    };
    let device = reached(&call, verb, &asking.thing).await?;
    if call.is_for_jobs_data || verb == Write {
        // Answers hold the document of the job.
        JOBS.need(&call, Read)?;
        return asking.answer(&call.services).await;
    }
    let parameters = &asking.parameters;
    let Some(job) = &asking.job else {
        return list(&call, parameters, Of::RolloutsOf(device), |one| {
            let namespace = parameters.get("namespaceId");
            matches!(&one.task, Task::Job(own) if own.as_ref().map(Name::as_str) == namespace)
                && parameters
                    .get("jobId")
                    .is_none_or(|job| job == one.name.as_str())
        })
        .await;
    };
    let one = found(&call, &device, job, parameters.get("executionNumber")).await?;
    let deadline = one.deadline.filter(|_| one.status == Status::InProgress);
    let more = json!({
        "forceCanceled": (one.status == Status::Canceled).then_some(one.started_at.is_some()),
        "statusDetails": { "detailsMap": Some(&one.details).filter(|said| !said.is_empty()) },
        "versionNumber": one.version,
        "approximateSecondsBeforeTimedOut": deadline.map(|at| at.since(call.services.clock.wall()).as_secs()),
    });
    Ok(answer(
        json!({ "execution": both(both(names(&call, &one), summary(&one)), more) }),
    ))
}

/// `ListJobExecutionsForJob`.
async fn of_job(
    call: Call,
    Segment(id): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let of = Of::Rollout(Job::visible(&call, &id).await?.rollout.id());
    list(&call, &parameters, of, |_| true).await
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
    struct Said {
        expected_version: Option<u64>,
        status_details: Option<Value>,
    }
    let device = reached(&call, Write, &input::thing(&thing)?).await?;
    let said: Said = shape(&body)?;
    let request = Request::Cancel {
        source: found(&call, &device, &job, None).await?.key.source,
        force: parameters.flag("force")?,
        expected_version: said.expected_version,
        details: said.status_details.as_ref().map(details).transpose()?,
    };
    ask(&call, &device, request).await?;
    Ok(answer(json!({})))
}

/// `DeleteJobExecution`.
async fn delete(
    call: Call,
    Segments((thing, job, number)): Segments<(String, String, String)>,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let device = reached(&call, Write, &input::thing(&thing)?).await?;
    let request = Request::Delete {
        source: found(&call, &device, &job, Some(&number)).await?.key.source,
        force: parameters.flag("force")?,
    };
    ask(&call, &device, request).await?;
    Ok(answer(json!({})))
}

async fn found(
    call: &Call,
    device: &ClientId,
    job: &str,
    number: Option<&str>,
) -> Result<Execution, AwsError> {
    let source = Source::Rollout(Job::known(call, job)?.rollout.id());
    let execution = ask(call, device, Request::Get(source)).await?;
    let is_meant = number.is_none_or(|number| number.parse() == Ok(execution.number));
    is_meant.then_some(execution).ok_or_else(unknown)
}

async fn list(
    call: &Call,
    parameters: &Parameters,
    of: Of,
    is_wanted: impl Fn(&Execution) -> bool,
) -> Result<Response, AwsError> {
    let listing = listing(call, of, parameters.get("status"), Status::of_job)?;
    let (found, next) = page(call, parameters, listing, is_wanted).await?;
    let shown = |one| {
        both(
            names(call, one),
            json!({ "jobExecutionSummary": summary(one) }),
        )
    };
    let shown: Value = found.iter().map(shown).collect();
    Ok(answer(
        json!({ "executionSummaries": shown, "nextToken": next }),
    ))
}

fn names(call: &Call, one: &Execution) -> Value {
    json!({ "jobId": one.name, "thingArn": call.arn("thing", one.key.device.as_str()) })
}

fn summary(one: &Execution) -> Value {
    let (after_failures, after_timeouts) = one.retries;
    json!({
        "status": one.status.of_job(),
        "queuedAt": one.queued_at.seconds(),
        "startedAt": one.started_at.map(Timestamp::seconds),
        "lastUpdatedAt": one.updated_at.seconds(),
        "executionNumber": one.number,
        "retryAttempt": after_failures + after_timeouts,
    })
}
