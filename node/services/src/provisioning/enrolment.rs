//! The steps that all provisioning methods share: decide, authorize, sign, and write the device.
//!
//! The certificate is signed before the device is written, and is usable only afterwards. A device whose response was lost may retry.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::Either;
use rustls::pki_types::CertificateDer;
use serde_json::json;
use tokio::time::sleep;
use umbel_actors::{DeviceView, EditError, caller};
use umbel_core::{
    access::Permissions,
    certificates::Certificate,
    certificates::Status,
    changes::{Author, AuthorKind},
    device::{
        Attributes, ENROLLMENT_ALLOWED, ENROLLMENT_ATTRIBUTE, EnrollmentDeniedError,
        enrollment_marker,
    },
    ids::{DeviceId, Name},
    provisioning::{self, EnrollmentAttributes, EnrollmentContext, ProvisioningDeniedError},
    time::span_text,
};
use umbel_pki::SigningRequest;

use super::renewal::{find_prior_enrolment, keep_placeholder_effective, own_key_id};
use crate::{
    Services,
    access::Grantor,
    certificates::{PendingCertificate, RecentEnrolments, SignedCertificate, SigningOrder},
    devices,
    error::{Kind, ServiceError},
};

/// Maximum attempts under concurrent modification.
const ATTEMPTS: usize = 3;

/// Attempts to record that a device has enrolled.
const RECORD_ATTEMPTS: u32 = 5;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The origins of certificates that an operator creates with the AWS API or `umbel ca`.
const OPERATOR_ORIGINS: [&str; 2] = ["aws", "ca"];

