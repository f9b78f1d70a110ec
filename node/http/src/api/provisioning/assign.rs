//! Somebody who may change devices makes one by a template, with a certificate that is there already.

use std::sync::Arc;

use umbel_core::{access::Rights, catalog::Name, ids::DeviceId, provisioning::Said};

use super::{Paper, Proof, Wish, authorize, decide, enrol};
use crate::{enrolment::Waiting, port::Backend, problem::Problem};

/// Makes a device this, and has its certificate speak for it: the PEM of that.
pub(crate) async fn assign(
    backend: &Arc<dyn Backend>,
    rights: &Arc<Rights>,
    device: DeviceId,
    said: Said,
    waiting: Waiting,
) -> Result<String, Problem> {
    let wish = Wish {
        device,
        paper: Paper::Waiting(Box::new(waiting)),
        said,
        door: "aws",
    };
    let enrolled = enrol(backend, &Proof::Person(Arc::clone(rights)), wish).await?;
    Ok(enrolled.certificate.pem)
}

/// Runs the checks of [`assign`] without changing anything.
pub(crate) async fn check_assignment(
    backend: &dyn Backend,
    rights: &Arc<Rights>,
    device: &DeviceId,
    said: &Said,
    policies: &[Name],
) -> Result<(), Problem> {
    let (proof, current) = (
        Proof::Person(Arc::clone(rights)),
        backend.device(device).await?,
    );
    let subject = (device, current.as_ref());
    let (_, next) = decide(backend, &proof, subject, said, false)?;
    authorize(backend, &proof, subject, &next, policies).await
}
