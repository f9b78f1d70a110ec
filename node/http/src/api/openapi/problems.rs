//! The failures that operations declare, and the pages that explain them.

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

/// What any operation may answer.
pub(crate) struct Always;

/// What an operation on one thing may answer besides.
pub(crate) struct OnOne;

/// What a read of one shadow or device may answer besides.
pub(crate) struct OnDevice;

/// What a conditional write may answer besides.
pub(crate) struct OnWrite;

/// What a change of the cluster may answer besides.
pub(crate) struct OnChange;

/// What the way in, and what is somebody's own, may answer besides.
pub(crate) struct OnLogin;

/// What the way in by an identity provider may answer besides.
pub(crate) struct OnProvider;

const ALWAYS: [Kind; 10] = [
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

impl IntoResponses for Always {
    fn responses() -> Responses {
        declare(&ALWAYS)
    }
}

impl IntoResponses for OnOne {
    fn responses() -> Responses {
        let mut responses = declare(&ALWAYS);
        responses.extend(declare(&[Kind::NotFound]));
        responses
    }
}

impl IntoResponses for OnDevice {
    fn responses() -> Responses {
        OnOne::responses()
    }
}

impl IntoResponses for OnWrite {
    fn responses() -> Responses {
        let mut responses = OnDevice::responses();
        responses.extend(declare(&[
            Kind::Conflict,
            Kind::PreconditionFailed,
            Kind::UnsupportedMediaType,
        ]));
        responses
    }
}

impl IntoResponses for OnLogin {
    fn responses() -> Responses {
        let mut responses = OnOne::responses();
        responses.extend(declare(&[Kind::UnsupportedMediaType]));
        responses
    }
}

impl IntoResponses for OnProvider {
    fn responses() -> Responses {
        let mut responses = OnOne::responses();
        responses.extend(declare(&[Kind::Conflict, Kind::IdentityProvider]));
        responses
    }
}

impl IntoResponses for OnChange {
    fn responses() -> Responses {
        let mut responses = OnOne::responses();
        responses.extend(declare(&[Kind::Conflict, Kind::UnsupportedMediaType]));
        responses
    }
}

fn declare(kinds: &[Kind]) -> Responses {
    kinds.iter().map(|kind| declared(*kind)).collect()
}

fn declared(kind: Kind) -> (String, RefOr<utoipa::openapi::Response>) {
    let status = kind.status();
    let content = ContentBuilder::new()
        .schema(Some(Ref::from_schema_name("Problem")))
        .build();
    let mut response = ResponseBuilder::new().description(kind.title());
    // Over HTTP/1.1 the server refuses a head that is too large before there is a request, and without a body.
    if !matches!(kind, Kind::HeadersTooLarge) {
        response = response.content("application/problem+json", content);
    }
    if matches!(status.as_u16(), 429 | 503) {
        let seconds = ObjectBuilder::new()
            .schema_type(Type::Integer)
            .minimum(Some(0))
            .build();
        let header = HeaderBuilder::new()
            .schema(seconds)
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
    let (title, status, advice) = (kind.title(), kind.status(), kind.advice());
    Ok(format!("{title} ({status})\n\n{advice}\n").into_response())
}
