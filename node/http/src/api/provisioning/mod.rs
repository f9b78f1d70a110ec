//! Doors for new devices, and for those whose certificate is to be renewed: `POST /api/v1/devices/register` ([`register`]),
//! EST ([`est`]), and what AWS's clients ask over MQTT ([`claim`]). All do the same in the same order: a certificate is signed
//! before anything is written and worth something after, and a device whose answer was lost with its node may ask again.

pub(super) mod assign;
pub(super) mod attempt;
pub(super) mod claim;
pub(super) mod csv_preview;
pub(super) mod dry_run;
pub(super) mod est;
pub(super) mod issue;
pub(super) mod log;
mod model;
pub(super) mod register;
mod renewal;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::Either;
use rustls::pki_types::CertificateDer;
use serde_json::json;
use tokio::time::sleep;
use umbel_actors::{DeviceView, EditError};
use umbel_core::{
    access::Rights,
    catalog::Name,
    device::{Attributes, ENROLMENT, NotEnrolled, enrolment_note},
    ids::DeviceId,
    provisioning::{self, Facts, Refusal, Said},
};
use umbel_pki::{RequestError, SigningRequest};

use self::renewal::{before, own_key};
use super::devices;
use crate::{
    enrolment::{Certificate, Enrolment, Fresh, Order, Unsigned, Waiting},
    grants::Grantor,
    port::Backend,
    problem::{Kind, Problem},
};

/// How often a write begins anew after somebody else was faster.
const ATTEMPTS: usize = 3;
/// How often it is tried to write down that a device has enrolled, and the wait between.
const NOTES: u32 = 5;
const PAUSE: Duration = Duration::from_secs(1);

