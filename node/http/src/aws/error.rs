//! Errors as AWS clients expect them: status, `x-amzn-ErrorType`, and `message` with `traceId` in the body.

use axum::{
    Json,
    http::{HeaderName, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde::Serialize;
use umbel_actors::Refused;
use umbel_core::rollouts::execution::{Code, Rejection};
use umbel_mqtt::broker::{PublishError, RetainedUnavailable};
use umbel_services::error::ServiceError;

use crate::problem::{Kind, Problem};

const ERROR_TYPE: HeaderName = HeaderName::from_static("x-amzn-errortype");

/// Exceptions of the data plane and the control plane. boto3 generates a class for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exception {
    InvalidRequest,
    Unauthorized,
    Forbidden,
    ResourceNotFound,
    MethodNotAllowed,
    Conflict,
    RequestEntityTooLarge,
    UnsupportedDocumentEncoding,
    Throttling,
    InternalFailure,
    ServiceUnavailable,
    /// This and the following variants are specific to the control plane.
    SlowDown,
    ResourceAlreadyExists,
    VersionConflict,
    DeleteConflict,
    ConflictingResourceUpdate,
    VersionsLimitExceeded,
    LimitExceeded,
    ResourceRegistrationFailure,
    CertificateState,
    CertificateValidation,
    InvalidQuery,
    SqlParse,
    MalformedPolicy,
    RegistrationCodeValidation,
    MissingAuthenticationToken,
    UnrecognizedClient,
    InvalidSignature,
    InvalidAggregation,
    UnknownOperation,
    /// This and the following variants are specific to jobs and commands.
    InvalidStateTransition,
    TerminalState,
    Validation,
    ServiceQuotaExceeded,
    InternalServer,
}

impl Exception {
    const fn name_and_status(self) -> (&'static str, StatusCode) {
        match self {
            Self::InvalidRequest => ("InvalidRequestException", StatusCode::BAD_REQUEST),
            Self::Unauthorized => ("UnauthorizedException", StatusCode::UNAUTHORIZED),
            Self::Forbidden => ("ForbiddenException", StatusCode::FORBIDDEN),
            Self::ResourceNotFound => ("ResourceNotFoundException", StatusCode::NOT_FOUND),
            Self::MethodNotAllowed => ("MethodNotAllowedException", StatusCode::METHOD_NOT_ALLOWED),
            Self::Conflict => ("ConflictException", StatusCode::CONFLICT),
            Self::RequestEntityTooLarge => (
                "RequestEntityTooLargeException",
                StatusCode::PAYLOAD_TOO_LARGE,
            ),
            Self::UnsupportedDocumentEncoding => (
                "UnsupportedDocumentEncodingException",
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
            ),
            Self::Throttling => ("ThrottlingException", StatusCode::TOO_MANY_REQUESTS),
            Self::InternalFailure => (
                "InternalFailureException",
                StatusCode::INTERNAL_SERVER_ERROR,
            ),
            Self::ServiceUnavailable => (
                "ServiceUnavailableException",
                StatusCode::SERVICE_UNAVAILABLE,
            ),
            Self::SlowDown => ("ThrottlingException", StatusCode::BAD_REQUEST),
            Self::ResourceAlreadyExists => ("ResourceAlreadyExistsException", StatusCode::CONFLICT),
            Self::VersionConflict => ("VersionConflictException", StatusCode::CONFLICT),
            Self::DeleteConflict => ("DeleteConflictException", StatusCode::CONFLICT),
            Self::ConflictingResourceUpdate => {
                ("ConflictingResourceUpdateException", StatusCode::CONFLICT)
            },
            Self::VersionsLimitExceeded => ("VersionsLimitExceededException", StatusCode::CONFLICT),
            Self::LimitExceeded => ("LimitExceededException", StatusCode::GONE),
            Self::ResourceRegistrationFailure => (
                "ResourceRegistrationFailureException",
                StatusCode::BAD_REQUEST,
            ),
            Self::CertificateState => ("CertificateStateException", StatusCode::NOT_ACCEPTABLE),
            Self::CertificateValidation => {
                ("CertificateValidationException", StatusCode::BAD_REQUEST)
            },
            Self::SqlParse => ("SqlParseException", StatusCode::BAD_REQUEST),
            Self::InvalidQuery => ("InvalidQueryException", StatusCode::BAD_REQUEST),
            Self::MalformedPolicy => ("MalformedPolicyException", StatusCode::BAD_REQUEST),
            Self::RegistrationCodeValidation => (
                "RegistrationCodeValidationException",
                StatusCode::BAD_REQUEST,
            ),
            Self::MissingAuthenticationToken => {
                ("MissingAuthenticationTokenException", StatusCode::FORBIDDEN)
            },
            Self::UnrecognizedClient => ("UnrecognizedClientException", StatusCode::FORBIDDEN),
            Self::InvalidSignature => ("InvalidSignatureException", StatusCode::FORBIDDEN),
            Self::UnknownOperation => ("UnknownOperationException", StatusCode::NOT_FOUND),
            Self::InvalidStateTransition => {
                ("InvalidStateTransitionException", StatusCode::CONFLICT)
            },
            Self::TerminalState => ("TerminalStateException", StatusCode::GONE),
            Self::Validation => ("ValidationException", StatusCode::BAD_REQUEST),
            Self::ServiceQuotaExceeded => (
                "ServiceQuotaExceededException",
                StatusCode::PAYMENT_REQUIRED,
            ),
            Self::InternalServer => ("InternalServerException", StatusCode::INTERNAL_SERVER_ERROR),
            Self::InvalidAggregation => ("InvalidAggregationException", StatusCode::BAD_REQUEST),
        }
    }

    /// Maps to the control plane's exceptions, which are fewer and use other status codes.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "other exceptions map to themselves"
    )]
    const fn for_control_plane(self) -> Self {
        match self {
            Self::Forbidden => Self::Unauthorized,
            Self::Throttling => Self::SlowDown,
            Self::RequestEntityTooLarge | Self::UnsupportedDocumentEncoding => Self::InvalidRequest,
            _ => self,
        }
    }

    /// Maps to the exceptions of the newer commands API.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "other exceptions map to themselves"
    )]
    const fn for_commands(self) -> Self {
        match self {
            Self::InvalidRequest => Self::Validation,
            Self::ResourceAlreadyExists | Self::DeleteConflict | Self::InvalidStateTransition => {
                Self::Conflict
            },
            Self::LimitExceeded => Self::ServiceQuotaExceeded,
            Self::InternalFailure => Self::InternalServer,
            _ => self,
        }
    }

    /// The exception of a shadow error's code.
    const fn from_code(code: u16) -> Self {
        match code {
            400 => Self::InvalidRequest,
            401 => Self::Unauthorized,
            403 => Self::Forbidden,
            404 => Self::ResourceNotFound,
            405 => Self::MethodNotAllowed,
            409 => Self::Conflict,
            413 => Self::RequestEntityTooLarge,
            415 => Self::UnsupportedDocumentEncoding,
            429 => Self::Throttling,
            503 => Self::ServiceUnavailable,
            _ => Self::InternalFailure,
        }
    }
}

