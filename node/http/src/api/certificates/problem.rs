//! Maps certificate errors to HTTP problems.

use umbel_actors::CertificateError;
use umbel_core::certificates::CertificateConflict;
use umbel_services::certificates::Refused;

use crate::{
    api::catalog::problem,
    problem::{Kind, Problem},
};

impl From<Refused> for Problem {
    fn from(error: Refused) -> Self {
        match error {
            Refused::Certificate(CertificateError::Refused(cause)) => cause.into(),
            Refused::Certificate(CertificateError::Conflict(cause)) => {
                let kind = match cause {
                    CertificateConflict::TooLarge(_) => Kind::TooLarge,
                    CertificateConflict::Revision { .. }
                    | CertificateConflict::Status { .. }
                    | CertificateConflict::Active => Kind::Conflict,
                };
                Self::new(kind).with_detail(cause.to_string())
            },
            Refused::List(cause) => problem(cause, &umbel_core::catalog::Conditions::default()),
            Refused::NotFound(cause) => Self::new(Kind::NotFound).with_detail(cause),
            Refused::Malformed(cause) => Self::invalid("#/pem", "malformed", cause),
        }
    }
}
