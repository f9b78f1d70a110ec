//! Maps certificate errors to HTTP problems.

use umbel_actors::CertificateError;
use umbel_core::certificates::CertificateConflict;
use umbel_services::certificates::Refused;

use crate::{
    api::catalog::problem,
    problem::{Kind, Problem},
};

impl From<Refused> for Problem {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Certificate(CertificateError::Refused(why)) => why.into(),
            Refused::Certificate(CertificateError::Conflict(why)) => {
                let kind = match why {
                    CertificateConflict::TooLarge(_) => Kind::TooLarge,
                    CertificateConflict::Revision { .. }
                    | CertificateConflict::Status { .. }
                    | CertificateConflict::Active => Kind::Conflict,
                };
                Self::new(kind).with_detail(why.to_string())
            },
            Refused::List(why) => problem(why, &umbel_core::catalog::Conditions::default()),
            Refused::NotFound(why) => Self::new(Kind::NotFound).with_detail(why),
            Refused::Malformed(why) => Self::invalid("#/pem", "malformed", why),
        }
    }
}
