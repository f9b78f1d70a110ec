//! Jobs for devices without MQTT: `iot-jobs-data`. Two of its calls have method and path of calls of the control plane; the
//! service that a request is signed for tells them apart.

use axum::{
    Extension,
    extract::{FromRequest, MatchedPath, Request, State},
    http::{Method, header},
    middleware::Next,
    response::{IntoResponse, Response},
    routing::MethodRouter,
};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;
use tower::ServiceExt as _;
use umbel_core::{
    ids::DeviceId,
    policy::Action,
    rollouts::jobs::{self, Form, NEXT, Operation},
};
use umbel_services::{Services, access::Caller};

use crate::{
    aws::{
        Plane,
        error::{AwsError, Exception},
        input::{self, Parameters, Segments},
        signature::Signature,
    },
    server::Peer,
};

/// The jobs of a thing.
pub(crate) const ALL: &str = "/things/{id}/jobs";
/// One of them.
pub(crate) const ONE: &str = "/things/{id}/jobs/{name}";

#[derive(Deserialize)]
struct Place {
    id: String,
    name: Option<String>,
}

/// A request to [`ALL`] or [`ONE`].
pub(crate) struct Asking {
    pub(crate) thing: DeviceId,
    pub(crate) job: Option<String>,
    pub(crate) method: Method,
    pub(crate) parameters: Parameters,
    body: Bytes,
}

impl<S: Send + Sync> FromRequest<S> for Asking {
    type Rejection = Response;

    async fn from_request(request: Request, state: &S) -> Result<Self, Response> {
        let (method, Segments(Place { id, name }), parameters, body) =
            <(Method, Segments<Place>, Parameters, Bytes)>::from_request(request, state).await?;
        let thing = input::thing(&id).map_err(IntoResponse::into_response)?;
        Ok(Self {
            thing,
            job: name,
            method,
            parameters,
            body,
        })
    }
}

impl Asking {
    /// What is asked, and what policies call it.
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

    /// Does it, for somebody who may.
    pub(crate) async fn answer(&self, services: &Services) -> Result<Response, AwsError> {
        let (operation, _) = self.operation()?;
        let body = if self.method == Method::GET {
            let said = json!({
                "includeJobDocument": self.parameters.get("includeJobDocument"),
                "executionNumber": self.parameters.get("executionNumber"),
            });
            said.to_string().into()
        } else {
            self.body.clone()
        };
        let (asked, request) = jobs::parse(operation, None, &body);
        let device = self.thing.clone().into();
        let reply = services
            .fleet
            .executions()?
            .request(&device, request?)
            .await??;
        let body = asked.accepted(&reply, Form::Http, services.clock.wall());
        Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
    }
}

/// All four calls, for whoever shows a certificate.
pub(crate) async fn by_certificate(
    State(plane): State<Plane>,
    Extension(caller): Extension<Caller>,
    asking: Asking,
) -> Result<Response, AwsError> {
    let (_, action) = asking.operation()?;
    caller.need(action, asking.thing.as_str())?;
    asking.answer(&plane.services).await
}

/// Keeps from the control plane what a device asks with its certificate.
pub(crate) async fn divert(
    State(devices): State<MethodRouter>,
    path: MatchedPath,
    request: Request,
    next: Next,
) -> Response {
    let peer = request.extensions().get::<Peer>();
    let is_of_device = [ALL, ONE].contains(&path.as_str())
        && peer.is_some_and(|peer| !peer.certificates.is_empty())
        && !matches!(Signature::read(request.headers()), Ok(Some(signed)) if !signed.is_for_jobs_data);
    if is_of_device {
        devices.oneshot(request).await.into_response()
    } else {
        next.run(request).await
    }
}
