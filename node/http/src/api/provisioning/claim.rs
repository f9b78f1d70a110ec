//! A device that has its certificate already, and gets the name that goes with it: how AWS's clients enrol.

use std::sync::Arc;

use umbel_core::{ids::DeviceId, provisioning::Said};

use super::{Paper, Proof, Wish, enrol};
use crate::{enrolment::Waiting, port::Backend, problem::Problem};

/// Why a device does not get its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declined {
    /// The status that HTTP has for it.
    pub status: u16,
    /// What is wrong and what to do, for people.
    pub why: String,
}

impl Declined {
    /// What AWS's clients are told as `errorCode`, and what the provisioning log calls it.
    pub const fn code(&self) -> &'static str {
        match self.status {
            401 | 403 => "AccessDenied",
            404 => "ResourceNotFound",
            409 => "ResourceConflict",
            429 => "Throttled",
            500.. => "InternalError",
            _ => "InvalidParameters",
        }
    }
}

/// Makes somebody this device, with the certificate that waits for it. They showed the certificate of the device `renewing`, or
/// else one of a maker.
pub async fn claim(
    backend: &Arc<dyn Backend>,
    renewing: Option<DeviceId>,
    device: DeviceId,
    said: Said,
    waiting: Waiting,
) -> Result<(), Declined> {
    let wish = Wish {
        device,
        paper: Paper::Waiting(Box::new(waiting)),
        said,
        door: "claim",
    };
    let proof = renewing.map_or(Proof::Bootstrap(None), |own| Proof::Own(own, None));
    let enrolled = enrol(backend, &proof, wish).await;
    enrolled.map(drop).map_err(Declined::from)
}

impl From<Problem> for Declined {
    fn from(problem: Problem) -> Self {
        let errors = problem.errors.into_iter().map(|error| error.detail);
        let detail = problem.detail.into_iter().chain(errors).next();
        Self {
            status: problem.kind.status().as_u16(),
            why: detail.unwrap_or_else(|| problem.kind.title().to_owned()),
        }
    }
}
