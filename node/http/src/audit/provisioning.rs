//! What entries say of requests at the doors for new devices: the provisioning log is made of them.

use axum::response::Response;
use serde_json::json;
use umbel_services::{
    certificates::{Door, REQUESTS},
    provisioning::enrolment::Declined,
};

use super::Change;
use crate::{json::members, problem::Problem};

/// Says in an answer which door gave it and, if it is a refusal, why.
pub(super) fn tell(answer: &mut Response, door: Door) {
    let declined = answer
        .extensions()
        .get::<Problem>()
        .cloned()
        .map(Declined::from);
    let (outcome, said) = match declined {
        Some(declined) => (
            declined.code(),
            json!({ "door": door.word(), "code": declined.code(), "why": declined.why }),
        ),
        None if answer.status().is_success() => ("accepted", json!({ "door": door.word() })),
        None => (
            "InvalidPayload",
            json!({ "door": door.word(), "code": "InvalidPayload" }),
        ),
    };
    metrics::counter!(REQUESTS, "outcome" => outcome).increment(1);
    answer
        .extensions_mut()
        .insert(Change::created(&members(&said)));
}