/// An AWS error, which the middleware renders.
#[derive(Clone, Debug)]
pub(crate) struct AwsError {
    exception: Exception,
    message: String,
    existing: Option<Box<Existing>>,
}

/// The existing resource that causes a conflict.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Existing {
    resource_id: String,
    resource_arn: String,
}

#[derive(Serialize)]
struct Body<'a> {
    message: &'a str,
    #[serde(rename = "traceId")]
    trace_id: &'a str,
    #[serde(flatten)]
    existing: Option<&'a Existing>,
}

impl AwsError {
    pub(crate) fn new(exception: Exception, message: impl Into<String>) -> Self {
        Self {
            exception,
            message: message.into(),
            existing: None,
        }
    }

    /// Creates a `ResourceAlreadyExistsException`.
    pub(super) fn exists(message: &str, resource_id: String, resource_arn: String) -> Self {
        Self {
            existing: Some(Box::new(Existing {
                resource_id,
                resource_arn,
            })),
            ..Self::new(Exception::ResourceAlreadyExists, message)
        }
    }

    /// Converts the exception for the control plane.
    pub(super) fn for_control_plane(self) -> Self {
        Self {
            exception: self.exception.for_control_plane(),
            ..self
        }
    }

    /// Converts the exception for the commands API.
    pub(super) fn for_commands(self) -> Self {
        Self {
            exception: self.exception.for_commands(),
            ..self
        }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(Exception::InvalidRequest, message)
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(Exception::ResourceNotFound, message)
    }

    pub(crate) fn from_code(code: u16, message: impl Into<String>) -> Self {
        Self::new(Exception::from_code(code), message)
    }

