//! Jobs for devices without MQTT: `iot-jobs-data`. Two of its operations share method and path with
//! the control plane. The service name in the signature distinguishes them.

use axum::{
    extract::{FromRequest, Request},
    http::{Method, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;
use umbel_actors::ports::Clock;
use umbel_core::{
    ids::DeviceId,
    policy::Action,
    rollouts::jobs::{self, JobTransport, NEXT, Operation},
};
use umbel_services::rollouts::ExecutionTarget;

use crate::aws::{
    data::DataCaller,
    error::{AwsError, Exception},
    input::{self, Parameters, Segments},
};

/// Path of a thing's jobs.
pub(crate) const JOBS_PATH: &str = "/things/{id}/jobs";
/// Path of one job of a thing.
pub(crate) const JOB_PATH: &str = "/things/{id}/jobs/{name}";

#[derive(Deserialize)]
struct JobPathParams {
    id: String,
    name: Option<String>,
}

/// A request to [`JOBS_PATH`] or [`JOB_PATH`].
pub(crate) struct JobsDataRequest {
    pub(crate) thing: DeviceId,
    pub(crate) job: Option<String>,
    pub(crate) method: Method,
    pub(crate) parameters: Parameters,
    body: Bytes,
}

impl<S: Send + Sync> FromRequest<S> for JobsDataRequest {
    type Rejection = Response;

    async fn from_request(request: Request, state: &S) -> Result<Self, Response> {
        let (method, Segments(JobPathParams { id, name }), parameters, body) =
            <(Method, Segments<JobPathParams>, Parameters, Bytes)>::from_request(request, state)
                .await?;
        let thing = input::parse_thing_name(&id).map_err(IntoResponse::into_response)?;
        Ok(Self {
            thing,
            job: name,
            method,
            parameters,
            body,
        })
    }
}

impl JobsDataRequest {
    /// Returns the operation and its policy action.
    fn operation(&self) -> Result<(Operation<'_>, Action), AwsError> {
        Ok(match (self.method.as_str(), self.job.as_deref()) {
            ("GET", None) => (Operation::Pending, Action::GetPendingJobExecutions),
            ("GET", Some(job)) => (Operation::Describe(job), Action::DescribeJobExecution),
            ("PUT", Some(NEXT)) => (Operation::StartNext, Action::StartNextPendingJobExecution),
            ("POST", Some(job)) => (Operation::Update(job), Action::UpdateJobExecution),
            _ => {
                return Err(AwsError::new(
                    Exception::MethodNotAllowed,
                    "unknown jobs operation",
                ));
            },
        })
    }

    pub(crate) async fn execute(
        &self,
        target: &ExecutionTarget,
        clock: &dyn Clock,
    ) -> Result<Response, AwsError> {
        let (operation, _) = self.operation()?;
        let body = if self.method == Method::GET {
            let params = json!({
                "includeJobDocument": self.parameters.get("includeJobDocument"),
                "executionNumber": self.parameters.get("executionNumber"),
            });
            params.to_string().into()
        } else {
            self.body.clone()
        };

        let (request_context, request) = jobs::parse(operation, None, &body);
        let reply = target.request(request?).await??;

        let reply = request_context.fill_document(reply, |text| target.fill_urls(text))?;
        let body = request_context.accepted(&reply, JobTransport::Http, clock.wall());
        Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
    }
}

/// Handles all four operations for a caller with a client certificate.
pub(crate) async fn handle_policy_request(
    DataCaller(data_plane): DataCaller,
    request: JobsDataRequest,
) -> Result<Response, AwsError> {
    let (_, action) = request.operation()?;
    let target = data_plane.authorize_jobs(action, &request.thing).await?;
    request.execute(&target, data_plane.clock()).await
}
