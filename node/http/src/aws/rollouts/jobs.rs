//! Jobs: the rollouts whose action is a document for devices.

use std::collections::{BTreeMap, BTreeSet};

use axum::{Extension, response::Response};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use umbel_core::{
    access::{
        Area,
        Verb::{Read, Write},
    },
    catalog::{Resource, Verb},
    ids::Name,
    rollouts::{Cancel, Rollout, RolloutControl, RolloutOperation, State},
    time::Timestamp,
};
use umbel_services::{access::Scope, json::merge_objects, rollouts::queries};

use super::{
    executions::authorize_thing,
    job_config::{self, JobSettings},
    job_schedule::Scheduling,
};
use crate::aws::{
    call::Call,
    catalog::{GROUPS, JOBS, parse_name, read, spec, value},
    error::{AwsError, Exception},
    input::{self, Parameters, Segment},
    names::resolve_resource_name,
    pagination::MarkerPaging,
    routes::{Route, routes},
    tags::{Tag, entries},
    wire::{json_response, one_of, parse_body},
};

const SELECTIONS: [&str; 2] = ["CONTINUOUS", "SNAPSHOT"];
const STATUSES: [&str; 5] = [
    "SCHEDULED",
    "IN_PROGRESS",
    "COMPLETED",
    "CANCELED",
    "DELETION_IN_PROGRESS",
];
/// Maximum targets per request, as on AWS.
const TARGETS_MAX: usize = 100;

pub(in crate::aws) fn routes() -> Vec<Route> {
    routes! {
        GET "/jobs" => list, Scoped(Catalog(Kind::Rollout), Read);
        GET "/jobs/{name}" => describe, Scoped(Catalog(Kind::Rollout), Read);
        PUT "/jobs/{name}" => create, Scoped(Catalog(Kind::Rollout), Write), ("rollout", "create");
        PATCH "/jobs/{name}" => update,
            Scoped(Catalog(Kind::Rollout), Write), ("rollout", "change");
        DELETE "/jobs/{name}" => delete,
            Scoped(Catalog(Kind::Rollout), Delete), ("rollout", "delete");
        GET "/jobs/{name}/job-document" => document, Scoped(Catalog(Kind::Rollout), Read);
        PUT "/jobs/{name}/cancel" => cancel,
            Scoped(Catalog(Kind::Rollout), Write), ("rollout", "abort");
        POST "/jobs/{name}/targets" => associate,
            Scoped(Catalog(Kind::Rollout), Write), ("rollout", "change");
    }
}

/// Body of the operations that create or change a job, without the fields of [`JobSettings`].
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct JobRequest {
    targets: Vec<String>,
    target_selection: Option<String>,
    document: Option<String>,
    description: Option<String>,
    namespace_id: Option<String>,
    scheduling_config: Option<Scheduling>,
    tags: Vec<Tag>,
    reason_code: Option<String>,
    comment: Option<String>,
    document_source: Option<String>,
    job_template_arn: Option<String>,
    destination_package_versions: Vec<String>,
}

impl JobRequest {
    /// Returns the job document. Fails if the job depends on another AWS service.
    fn document(&self) -> Result<&str, AwsError> {
        let message = match &self.document {
            _ if self.document_source.is_some() => {
                "S3 is not supported: pass `document` instead of documentSource"
            },
            _ if self.job_template_arn.is_some() => {
                "job templates are not supported: pass `document`"
            },
            _ if !self.destination_package_versions.is_empty() => {
                "software packages are not supported"
            },
            Some(text) if text.contains("${aws:iot:") => {
                "placeholders ${aws:iot:…} are not supported: use a URL that devices can fetch"
            },
            Some(text) => return Ok(text),
            None => "document is missing",
        };
        Err(AwsError::invalid(message))
    }
}

/// The things and groups that the caller named.
#[derive(Default)]
struct Targets {
    things: BTreeSet<String>,
    groups: BTreeSet<Name>,
}

