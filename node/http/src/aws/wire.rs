//! Reading what clients send, and answering as they expect.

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

/// A body of a known shape; none at all is one without members. Members that nobody knows say nothing, as with AWS.
pub(super) fn shape<T: DeserializeOwned + Default>(body: &Bytes) -> Result<T, AwsError> {
    if body.is_empty() {
        return Ok(T::default());
    }
    let value = json::parse(body, &JsonLimits::default());
    let value = value.map_err(|error| AwsError::invalid(error.to_string()))?;
    serde_json::from_value(value).map_err(|error| AwsError::invalid(error.to_string()))
}

/// A word that has to be one of these, if it is there.
pub(super) fn one_of<'a>(
    member: &str,
    word: Option<&'a str>,
    words: &[&str],
) -> Result<Option<&'a str>, AwsError> {
    if word.is_some_and(|word| !words.contains(&word)) {
        return Err(AwsError::invalid(format!(
            "{member} must be one of {}",
            words.join(", ")
        )));
    }
    Ok(word)
}

/// A time as jobs and commands write it: `2027-01-31T12:00` is in UTC.
pub(super) fn moment(text: &str) -> Result<Timestamp, AwsError> {
    let read = ["", "Z", ":00Z"]
        .iter()
        .find_map(|rest| Timestamp::parse(&format!("{text}{rest}")));
    read.ok_or_else(|| AwsError::invalid(format!("{text} is not a time like 2027-01-31T12:00")))
}

/// An answer; members without a value are left out.
pub(super) fn answer(mut body: Value) -> Response {
    strip(&mut body);
    Json(body).into_response()
}

/// Takes members without a value away.
pub(super) fn strip(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.retain(|_, value| !value.is_null());
            members.values_mut().for_each(strip);
        },
        Value::Array(items) => items.iter_mut().for_each(strip),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {},
    }
}
