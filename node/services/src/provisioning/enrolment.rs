//! The steps that all provisioning methods share: validate, commit the binding with the device,
//! retire the former holder's certificates, and only then make the new certificate usable.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use rustls::pki_types::CertificateDer;
use umbel_actors::{CertificateError, DeviceView, EditError, caller};
use umbel_core::{
    access::Permissions,
    certificates::{CertificateId, CertificateOrigin},
    changes::{Author, AuthorKind},
    device::{Admission, Attributes, BindRequest, Binding, BindingEvent, EnrollmentDeniedError},
    ids::{DeviceId, Name},
    policy::NO_PERMISSIONS_POLICY,
    provisioning::{EnrollmentAttributes, enrollment_patch},
    time::span_text,
};
use umbel_pki::{SigningRequest, certificate_id};

use super::lock;
use crate::{
    Services,
    access::{Grantor, Principal, Scope},
    certificates::{
        self, BIND_ATTEMPTS, Ownership, PendingCertificate, SignedCertificate, SigningOrder,
        UnregisteredCertificate, key_id, policies::ensure_placeholder, to_der,
    },
    devices,
    error::{Kind, ServiceError},
};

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
    pub source: CertificateSource,
    /// Attributes from the device or its template.
    pub attributes: EnrollmentAttributes,
    /// The provisioning method.
    pub method: CertificateOrigin,
}

/// The source of an enrolling device's certificate.
pub enum CertificateSource {
    /// A CSR to sign.
    New {
        request: SigningRequest,
        /// The signing CA.
        ca: Option<Name>,
        /// Overrides the configured validity. Only a user can extend it.
        validity: Option<Duration>,
    },
    /// An issued certificate that is pending activation.
    Pending(Box<PendingCertificate>),
}

