//! Protects the ID of a device that got its certificate without an enrollment. The record of such a
//! device does not show this before its first connect.

use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use umbel_actors::DeviceView;
use umbel_core::{
    certificates::{Certificate, CertificateId, Status},
    device::{ENROLLMENT_ALLOWED, ENROLLMENT_ATTRIBUTE, EnrollmentDeniedError},
    ids::DeviceId,
    provisioning::ProvisioningDeniedError,
};
use umbel_pki::certificate_id;

use super::enrolment::{CertificateSource, EnrolmentCredential};
use crate::{
    Services,
    error::{Kind, ServiceError},
};

/// The origins of certificates that an operator creates with the AWS API or `umbel ca`.
const OPERATOR_ORIGINS: [&str; 2] = ["aws", "ca"];
/// The origins of certificates that an operator records with `umbel ctl certificate add` or the HTTP API.
const RECORDED_ORIGINS: [&str; 2] = ["ctl", "api"];

/// Returns the bootstrap certificate and the pending one. Either may name the device.
pub(super) fn certificates_in_request(
    credential: &EnrolmentCredential,
    source: &CertificateSource,
) -> Vec<CertificateId> {
    let mut ids = Vec::new();
    if let EnrolmentCredential::Bootstrap(Some(certificate)) = credential {
        ids.push(certificate_id(certificate));
    }
    if let CertificateSource::Pending(pending) = source {
        ids.push(pending.certificate.id);
        ids.extend(pending.requester);
    }
    ids
}

/// Rejects a claim for a device that has a certificate from an operator or an import.
pub async fn check_unprovisioned(
    services: &Services,
    device: &DeviceId,
    current: Option<&DeviceView>,
    own_certificates: &[CertificateId],
) -> Result<(), ServiceError> {
    // With this attribute, `plan_enrolment` decides alone.
    let is_decided = current.is_some_and(|view| {
        view.record
            .attributes
            .free_form
            .contains_key(ENROLLMENT_ATTRIBUTE)
    });
    if is_decided || current.is_none() && !services.fleet.has_certificates() {
        return Ok(());
    }

    // The certificate of an interrupted enrollment must not prevent the retry.
    let certificates = services.issuer.router.certificates_of(device).await?;
    let is_provisioned = certificates.iter().any(|certificate| {
        matches!(certificate.status, Status::Active | Status::Inactive)
            && (certificate.is_trusted_without_ca()
                || OPERATOR_ORIGINS.contains(&certificate.origin.as_str()))
    });
    if is_provisioned && current.is_some() {
        return Err(ProvisioningDeniedError::Name(EnrollmentDeniedError::Taken).into());
    }

    let recorded = certificates.iter().find(|certificate| {
        !own_certificates.contains(&certificate.id) && awaits_first_use(services, certificate)
    });
    recorded.map_or(Ok(()), |certificate| {
        let detail = format!(
            "the certificate {} is recorded for `{device}` and has not been used yet: revoke it, or set the device's \
             attribute `{ENROLLMENT_ATTRIBUTE}` to `{ENROLLMENT_ALLOWED}`",
            certificate.id
        );
        Err(ServiceError::new(Kind::Conflict).with_detail(detail))
    })
}

/// After the first use, the device's record protects the ID, and a deletion frees it.
fn awaits_first_use(services: &Services, certificate: &Certificate) -> bool {
    let now = services.clock.wall();
    let is_bootstrap = || {
        let der = CertificateDer::from_pem_slice(certificate.pem.as_bytes());
        der.is_ok_and(|der| {
            services
                .identity
                .client_ca_store()
                .validate_bootstrap(&[der], now)
                .is_ok()
        })
    };
    RECORDED_ORIGINS.contains(&certificate.origin.as_str())
        && certificate.status == Status::Active
        && certificate.last_used.is_none()
        && now < certificate.not_after
        && !is_bootstrap()
}

/// Rejects the claim of a device that was provisioned on AWS and has not connected yet.
pub(super) async fn check_not_imported(
    services: &Services,
    credential: &EnrolmentCredential,
    device: &DeviceId,
    current: Option<&DeviceView>,
    is_repeat: bool,
) -> Result<(), ServiceError> {
    let is_protected = current.is_some_and(|current| {
        let marker = current
            .record
            .attributes
            .free_form
            .get(ENROLLMENT_ATTRIBUTE);
        marker.is_none_or(|marker| marker != ENROLLMENT_ALLOWED)
    });
    let is_claim = matches!(credential, EnrolmentCredential::Bootstrap(_)) && !is_repeat;

    if is_claim && is_protected && services.fleet.has_certificates() {
        let certificates = Box::pin(services.fleet.certificates_of(device)).await?;
        if certificates.iter().any(Certificate::is_trusted_without_ca) {
            return Err(ProvisioningDeniedError::Name(EnrollmentDeniedError::Taken).into());
        }
    }
    Ok(())
}
