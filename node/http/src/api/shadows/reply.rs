//! Decodes the replies of the shadow service.

use serde::{Deserialize, de::DeserializeOwned};
use umbel_core::{
    contracts::Violation,
    shadow::{Rejection, Reply},
};

use super::shadow_not_found;
use crate::{
    api::input::ShadowPath,
    problem::{Kind, Problem},
};

#[derive(Deserialize)]
struct SchemaRejection {
    violation: Violation,
}

pub(super) fn decode_reply<T: DeserializeOwned>(
    reply: Reply,
    path: &ShadowPath,
) -> Result<T, Problem> {
    match reply {
        Reply::Accepted(body) => serde_json::from_slice(&body).map_err(|error| {
            tracing::error!(%error, "cannot decode the reply of the shadow service");
            Problem::new(Kind::Internal)
        }),
        Reply::Rejected(rejection) => Err(rejection_problem(rejection, path)),
    }
}

/// Converts a shadow error to problem details.
fn rejection_problem(Rejection { error, body }: Rejection, path: &ShadowPath) -> Problem {
    if let Ok(SchemaRejection { violation }) = serde_json::from_slice(&body) {
        let pointer = format!("#/desired{}", violation.pointer);
        return Problem::invalid(pointer, "schema", violation.detail).with_detail(error.message);
    }

    let kind = match error.code {
        400 => return Problem::invalid("#", "invalid", error.message),
        404 => return shadow_not_found(path),
        401 | 403 => Kind::Forbidden,
        // A version is sent only for conditional requests.
        409 => Kind::PreconditionFailed,
        413 => Kind::TooLarge,
        415 => Kind::UnsupportedMediaType,
        429 => Kind::TooManyRequests,
        503 => Kind::Overloaded,
        _ => Kind::Internal,
    };
    Problem::new(kind).with_detail(error.message)
}