impl CertificateSource {
    /// The caller checks inline policies by their documents.
    fn catalog_policies(&self) -> Vec<Name> {
        let Self::Pending(pending) = self else {
            return Vec::new();
        };
        let inline = &pending.certificate.inline_policies;
        let names = pending.policies.iter();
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

/// A certificate that is not usable yet.
enum Candidate {
    Signed(Box<UnregisteredCertificate>),
    Pending(Box<PendingCertificate>),
}

/// Authorizes the request, commits the binding with the device, and returns the certificate.
pub async fn enrol(
    services: &Arc<Services>,
    credential: &EnrolmentCredential,
    request: EnrolmentRequest,
) -> Result<Enrolled, ServiceError> {
    let router = &services.fleet;
    if router.stores_bindings() || !matches!(credential, EnrolmentCredential::Bootstrap(_)) {
        return Box::pin(try_enrol(services, credential, &request)).await;
    }

    let holder = Box::pin(lock::acquire(router, &request.device)).await?;
    let result = Box::pin(try_enrol(services, credential, &request)).await;
    Box::pin(router.unlock_enrolment(request.device, holder)).await;
    result
}

async fn try_enrol(
    services: &Services,
    credential: &EnrolmentCredential,
    request: &EnrolmentRequest,
) -> Result<Enrolled, ServiceError> {
    let device = &request.device;
    let is_stored = services.fleet.stores_bindings();
    let (binding, candidate) = Box::pin(bind(services, credential, request)).await?;

    let certificates = &services.certificates;
    let retirement = certificates.retire_former_holder(device, binding.clone());
    Box::pin(retirement)
        .await
        .map_err(|error| unavailable(&error))?;

    let certificate = match candidate {
        Candidate::Signed(signed) => {
            keep_placeholder_effective(services, &signed.order).await?;
            Box::pin(services.issuer.register(*signed)).await?
        },
        Candidate::Pending(pending) => {
            if pending.certificate.origin == CertificateOrigin::FirstConnect {
                let exemption =
                    certificates.exempt_from_block(device, pending.certificate.not_before);
                Box::pin(exemption)
                    .await
                    .map_err(|error| unavailable(&error))?;
            }
            Box::pin(services.issuer.assign_pending(device, &pending)).await?
        },
    };

    let id = certificate_id(&certificate.der);
    Box::pin(certificates.await_first_use(device, id, &binding))
        .await
        .map_err(|error| unavailable(&error))?;

    // A later change of holder could not retire a certificate that had no record yet.
    if is_stored && Box::pin(services.fleet.binding(device)).await?.generation != binding.generation
    {
        Box::pin(certificates.deactivate_surplus(id))
            .await
            .map_err(|error| unavailable(&error))?;
        return Err(devices::contention_problem());
    }
    Ok(Enrolled {
        certificate,
        is_renewal: matches!(credential, EnrolmentCredential::Renewal(..)),
    })
}

/// Runs every check, and then commits the binding with the device.
async fn bind(
    services: &Services,
    credential: &EnrolmentCredential,
    request: &EnrolmentRequest,
) -> Result<(Binding, Candidate), ServiceError> {
    let device = &request.device;
    let policies = request.source.catalog_policies();
    // A retry keeps its certificate, by which it recognizes an attempt with an unknown outcome.
    let mut earlier_candidate = None;

    for _ in 0..BIND_ATTEMPTS {
        let mut ownership = Box::pin(services.certificates.ownership(device)).await?;
        if let CertificateSource::Pending(pending) = &request.source {
            ownership.set_claim(pending.claim.clone());
        }
        let current = ownership.view.as_ref();
        let (patch, attributes) =
            plan_record(services, credential, device, current, &request.attributes)?;
        authorize(
            services,
            credential,
            device,
            current,
            &attributes,
            &policies,
        )
        .await?;

        let candidate = match earlier_candidate.take() {
            Some(candidate) => candidate,
            None => prepare(services, credential, request, &ownership, attributes.site)?,
        };
        let event = binding_event(credential, &candidate, &ownership);
        let (change, binding) = ownership.plan(event, Some(patch))?;
        match commit(services, device, change).await {
            Ok(_) => return Ok((binding, candidate)),
            Err(error) if devices::is_race(&error) => earlier_candidate = Some(candidate),
            Err(error) => return Err(error.into()),
        }
    }
    Err(devices::contention_problem())
}

/// Signs the certificate, unless it exists. Stores nothing.
fn prepare(
    services: &Services,
    credential: &EnrolmentCredential,
    request: &EnrolmentRequest,
    ownership: &Ownership,
    site: Option<String>,
) -> Result<Candidate, ServiceError> {
    // The certificates of a device that repeats its request all succeed the first one, and are retired with it.
    let first_with_key = |key: Option<String>| {
        let key = key.filter(|_| matches!(credential, EnrolmentCredential::Bootstrap(_)));
        let key = credential.own_key(key)?;
        let same_key = ownership
            .active_certificates()
            .filter(|(_, other)| *other == Some(&key));
        same_key
            .map(|(record, _)| record)
            .min_by_key(|record| record.made_at)
    };

    match &request.source {
        CertificateSource::New {
            request: csr,
            ca,
            validity,
        } => {
            let predecessor = if let EnrolmentCredential::Renewal(_, presented) = credential {
                presented.clone()
            } else {
                first_with_key(Some(csr.key_id())).and_then(to_der)
            };
            let signed = services.issuer.sign(SigningOrder {
                device: request.device.clone(),
                csr: csr.clone(),
                site,
                ca: ca.clone(),
                validity: permitted_validity(services, credential, *validity)?,
                predecessor,
                method: request.method.clone(),
            })?;
            Ok(Candidate::Signed(Box::new(signed)))
        },
        CertificateSource::Pending(pending) => {
            let mut pending = pending.clone();
            let certificate = &mut pending.certificate;
            let first = first_with_key(to_der(certificate).as_ref().and_then(key_id));
            if let Some(first) = first.filter(|first| first.made_at < certificate.made_at) {
                certificate.replaces = Some(first.id);
            }
            Ok(Candidate::Pending(pending))
        },
    }
}

fn binding_event(
    credential: &EnrolmentCredential,
    candidate: &Candidate,
    ownership: &Ownership,
) -> BindingEvent {
    let (id, key, predecessor, may_take_over) = match candidate {
        Candidate::Signed(certificate) => (
            certificate_id(&certificate.signed.der),
            Some(certificate.order.csr.key_id()),
            certificate.order.predecessor.as_ref().map(certificate_id),
            false,
        ),
        Candidate::Pending(pending) => (
            pending.certificate.id,
            to_der(&pending.certificate).as_ref().and_then(key_id),
            pending.certificate.replaces,
            pending.may_take_over,
        ),
    };

    let applicant = ownership.applicant(id, credential.own_key(key), predecessor);
    match credential {
        EnrolmentCredential::Bootstrap(_) => BindingEvent::Enroll {
            applicant,
            blocked_at: ownership.blocked_at,
            may_take_over,
        },
        EnrolmentCredential::Renewal(..) => BindingEvent::Renew {
            applicant,
            is_superseded: predecessor.is_some_and(|id| ownership.is_superseded(id)),
        },
        EnrolmentCredential::User(_) => BindingEvent::Issue(applicant),
    }
}

/// Returns the patch that a device with a new key would get from a template, or its refusal.
pub async fn preview(
    services: &Services,
    device: &DeviceId,
    attributes: &EnrollmentAttributes,
    may_take_over: bool,
) -> Result<Bytes, ServiceError> {
    let ownership = Box::pin(services.certificates.ownership(device)).await?;
    let credential = EnrolmentCredential::Bootstrap(None);
    let (patch, _) = plan_record(
        services,
        &credential,
        device,
        ownership.view.as_ref(),
        attributes,
    )?;

    let event = BindingEvent::Enroll {
        applicant: ownership.applicant(CertificateId::new([0; 32]), None, None),
        blocked_at: ownership.blocked_at,
        may_take_over,
    };
    ownership.plan(event, None)?;
    Ok(patch)
}

/// A renewed certificate names its device. Nodes read its inherited policies only while the catalog marks one as attached.
async fn keep_placeholder_effective(
    services: &Services,
    order: &SigningOrder,
) -> Result<(), ServiceError> {
    let Some(predecessor) = order.predecessor.as_ref().map(certificate_id) else {
        return Ok(());
    };
    let record = services.fleet.certificate(&predecessor).await?;
    let policies = record.map_or_default(|record| record.policies);
    if policies
        .iter()
        .any(|name| name.as_str() == NO_PERMISSIONS_POLICY)
    {
        let result = Box::pin(ensure_placeholder(services, order.method.as_str())).await;
        result
            .map_err(|error| ServiceError::new(Kind::Overloaded).with_detail(error.to_string()))?;
    }
    Ok(())
}

/// Maps a failed step after the commit of a binding. The holder can repeat its request.
pub(crate) fn unavailable(error: &certificates::Refused) -> ServiceError {
    if let certificates::Refused::Certificate(CertificateError::Refused(cause)) = error {
        return (*cause).into();
    }
    ServiceError::new(Kind::Overloaded).with_detail(error.to_string())
}

/// Keeps the holder of a stolen certificate from renewing it for decades.
fn permitted_validity(
    services: &Services,
    credential: &EnrolmentCredential,
    requested: Option<Duration>,
) -> Result<Option<Duration>, ServiceError> {
    let validity_max = services.issuer.validity.device;
    if requested > Some(validity_max) && !matches!(credential, EnrolmentCredential::User(_)) {
        let detail = format!(
            "a device can request a validity of at most {}: raise `provisioning.certificate_validity`, or use an API token",
            span_text(validity_max)
        );
        return Err(ServiceError::new(Kind::Forbidden).with_detail(detail));
    }
    Ok(requested)
}

/// Validates the changes to the record. Returns its patch and the resulting attributes.
fn plan_record(
    services: &Services,
    credential: &EnrolmentCredential,
    device: &DeviceId,
    current: Option<&DeviceView>,
    attributes: &EnrollmentAttributes,
) -> Result<(Bytes, Attributes), ServiceError> {
    let record = current.map(|current| current.record.as_ref());
    let is_admitted = services.issuer.admission() == Admission::Open
        || record.is_some_and(|record| record.listed);
    match credential {
        EnrolmentCredential::Renewal(owner, _) if owner != device => {
            let detail = format!(
                "the client certificate belongs to {owner}, and cannot provision another device"
            );
            return Err(ServiceError::new(Kind::Forbidden).with_detail(detail));
        },
        EnrolmentCredential::Bootstrap(_) if !is_admitted => {
            return Err(EnrollmentDeniedError::Unlisted.into());
        },
        EnrolmentCredential::Renewal(..)
        | EnrolmentCredential::Bootstrap(_)
        | EnrolmentCredential::User(_) => {},
    }

    let patch = enrollment_patch(record, attributes)
        .map_err(|error| ServiceError::new(Kind::Conflict).with_detail(error.to_string()))?;
    let existing = current.map_or_default(|existing| existing.record.attributes.clone());
    let new_attributes = existing
        .patched(&patch)
        .map_err(|error| EditError::Invalid(error.to_string()))?;
    devices::validate_attributes(services, &existing, &new_attributes)?;
    Ok((patch, new_attributes))
}

/// Checks that the certificate gives the caller no access that the caller lacks.
async fn authorize(
    services: &Services,
    credential: &EnrolmentCredential,
    device: &DeviceId,
    current: Option<&DeviceView>,
    new_attributes: &Attributes,
    policies: &[Name],
) -> Result<(), ServiceError> {
    match credential {
        EnrolmentCredential::User(permissions) => {
            let grantor = Grantor::new(services, permissions);
            grantor
                .check_record(device, current, new_attributes)
                .await?;
            grantor
                .check_certificate(device, current, new_attributes, policies)
                .await
        },
        // The author of the template has granted its groups and policies.
        EnrolmentCredential::Bootstrap(_) => {
            Ok(Grantor::new(services, &Permissions::none()).check_common_name(device.as_str())?)
        },
        EnrolmentCredential::Renewal(..) => Ok(()),
    }
}

async fn commit(
    services: &Services,
    device: &DeviceId,
    request: BindRequest,
) -> Result<DeviceView, EditError> {
    // A device that enrolls itself has no principal yet.
    let operator = caller::author().filter(|author| author.kind != AuthorKind::Device);
    let author = operator.unwrap_or_else(|| Author::new(AuthorKind::Device, device.as_str()));
    caller::with_author(author, async {
        let result = services.devices.enrol(device, request).await;
        devices::ensure_listed(services, device, result).await
    })
    .await
}

impl EnrolmentCredential {
    /// Returns `None` if the request may write no device. [`enrol`] checks the requested device.
    pub fn for_user(principal: &Principal, scope: &Scope) -> Option<Self> {
        (!scope.is_empty()).then(|| Self::User(Arc::clone(&principal.permissions)))
    }

    /// Drops the key of a bootstrap certificate. A batch can share it, so it identifies no holder.
    fn own_key(&self, key: Option<String>) -> Option<String> {
        let Self::Bootstrap(Some(bootstrap)) = self else {
            return key;
        };
        key.filter(|key| key_id(bootstrap).as_ref() != Some(key))
    }
}

impl From<EnrollmentDeniedError> for ServiceError {
    fn from(error: EnrollmentDeniedError) -> Self {
        let kind = if error == EnrollmentDeniedError::Unlisted {
            Kind::Forbidden
        } else {
            Kind::Conflict
        };
        Self::new(kind).with_detail(error.to_string())
    }
}

/// Provisions the device, attaches the certificate, and returns its PEM.
pub(super) async fn assign(
    services: &Arc<Services>,
    permissions: &Arc<Permissions>,
    device: DeviceId,
    attributes: EnrollmentAttributes,
    pending: PendingCertificate,
) -> Result<String, ServiceError> {
    let request = EnrolmentRequest {
        device,
        source: CertificateSource::Pending(Box::new(pending)),
        attributes,
        method: CertificateOrigin::Aws,
    };
    let enrolled = enrol(
        services,
        &EnrolmentCredential::User(Arc::clone(permissions)),
        request,
    )
    .await?;
    Ok(enrolled.certificate.pem)
}

/// Runs the checks of [`assign`] without changing anything.
pub(super) async fn check_assignment(
    services: &Services,
    permissions: &Arc<Permissions>,
    device: &DeviceId,
    attributes: &EnrollmentAttributes,
    policies: &[Name],
) -> Result<(), ServiceError> {
    let credential = EnrolmentCredential::User(Arc::clone(permissions));
    let current = services.devices.get(device).await?;
    let current = current.as_ref();
    let (_, new_attributes) = plan_record(services, &credential, device, current, attributes)?;
    authorize(
        services,
        &credential,
        device,
        current,
        &new_attributes,
        policies,
    )
    .await
}

/// A rejected provisioning request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnrolmentError {
    /// HTTP status code.
    pub status: u16,
    /// Human-readable cause and remedy.
    pub reason: String,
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
            reason: error
                .detail
                .unwrap_or_else(|| error.kind.title().to_owned()),
        }
    }
}
