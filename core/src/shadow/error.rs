//! Shadow errors with AWS-compatible codes and messages.

use std::fmt;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{json::JsonError, quota::Quota};

/// The error of a rejected shadow request. The shadow is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[error("{code}: {message}")]
pub struct ShadowError {
    /// HTTP status code.
    pub code: u16,
    /// Message sent to the client.
    pub message: String,
}

impl ShadowError {
    fn new(code: u16, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
        }
    }

    /// The payload is not JSON.
    pub fn invalid_json(detail: impl fmt::Display) -> Self {
        Self::new(400, format!("Invalid JSON: {detail}"))
    }

    /// The request has no `state`.
    pub fn missing_state() -> Self {
        Self::new(400, "Missing required node: state")
    }

    /// `state`, `desired` or `reported` is neither an object nor null.
    pub fn not_an_object(node: &str) -> Self {
        Self::new(400, format!("{node} node must be an object"))
    }

    /// `state` has a key other than `desired` and `reported`.
    pub fn invalid_node(key: &str) -> Self {
        Self::new(400, format!("State contains an invalid node: '{key}'"))
    }

    /// `version` is not a non-negative integer.
    pub fn invalid_version() -> Self {
        Self::new(400, "Invalid version")
    }

    /// `clientToken` is not a string, or too long.
    pub fn invalid_token() -> Self {
        Self::new(400, "Invalid clientToken")
    }

    /// A section is nested too deep.
    pub fn too_deep(max: usize) -> Self {
        Self::new(
            400,
            format!("JSON contains too many levels of nesting; maximum is {max}"),
        )
    }

    /// An array contains a null.
    pub fn null_in_array() -> Self {
        Self::new(400, "State contains a null value inside an array")
    }

    /// `pointer` locates the field inside `desired`.
    pub fn violates_schema(pointer: &str, detail: &str) -> Self {
        Self::new(
            400,
            format!("/desired{pointer} violates the schema of the device type: {detail}"),
        )
    }

    pub fn reported_is_reserved() -> Self {
        Self::new(
            403,
            "Only the device may change `reported`, because its type sets `reported_by: device`. Replacing, deleting or importing the shadow also changes `reported`",
        )
    }

    pub fn reported_by_customer() -> Self {
        Self::new(
            403,
            "An end user can change only `desired`. Replacing the shadow also changes `reported`",
        )
    }

    pub fn created_by_customer() -> Self {
        Self::new(
            403,
            "An end user can create only the named shadows that the device's type declares",
        )
    }

    /// The caller is not authenticated.
    pub fn unauthorized() -> Self {
        Self::new(401, "Unauthorized")
    }

    /// The caller lacks permission.
    pub fn forbidden() -> Self {
        Self::new(403, "Forbidden")
    }

    /// The device has `limit` named shadows. The code is not 429, because a retry does not help.
    pub fn too_many_shadows(limit: usize) -> Self {
        Self::new(403, Quota::NamedShadows.message("The device", limit as u64))
    }

    /// The shadow does not exist. `name` is the shadow name, or the thing name for a classic
    /// shadow.
    pub fn not_found(name: &str) -> Self {
        Self::new(404, format!("No shadow exists with name: '{name}'"))
    }

    /// The thing is not in the registry, and the cluster requires registration.
    pub fn thing_not_found() -> Self {
        Self::new(404, "Thing not found")
    }

    /// The shadow's version differs from the one in the request.
    pub fn version_conflict() -> Self {
        Self::new(409, "Version conflict")
    }

    /// The payload or the resulting document is too large.
    pub fn too_large() -> Self {
        Self::new(413, "The payload exceeds the maximum size allowed")
    }

    /// The payload is not UTF-8.
    pub fn unsupported_encoding() -> Self {
        Self::new(
            415,
            "Unsupported document encoding; the supported encoding is UTF-8",
        )
    }

    /// Too many requests for this thing are in flight.
    pub fn too_many_requests() -> Self {
        Self::new(429, "Too many requests")
    }

    pub fn internal() -> Self {
        Self::new(500, "Internal service failure")
    }

    /// No node can currently serve the thing. The request had no effect and can be retried.
    pub fn unavailable() -> Self {
        Self::new(503, "Service unavailable")
    }
}

impl From<JsonError> for ShadowError {
    fn from(error: JsonError) -> Self {
        match error {
            JsonError::Utf8 => Self::unsupported_encoding(),
            JsonError::TooLarge { .. } => Self::too_large(),
            JsonError::TooDeep { .. }
            | JsonError::TooManyNodes { .. }
            | JsonError::KeyTooLong { .. }
            | JsonError::Number(_)
            | JsonError::DuplicateKey(_)
            | JsonError::Syntax(_) => Self::invalid_json(error),
        }
    }
}