impl Targets {
    async fn with_arns(mut self, call: &Call, arns: &[String]) -> Result<Self, AwsError> {
        if !(1..=TARGETS_MAX).contains(&arns.len()) {
            return Err(AwsError::invalid(format!(
                "targets must be 1 to {TARGETS_MAX} ARNs"
            )));
        }

        for arn in arns {
            if let Ok(group) = resolve_resource_name(GROUPS.arn_type, None, Some(arn)) {
                self.groups.insert(GROUPS.require(call, &group)?.0);
            } else if let Ok(thing) = resolve_resource_name("thing", None, Some(arn)) {
                authorize_thing(call, Write, &input::parse_thing_name(&thing)?).await?;
                self.things.insert(thing);
            } else {
                return Err(AwsError::invalid(format!(
                    "{arn} is not the ARN of a thing or of a thing group"
                )));
            }
        }
        Ok(self)
    }

    /// Converts to rollout targets. A job also applies to the descendants of its groups.
    fn spec(&self, call: &Call, is_continuous: bool) -> Value {
        let mut groups = self.groups.clone();
        for group in &self.groups {
            groups.extend(read(call, |catalog| catalog.group_descendants(group, true)));
        }
        json!({ "devices": self.things, "groups": groups, "continuous": is_continuous })
    }

    fn arns(&self, call: &Call) -> Vec<String> {
        let things = self.things.iter().map(|thing| call.arn("thing", thing));
        things
            .chain(self.groups.iter().map(|group| GROUPS.arn(call, group)))
            .collect()
    }
}

pub(super) struct Job {
    pub(super) rollout: Rollout,
    spec: Value,
    changed_at: Timestamp,
}

impl Job {
    fn from_resource(call: &Call, name: &Name, resource: &Resource) -> Option<Self> {
        let rollout = read(call, |catalog| catalog.parse_rollout(name, resource))?;
        Self::new(rollout, resource)
    }

    fn new(rollout: Rollout, resource: &Resource) -> Option<Self> {
        rollout.definition.action.document()?;
        Some(Self {
            rollout,
            spec: value(resource),
            changed_at: resource.changed_at,
        })
    }

    pub(super) fn find(call: &Call, id: &str) -> Result<Self, AwsError> {
        let (name, resource) = JOBS.require(call, id)?;
        Self::from_resource(call, &name, &resource).ok_or_else(|| JOBS.not_found_error(id))
    }

    /// The job as a caller with read permission sees it.
    pub(super) async fn find_visible(call: &Call, id: &str) -> Result<Self, AwsError> {
        let scope = call.authorize(Read, Area::Catalog(JOBS.kind))?;
        let name = parse_name(id)?;
        let entry = Box::pin(queries::find(&call.services, &scope, &name)).await?;
        entry
            .and_then(|(rollout, resource)| Self::new(rollout, &resource))
            .ok_or_else(|| JOBS.not_found_error(id))
    }

    fn spec_text(&self, pointer: &str) -> Option<&str> {
        self.spec.pointer(pointer)?.as_str()
    }

    const fn status(&self) -> &'static str {
        match self.rollout.status.state {
            State::Draft | State::Scheduled => "SCHEDULED",
            State::Running | State::Paused => "IN_PROGRESS",
            State::Aborting | State::Aborted | State::RollingBack | State::RolledBack => "CANCELED",
            State::Done => "COMPLETED",
        }
    }

    const fn selection(&self) -> &'static str {
        if self.rollout.definition.targets.is_continuous {
            "CONTINUOUS"
        } else {
            "SNAPSHOT"
        }
    }

    fn targets(&self) -> Targets {
        let names_at = |pointer| BTreeSet::deserialize(self.spec.pointer(pointer)?).ok();
        let things = self.rollout.definition.targets.devices.iter();
        Targets {
            things: things.map(ToString::to_string).collect(),
            groups: names_at("/annotations/groups")
                .or_else(|| names_at("/targets/groups"))
                .unwrap_or_default(),
        }
    }

    fn summary(&self, call: &Call) -> Value {
        let Rollout { name, status, .. } = &self.rollout;
        let details = json!({
            "targetSelection": self.selection(),
            "status": self.status(),
            "createdAt": status.created_at.seconds(),
            "lastUpdatedAt": self.changed_at.seconds(),
            "completedAt": status.ended_at.map(Timestamp::seconds),
        });
        merge_objects(
            job_identity_fields(call, name, self.spec_text("/description")),
            details,
        )
    }

    fn check_open(&self) -> Result<(), AwsError> {
        match self.status() {
            "SCHEDULED" | "IN_PROGRESS" => Ok(()),
            status => Err(AwsError::invalid(format!("The job is {status}."))),
        }
    }

    async fn change(
        &self,
        call: &Call,
        verb: Verb,
        expected_revision: Option<u64>,
    ) -> Result<Response, AwsError> {
        let name = &self.rollout.name;
        JOBS.change(call, name, verb, expected_revision).await?;
        Ok(json_response(job_identity_fields(
            call,
            name,
            self.spec_text("/description"),
        )))
    }
}

