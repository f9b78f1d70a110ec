//! What doors for new devices ask of those who sign: one narrow trait. And what the door over MQTT asks of us: [`claim`].

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use thiserror::Error;
use umbel_actors::Refused;
use umbel_core::{
    catalog::Name,
    certificate::{self, Status},
    device::Admission,
    ids::DeviceId,
    time::Timestamp,
};
use umbel_pki::{NewKey, SigningRequest};

pub use crate::api::{Declined, claim};
use crate::port::BoxFuture;

/// Requests for an identity, by `outcome`: accepted, waiting, or the code of the refusal.
pub const REQUESTS: &str = "umbel_provisioning_requests_total";

/// How a device asks for its identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Door {
    /// AWS's fleet provisioning, over MQTT.
    Claim,
    /// It just connects, with a certificate of its maker.
    FirstConnect,
    /// EST.
    Est,
    /// `POST /api/v1/devices/register` and `POST /api/v1/devices/{id}/certificates`.
    Register,
    /// The certificate service of F2 controllers.
    F2,
}

impl Door {
    /// What the provisioning log calls it, and certificates their origin.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Claim => certificate::BY_CLAIM,
            Self::FirstConnect => certificate::BY_FIRST_CONNECT,
            Self::Est => "est",
            Self::Register => "register",
            Self::F2 => "f2",
        }
    }

    /// What the audit log says was done there.
    pub const fn verb(self) -> &'static str {
        match self {
            Self::Claim | Self::FirstConnect => "provision",
            Self::Est | Self::Register | Self::F2 => "enrol",
        }
    }
}

/// Signs certificates of devices, and knows what is good for getting one.
pub trait Enrolment: Send + Sync + 'static {
    /// Whether a certificate is there for enrolment and good now. The chain, leaf first, was verified when its TLS session
    /// began.
    fn judge_bootstrap(&self, chain: &[CertificateDer<'static>]) -> Result<(), String>;
    /// Whether a listener or a profile accepts this common name for many devices.
    fn is_shared_name(&self, common_name: &str) -> bool;
    /// A secret that all nodes share, to encrypt pagination cursors; `None` while the cluster cannot create one.
    fn cursor_key(&self) -> BoxFuture<'_, Option<[u8; 32]>>;
    /// Which devices are admitted.
    fn admission(&self) -> Admission;
    /// Whom devices are to trust: who signed the certificates of servers and of devices.
    fn authorities(&self) -> Vec<CertificateDer<'static>>;
    /// Where devices speak MQTT with their certificate.
    fn mqtt_port(&self) -> Option<u16>;
    /// The certificate chain of that listener, leaf first.
    fn server_chain(&self) -> BoxFuture<'_, Result<Vec<CertificateDer<'static>>, Unsigned>>;
    /// The port of the HTTPS API.
    fn api_port(&self) -> Option<u16>;
    /// Generates a key of the type that the site's CA specifies.
    fn new_key(&self, site: Option<&str>) -> BoxFuture<'_, Result<NewKey, Unsigned>>;
    /// Who of an authority's devices is refused, as a revocation list (RFC 5280, DER).
    fn revocation_list<'a>(
        &'a self,
        authority: &'a Name,
    ) -> BoxFuture<'a, Result<Vec<u8>, Unsigned>>;
    /// What whoever brings an authority has it sign, to show that they have its key: the same on all nodes.
    fn registration_code(&self) -> BoxFuture<'_, Result<String, Unsigned>>;
    /// Devices of this node that have just enrolled.
    fn fresh(&self) -> &Fresh;
    /// Signs a certificate.
    fn sign(&self, order: Order) -> BoxFuture<'_, Result<Certificate, Unsigned>>;
    /// The certificate that a device has for the key of this request, if it is good.
    fn given<'a>(
        &'a self,
        device: &'a DeviceId,
        request: &'a SigningRequest,
    ) -> BoxFuture<'a, Result<Option<CertificateDer<'static>>, Unsigned>>;
    /// Makes a certificate that is nobody's yet, for the key of a request or one that is made for it.
    fn make(
        &self,
        request: Option<SigningRequest>,
        status: Status,
        door: &'static str,
    ) -> BoxFuture<'_, Result<Made, Unsigned>>;
    /// By which door a chain that no handshake has verified would lead to a template, or why by none.
    fn try_proof(&self, chain: &[CertificateDer<'_>], template: &Name) -> Result<Door, String>;
    /// Makes a certificate with which somebody may ask for identities by one template for a few minutes. It is on no list.
    fn claim(&self, template: &Name) -> Result<Claim, Unsigned>;
    /// Whether there is somebody of this name who is asked before a device gets its identity.
    fn has_hook(&self, name: &str) -> bool;
    /// Has a certificate that its device has already speak for the device from now on.
    fn hand_out<'a>(
        &'a self,
        device: &'a DeviceId,
        waiting: &'a Waiting,
    ) -> BoxFuture<'a, Result<Certificate, Unsigned>>;
}

