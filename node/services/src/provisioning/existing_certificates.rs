//! Protects the ID of a device that got its certificate without an enrollment. The record of such a
//! device does not show this before its first connect.

use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use umbel_actors::DeviceView;
use umbel_core::{
    certificates::{Certificate, CertificateId, ORIGIN_FIRST_CONNECT, Status},
    device::{ENROLLMENT_ALLOWED, ENROLLMENT_ATTRIBUTE, EnrollmentDeniedError},
    ids::DeviceId,
    provisioning::ProvisioningDeniedError,
};
use umbel_pki::certificate_id;

use super::{
    enrolment::{CertificateSource, EnrolmentCredential},
    renewal::PriorEnrolment,
};
use crate::{
    Services,
    error::{Kind, ServiceError},
};

/// The origins of certificates that an operator creates with the AWS API or `umbel ca`.
const OPERATOR_ORIGINS: [&str; 2] = ["aws", "ca"];
/// Other origins of certificates whose device has had a record, so that its deletion frees the ID.
const TRACKED_ORIGINS: [&str; 4] = ["f2", "device-import", "seen", "site-link"];

/// Rejects a request with a bootstrap certificate if another certificate holds the ID.
pub(super) async fn check_claimable(
    services: &Services,
    credential: &EnrolmentCredential,
    device: &DeviceId,
    current: Option<&DeviceView>,
    source: &CertificateSource,
    prior: &PriorEnrolment,
) -> Result<(), ServiceError> {
    let EnrolmentCredential::Bootstrap(bootstrap) = credential else {
        return Ok(());
    };

    // The client's own certificates may name the device.
    let mut own_certificates: Vec<_> = bootstrap
        .iter()
        .chain(&prior.certificate)
        .map(certificate_id)
        .collect();
    if let CertificateSource::Pending(pending) = source {
        own_certificates.push(pending.certificate.id);
        own_certificates.extend(pending.requester);
    }
    check_unprovisioned(services, device, current, &own_certificates).await?;

    if prior.is_repeat {
        return Ok(());
    }
    check_not_imported(services, device, current).await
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

    let is_full = current.is_some_and(|view| view.record.attributes.check_marker_fits().is_err());
    let mut others = certificates
        .iter()
        .filter(|certificate| !own_certificates.contains(&certificate.id));
    let is_repeat = certificates.iter().any(|certificate| {
        certificate.is_from_enrollment() && own_certificates.contains(&certificate.id)
    });
    let protecting = others.find(|certificate| {
        // Without room for the attribute, only the certificate shows an enrollment.
        let is_unmarked = is_full && !is_repeat && certificate.status == Status::Active;
        is_unmarked || awaits_first_use(services, certificate)
    });
    protecting.map_or(Ok(()), |certificate| {
        let detail = format!(
            "`{device}` already has the certificate {}: revoke it, or create or edit the device with the attribute \
             `{ENROLLMENT_ATTRIBUTE}={ENROLLMENT_ALLOWED}`",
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
    let is_recorded = match certificate.origin.as_str() {
        // Any holder of a manufacturer's certificate can create a pending record.
        ORIGIN_FIRST_CONNECT => certificate.status == Status::Active,
        origin => !certificate.is_from_enrollment() && !TRACKED_ORIGINS.contains(&origin),
    };
    is_recorded
        && certificate.status != Status::Revoked
        && certificate.last_used.is_none()
        && now < certificate.not_after
        && !is_bootstrap()
}

/// Rejects the claim of a device that was provisioned on AWS and has not connected yet.
async fn check_not_imported(
    services: &Services,
    device: &DeviceId,
    current: Option<&DeviceView>,
) -> Result<(), ServiceError> {
    let is_protected = current.is_some_and(|current| {
        let marker = current
            .record
            .attributes
            .free_form
            .get(ENROLLMENT_ATTRIBUTE);
        marker.is_none_or(|marker| marker != ENROLLMENT_ALLOWED)
    });
    if is_protected && services.fleet.has_certificates() {
        let certificates = Box::pin(services.fleet.certificates_of(device)).await?;
        if certificates.iter().any(Certificate::is_trusted_without_ca) {
            return Err(ProvisioningDeniedError::Name(EnrollmentDeniedError::Taken).into());
        }
    }
    Ok(())
}
