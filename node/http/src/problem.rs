//! Errors of our API: RFC 9457 problem details with stable types.
//!
//! A handler returns a [`Problem`]; the edge renders it once the request id is known.

use std::time::Duration;

use axum::{
    http::{HeaderName, HeaderValue, Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde::Serialize;
use umbel_actors::{EditError, Refused};
use utoipa::ToSchema;

/// The kinds of problem there are. The slug is part of the API and never changes its meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    InvalidRequest,
    Unauthorized,
    Forbidden,
    NotFound,
    MethodNotAllowed,
    RequestTimeout,
    Conflict,
    PreconditionFailed,
    TooLarge,
    UnsupportedMediaType,
    TooManyRequests,
    HeadersTooLarge,
    Internal,
    Overloaded,
    NotOwner,
    NoQuorum,
    StorageFull,
    Quarantined,
    Stopping,
    OutcomeUnknown,
    IdentityProvider,
}

impl Kind {
    pub(crate) const ALL: [Self; 21] = [
        Self::InvalidRequest,
        Self::Unauthorized,
        Self::Forbidden,
        Self::NotFound,
        Self::MethodNotAllowed,
        Self::RequestTimeout,
        Self::Conflict,
        Self::PreconditionFailed,
        Self::TooLarge,
        Self::UnsupportedMediaType,
        Self::TooManyRequests,
        Self::HeadersTooLarge,
        Self::Internal,
        Self::Overloaded,
        Self::NotOwner,
        Self::NoQuorum,
        Self::StorageFull,
        Self::Quarantined,
        Self::Stopping,
        Self::OutcomeUnknown,
        Self::IdentityProvider,
    ];

    /// The stable name.
    pub(crate) const fn slug(self) -> &'static str {
        match self {
            Self::InvalidRequest => "invalid-request",
            Self::Unauthorized => "unauthorized",
            Self::Forbidden => "forbidden",
            Self::NotFound => "not-found",
            Self::MethodNotAllowed => "method-not-allowed",
            Self::RequestTimeout => "request-timeout",
            Self::Conflict => "conflict",
            Self::PreconditionFailed => "precondition-failed",
            Self::TooLarge => "too-large",
            Self::UnsupportedMediaType => "unsupported-media-type",
            Self::TooManyRequests => "too-many-requests",
            Self::HeadersTooLarge => "headers-too-large",
            Self::Internal => "internal",
            Self::Overloaded => "overloaded",
            Self::NotOwner => "not-owner",
            Self::NoQuorum => "no-quorum",
            Self::StorageFull => "storage-full",
            Self::Quarantined => "quarantined",
            Self::Stopping => "stopping",
            Self::OutcomeUnknown => "outcome-unknown",
            Self::IdentityProvider => "identity-provider",
        }
    }

    /// The HTTP status.
    pub(crate) const fn status(self) -> StatusCode {
        match self {
            Self::InvalidRequest => StatusCode::BAD_REQUEST,
            Self::Unauthorized => StatusCode::UNAUTHORIZED,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Self::RequestTimeout => StatusCode::REQUEST_TIMEOUT,
            Self::Conflict => StatusCode::CONFLICT,
            Self::PreconditionFailed => StatusCode::PRECONDITION_FAILED,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::UnsupportedMediaType => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Self::TooManyRequests => StatusCode::TOO_MANY_REQUESTS,
            Self::HeadersTooLarge => StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            Self::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            Self::Overloaded
            | Self::NotOwner
            | Self::NoQuorum
            | Self::StorageFull
            | Self::Quarantined
            | Self::Stopping => StatusCode::SERVICE_UNAVAILABLE,
            // 503 promises that nothing was done
            Self::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
            Self::IdentityProvider => StatusCode::BAD_GATEWAY,
        }
    }

    /// The kind in words.
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::InvalidRequest => "Invalid request",
            Self::Unauthorized => "Authentication required",
            Self::Forbidden => "Not allowed",
            Self::NotFound => "Not found",
            Self::MethodNotAllowed => "Method not allowed",
            Self::RequestTimeout => "Request timeout",
            Self::Conflict => "Conflict with the current state",
            Self::PreconditionFailed => "Precondition failed",
            Self::TooLarge => "Too large",
            Self::UnsupportedMediaType => "Unsupported media type",
            Self::TooManyRequests => "Too many requests",
            Self::HeadersTooLarge => "Headers too large",
            Self::Internal => "Internal server error",
            Self::Overloaded => "Overloaded",
            Self::NotOwner => "The shard owner is changing",
            Self::NoQuorum => "No quorum",
            Self::StorageFull => "The disk is full",
            Self::Quarantined => "The device is quarantined",
            Self::Stopping => "The node is stopping",
            Self::OutcomeUnknown => "Outcome unknown",
            Self::IdentityProvider => "Identity provider error",
        }
    }

    /// What the caller can do about it.
    pub(crate) const fn advice(self) -> &'static str {
        match self {
            Self::InvalidRequest => "Correct the fields listed in `errors` and retry.",
            Self::Unauthorized => {
                "Log in, or send a valid token. `detail` says why the credentials were rejected."
            },
            Self::Forbidden => {
                "The caller lacks the permission, or the device is not on the list of admitted devices."
            },
            Self::NotFound => "No resource has this name. Names are case-sensitive.",
            Self::MethodNotAllowed => "Use one of the methods in the `Allow` header.",
            Self::RequestTimeout => "Nothing was changed. Send the body without pauses.",
            Self::Conflict => "Read the resource again, and retry if the change still applies.",
            Self::PreconditionFailed => {
                "Another request changed the resource. Read it again, and retry if the change still applies."
            },
            Self::TooLarge => {
                "The body, or the document it would produce, exceeds its limit. Nothing was changed."
            },
            Self::UnsupportedMediaType => {
                "Send `application/json`, or `application/merge-patch+json` with PATCH, in UTF-8."
            },
            Self::TooManyRequests => "Retry after the delay in `Retry-After`.",
            Self::HeadersTooLarge => "Send fewer or shorter headers.",
            Self::Internal => "Report it with the request id in `instance`.",
            Self::Overloaded | Self::NotOwner => {
                "Retry after the delay in `Retry-After`. Nothing was changed."
            },
            Self::NoQuorum => {
                "Retry after the delay in `Retry-After`. Requests succeed again when a \
                 quorum of nodes is back: see /api/v1/cluster/shards."
            },
            Self::StorageFull => {
                "Reads continue. Writes resume without a restart when space is available."
            },
            Self::Quarantined => "The device's actor failed repeatedly. See /api/v1/quarantine.",
            Self::Stopping => "Use another node, or retry after the delay in `Retry-After`.",
            Self::OutcomeUnknown => {
                "The request was applied once or not at all, for example because a node failed. If the response has `Retry-After`, the \
                 request is idempotent and you can retry it. Otherwise, first check whether it was applied."
            },
            Self::IdentityProvider => {
                "Log in with a password, or try again later; `detail` says what is wrong."
            },
        }
    }

    const fn retry_after_seconds(self) -> Option<u32> {
        match self {
            Self::TooManyRequests | Self::Overloaded | Self::NotOwner | Self::NoQuorum => Some(1),
            Self::Stopping => Some(5),
            Self::StorageFull | Self::Quarantined => Some(30),
            Self::InvalidRequest
            | Self::Unauthorized
            | Self::Forbidden
            | Self::NotFound
            | Self::MethodNotAllowed
            | Self::RequestTimeout
            | Self::Conflict
            | Self::PreconditionFailed
            | Self::TooLarge
            | Self::UnsupportedMediaType
            | Self::HeadersTooLarge
            | Self::Internal
            | Self::IdentityProvider
            // It depends on the method: see `retried`.
            | Self::OutcomeUnknown => None,
        }
    }
}

