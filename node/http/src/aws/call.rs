//! Authentication and authorization of control plane requests.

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
    access::{Area, Verb},
    escalation::EscalationError,
};
use umbel_pki::sigv4::{Signature, SignatureError};
use umbel_services::{
    Services,
    access::{Grantor, Principal, RateLimiter, Scope, address_key},
    devices::arn::arn,
    users::{AuthenticationError, Gatekeeper},
};

use super::error::{AwsError, Exception};
use crate::{
    cursor,
    problem::Problem,
    server::{
        ClientAddress,
        policy::{Permission, RoutePolicy},
    },
};

/// Verifies request signatures and applies the rate limit.
pub(super) struct SigV4Authenticator {
    pub(super) gatekeeper: Arc<dyn Gatekeeper>,
    pub(super) rate_limiter: RateLimiter,
    pub(super) services: Arc<Services>,
}

/// Context of an authenticated request.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) services: Arc<Services>,
    /// The token that signed the request.
    pub(super) principal: Principal,
    /// The client's configured region, used in the ARNs of responses.
    pub(super) region: Arc<str>,
    /// Set if the request is signed for `iot-jobs-data` instead of `iot`.
    pub(super) is_for_jobs_data: bool,
}

impl<S: Send + Sync> FromRequestParts<S> for Call {
    type Rejection = AwsError;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, AwsError> {
        let call = parts.extensions.get::<Result<Self, AwsError>>().cloned();
        call.unwrap_or_else(|| Err(missing_signature()))
    }
}

impl Call {
    /// Builds an ARN in the caller's region.
    pub(super) fn arn(&self, kind: &str, name: &str) -> String {
        arn(&self.region, kind, name)
    }

    pub(super) fn grantor(&self) -> Grantor<'_> {
        Grantor::new(&self.services, &self.principal.permissions)
    }

    /// Returns the caller's device scope for a permission, or fails if the caller lacks it.
    pub(super) fn authorize(&self, verb: Verb, area: Area) -> Result<Scope, AwsError> {
        Ok(self.principal.require(area, verb)?)
    }
}

impl From<EscalationError> for AwsError {
    fn from(escalation: EscalationError) -> Self {
        Self::new(Exception::Forbidden, escalation.to_string())
    }
}

/// Middleware that authenticates the caller and maps errors to control plane exceptions.
pub(super) async fn authenticate(
    State(authenticator): State<Arc<SigV4Authenticator>>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    // The outer middleware has already buffered and limited the body.
    let Ok(body) = to_bytes(body, usize::MAX).await else {
        return AwsError::invalid("the body cannot be read").into_response();
    };

    let call = authenticator.authenticate_request(&parts, &body).await;
    let principal = call.as_ref().map(|call| call.principal.clone());
    let principal = principal.unwrap_or_else(|_unknown| Principal::anonymous());
    let permissions = Arc::clone(&principal.permissions);
    parts.extensions.insert(principal);
    parts.extensions.insert(call);

    let is_for_data_plane =
        matches!(Signature::read(&parts.headers), Ok(Some(signed)) if signed.is_for_data_plane());
    let is_for_commands = parts.uri.path().starts_with("/command");
    let request = Request::from_parts(parts, Body::from(body));
    let mut response =
        cursor::with_cursor_encryption(&authenticator.services, &permissions, next.run(request))
            .await;

    let problem = response.extensions_mut().remove::<Problem>();
    let error = response.extensions_mut().remove::<AwsError>();
    let Some(mut error) = error.or_else(|| problem.map(AwsError::from)) else {
        return response;
    };
    if !is_for_data_plane {
        error = error.for_control_plane();
    }
    if is_for_commands {
        error = error.for_commands();
    }

    *response.status_mut() = error.status();
    response.extensions_mut().insert(error);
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
            request.extensions_mut().insert(call.authorize(verb, area)?);
        },
        Some(_) | None => {
            let message = "this route has no permission rule, so access is denied";
            return Err(AwsError::new(Exception::Forbidden, message));
        },
    }

    crate::audit::write_provisional(&mut request).await?;
    Ok(next.run(request).await)
}

impl SigV4Authenticator {
    async fn authenticate_request(&self, request: &Parts, body: &[u8]) -> Result<Call, AwsError> {
        let signature = Signature::read(&request.headers).map_err(invalid_signature)?;
        let signature = signature.ok_or_else(missing_signature)?;
        signature
            .check(request, self.services.clock.wall())
            .map_err(invalid_signature)?;

        let confirmation = self.gatekeeper.confirm().await;
        let verification = match confirmation
            .and_then(|()| self.verify_signature(&signature, request, body))
        {
            // The token or its secret may be new. Catching up with the cluster is expensive, so it
            // is rate-limited by address.
            Err(AuthenticationError::Unauthenticated(_)) | Ok(None) => {
                if let Some(ClientAddress(address)) = request.extensions.get::<ClientAddress>() {
                    self.check_rate_limit(&address_key(*address))?;
                }
                let caught_up = self.gatekeeper.catch_up().await;
                caught_up.and_then(|()| self.verify_signature(&signature, request, body))
            },
            verification => verification,
        };

        let principal = match verification {
            Ok(Some(principal)) => principal,
            Ok(None) => {
                let message = "The request signature we calculated does not match the signature you provided. The access key id is the name of a token, and the secret is the token itself";
                return Err(AwsError::new(Exception::InvalidSignature, message));
            },
            Err(AuthenticationError::Catalog(cause)) => {
                return Err(AwsError::new(
                    Exception::ServiceUnavailable,
                    cause.to_string(),
                ));
            },
            Err(error) => {
                return Err(AwsError::new(
                    Exception::UnrecognizedClient,
                    error.to_string(),
                ));
            },
        };

        self.check_rate_limit(&principal.name)?;
        Ok(Call {
            services: Arc::clone(&self.services),
            principal,
            region: Arc::from(signature.region),
            is_for_jobs_data: signature.is_for_jobs_data,
        })
    }

    /// Returns the signer, or `None` if the signature does not match.
    fn verify_signature(
        &self,
        signature: &Signature<'_>,
        request: &Parts,
        body: &[u8],
    ) -> Result<Option<Principal>, AuthenticationError> {
        let (principal, secret) = self.gatekeeper.signer(signature.access_key)?;
        if !signature.verify(secret.reveal(), request, body) {
            return Ok(None);
        }
        self.gatekeeper.revalidate(&principal).map(Some)
    }

    fn check_rate_limit(&self, caller: &str) -> Result<(), AwsError> {
        let quota = self.rate_limiter.try_acquire(caller, Instant::now());
        quota
            .map(drop)
            .map_err(|_quota| AwsError::new(Exception::Throttling, "too many requests in a minute"))
    }
}

fn missing_signature() -> AwsError {
    let message = "the control plane requires signed requests: sign them with a token from `umbel token create NAME --aws`";
    AwsError::new(Exception::MissingAuthenticationToken, message)
}

fn invalid_signature(error: SignatureError) -> AwsError {
    AwsError::new(Exception::InvalidSignature, error.0)
}
