//! Requests, results and errors of certificate issuance.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use thiserror::Error;
use umbel_actors::Refused;
use umbel_core::{
    certificates::{self, Status},
    ids::{DeviceId, Name},
    time::Timestamp,
};
use umbel_pki::SigningRequest;

use crate::error::{Kind, ServiceError};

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
            Self::Claim => certificates::BY_CLAIM,
            Self::FirstConnect => certificates::BY_FIRST_CONNECT,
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

/// Devices that got a certificate a moment ago, and for which key: it is not written down yet.
#[derive(Clone, Debug, Default)]
pub struct Fresh(Arc<Mutex<BTreeMap<DeviceId, String>>>);

impl Fresh {
    pub fn add(&self, device: DeviceId, key: String) {
        self.0.lock().insert(device, key);
    }

    pub fn forget(&self, device: &DeviceId) {
        self.0.lock().remove(device);
    }

    pub fn has(&self, device: &DeviceId) -> bool {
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
    pub certificate: certificates::Certificate,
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
    pub certificate: certificates::Certificate,
    /// Its keys, if they were made here.
    pub keys: Option<Keys>,
}

/// A certificate that asks for identities by one template.
pub struct Claim {
    /// Its id.
    pub id: certificates::CertificateId,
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
pub struct SigningOrder {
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
pub struct SignedCertificate {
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

impl From<Unsigned> for ServiceError {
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
