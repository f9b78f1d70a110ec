//! Detects renewals, and retries after a lost response.

use rustls::pki_types::CertificateDer;
use umbel_actors::DeviceView;
use umbel_core::{device::enrolled_with, ids::DeviceId, policy::NO_PERMISSIONS_POLICY};
use umbel_pki::{SigningRequest, certificate_id};

use super::enrolment::{CertificateSource, EnrolmentCredential};
use crate::{
    Services,
    certificates::{CertificateIssuer, policies::ensure_placeholder},
    error::{Kind, ServiceError},
};

/// The state that a device has before this request.
#[derive(Default)]
pub(super) struct PriorEnrolment {
    /// The certificate to retire after the first use of the new one.
    pub(super) certificate: Option<CertificateDer<'static>>,
    /// Set if the request repeats a completed enrollment.
    pub(super) is_repeat: bool,
}

/// Returns a new device's CSR if its key differs from the bootstrap key, which many devices may
/// share.
fn own_key_csr<'a>(
    proof: &EnrolmentCredential,
    paper: &'a CertificateSource,
) -> Option<&'a SigningRequest> {
    match (proof, paper) {
        (EnrolmentCredential::Bootstrap(Some(shown)), CertificateSource::New { request, .. }) => {
            Some(request).filter(|request| !request.is_for_key_of(shown))
        },
        _ => None,
    }
}

/// Returns the ID of a new device's own key, or an empty string if it has none.
pub(super) fn own_key_id(proof: &EnrolmentCredential, paper: &CertificateSource) -> String {
    own_key_csr(proof, paper).map_or_else(String::new, SigningRequest::key_id)
}

/// Looks up the prior state. A device that enrolled with its own key may retry with it, because the
/// key proves its identity.
pub(super) async fn find_prior_enrolment(
    signers: &CertificateIssuer,
    proof: &EnrolmentCredential,
    (device, current): (&DeviceId, Option<&DeviceView>),
    paper: &CertificateSource,
) -> Result<PriorEnrolment, ServiceError> {
    if let EnrolmentCredential::Renewal(_, shown) = proof {
        return Ok(PriorEnrolment {
            certificate: shown.clone(),
            is_repeat: false,
        });
    }
    if let CertificateSource::Pending(waiting) = paper {
        return Ok(PriorEnrolment {
            certificate: None,
            is_repeat: waiting.is_its_own,
        });
    }
    let Some(request) = own_key_csr(proof, paper) else {
        return Ok(PriorEnrolment::default());
    };
    let key = request.key_id();
    let is_noted = current.is_some_and(|now| enrolled_with(&now.record, &key));
    if !is_noted && !signers.fresh().has_key(device, &key) {
        return Ok(PriorEnrolment::default());
    }
    // This excludes a certificate that has been revoked since.
    let certificate = signers.given(device, request).await?;
    Ok(PriorEnrolment {
        is_repeat: certificate.is_some(),
        certificate,
    })
}

/// A renewed certificate names its device. Nodes read its inherited policies only while the catalog marks one as attached.
pub(super) async fn keep_placeholder_effective(
    services: &Services,
    prior: &PriorEnrolment,
    by: &str,
) -> Result<(), ServiceError> {
    let router = &services.issuer.router;
    let Some(certificate) = prior
        .certificate
        .as_ref()
        .filter(|_| router.has_certificates())
    else {
        return Ok(());
    };
    let record = router.certificate(&certificate_id(certificate)).await?;
    if record.is_some_and(|record| {
        record
            .policies
            .iter()
            .any(|name| name.as_str() == NO_PERMISSIONS_POLICY)
    }) {
        let stored = Box::pin(ensure_placeholder(services, by)).await;
        stored
            .map_err(|error| ServiceError::new(Kind::Overloaded).with_detail(error.to_string()))?;
    }
    Ok(())
}
