//! Error responses of API operations, and their documentation pages.

use std::collections::BTreeMap;

use axum::{
    extract::Path,
    response::{IntoResponse, Response},
};
use utoipa::{
    IntoResponses,
    openapi::{
        ContentBuilder, HeaderBuilder, ObjectBuilder, Ref, RefOr, ResponseBuilder, schema::Type,
    },
};

use crate::problem::{Kind, Problem};

type Responses = BTreeMap<String, RefOr<utoipa::openapi::Response>>;

/// Error responses of every operation.
pub(crate) struct CommonErrors;

/// Error responses of an operation on one resource.
pub(crate) struct ResourceErrors;

/// Error responses of a read of one shadow or device.
pub(crate) struct DeviceErrors;

/// Error responses of a conditional write.
pub(crate) struct WriteErrors;

/// Error responses of an operation that changes state.
pub(crate) struct ChangeErrors;

/// Error responses of login and of operations on the caller's own account.
pub(crate) struct LoginErrors;

/// Error responses of login through an identity provider.
pub(crate) struct OidcErrors;

/// Error responses of a read of the change log.
pub(crate) struct FeedErrors;

const COMMON_KINDS: [Kind; 10] = [
    Kind::InvalidRequest,
    Kind::Unauthorized,
    Kind::Forbidden,
    Kind::TooManyRequests,
    Kind::RequestTimeout,
    Kind::TooLarge,
    Kind::HeadersTooLarge,
    Kind::Internal,
    Kind::Overloaded,
    Kind::OutcomeUnknown,
];

impl IntoResponses for CommonErrors {
    fn responses() -> Responses {
        problem_responses(&COMMON_KINDS)
    }
}

impl IntoResponses for ResourceErrors {
    fn responses() -> Responses {
        let mut responses = problem_responses(&COMMON_KINDS);
        responses.extend(problem_responses(&[Kind::NotFound]));
        responses
    }
}

impl IntoResponses for DeviceErrors {
    fn responses() -> Responses {
        ResourceErrors::responses()
    }
}

impl IntoResponses for WriteErrors {
    fn responses() -> Responses {
        let mut responses = DeviceErrors::responses();
        responses.extend(problem_responses(&[
            Kind::Conflict,
            Kind::PreconditionFailed,
            Kind::UnsupportedMediaType,
        ]));
        responses
    }
}

impl IntoResponses for LoginErrors {
    fn responses() -> Responses {
        let mut responses = ResourceErrors::responses();
        responses.extend(problem_responses(&[Kind::UnsupportedMediaType]));
        responses
    }
}

impl IntoResponses for OidcErrors {
    fn responses() -> Responses {
        let mut responses = ResourceErrors::responses();
        responses.extend(problem_responses(&[Kind::Conflict, Kind::IdentityProvider]));
        responses
    }
}

impl IntoResponses for ChangeErrors {
    fn responses() -> Responses {
        let mut responses = ResourceErrors::responses();
        responses.extend(problem_responses(&[
            Kind::Conflict,
            Kind::UnsupportedMediaType,
        ]));
        responses
    }
}

impl IntoResponses for FeedErrors {
    fn responses() -> Responses {
        let mut responses = problem_responses(&COMMON_KINDS);
        responses.extend(problem_responses(&[Kind::Conflict, Kind::CursorExpired]));
        responses
    }
}

fn problem_responses(kinds: &[Kind]) -> Responses {
    kinds.iter().map(|kind| problem_response(*kind)).collect()
}

fn problem_response(kind: Kind) -> (String, RefOr<utoipa::openapi::Response>) {
    let status = kind.status();
    let content = ContentBuilder::new()
        .schema(Some(Ref::from_schema_name("Problem")))
        .build();
    let mut response = ResponseBuilder::new().description(kind.title());
    // The HTTP/1.1 server rejects oversized headers before routing, without a body.
    if !matches!(kind, Kind::HeadersTooLarge) {
        response = response.content("application/problem+json", content);
    }

    if matches!(status.as_u16(), 429 | 503) {
        let seconds_schema = ObjectBuilder::new()
            .schema_type(Type::Integer)
            .minimum(Some(0))
            .build();
        let header = HeaderBuilder::new()
            .schema(Some(seconds_schema))
            .description(Some("Seconds to wait before retrying"))
            .build();
        response = response.header("Retry-After", header);
    }

    (status.as_u16().to_string(), response.build().into())
}

/// The page behind a problem's `type`.
pub(crate) async fn explain(Path(slug): Path<String>) -> Result<Response, Problem> {
    let kind = Kind::ALL
        .into_iter()
        .find(|kind| kind.slug() == slug)
        .ok_or_else(|| Problem::not_found("problem", &slug))?;
    let title = kind.title();
    let status = kind.status();
    let hint = kind.recovery_hint();
    Ok(format!("{title} ({status})\n\n{hint}\n").into_response())
}
