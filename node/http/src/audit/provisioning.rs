//! Audit details of provisioning requests, which form the provisioning log.

use axum::response::Response;
use serde_json::json;
use umbel_services::{
    certificates::{EnrolmentMethod, PROVISIONING_REQUESTS},
    provisioning::enrolment::EnrolmentError,
};

use super::Change;
use crate::{json::to_fields, problem::Problem};

/// Adds the provisioning method and any rejection reason to the response's audit data.
pub(super) fn annotate_response(response: &mut Response, method: EnrolmentMethod) {
    let error = response
        .extensions()
        .get::<Problem>()
        .cloned()
        .map(EnrolmentError::from);
    let (outcome, details) = match error {
        Some(error) => (
            error.code(),
            json!({ "door": method.as_str(), "code": error.code(), "why": error.reason }),
        ),
        None if response.status().is_success() => ("accepted", json!({ "door": method.as_str() })),
        None => (
            "InvalidPayload",
            json!({ "door": method.as_str(), "code": "InvalidPayload" }),
        ),
    };

    metrics::counter!(PROVISIONING_REQUESTS, "outcome" => outcome).increment(1);
    response
        .extensions_mut()
        .insert(Change::created(&to_fields(&details)));
}
