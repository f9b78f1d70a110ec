//! Provisioning and certificate renewal over HTTP: `POST /api/v1/devices/register` ([`register`]) and EST ([`est`]).

pub(super) mod attempt;
pub(super) mod csv_preview;
pub(super) mod dry_run;
pub(super) mod est;
pub(super) mod issue;
pub(super) mod log;
mod model;
pub(super) mod register;

use umbel_pki::{RequestError, SigningRequest};
use umbel_services::provisioning::enrolment::Proof;

use super::routes::{Route, routes};
use crate::problem::Problem;

pub(super) fn routes() -> Vec<Route> {
    routes![
        register::register,
        issue::issue,
        csv_preview::preview,
        log::list,
        dry_run::attempt
    ]
}
/// The key that a device proved to have in its handshake, for one that sends no request.
fn key_of(proof: &Proof) -> Result<SigningRequest, Problem> {
    if let Proof::Own(_, Some(leaf)) | Proof::Bootstrap(Some(leaf)) = proof {
        return SigningRequest::of_certificate(leaf).map_err(|error| wrong_request(&error));
    }
    let detail = "is required: a certificate signing request (PKCS #10, PEM)";
    Err(Problem::invalid("#/csr", "required", detail))
}

fn wrong_request(error: &RequestError) -> Problem {
    Problem::invalid("#/csr", "invalid", error.to_string())
}