/// What lets somebody have a certificate for a device.
enum Proof {
    /// The device's own certificate: it is renewed.
    Own(DeviceId, Option<CertificateDer<'static>>),
    /// One that opens nothing but this, where it is at hand.
    Bootstrap(Option<CertificateDer<'static>>),
    /// A user or token with write permission on devices.
    Person(Arc<Rights>),
}

/// A device that wants a certificate.
struct Wish {
    device: DeviceId,
    /// Its certificate.
    paper: Paper,
    /// What it says of itself, or its template says of it.
    said: Said,
    /// By which door it comes.
    door: &'static str,
}

/// The certificate of a device that enrols.
enum Paper {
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
struct Enrolled {
    certificate: Certificate,
    /// It had one before.
    is_renewal: bool,
}

pub(super) fn signers(backend: &dyn Backend) -> Result<&dyn Enrolment, Problem> {
    let signers = backend.enrolment();
    signers.ok_or_else(|| {
        Problem::new(Kind::NotFound).with_detail("this node does not sign certificates")
    })
}

/// The key that a device proved to have in its handshake, for one that sends no request.
fn key_of(proof: &Proof) -> Result<SigningRequest, Problem> {
    if let Proof::Own(_, Some(leaf)) | Proof::Bootstrap(Some(leaf)) = proof {
        return SigningRequest::of_certificate(leaf).map_err(|error| wrong_request(&error));
    }
    let detail = "is required: a certificate signing request (PKCS #10, PEM)";
    Err(Problem::invalid("#/csr", "required", detail))
}

fn wrong_request(error: &RequestError) -> Problem {
    Problem::invalid("#/csr", "invalid", error.to_string())
}

/// Gives a device its certificate.
async fn enrol(backend: &Arc<dyn Backend>, proof: &Proof, wish: Wish) -> Result<Enrolled, Problem> {
    let Wish {
        device,
        paper,
        said,
        door,
    } = wish;
    let signers = signers(backend.as_ref())?;
    for _ in 0..ATTEMPTS {
        let current = backend.device(&device).await?;
        let before = before(signers, proof, (&device, current.as_ref()), &paper).await?;
        let (patch, next) = decide(
            backend.as_ref(),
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
        authorize(backend.as_ref(), proof, subject, &next, policies).await?;
        let signed = match &paper {
            Paper::New { request, authority } => {
                let site = current.as_ref().map(|now| &now.record.attributes);
                let site = site
                    .and_then(|now| now.site.clone())
                    .or_else(|| said.site.clone());
                let signing = signers.sign(Order {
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
        match write(backend.as_ref(), &device, current.as_ref(), patch).await {
            Ok(_) => {
                let certificate = match signed {
                    Either::Left(signed) => signed,
                    // Last: whoever holds it already must not be a device whose name another one got.
                    Either::Right(waiting) => signers.hand_out(&device, waiting).await?,
                };
                let is_renewal = matches!(proof, Proof::Own(..));
                if !is_renewal {
                    note(backend, signers.fresh(), device, own_key(proof, &paper));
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
fn decide(
    backend: &dyn Backend,
    proof: &Proof,
    (device, current): (&DeviceId, Option<&DeviceView>),
    said: &Said,
    is_its_own: bool,
) -> Result<(Bytes, Attributes), Problem> {
    let signers = signers(backend)?;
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
    devices::admitted(backend, &now, &next)?;
    Ok((patch, next))
}

/// Checks that the certificate gives the caller no access that the caller lacks.
async fn authorize(
    backend: &dyn Backend,
    proof: &Proof,
    (device, current): (&DeviceId, Option<&DeviceView>),
    next: &Attributes,
    policies: &[Name],
) -> Result<(), Problem> {
    match proof {
        Proof::Person(rights) => {
            let grantor = Grantor::new(backend, rights);
            grantor.record(device, current, next).await?;
            Ok(grantor.certificate((device, current), next, policies)?)
        },
        // The author of the template has granted its groups and policies.
        Proof::Bootstrap(_) => {
            Ok(Grantor::new(backend, &Rights::none()).common_name(device.as_str())?)
        },
        Proof::Own(..) => Ok(()),
    }
}

/// Says this of a device, unless it has changed since it was looked at.
async fn write(
    backend: &dyn Backend,
    device: &DeviceId,
    current: Option<&DeviceView>,
    patch: Bytes,
) -> Result<DeviceView, EditError> {
    let Some(current) = current else {
        return backend.create_device(device, patch).await;
    };
    let revision = Some(current.record.revision);
    let written = backend.patch_device(device, patch, revision).await;
    devices::listed(backend, device, written).await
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

impl From<Refusal> for Problem {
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
fn note(backend: &Arc<dyn Backend>, fresh: &Fresh, device: DeviceId, key: String) {
    let note = enrolment_note(backend.now(), &key);
    fresh.add(device.clone(), key);
    let (fresh, backend) = (fresh.clone(), Arc::clone(backend));
    // Detached: it ends by itself.
    drop(tokio::spawn(async move {
        for _ in 0..NOTES {
            if noted(backend.as_ref(), &device, &note).await {
                break;
            }
            sleep(PAUSE).await;
        }
        fresh.forget(&device);
    }));
}

async fn noted(backend: &dyn Backend, device: &DeviceId, note: &str) -> bool {
    let patch = json!({ "attributes": { ENROLMENT: note } }).to_string();
    match backend.patch_device(device, patch.into(), None).await {
        Ok(_) | Err(EditError::NotFound) => true,
        Err(error) => {
            tracing::debug!(%device, %error, "cannot record yet that a device was provisioned");
            false
        },
    }
}

impl From<Unsigned> for Problem {
    fn from(unsigned: Unsigned) -> Self {
        let kind = match unsigned {
            Unsigned::Unwritten(refused) => return refused.into(),
            Unsigned::Nobody(_) => Kind::Conflict,
            Unsigned::Unknown(_) => Kind::NotFound,
            Unsigned::Failed(_) => Kind::Internal,
        };
        Self::new(kind).with_detail(unsigned.to_string())
    }
}