fn job_identity_fields(call: &Call, name: &Name, description: Option<&str>) -> Value {
    json!({ "jobArn": JOBS.arn(call, name), "jobId": name, "description": description })
}

/// `CreateJob`.
async fn create(call: Call, Segment(id): Segment, body: Bytes) -> Result<Response, AwsError> {
    let (name, request, settings): (_, JobRequest, JobSettings) =
        (parse_name(&id)?, parse_body(&body)?, parse_body(&body)?);
    let selection = one_of(
        "targetSelection",
        request.target_selection.as_deref(),
        &SELECTIONS,
    )?;
    let targets = Targets::default()
        .with_arns(&call, &request.targets)
        .await?;

    let tags: BTreeMap<_, _> = entries(&request.tags).collect();
    let job_spec = json!({
        "description": request.description,
        "targets": targets.spec(&call, selection == Some("CONTINUOUS")),
        "action": { "job": { "document": request.document()?, "namespace": request.namespace_id } },
        "rate": { "per_minute": job_config::PER_MINUTE },
        "schedule": request.scheduling_config.as_ref().map(Scheduling::spec).transpose()?,
        "annotations": { "groups": targets.groups, "tags": tags },
    });
    let job_spec = spec(&merge_objects(job_spec, settings.patch()?.into()));

    JOBS.change(&call, &name, Verb::Create(job_spec), None)
        .await?;
    Ok(json_response(job_identity_fields(
        &call,
        &name,
        request.description.as_deref(),
    )))
}

/// `DescribeJob`.
async fn describe(call: Call, Segment(id): Segment) -> Result<Response, AwsError> {
    let job = Job::find_visible(&call, &id).await?;
    let Rollout {
        definition, status, ..
    } = &job.rollout;

    let scope = call.authorize(Read, Area::Catalog(JOBS.kind))?;
    let progress = queries::try_progress(&call.services, &scope, &[&job.rollout]).await?;

    let cause = status.cancel.and_then(|_| status.cause());
    let details = json!({
        "targets": job.targets().arns(&call),
        "namespaceId": job.spec_text("/action/job/namespace"),
        "forceCanceled": status.cancel.map(|cancel| cancel == Cancel::All),
        "reasonCode": cause.map(|cause| &cause.code),
        "comment": cause.map(|cause| &cause.reason),
        "jobProcessDetails": progress.first().map(|all| all.observed.counts.job_process_details()),
        "schedulingConfig": job.spec.get("schedule").map(|_| Scheduling::from_rollout(&definition.schedule)),
    });
    let description = merge_objects(
        merge_objects(job.summary(&call), details),
        json!(JobSettings::from_definition(definition)),
    );
    Ok(json_response(json!({ "job": description })))
}

/// `GetJobDocument`: returns the document verbatim.
async fn document(call: Call, Segment(id): Segment) -> Result<Response, AwsError> {
    let job = Job::find_visible(&call, &id).await?;
    let action_document = job.rollout.definition.action.document();
    Ok(json_response(
        json!({ "document": job.spec_text("/action/job/document").or(action_document) }),
    ))
}

/// `UpdateJob`.
async fn update(call: Call, Segment(id): Segment, body: Bytes) -> Result<Response, AwsError> {
    let job = Job::find(&call, &id)?;
    job.check_open()?;
    let mut patch = parse_body::<JobSettings>(&body)?.patch()?;
    if let Some(description) = parse_body::<JobRequest>(&body)?.description {
        patch.insert("description".into(), description.into());
    }
    job.change(&call, Verb::Merge(Value::from(patch).to_string()), None)
        .await
}

