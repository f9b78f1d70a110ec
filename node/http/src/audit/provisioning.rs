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
pub(super) fn annotate_response(answer: &mut Response, door: EnrolmentMethod) {
    let declined = answer
        .extensions()
        .get::<Problem>()
        .cloned()
        .map(EnrolmentError::from);
    let (outcome, said) = match declined {
        Some(declined) => (
            declined.code(),
            json!({ "door": door.as_str(), "code": declined.code(), "why": declined.why }),
        ),
        None if answer.status().is_success() => ("accepted", json!({ "door": door.as_str() })),
        None => (
            "InvalidPayload",
            json!({ "door": door.as_str(), "code": "InvalidPayload" }),
        ),
    };
    metrics::counter!(PROVISIONING_REQUESTS, "outcome" => outcome).increment(1);
    answer
        .extensions_mut()
        .insert(Change::created(&to_fields(&said)));
}
