//! JSON parsing and conversion for all adapters and the audit log.

use bytes::Bytes;
use serde::Serialize;
use umbel_core::json::{self, Json, JsonError, JsonLimits, JsonObject};

use crate::problem::{Kind, Problem};

/// Parses JSON within the limits.
pub(crate) fn read(body: &[u8]) -> Result<Json, Problem> {
    // The middleware has already limited the size.
    let limits = JsonLimits {
        bytes: usize::MAX,
        wide_numbers: true,
        ..JsonLimits::default()
    };

    json::read(body, &limits).map_err(|error| {
        let code = match &error {
            JsonError::Utf8 => {
                return Problem::new(Kind::UnsupportedMediaType).with_detail(error.to_string());
            },
            JsonError::TooLarge { .. } => {
                return Problem::new(Kind::TooLarge).with_detail(error.to_string());
            },
            JsonError::TooDeep { .. } => "too-deep",
            JsonError::TooManyNodes { .. } => "too-many-values",
            JsonError::KeyTooLong { .. } => "key-too-long",
            JsonError::Number(_) => "number",
            JsonError::DuplicateKey(_) => "duplicate-key",
            JsonError::Syntax(_) => "syntax",
        };
        Problem::invalid("#", code, error.to_string())
    })
}

/// Serializes a value to JSON.
pub(crate) fn bytes(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value)
        .expect("API types serialize to JSON")
        .into()
}

/// Serializes a value and returns the fields of the resulting object.
pub(crate) fn to_fields(value: &impl Serialize) -> JsonObject {
    match read(&bytes(value)) {
        Ok(Json::Object(fields)) => fields,
        Ok(_) | Err(_) => JsonObject::default(),
    }
}