/// Devices that got a certificate a moment ago, and for which key: it is not written down yet.
#[derive(Clone, Debug, Default)]
pub struct Fresh(Arc<Mutex<BTreeMap<DeviceId, String>>>);

impl Fresh {
    pub(crate) fn add(&self, device: DeviceId, key: String) {
        self.0.lock().insert(device, key);
    }

    pub(crate) fn forget(&self, device: &DeviceId) {
        self.0.lock().remove(device);
    }

    pub(crate) fn has(&self, device: &DeviceId) -> bool {
        self.0.lock().contains_key(device)
    }

    pub(crate) fn has_key(&self, device: &DeviceId, key: &str) -> bool {
        self.0.lock().get(device).is_some_and(|fresh| fresh == key)
    }
}

/// A certificate that was signed before its device had a name.
#[derive(Clone, Debug)]
pub struct Waiting {
    /// What is known of it.
    pub certificate: certificate::Certificate,
    /// What it is worth from now on.
    pub status: Status,
    /// What is attached to it.
    pub policies: Vec<Name>,
    /// It is this device's already, which asks once more.
    pub is_its_own: bool,
}

/// A certificate that is nobody's yet.
pub struct Made {
    /// What is known of it.
    pub certificate: certificate::Certificate,
    /// Its keys, if they were made here.
    pub keys: Option<Keys>,
}

/// A certificate that asks for identities by one template.
pub struct Claim {
    /// Its id.
    pub id: certificate::CertificateId,
    /// Itself.
    pub pem: String,
    /// Its keys.
    pub keys: Keys,
    /// When it ends.
    pub ends_at: Timestamp,
}

/// A pair of keys in PEM, told once and kept nowhere. There is no `Debug`.
pub struct Keys {
    /// For everybody.
    pub public: String,
    /// For the device alone.
    pub private: String,
}

/// A certificate that is to be signed.
#[derive(Clone, Debug)]
pub struct Order {
    /// Whose it will be.
    pub device: DeviceId,
    /// The key that the device has.
    pub request: SigningRequest,
    /// Where the device is.
    pub site: Option<String>,
    /// Who is to sign; without a name it follows from the site.
    pub authority: Option<Name>,
    /// The certificate that the device has: once it came with the new one, this is over.
    pub replaces: Option<CertificateDer<'static>>,
    /// By which door the device came.
    pub door: &'static str,
}

/// A certificate that was signed.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// For machines.
    pub der: CertificateDer<'static>,
    /// For files.
    pub pem: String,
    /// When it ends.
    pub ends_at: Timestamp,
}

/// Why nothing was signed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Unsigned {
    /// There is no authority that could.
    #[error("{0}")]
    Nobody(String),
    /// There is none of this name.
    #[error("there is no signing CA `{0}`")]
    Unknown(Name),
    /// It could not be written down that it was signed.
    #[error(transparent)]
    Unwritten(#[from] Refused),
    /// A fault of ours, or of what people set up.
    #[error("{0}")]
    Failed(String),
}