/// A validation error in a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct FieldError {
    /// The location: a JSON pointer into the body (`#/attributes/type`), or `query:limit`, `path:id`, `header:If-Match`.
    pub(crate) pointer: String,
    /// A machine-readable error code.
    pub(crate) code: String,
    /// A human-readable error message.
    pub(crate) detail: String,
}

/// Something that refers to the resource that a request tried to delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct Dependent {
    /// A resource kind in the singular, `device` or `certificate`.
    pub(crate) kind: &'static str,
    /// The name of the resource, or the ID of the device or certificate.
    pub(crate) name: String,
}

/// An error that the edge will render.
#[derive(Clone, Debug)]
pub(crate) struct Problem {
    pub(crate) kind: Kind,
    pub(crate) detail: Option<String>,
    pub(crate) errors: Vec<FieldError>,
    pub(crate) dependents: Vec<Dependent>,
    pub(crate) current: Option<u64>,
    /// When to try again, if it is known better than by the kind.
    retry_after: Option<Duration>,
}

/// RFC 9457 problem details, `application/problem+json`.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Problem)]
pub(crate) struct ProblemBody {
    /// The stable identifier of the problem type. It is the path of a page that explains the problem.
    #[serde(rename = "type")]
    #[schema(example = "/api/problems/not-found")]
    pub(crate) kind: String,
    /// A short description of the problem type.
    pub(crate) title: &'static str,
    /// HTTP status.
    pub(crate) status: u16,
    /// A description of this occurrence of the problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) detail: Option<String>,
    /// The request ID, as in `X-Request-Id` and the server log.
    pub(crate) instance: String,
    /// The individual validation errors.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub(crate) errors: Vec<FieldError>,
    /// What prevents a deletion: up to 100 dependents that the caller may read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub(crate) dependents: Vec<Dependent>,
}

