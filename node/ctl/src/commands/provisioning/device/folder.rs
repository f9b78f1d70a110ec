//! The files of a device, laid out as its programs expect them.
//!
//! The key is there before anybody signs for it, and the certificate last: a folder without a certificate is that of a device
//! that still has to register, whatever else is in it.

use std::{
    collections::BTreeMap,
    fs::{self, File, TryLockError},
    path::{Path, PathBuf},
};

use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use umbel_core::{certificates::KeyKind, ids::DeviceId};
use umbel_pki::{Bearer, DeviceKey, Period, load_certificates};

use super::error::Trouble;
use crate::ownership::{Reader, create_folder, leave_to};

const KEY: &str = "certs/device.key";
const CERTIFICATE: &str = "certs/device.pem";
const AUTHORITIES: &str = "certs/ca_chain.pem";
const CONFIGURATION: &str = "config/device_config.json";
const LOCK: &str = "certs/lock";

/// The folder of one device, in use by this process.
pub(super) struct Folder {
    path: PathBuf,
    /// Holds the lock as long as it is open.
    _lock: File,
}

/// A certificate that is there.
pub(super) struct Held {
    pub(super) device: DeviceId,
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) period: Period,
}

/// What a device is told beside its certificate.
pub(super) struct Told {
    /// What it is to run.
    pub(super) config: BTreeMap<String, Box<RawValue>>,
    /// Where it goes from here.
    pub(super) endpoints: Box<RawValue>,
}

/// What the configuration says that the next renewal needs.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Home {
    /// The server.
    pub(super) broker_url: String,
    /// Who signed its certificate: a file, or `system`.
    pub(super) broker_ca: String,
}

impl Home {
    const OF_SYSTEM: &str = "system";

    /// `is_of_system`: everybody believes the server.
    pub(super) fn new(broker_url: &str, is_of_system: bool) -> Self {
        let ca = if is_of_system {
            Self::OF_SYSTEM
        } else {
            AUTHORITIES
        };
        Self {
            broker_url: broker_url.to_owned(),
            broker_ca: ca.to_owned(),
        }
    }
}

impl Folder {
    /// Takes the folder, which is made for a new device.
    pub(super) fn open(path: PathBuf, is_new: bool) -> Result<Self, Trouble> {
        if !is_new && !path.join(CERTIFICATE).exists() {
            return Err(Trouble::Nobody(path));
        }
        let lock_path = path.join(LOCK);
        let failed = |source| Trouble::System {
            path: lock_path.clone(),
            source,
        };
        create_folder(&path.join("certs")).map_err(failed)?;
        create_folder(&path.join("config")).map_err(failed)?;
        let lock = File::create(&lock_path).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {},
            Err(TryLockError::WouldBlock) => return Err(Trouble::InUse(path)),
            Err(TryLockError::Error(source)) => return Err(failed(source)),
        }
        leave_to(Reader::Owner, &lock_path).map_err(failed)?;
        Ok(Self { path, _lock: lock })
    }

    /// Where it is.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The certificate, if the device has one.
    pub(super) fn certificate(&self) -> Result<Option<Held>, Trouble> {
        let path = self.path.join(CERTIFICATE);
        if !path.exists() {
            return Ok(None);
        }
        let chain = load_certificates(&path)?;
        let odd = || Trouble::Usage(format!("{}: not a device certificate", path.display()));
        let leaf = chain.first().ok_or_else(odd)?;
        let bearer = Bearer::of(leaf).map_err(|_nameless| odd())?;
        Ok(Some(Held {
            device: DeviceId::parse(&bearer.common_name).map_err(|_foreign| odd())?,
            period: Period::of(leaf).map_err(|_damaged| odd())?,
            chain,
        }))
    }

    /// What is missing beside a certificate, or does not belong to it: a folder that was copied by somebody else comes without
    /// what only its owner can read.
    pub(super) fn lacks(&self, held: &Held) -> Option<String> {
        let of = |file: &str, why: &str| Some(format!("{} {why}", self.path.join(file).display()));
        let key = self.path.join(KEY);
        if !key.exists() {
            return of(KEY, "is missing");
        }
        let key = DeviceKey::keep(&key, &held.device, KeyKind::default());
        let leaf = held.chain.first();
        if !key.is_ok_and(|key| leaf.is_some_and(|leaf| key.fits(leaf))) {
            return of(KEY, "is not the key of the certificate");
        }
        let signers = load_certificates(&self.path.join(AUTHORITIES));
        if !signers.is_ok_and(|signers| !signers.is_empty()) {
            return of(AUTHORITIES, "is missing or empty");
        }
        self.home()
            .err()
            .and_then(|_unread| of(CONFIGURATION, "is missing or damaged"))
    }

    /// The key, which is made if there is none.
    pub(super) fn key(&self, device: &DeviceId, kind: KeyKind) -> Result<DeviceKey, Trouble> {
        let key = DeviceKey::keep(&self.path.join(KEY), device, kind)?;
        self.leave(KEY)?;
        Ok(key)
    }

    /// Who signed the server's certificate, unless everybody believes it.
    pub(super) fn authorities(&self, home: &Home) -> Option<PathBuf> {
        let is_file = home.broker_ca != Home::OF_SYSTEM;
        is_file.then(|| self.path.join(AUTHORITIES))
    }

    /// Where the device has registered.
    pub(super) fn home(&self) -> Result<Home, Trouble> {
        let path = self.path.join(CONFIGURATION);
        let text = fs::read(&path).map_err(|source| Trouble::System {
            path: path.clone(),
            source,
        })?;
        serde_json::from_slice(&text)
            .map_err(|error| Trouble::Usage(format!("{}: {error}", path.display())))
    }

    /// Keeps whom the device trusts and what it is to run, and then its certificate.
    pub(super) fn store(
        &self,
        device: &DeviceId,
        (home, told): (&Home, Told),
        authorities: &str,
        certificate: &str,
    ) -> Result<(), Trouble> {
        let mut configuration = told.config;
        for (name, value) in [
            ("device_id", device.as_str()),
            ("broker_url", home.broker_url.as_str()),
            ("broker_ca", home.broker_ca.as_str()),
        ] {
            let value = to_raw_value(value).map_err(|error| odd(&error))?;
            configuration.insert(name.to_owned(), value);
        }
        configuration.insert("broker_endpoints".to_owned(), told.endpoints);
        let configuration =
            serde_json::to_string_pretty(&configuration).map_err(|error| odd(&error))?;
        umbel_pki::write_certificate(&self.path.join(AUTHORITIES), authorities)?;
        self.leave(AUTHORITIES)?;
        // It may hold whatever programs of the device need.
        umbel_pki::write_secret(&self.path.join(CONFIGURATION), &configuration)?;
        self.leave(CONFIGURATION)?;
        umbel_pki::write_certificate(&self.path.join(CERTIFICATE), certificate)?;
        self.leave(CERTIFICATE)
    }

    /// Whatever root makes in somebody's folder is theirs.
    fn leave(&self, file: &str) -> Result<(), Trouble> {
        let path = self.path.join(file);
        leave_to(Reader::Owner, &path).map_err(|source| Trouble::System { path, source })
    }
}

fn odd(error: &serde_json::Error) -> Trouble {
    Trouble::Usage(format!("the configuration cannot be written: {error}"))
}
