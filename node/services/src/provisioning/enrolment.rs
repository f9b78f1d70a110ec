//! The steps that all provisioning methods share: decide, authorize, sign, and write the device.
//!
//! The certificate is signed before the device is written, and is usable only afterwards. A device whose response was lost may retry.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::Either;
use rustls::pki_types::CertificateDer;
use serde_json::json;
use tokio::time::sleep;
use umbel_actors::{DeviceView, EditError};
use umbel_core::{
    access::Rights,
    device::{Attributes, ENROLMENT, NotEnrolled, enrolment_note},
    ids::{DeviceId, Name},
    provisioning::{self, Facts, Refusal, Said},
};
use umbel_pki::SigningRequest;

use super::renewal::{before, own_key};
use crate::{
    Services,
    access::Grantor,
    certificates::{Fresh, SignedCertificate, SigningOrder, Waiting},
    devices,
    error::{Kind, ServiceError},
};

/// How often a write begins anew after somebody else was faster.
const ATTEMPTS: usize = 3;

/// How often it is tried to write down that a device has enrolled, and the wait between.
const NOTES: u32 = 5;

const PAUSE: Duration = Duration::from_secs(1);

/// What lets somebody have a certificate for a device.
pub enum Proof {
    /// The device's own certificate: it is renewed.
    Own(DeviceId, Option<CertificateDer<'static>>),
    /// One that opens nothing but this, where it is at hand.
    Bootstrap(Option<CertificateDer<'static>>),
    /// A user or token with write permission on devices.
    Person(Arc<Rights>),
}

/// A device that wants a certificate.
pub struct Wish {
    pub device: DeviceId,
    /// Its certificate.
    pub paper: Paper,
    /// What it says of itself, or its template says of it.
    pub said: Said,
    /// By which door it comes.
    pub door: &'static str,
}

/// The certificate of a device that enrols.
pub enum Paper {
    /// It is to be signed.
    New {
        /// The key that the device has.
        request: SigningRequest,
        /// Who is to sign.
        authority: Option<Name>,
    },
    /// The device has it, and it is worth nothing yet.
    Waiting(Box<Waiting>),
}

/// A device with a certificate.
pub struct Enrolled {
    pub certificate: SignedCertificate,
    /// It had one before.
    pub is_renewal: bool,
}

/// Gives a device its certificate.
pub async fn enrol(
    services: &Arc<Services>,
    proof: &Proof,
    wish: Wish,
) -> Result<Enrolled, ServiceError> {
    let Wish {
        device,
        paper,
        said,
        door,
    } = wish;
    let signers = &services.issuer;
    for _ in 0..ATTEMPTS {
        let current = services.devices.get(&device).await?;
        let before = before(signers, proof, (&device, current.as_ref()), &paper).await?;
        let (patch, next) = decide(
            services.as_ref(),
            proof,
            (&device, current.as_ref()),
            &said,
            before.is_repeat,
        )?;
        let policies = match &paper {
            Paper::New { .. } => &[],
            Paper::Waiting(waiting) => waiting.policies.as_slice(),
        };
        let subject = (&device, current.as_ref());
        authorize(services.as_ref(), proof, subject, &next, policies).await?;
        let signed = match &paper {
            Paper::New { request, authority } => {
                let site = current.as_ref().map(|now| &now.record.attributes);
                let site = site
                    .and_then(|now| now.site.clone())
                    .or_else(|| said.site.clone());
                let signing = signers.sign(SigningOrder {
                    device: device.clone(),
                    request: request.clone(),
                    site,
                    authority: authority.clone(),
                    replaces: before.certificate,
                    door,
                });
                Either::Left(signing.await?)
            },
            Paper::Waiting(waiting) => Either::Right(waiting),
        };
        match write(services.as_ref(), &device, current.as_ref(), patch).await {
            Ok(_) => {
                let certificate = match signed {
                    Either::Left(signed) => signed,
                    // Last: whoever holds it already must not be a device whose name another one got.
                    Either::Right(waiting) => signers.hand_out(&device, waiting).await?,
                };
                let is_renewal = matches!(proof, Proof::Own(..));
                if !is_renewal {
                    note(services, signers.fresh(), device, own_key(proof, &paper));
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
    Err(devices::outrun())
}

/// Whether a device gets a certificate; the patch of its record, and its attributes afterwards. Nothing is changed.
pub fn decide(
    services: &Services,
    proof: &Proof,
    (device, current): (&DeviceId, Option<&DeviceView>),
    said: &Said,
    is_its_own: bool,
) -> Result<(Bytes, Attributes), ServiceError> {
    let signers = &services.issuer;
    let facts = Facts {
        record: current.map(|current| current.record.as_ref()),
        admission: signers.admission(),
        is_fresh: signers.fresh().has(device),
        is_its_own,
    };
    let patch = provisioning::enrol(proof.of_core(), device, said, facts)?;
    let now = current
        .map(|now| now.record.attributes.clone())
        .unwrap_or_default();
    let next = now
        .patched(&patch)
        .map_err(|why| EditError::Invalid(why.to_string()))?;
    devices::admitted(services, &now, &next)?;
    Ok((patch, next))
}

/// Checks that the certificate gives the caller no access that the caller lacks.
pub async fn authorize(
    services: &Services,
    proof: &Proof,
    (device, current): (&DeviceId, Option<&DeviceView>),
    next: &Attributes,
    policies: &[Name],
) -> Result<(), ServiceError> {
    match proof {
        Proof::Person(rights) => {
            let grantor = Grantor::new(services, rights);
            grantor.record(device, current, next).await?;
            Ok(grantor.certificate((device, current), next, policies)?)
        },
        // The author of the template has granted its groups and policies.
        Proof::Bootstrap(_) => {
            Ok(Grantor::new(services, &Rights::none()).common_name(device.as_str())?)
        },
        Proof::Own(..) => Ok(()),
    }
}

/// Says this of a device, unless it has changed since it was looked at.
async fn write(
    services: &Services,
    device: &DeviceId,
    current: Option<&DeviceView>,
    patch: Bytes,
) -> Result<DeviceView, EditError> {
    let Some(current) = current else {
        return services.devices.create(device, patch).await;
    };
    let revision = Some(current.record.revision);
    let written = services.devices.patch(device, patch, revision).await;
    devices::listed(services, device, written).await
}

impl Proof {
    const fn of_core(&self) -> provisioning::Proof<'_> {
        match self {
            Self::Own(device, _) => provisioning::Proof::Own(device),
            Self::Bootstrap(_) => provisioning::Proof::Claim,
            Self::Person(_) => provisioning::Proof::Operator,
        }
    }
}

impl From<Refusal> for ServiceError {
    fn from(refusal: Refusal) -> Self {
        let kind = match refusal {
            Refusal::Foreign(_) | Refusal::Name(NotEnrolled::Unlisted) => Kind::Forbidden,
            Refusal::Name(NotEnrolled::Taken) | Refusal::Different(_) => Kind::Conflict,
        };
        Self::new(kind).with_detail(refusal.to_string())
    }
}

/// Writes down that a device has enrolled, once it is answered: until then its node may die, and the device has nothing and
/// comes again.
fn note(services: &Arc<Services>, fresh: &Fresh, device: DeviceId, key: String) {
    let note = enrolment_note(services.clock.wall(), &key);
    fresh.add(device.clone(), key);
    let (fresh, services) = (fresh.clone(), Arc::clone(services));
    // Detached: it ends by itself.
    drop(tokio::spawn(async move {
        for _ in 0..NOTES {
            if noted(services.as_ref(), &device, &note).await {
                break;
            }
            sleep(PAUSE).await;
        }
        fresh.forget(&device);
    }));
}

async fn noted(services: &Services, device: &DeviceId, note: &str) -> bool {
    let patch = json!({ "attributes": { ENROLMENT: note } }).to_string();
    match services.devices.patch(device, patch.into(), None).await {
        Ok(_) | Err(EditError::NotFound) => true,
        Err(error) => {
            tracing::debug!(%device, %error, "cannot record yet that a device was provisioned");
            false
        },
    }
}

/// Makes a device this, and has its certificate speak for it: the PEM of that.
pub async fn assign(
    services: &Arc<Services>,
    rights: &Arc<Rights>,
    device: DeviceId,
    said: Said,
    waiting: Waiting,
) -> Result<String, ServiceError> {
    let wish = Wish {
        device,
        paper: Paper::Waiting(Box::new(waiting)),
        said,
        door: "aws",
    };
    let enrolled = enrol(services, &Proof::Person(Arc::clone(rights)), wish).await?;
    Ok(enrolled.certificate.pem)
}

/// Runs the checks of [`assign`] without changing anything.
pub async fn check_assignment(
    services: &Services,
    rights: &Arc<Rights>,
    device: &DeviceId,
    said: &Said,
    policies: &[Name],
) -> Result<(), ServiceError> {
    let (proof, current) = (
        Proof::Person(Arc::clone(rights)),
        services.devices.get(device).await?,
    );
    let subject = (device, current.as_ref());
    let (_, next) = decide(services, &proof, subject, said, false)?;
    authorize(services, &proof, subject, &next, policies).await
}

/// Makes somebody this device, with the certificate that waits for it. They showed the certificate of the device `renewing`, or
/// else one of a maker.
pub async fn claim(
    services: &Arc<Services>,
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
    let enrolled = enrol(services, &proof, wish).await;
    enrolled.map(drop).map_err(Declined::from)
}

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

impl From<ServiceError> for Declined {
    fn from(error: ServiceError) -> Self {
        Self {
            status: error.kind.status().as_u16(),
            why: error
                .detail
                .unwrap_or_else(|| error.kind.title().to_owned()),
        }
    }
}