impl Problem {
    pub(crate) const fn new(kind: Kind) -> Self {
        Self {
            kind,
            detail: None,
            errors: Vec::new(),
            dependents: Vec::new(),
            current: None,
            retry_after: None,
        }
    }

    #[must_use]
    pub(crate) fn with_detail(mut self, detail: impl Into<String>) -> Self {
        self.detail = Some(detail.into());
        self
    }

    /// Not before this time has passed.
    #[must_use]
    pub(crate) fn retry_after(mut self, wait: Duration) -> Self {
        self.retry_after = Some(wait);
        self
    }

    /// A mistake at one place of the request.
    pub(crate) fn invalid(
        pointer: impl Into<String>,
        code: &str,
        detail: impl Into<String>,
    ) -> Self {
        let detail = detail.into();
        let error = FieldError {
            pointer: pointer.into(),
            code: code.to_owned(),
            detail: detail.clone(),
        };
        Self {
            errors: vec![error],
            ..Self::new(Kind::InvalidRequest).with_detail(detail)
        }
    }

    /// A header that cannot be read.
    pub(crate) fn header(name: &str) -> Self {
        Self::invalid(
            format!("header:{name}"),
            "malformed",
            format!("{name} cannot be read"),
        )
    }

    /// A condition of the request that does not hold.
    pub(crate) fn precondition_failed(header: &str, current: Option<u64>) -> Self {
        let detail = match current {
            Some(version) => {
                format!("{header} precondition failed: the current version is {version}")
            },
            None => format!("{header} precondition failed: there is no such resource"),
        };
        Self {
            current,
            ..Self::new(Kind::PreconditionFailed).with_detail(detail)
        }
    }

    /// Nothing of this name.
    pub(crate) fn not_found(what: &str, name: &str) -> Self {
        Self::new(Kind::NotFound).with_detail(format!("there is no {what} `{name}`"))
    }

    /// The body, once the request id is known.
    pub(crate) fn render(self, request_id: &str) -> ProblemBody {
        ProblemBody {
            kind: format!("/api/problems/{}", self.kind.slug()),
            title: self.kind.title(),
            status: self.kind.status().as_u16(),
            detail: self.detail,
            instance: request_id.to_owned(),
            errors: self.errors,
            dependents: self.dependents,
        }
    }
}

