//! Provisioning and certificate renewal over HTTP: `POST /api/v1/devices/register` ([`register`]) and EST ([`est`]).

pub(super) mod attempt;
pub(super) mod csv_preview;
pub(super) mod dry_run;
pub(super) mod est;
pub(super) mod issue;
pub(super) mod log;
mod model;
pub(super) mod register;

use std::time::Duration;

use umbel_core::certificates::parse_validity;
use umbel_pki::{CsrError, SigningRequest};
use umbel_services::provisioning::enrolment::EnrolmentCredential;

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
/// Uses the public key from the TLS handshake for a device that sends no CSR.
fn csr_from_handshake(credential: &EnrolmentCredential) -> Result<SigningRequest, Problem> {
    if let EnrolmentCredential::Renewal(_, Some(client_certificate))
    | EnrolmentCredential::Bootstrap(Some(client_certificate)) = credential
    {
        return SigningRequest::from_certificate(client_certificate)
            .map_err(|error| invalid_csr(&error));
    }
    let detail = "is required: a certificate signing request (PKCS #10, PEM)";
    Err(Problem::invalid("#/csr", "required", detail))
}

fn invalid_csr(error: &CsrError) -> Problem {
    Problem::invalid("#/csr", "invalid", error.to_string())
}

/// Parses the option `valid_for`.
pub(super) fn validity(pointer: &str, text: Option<&str>) -> Result<Option<Duration>, Problem> {
    let parsed = text.map(parse_validity).transpose();
    parsed.map_err(|detail| Problem::invalid(pointer, "invalid", detail))
}
