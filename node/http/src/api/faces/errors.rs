//! Error formats of face-recognition boxes.

use std::collections::BTreeMap;

use axum::{
    Json,
    response::{IntoResponse, Response},
};
use serde::Serialize;
use serde_json::{Map, Value};
use utoipa::{
    IntoResponses, ToSchema,
    openapi::{self, Content, Ref, RefOr},
};

use crate::{
    api::openapi::problems::ChangeErrors,
    problem::{self, Kind, Problem, ProblemBody},
};

/// Prefix of the detail for a known device without a configuration. The error must not make the box
/// register again.
pub(crate) const NO_CONFIGURATION: &str = "no configuration applies to";

/// The error format of a route, stored in the request's extensions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// Event routes. Only boxes use them, so errors have only the box format.
    Events,
    /// Device routes. Other clients use them too, so errors are problem details with the box fields
    /// added.
    Device,
    /// Enrollment list routes, with the same combined format.
    Enrollment,
    /// Routes of camera dashboards, which also expect `success` and `error`.
    Camera,
}

/// An error response for a face-recognition device.
#[derive(Serialize, ToSchema)]
pub(crate) struct FaceError {
    /// Always `false`.
    success: bool,
    /// A human-readable error message.
    error: String,
    /// Such as `DEVICE_NOT_REGISTERED`, `INVALID_EVENT_FORMAT`, `UPLOAD_TOO_LARGE` or `RATE_LIMITED`.
    code: String,
    /// Always empty.
    #[schema(value_type = Object)]
    details: Map<String, Value>,
}

#[derive(Serialize)]
struct CombinedError {
    #[serde(flatten)]
    problem: ProblemBody,
    #[serde(flatten)]
    error: FaceError,
}

impl Dialect {
    pub(crate) fn render(self, problem: Problem, request_id: &str) -> Response {
        let detail = problem.detail.as_deref().unwrap_or_default();
        let code = match (problem.kind, self) {
            (Kind::NotFound, Self::Device) if detail.starts_with(NO_CONFIGURATION) => {
                "CONFIG_NOT_FOUND"
            },
            (Kind::NotFound, Self::Enrollment) => "ENROLLMENT_NOT_FOUND",
            (Kind::NotFound | Kind::Unauthorized, Self::Events | Self::Device) => {
                "DEVICE_NOT_REGISTERED"
            },
            (Kind::InvalidRequest | Kind::UnsupportedMediaType, Self::Events) => {
                "INVALID_EVENT_FORMAT"
            },
            (Kind::TooLarge, _) => "UPLOAD_TOO_LARGE",
            (Kind::TooManyRequests | Kind::Overloaded, _) => "RATE_LIMITED",
            (other, _) => other.slug(),
        };

        let problem = problem.render(request_id);
        let error = FaceError {
            success: false,
            error: problem
                .detail
                .as_deref()
                .unwrap_or(problem.title)
                .to_owned(),
            code: code.to_ascii_uppercase().replace('-', "_"),
            details: Map::new(),
        };
        if self == Self::Events {
            return Json(error).into_response();
        }
        (
            [problem::CONTENT_TYPE],
            Json(CombinedError { problem, error }),
        )
            .into_response()
    }
}

/// Error responses of the [`Dialect::Events`] routes.
pub(super) struct FaceEventErrors;

impl IntoResponses for FaceEventErrors {
    fn responses() -> BTreeMap<String, RefOr<openapi::Response>> {
        let mut responses = ChangeErrors::responses();
        for response in responses.values_mut() {
            if let RefOr::T(response) = response
                && response.content.pop().is_some()
            {
                let content = Content::new(Some(Ref::from_schema_name("FaceError")));
                response
                    .content
                    .insert("application/json".to_owned(), content.into());
            }
        }
        responses
    }
}