impl From<Refused> for Problem {
    fn from(refused: Refused) -> Self {
        let (kind, detail) = match refused {
            Refused::Overloaded => (Kind::Overloaded, "the shard of this device is overloaded"),
            Refused::TooManyInFlight => (
                Kind::TooManyRequests,
                "too many requests in flight for this device",
            ),
            // No request over HTTP names a connection.
            Refused::NotOwner | Refused::Superseded => {
                (Kind::NotOwner, "the shard owner of the device is changing")
            },
            Refused::Unavailable => (
                Kind::NoQuorum,
                "the device's shard has no reachable owner: ownership is moving, or quorum is lost",
            ),
            Refused::StorageFull => (
                Kind::StorageFull,
                "the disk is full on the shard owner or on most replicas; writes \
                 are rejected until space is available",
            ),
            Refused::Quarantined => (Kind::Quarantined, "the device is quarantined"),
            Refused::Stopping => (Kind::Stopping, "the node is stopping"),
            // As usual when an owner goes.
            Refused::Unknown | Refused::Restarting => (
                Kind::OutcomeUnknown,
                "the request may or may not have been applied: a node left, failed or timed out",
            ),
            Refused::NotListed => (
                Kind::Forbidden,
                "the device is not on the list of admitted devices",
            ),
            Refused::TooLarge => (Kind::TooLarge, "the data to store exceeds its size limit"),
            Refused::Unreadable => {
                // The cause is for the log, not for the caller.
                tracing::warn!(%refused, "an HTTP request failed");
                return Self::new(Kind::Internal);
            },
        };
        Self::new(kind).with_detail(detail)
    }
}

impl From<EditError> for Problem {
    fn from(error: EditError) -> Self {
        match error {
            EditError::Refused(refused) => refused.into(),
            EditError::NotFound => {
                Self::new(Kind::NotFound).with_detail("no resource has this name")
            },
            EditError::Exists => {
                Self::new(Kind::Conflict).with_detail("a resource with this name already exists")
            },
            EditError::PreconditionFailed { revision } => {
                Self::precondition_failed("If-Match", Some(revision))
            },
            EditError::Invalid(detail) => Self::invalid("#", "invalid", detail),
        }
    }
}

impl IntoResponse for Problem {
    /// Status and headers; the body follows when the edge meets the [`Problem`] in the extensions.
    fn into_response(self) -> Response {
        let mut response = self.kind.status().into_response();
        // Rounded up: a second too early is a wrong try more.
        let wait = self.retry_after.map(|wait| wait.as_millis().div_ceil(1000));
        let wait = wait.map(|seconds| u32::try_from(seconds).unwrap_or(u32::MAX));
        if let Some(seconds) = wait.or_else(|| self.kind.retry_after_seconds()) {
            response
                .headers_mut()
                .insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        if self.kind == Kind::Unauthorized {
            response
                .headers_mut()
                .insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(version) = self.current {
            response
                .headers_mut()
                .insert(header::ETAG, crate::etag::of(version));
        }
        response.extensions_mut().insert(self);
        response
    }
}

/// Says when to try again after an outcome that is not known, where a second time does no harm. A merge patch (RFC 7396)
/// is the same done twice; what is posted is not.
pub(crate) fn retried(mut response: Response, method: &Method) -> Response {
    let is_unknown = response
        .extensions()
        .get::<Problem>()
        .is_some_and(|problem| problem.kind == Kind::OutcomeUnknown);
    if is_unknown && *method != Method::POST {
        let headers = response.headers_mut();
        headers.insert(header::RETRY_AFTER, HeaderValue::from(1));
    }
    response
}

/// The content type of [`ProblemBody`].
pub(crate) const CONTENT_TYPE: (HeaderName, HeaderValue) = (
    header::CONTENT_TYPE,
    HeaderValue::from_static("application/problem+json"),
);

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_kind_has_a_name_of_its_own() {
        let slugs: BTreeSet<_> = Kind::ALL.iter().map(|kind| kind.slug()).collect();
        assert_eq!(slugs.len(), Kind::ALL.len());
    }

    #[test]
    fn what_may_be_done_twice_is_told_when() {
        let answer = || Problem::new(Kind::OutcomeUnknown).into_response();
        for (method, is_told) in [
            (Method::GET, true),
            (Method::PATCH, true),
            (Method::DELETE, true),
            (Method::POST, false),
        ] {
            let response = retried(answer(), &method);
            assert_eq!(response.status(), StatusCode::GATEWAY_TIMEOUT);
            let told = response.headers().contains_key(header::RETRY_AFTER);
            assert_eq!(told, is_told, "{method}");
        }
    }

    #[test]
    fn whoever_is_told_to_wait_is_told_how_long() {
        for kind in Kind::ALL {
            let waits = matches!(kind.status().as_u16(), 429 | 503);
            assert_eq!(kind.retry_after_seconds().is_some(), waits, "{kind:?}");
        }
    }
}
