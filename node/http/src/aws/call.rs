//! A call of the control plane: who signed it, and what they may do.

use std::sync::Arc;

use axum::{
    body::{Body, to_bytes},
    extract::{FromRequestParts, Request, State},
    http::request::Parts,
    middleware::Next,
    response::{IntoResponse, Response},
};
use tokio::time::Instant;
use umbel_core::{
    access::{Area, Reach, Verb},
    escalation::Escalation,
};
use umbel_services::{
    Services,
    access::{Grantor, Principal, Rates, Scope, of_address},
    devices::arn::arn,
    users::{Denied, Gatekeeper},
};

use super::{
    error::{AwsError, Exception},
    signature::{self, Signature},
};
use crate::{
    cursor,
    problem::Problem,
    server::{
        Origin,
        policy::{Permission, RoutePolicy},
    },
};

/// What tells who asks.
pub(super) struct Door {
    pub(super) gatekeeper: Arc<dyn Gatekeeper>,
    pub(super) rates: Rates,
    pub(super) services: Arc<Services>,
}

/// What every handler needs.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) services: Arc<Services>,
    /// Who signed.
    pub(super) principal: Principal,
    /// The region that their client was set up for: names in answers have it.
    pub(super) region: Arc<str>,
    /// Their client is one of `iot-jobs-data`, not of `iot`.
    pub(super) is_for_jobs_data: bool,
}

impl<S: Send + Sync> FromRequestParts<S> for Call {
    type Rejection = AwsError;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, AwsError> {
        let call = parts.extensions.get::<Result<Self, AwsError>>().cloned();
        call.unwrap_or_else(|| Err(unsigned()))
    }
}

impl Call {
    /// The ARN of something, in the caller's region.
    pub(super) fn arn(&self, kind: &str, name: &str) -> String {
        arn(&self.region, kind, name)
    }

    pub(super) fn grantor(&self) -> Grantor<'_> {
        Grantor::new(&self.services, &self.principal.rights)
    }

    /// How far they reach with this; an error if they do not at all.
    pub(super) fn may(&self, verb: Verb, area: Area) -> Result<Scope, AwsError> {
        match self.principal.rights.reach(area, verb) {
            Reach::Nothing => {
                let (name, verb, area) = (&self.principal.name, verb.word(), area.word());
                let why = format!("{name} has no permission to {verb} {area}");
                Err(AwsError::new(Exception::Forbidden, why))
            },
            reach @ (Reach::Devices(_) | Reach::Everything) => Ok(Scope(reach)),
        }
    }
}

impl From<Escalation> for AwsError {
    fn from(escalation: Escalation) -> Self {
        Self::new(Exception::Forbidden, escalation.to_string())
    }
}

/// Finds out who asks, and says what went wrong in the words of the control plane.
pub(super) async fn recognise(
    State(door): State<Arc<Door>>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    // The edge has read and bounded it.
    let Ok(body) = to_bytes(body, usize::MAX).await else {
        return AwsError::invalid("the body cannot be read").into_response();
    };
    let call = door.who(&parts, &body).await;
    let principal = call.as_ref().map(|call| call.principal.clone());
    let principal = principal.unwrap_or_else(|_unknown| Principal::nobody());
    let rights = Arc::clone(&principal.rights);
    parts.extensions.insert(principal);
    parts.extensions.insert(call);
    let is_for_jobs_data =
        matches!(Signature::read(&parts.headers), Ok(Some(signed)) if signed.is_for_jobs_data);
    let is_of_commands = parts.uri.path().starts_with("/command");
    let request = Request::from_parts(parts, Body::from(body));
    let mut response = cursor::protected(&door.services, &rights, next.run(request)).await;
    let problem = response.extensions_mut().remove::<Problem>();
    let failure = response.extensions_mut().remove::<AwsError>();
    let Some(mut failure) = failure.or_else(|| problem.map(AwsError::from)) else {
        return response;
    };
    if !is_for_jobs_data {
        failure = failure.of_control();
    }
    if is_of_commands {
        failure = failure.of_commands();
    }
    *response.status_mut() = failure.status();
    response.extensions_mut().insert(failure);
    response
}

/// Rejects a call that is unsigned or lacks the permission of its route. The audit log records the rejection.
pub(super) async fn authorize(
    call: Call,
    mut request: Request,
    next: Next,
) -> Result<Response, AwsError> {
    let policy = request.extensions().get::<RoutePolicy>();
    match policy.map(|policy| policy.permission) {
        Some(Permission::Authenticated | Permission::InHandler) => {},
        Some(Permission::Scoped(area, verb)) => {
            request.extensions_mut().insert(call.may(verb, area)?);
        },
        Some(_) | None => {
            let why = "this route has no permission rule, so access is denied";
            return Err(AwsError::new(Exception::Forbidden, why));
        },
    }
    Ok(next.run(request).await)
}

impl Door {
    async fn who(&self, request: &Parts, body: &[u8]) -> Result<Call, AwsError> {
        let signature = Signature::read(&request.headers).map_err(wrong)?;
        let signature = signature.ok_or_else(unsigned)?;
        signature
            .check(request, self.services.clock.wall())
            .map_err(wrong)?;
        let confirmed = self.gatekeeper.confirm().await;
        let proven = match confirmed.and_then(|()| self.proven(&signature, request, body)) {
            // The token, or its secret, may have been made elsewhere a moment ago. Asking the cluster costs more than a look into memory.
            Err(Denied::Unproven(_)) | Ok(None) => {
                if let Some(Origin(address)) = request.extensions.get::<Origin>() {
                    self.count(&of_address(*address))?;
                }
                let caught_up = self.gatekeeper.catch_up().await;
                caught_up.and_then(|()| self.proven(&signature, request, body))
            },
            proven => proven,
        };
        let principal = match proven {
            Ok(Some(principal)) => principal,
            Ok(None) => {
                let why = "The request signature we calculated does not match the signature you provided. The access key id is the name of a token, and the secret is the token itself";
                return Err(AwsError::new(Exception::InvalidSignature, why));
            },
            Err(Denied::Undecided(refused)) => {
                return Err(AwsError::new(
                    Exception::ServiceUnavailable,
                    refused.to_string(),
                ));
            },
            Err(denied) => {
                return Err(AwsError::new(
                    Exception::UnrecognizedClient,
                    denied.to_string(),
                ));
            },
        };
        self.count(&principal.name)?;
        Ok(Call {
            services: Arc::clone(&self.services),
            principal,
            region: Arc::from(signature.region),
            is_for_jobs_data: signature.is_for_jobs_data,
        })
    }

    /// Who signed; `None` if it is not who they say.
    fn proven(
        &self,
        signature: &Signature<'_>,
        request: &Parts,
        body: &[u8],
    ) -> Result<Option<Principal>, Denied> {
        let (principal, secret) = self.gatekeeper.signer(signature.access_key)?;
        if !signature.is_by(secret.reveal(), request, body) {
            return Ok(None);
        }
        self.gatekeeper.again(&principal).map(Some)
    }

    fn count(&self, caller: &str) -> Result<(), AwsError> {
        let left = self.rates.take(caller, Instant::now());
        left.map(drop)
            .map_err(|_left| AwsError::new(Exception::Throttling, "too many requests in a minute"))
    }
}

fn unsigned() -> AwsError {
    let why = "the control plane requires signed requests: sign them with a token from `umbel token create NAME --aws`";
    AwsError::new(Exception::MissingAuthenticationToken, why)
}

fn wrong(fault: signature::Fault) -> AwsError {
    AwsError::new(Exception::InvalidSignature, fault.0)
}