/// `AssociateTargetsWithJob`.
async fn associate(call: Call, Segment(id): Segment, body: Bytes) -> Result<Response, AwsError> {
    /// The rollout driver and other callers may change the rollout concurrently.
    const ATTEMPTS: usize = 8;
    let request: JobRequest = parse_body(&body)?;

    for _ in 0..ATTEMPTS {
        let job = Job::find(&call, &id)?;
        job.check_open()?;
        if !job.rollout.definition.targets.is_continuous {
            return Err(AwsError::invalid(
                "Targets can be added only to a CONTINUOUS job.",
            ));
        }

        let targets = job.targets().with_arns(&call, &request.targets).await?;
        let patch = json!({ "targets": targets.spec(&call, true), "annotations": { "groups": targets.groups } });
        match job
            .change(
                &call,
                Verb::Merge(patch.to_string()),
                Some(job.rollout.revision),
            )
            .await
        {
            Err(error) if error.is_exception(Exception::VersionConflict) => {},
            result => return result,
        }
    }

    Err(AwsError::new(
        Exception::Throttling,
        "concurrent requests keep changing this job: retry",
    ))
}

/// `CancelJob`.
async fn cancel(
    call: Call,
    Segment(id): Segment,
    parameters: Parameters,
    body: Bytes,
) -> Result<Response, AwsError> {
    let request: JobRequest = parse_body(&body)?;
    let cancel = if parameters.flag("force")? {
        Cancel::All
    } else {
        Cancel::Queued
    };
    let control = RolloutControl {
        operation: RolloutOperation::Abort(cancel),
        reason: request.comment,
        code: request.reason_code,
    };

    Job::find(&call, &id)?
        .change(&call, Verb::ControlRollout(control), None)
        .await
}

/// `DeleteJob`.
async fn delete(
    call: Call,
    Segment(id): Segment,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let job = Job::find(&call, &id)?;
    if !parameters.flag("force")? && job.rollout.status.state.is_live() {
        let message = "The job is IN_PROGRESS: cancel it first, or use force.";
        return Err(AwsError::new(Exception::InvalidStateTransition, message));
    }
    job.change(&call, Verb::Delete, None).await
}

/// `ListJobs`: the newest first.
async fn list(
    call: Call,
    Extension(scope): Extension<Scope>,
    parameters: Parameters,
) -> Result<Response, AwsError> {
    let resources = queries::resources(&call.services, &scope).await?;
    let paging = MarkerPaging::by_age(&parameters, None)?;
    let status = one_of("status", parameters.get("status"), &STATUSES)?;
    let selection = one_of(
        "targetSelection",
        parameters.get("targetSelection"),
        &SELECTIONS,
    )?;
    let group_id = match parameters.get("thingGroupName") {
        Some(name) => Some(GROUPS.id(&GROUPS.require(&call, name)?.0)),
        None => parameters.get("thingGroupId").map(str::to_owned),
    };

    let targets_group = |job: &Job, id: &str| {
        job.targets()
            .groups
            .iter()
            .any(|group_name| GROUPS.id(group_name) == id)
    };
    let matching = resources.into_iter().filter_map(|(name, resource)| {
        let job = Job::from_resource(&call, &name, &resource)?;
        let is_match = status.is_none_or(|status| status == job.status())
            && selection.is_none_or(|selection| selection == job.selection())
            && parameters.get("namespaceId") == job.spec_text("/action/job/namespace")
            && group_id.as_ref().is_none_or(|id| targets_group(&job, id));
        is_match.then(|| {
            (
                job.rollout.id(),
                job.rollout.status.created_at,
                job.summary(&call),
            )
        })
    });

    let (jobs, next) = paging.page(
        matching.collect(),
        |(id, ..)| *id,
        |(_, created_at, _)| *created_at,
    );
    let jobs: Vec<_> = jobs.into_iter().map(|(.., summary)| summary).collect();
    Ok(json_response(json!({ "jobs": jobs, "nextToken": next })))
}
