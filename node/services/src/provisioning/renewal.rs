//! A device that asks again: to renew its certificate, or because it never heard the answer.

use rustls::pki_types::CertificateDer;
use umbel_actors::DeviceView;
use umbel_core::{device::enrolled_with, ids::DeviceId};
use umbel_pki::SigningRequest;

use super::enrolment::{Paper, Proof};
use crate::{certificates::CertificateIssuer, error::ServiceError};

/// What a device has already when it asks.
#[derive(Default)]
pub(super) struct Before {
    /// The certificate that will be over once the device comes with the next one.
    pub(super) certificate: Option<CertificateDer<'static>>,
    /// It asks once more for what it got.
    pub(super) is_repeat: bool,
}

/// The request of a new device that has a key of its own. That of a certificate for bootstrap may be in many.
fn own<'a>(proof: &Proof, paper: &'a Paper) -> Option<&'a SigningRequest> {
    match (proof, paper) {
        (Proof::Bootstrap(Some(shown)), Paper::New { request, .. }) => {
            Some(request).filter(|request| !request.is_for_key_of(shown))
        },
        _ => None,
    }
}

/// The name of the key by which a new device is known from now on; nothing if it has none of its own.
pub(super) fn own_key(proof: &Proof, paper: &Paper) -> String {
    own(proof, paper).map_or_else(String::new, SigningRequest::key_id)
}

/// Looks what a device has. One that enrolled with a key of its own may ask with it until it hears the answer: whoever has the
/// key is the device.
pub(super) async fn before(
    signers: &CertificateIssuer,
    proof: &Proof,
    (device, current): (&DeviceId, Option<&DeviceView>),
    paper: &Paper,
) -> Result<Before, ServiceError> {
    if let Proof::Own(_, shown) = proof {
        return Ok(Before {
            certificate: shown.clone(),
            is_repeat: false,
        });
    }
    if let Paper::Waiting(waiting) = paper {
        return Ok(Before {
            certificate: None,
            is_repeat: waiting.is_its_own,
        });
    }
    let Some(request) = own(proof, paper) else {
        return Ok(Before::default());
    };
    let key = request.key_id();
    let is_noted = current.is_some_and(|now| enrolled_with(&now.record, &key));
    if !is_noted && !signers.fresh().has_key(device, &key) {
        return Ok(Before::default());
    }
    // One that was revoked meanwhile is not among them.
    let certificate = signers.given(device, request).await?;
    Ok(Before {
        is_repeat: certificate.is_some(),
        certificate,
    })
}
