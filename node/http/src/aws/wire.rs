//! Helpers for parsing AWS requests and building responses.

use axum::{
    Json,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::Value;
use umbel_core::{
    json::{self, JsonLimits},
    time::Timestamp,
};

use super::error::AwsError;

/// Deserializes a JSON body. An empty body yields the default. Unknown fields are ignored, as on
/// AWS.
pub(super) fn parse_body<T: DeserializeOwned + Default>(body: &Bytes) -> Result<T, AwsError> {
    if body.is_empty() {
        return Ok(T::default());
    }
    let value = json::parse(body, &JsonLimits::default());
    let value = value.map_err(|error| AwsError::invalid(error.to_string()))?;
    serde_json::from_value(value).map_err(|error| AwsError::invalid(error.to_string()))
}

/// Checks that an optional field has one of the allowed values.
pub(super) fn one_of<'a>(
    field: &str,
    value: Option<&'a str>,
    allowed: &[&str],
) -> Result<Option<&'a str>, AwsError> {
    if value.is_some_and(|value| !allowed.contains(&value)) {
        return Err(AwsError::invalid(format!(
            "{field} must be one of {}",
            allowed.join(", ")
        )));
    }
    Ok(value)
}

/// Parses a time of the jobs and commands APIs. `2027-01-31T12:00` is in UTC.
pub(super) fn parse_time(text: &str) -> Result<Timestamp, AwsError> {
    let parsed = ["", "Z", ":00Z"]
        .iter()
        .find_map(|suffix| Timestamp::parse(&format!("{text}{suffix}")));
    parsed.ok_or_else(|| AwsError::invalid(format!("{text} is not a time like 2027-01-31T12:00")))
}

/// Builds a JSON response without null fields.
pub(super) fn json_response(mut body: Value) -> Response {
    strip_nulls(&mut body);
    Json(body).into_response()
}

/// Removes null fields recursively.
pub(super) fn strip_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            fields.values_mut().for_each(strip_nulls);
        },
        Value::Array(items) => items.iter_mut().for_each(strip_nulls),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {},
    }
}