/// The credential that authorizes a certificate request.
pub enum EnrolmentCredential {
    /// The device's current certificate, for a renewal.
    Renewal(DeviceId, Option<CertificateDer<'static>>),
    /// A bootstrap certificate, included if available.
    Bootstrap(Option<CertificateDer<'static>>),
    /// A user or token with write permission on devices.
    User(Arc<Permissions>),
}

/// A request to provision a device.
pub struct EnrolmentRequest {
    pub device: DeviceId,
    pub paper: CertificateSource,
    /// Attributes from the device or its template.
    pub said: EnrollmentAttributes,
    /// Name of the provisioning method.
    pub door: &'static str,
}

/// The source of an enrolling device's certificate.
pub enum CertificateSource {
    /// A CSR to sign.
    New {
        request: SigningRequest,
        /// The signing CA.
        authority: Option<Name>,
        /// Overrides the configured validity. Only a user can extend it.
        validity: Option<Duration>,
    },
    /// An issued certificate that is pending activation.
    Pending(Box<PendingCertificate>),
}

impl CertificateSource {
    /// The caller checks inline policies by their documents.
    fn catalog_policies(&self) -> Vec<Name> {
        let Self::Pending(waiting) = self else {
            return Vec::new();
        };
        let inline = &waiting.certificate.inline_policies;
        let names = waiting.policies.iter();
        names
            .filter(|name| !inline.contains_key(*name))
            .cloned()
            .collect()
    }
}

/// The result of a successful enrollment.
pub struct Enrolled {
    pub certificate: SignedCertificate,
    pub is_renewal: bool,
}

/// Authorizes the request, writes the device record and returns the certificate.
pub async fn enrol(
    services: &Arc<Services>,
    proof: &EnrolmentCredential,
    wish: EnrolmentRequest,
) -> Result<Enrolled, ServiceError> {
    let EnrolmentRequest {
        device,
        paper,
        said,
        door,
    } = wish;
    let signers = &services.issuer;
    for _ in 0..ATTEMPTS {
        let current = services.devices.get(&device).await?;
        let subject = (&device, current.as_ref());
        let before = find_prior_enrolment(signers, proof, subject, &paper).await?;
        let (patch, next) =
            plan_enrolment(services.as_ref(), proof, subject, &said, before.is_repeat)?;
        if matches!(proof, EnrolmentCredential::Bootstrap(_)) {
            Box::pin(check_unprovisioned(services, subject)).await?;
        }
        let policies = paper.catalog_policies();
        authorize(services.as_ref(), proof, subject, &next, &policies).await?;
        check_not_imported(services, proof, subject, before.is_repeat).await?;
        keep_placeholder_effective(services, &before, door).await?;
        let signed = match &paper {
            CertificateSource::New {
                request,
                authority,
                validity,
            } => {
                let signing = signers.sign(SigningOrder {
                    device: device.clone(),
                    request: request.clone(),
                    site: next.site,
                    authority: authority.clone(),
                    validity: permitted_validity(services, proof, *validity)?,
                    replaces: before.certificate,
                    door,
                });
                Either::Left(signing.await?)
            },
            CertificateSource::Pending(waiting) => Either::Right(waiting),
        };
        match write(services.as_ref(), &device, current.as_ref(), patch).await {
            Ok(_) => {
                let certificate = match signed {
                    Either::Left(signed) => signed,
                    // Activate last. The client already holds the certificate, and must not gain a
                    // device ID that another client won.
                    Either::Right(waiting) => signers.hand_out(&device, waiting).await?,
                };
                let is_renewal = matches!(proof, EnrolmentCredential::Renewal(..));
                if !is_renewal {
                    spawn_record_enrolment(
                        services,
                        signers.fresh(),
                        device,
                        own_key_id(proof, &paper),
                    );
                }
                return Ok(Enrolled {
                    certificate,
                    is_renewal,
                });
            },
            Err(error) if devices::is_race(&error) => {},
            Err(error) => return Err(error.into()),
        }
    }
    Err(devices::contention_problem())
}

/// Keeps the holder of a stolen certificate from renewing it for decades.
fn permitted_validity(
    services: &Services,
    proof: &EnrolmentCredential,
    requested: Option<Duration>,
) -> Result<Option<Duration>, ServiceError> {
    let max = services.issuer.validity.device;
    if requested > Some(max) && !matches!(proof, EnrolmentCredential::User(_)) {
        let detail = format!(
            "a device can request a validity of at most {}: raise `provisioning.certificate_validity`, or use an API token",
            span_text(max)
        );
        return Err(ServiceError::new(Kind::Forbidden).with_detail(detail));
    }
    Ok(requested)
}

/// Rejects the claim of a device that was provisioned on AWS and has not connected yet.
async fn check_not_imported(
    services: &Services,
    proof: &EnrolmentCredential,
    (device, current): (&DeviceId, Option<&DeviceView>),
    is_repeat: bool,
) -> Result<(), ServiceError> {
    let is_protected = current.is_some_and(|current| {
        let marker = current.record.attributes.free.get(ENROLLMENT_ATTRIBUTE);
        marker.is_none_or(|marker| marker != ENROLLMENT_ALLOWED)
    });
    let is_claim = matches!(proof, EnrolmentCredential::Bootstrap(_)) && !is_repeat;
    if is_claim && is_protected && services.fleet.has_certificates() {
        let certificates = Box::pin(services.fleet.certificates_of(device)).await?;
        if certificates.iter().any(Certificate::is_trusted_without_ca) {
            return Err(ProvisioningDeniedError::Name(EnrollmentDeniedError::Taken).into());
        }
    }
    Ok(())
}

/// Validates an enrollment without side effects. Returns the record's patch and the resulting
/// attributes.
pub fn plan_enrolment(
    services: &Services,
    proof: &EnrolmentCredential,
    (device, current): (&DeviceId, Option<&DeviceView>),
    said: &EnrollmentAttributes,
    is_its_own: bool,
) -> Result<(Bytes, Attributes), ServiceError> {
    let signers = &services.issuer;
    let facts = EnrollmentContext {
        record: current.map(|current| current.record.as_ref()),
        admission: signers.admission(),
        is_fresh: signers.fresh().has(device),
        is_its_own,
    };
    let patch = provisioning::authorize_enrollment(proof.to_core(), device, said, facts)?;
    let now = current
        .map(|now| now.record.attributes.clone())
        .unwrap_or_default();
    let next = now
        .patched(&patch)
        .map_err(|why| EditError::Invalid(why.to_string()))?;
    devices::validate_attributes(services, &now, &next)?;
    Ok((patch, next))
}

/// Rejects a claim for a device that got its certificate without an enrollment, such as an imported one. The record of such a
/// device does not show this before its first connect.
pub async fn check_unprovisioned(
    services: &Services,
    (device, current): (&DeviceId, Option<&DeviceView>),
) -> Result<(), ServiceError> {
    // With this attribute, `plan_enrolment` decides alone.
    let is_decided = current.is_none_or(|view| {
        view.record
            .attributes
            .free
            .contains_key(ENROLLMENT_ATTRIBUTE)
    });
    if is_decided {
        return Ok(());
    }

    // The certificate of an interrupted enrollment must not prevent the retry.
    let certificates = services.issuer.router.certificates_of(device).await?;
    let is_provisioned = certificates.iter().any(|one| {
        matches!(one.status, Status::Active | Status::Inactive)
            && (one.is_trusted_without_ca() || OPERATOR_ORIGINS.contains(&one.origin.as_str()))
    });
    if is_provisioned {
        return Err(ProvisioningDeniedError::Name(EnrollmentDeniedError::Taken).into());
    }
    Ok(())
}

/// Checks that the certificate gives the caller no access that the caller lacks.
pub async fn authorize(
    services: &Services,
    proof: &EnrolmentCredential,
    (device, current): (&DeviceId, Option<&DeviceView>),
    next: &Attributes,
    policies: &[Name],
) -> Result<(), ServiceError> {
    match proof {
        EnrolmentCredential::User(rights) => {
            let grantor = Grantor::new(services, rights);
            grantor.check_record(device, current, next).await?;
            Ok(grantor.check_certificate((device, current), next, policies)?)
        },
        // The author of the template has granted its groups and policies.
        EnrolmentCredential::Bootstrap(_) => {
            Ok(Grantor::new(services, &Permissions::none()).check_common_name(device.as_str())?)
        },
        EnrolmentCredential::Renewal(..) => Ok(()),
    }
}

/// Creates or patches the device, unless it has changed since it was read.
async fn write(
    services: &Services,
    device: &DeviceId,
    current: Option<&DeviceView>,
    patch: Bytes,
) -> Result<DeviceView, EditError> {
    // A device that enrolls itself has no principal yet.
    let operator = caller::author().filter(|author| author.kind != AuthorKind::Device);
    let author = operator.unwrap_or_else(|| Author::new(AuthorKind::Device, device.as_str()));
    caller::with_author(author, async {
        let Some(current) = current else {
            return services.devices.create(device, patch).await;
        };
        let revision = Some(current.record.revision);
        let written = services.devices.patch(device, patch, revision).await;
        devices::ensure_listed(services, device, written).await
    })
    .await
}

impl EnrolmentCredential {
    const fn to_core(&self) -> provisioning::EnrollmentCredential<'_> {
        match self {
            Self::Renewal(device, _) => provisioning::EnrollmentCredential::Own(device),
            Self::Bootstrap(_) => provisioning::EnrollmentCredential::Claim,
            Self::User(_) => provisioning::EnrollmentCredential::Operator,
        }
    }
}

impl From<ProvisioningDeniedError> for ServiceError {
    fn from(refusal: ProvisioningDeniedError) -> Self {
        let kind = match refusal {
            ProvisioningDeniedError::Foreign(_)
            | ProvisioningDeniedError::Name(EnrollmentDeniedError::Unlisted) => Kind::Forbidden,
            ProvisioningDeniedError::Name(EnrollmentDeniedError::Taken)
            | ProvisioningDeniedError::Different(_) => Kind::Conflict,
        };
        Self::new(kind).with_detail(refusal.to_string())
    }
}

/// Records the enrollment in the background. If the node fails before it responds, the device has
/// no certificate and must be able to retry.
fn spawn_record_enrolment(
    services: &Arc<Services>,
    fresh: &RecentEnrolments,
    device: DeviceId,
    key: String,
) {
    let note = enrollment_marker(services.clock.wall(), &key);
    fresh.add(device.clone(), key);
    let (fresh, services) = (fresh.clone(), Arc::clone(services));
    // The detached task ends after a bounded number of attempts.
    drop(tokio::spawn(async move {
        for _ in 0..RECORD_ATTEMPTS {
            if try_record_enrolment(services.as_ref(), &device, &note).await {
                break;
            }
            sleep(RETRY_DELAY).await;
        }
        fresh.forget(&device);
    }));
}

async fn try_record_enrolment(services: &Services, device: &DeviceId, note: &str) -> bool {
    let patch = json!({ "attributes": { ENROLLMENT_ATTRIBUTE: note } }).to_string();
    match services.devices.patch(device, patch.into(), None).await {
        Ok(_) | Err(EditError::NotFound) => true,
        Err(error) => {
            tracing::debug!(%device, %error, "cannot record yet that a device was provisioned");
            false
        },
    }
}

/// Provisions the device, attaches the certificate, and returns its PEM.
pub async fn assign(
    services: &Arc<Services>,
    rights: &Arc<Permissions>,
    device: DeviceId,
    said: EnrollmentAttributes,
    waiting: PendingCertificate,
) -> Result<String, ServiceError> {
    let wish = EnrolmentRequest {
        device,
        paper: CertificateSource::Pending(Box::new(waiting)),
        said,
        door: "aws",
    };
    let enrolled = enrol(
        services,
        &EnrolmentCredential::User(Arc::clone(rights)),
        wish,
    )
    .await?;
    Ok(enrolled.certificate.pem)
}

/// Runs the checks of [`assign`] without changing anything.
pub async fn check_assignment(
    services: &Services,
    rights: &Arc<Permissions>,
    device: &DeviceId,
    said: &EnrollmentAttributes,
    policies: &[Name],
) -> Result<(), ServiceError> {
    let (proof, current) = (
        EnrolmentCredential::User(Arc::clone(rights)),
        services.devices.get(device).await?,
    );
    let subject = (device, current.as_ref());
    let (_, next) = plan_enrolment(services, &proof, subject, said, false)?;
    authorize(services, &proof, subject, &next, policies).await
}

/// Provisions `device` with a pending certificate. The client authenticated as the device
/// `renewing`, or else with a manufacturer's certificate.
pub async fn claim(
    services: &Arc<Services>,
    renewing: Option<DeviceId>,
    device: DeviceId,
    said: EnrollmentAttributes,
    waiting: PendingCertificate,
) -> Result<(), EnrolmentError> {
    let wish = EnrolmentRequest {
        device,
        paper: CertificateSource::Pending(Box::new(waiting)),
        said,
        door: "claim",
    };
    let proof = renewing.map_or(EnrolmentCredential::Bootstrap(None), |own| {
        EnrolmentCredential::Renewal(own, None)
    });
    let enrolled = enrol(services, &proof, wish).await;
    enrolled.map(drop).map_err(EnrolmentError::from)
}

/// A rejected provisioning request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnrolmentError {
    /// HTTP status code.
    pub status: u16,
    /// Human-readable cause and remedy.
    pub why: String,
}

impl EnrolmentError {
    /// Returns the `errorCode` for AWS clients and the provisioning log.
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

impl From<ServiceError> for EnrolmentError {
    fn from(error: ServiceError) -> Self {
        Self {
            status: error.kind.status().as_u16(),
            why: error
                .detail
                .unwrap_or_else(|| error.kind.title().to_owned()),
        }
    }
}