    pub(super) fn is_exception(&self, exception: Exception) -> bool {
        self.exception == exception
    }

    pub(crate) const fn status(&self) -> StatusCode {
        self.exception.name_and_status().1
    }

    /// Renders the body and the error type header.
    pub(crate) fn render(&self, request_id: &str) -> Response {
        let (name, status) = self.exception.name_and_status();
        let body = Json(Body {
            message: &self.message,
            trace_id: request_id,
            existing: self.existing.as_deref(),
        });
        (status, [(ERROR_TYPE, HeaderValue::from_static(name))], body).into_response()
    }
}

impl IntoResponse for AwsError {
    /// Sets the status and headers. The middleware renders the body.
    fn into_response(self) -> Response {
        let mut response = self.status().into_response();
        if matches!(
            self.exception,
            Exception::Throttling | Exception::SlowDown | Exception::ServiceUnavailable
        ) {
            response
                .headers_mut()
                .insert(header::RETRY_AFTER, HeaderValue::from(1));
        }
        response.extensions_mut().insert(self);
        response
    }
}

impl From<Refused> for AwsError {
    fn from(error: Refused) -> Self {
        if error == Refused::Unreadable {
            return Self::new(Exception::InternalFailure, "Internal service failure");
        }
        Problem::from(error).into()
    }
}

impl From<Rejection> for AwsError {
    fn from(rejection: Rejection) -> Self {
        let exception = match rejection.code {
            Code::InvalidTopic | Code::InvalidJson | Code::InvalidRequest => {
                Exception::InvalidRequest
            },
            Code::InvalidStateTransition => Exception::InvalidStateTransition,
            Code::ResourceNotFound => Exception::ResourceNotFound,
            Code::VersionMismatch => Exception::VersionConflict,
            Code::TerminalStateReached => Exception::TerminalState,
            Code::DataConflict => Exception::Conflict,
            Code::RequestThrottled => Exception::Throttling,
            Code::InternalError => Exception::InternalFailure,
        };
        Self::new(exception, rejection.message)
    }
}

impl From<PublishError> for AwsError {
    fn from(error: PublishError) -> Self {
        let exception = match error {
            PublishError::Topic(_) | PublishError::Retain => Exception::InvalidRequest,
            PublishError::QuotaExceeded => Exception::Throttling,
            PublishError::TooLarge => Exception::RequestEntityTooLarge,
            // Some subscribers may have received it, and 503 would promise that nothing was done.
            PublishError::Unavailable => return Refused::Unknown.into(),
        };
        Self::new(exception, error.to_string())
    }
}

impl From<RetainedUnavailable> for AwsError {
    fn from(error: RetainedUnavailable) -> Self {
        Self::new(Exception::ServiceUnavailable, error.to_string())
    }
}

impl From<Problem> for AwsError {
    /// Converts errors of the shared middleware.
    fn from(problem: Problem) -> Self {
        let exception = match problem.kind {
            Kind::InvalidRequest | Kind::RequestTimeout | Kind::HeadersTooLarge => {
                Exception::InvalidRequest
            },
            Kind::Unauthorized | Kind::Forbidden => Exception::Forbidden,
            Kind::NotFound => Exception::ResourceNotFound,
            Kind::MethodNotAllowed => Exception::MethodNotAllowed,
            Kind::Conflict
            | Kind::PreconditionFailed
            | Kind::CursorExpired
            | Kind::CursorInvalid => Exception::Conflict,
            Kind::TooLarge => Exception::RequestEntityTooLarge,
            Kind::UnsupportedMediaType => Exception::UnsupportedDocumentEncoding,
            Kind::TooManyRequests => Exception::Throttling,
            Kind::Internal | Kind::OutcomeUnknown => Exception::InternalFailure,
            Kind::Overloaded
            | Kind::NotOwner
            | Kind::NoQuorum
            | Kind::StorageFull
            | Kind::Quarantined
            | Kind::Stopping
            | Kind::HistoryUnavailable
            | Kind::IdentityProvider => Exception::ServiceUnavailable,
        };

        let title = problem.kind.title();
        Self::new(
            exception,
            problem.detail.unwrap_or_else(|| title.to_owned()),
        )
    }
}

impl From<ServiceError> for AwsError {
    fn from(error: ServiceError) -> Self {
        Problem::from(error).into()
    }
}
