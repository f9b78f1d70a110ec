//! A device's files, in the layout that its software expects.
//!
//! The key is written before the CSR is sent, and the certificate is written last. A directory
//! without a certificate therefore belongs to an unregistered device, whatever else it contains.

use std::{
    collections::BTreeMap,
    fs::{self, File, TryLockError},
    path::{Path, PathBuf},
};

use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use umbel_core::{certificates::KeyKind, ids::DeviceId};
use umbel_pki::{CertificateIdentity, DeviceKey, ValidityPeriod, load_certificates};

use super::error::DeviceCommandError;
use crate::ownership::{Reader, create_folder, grant_read};

const KEY: &str = "certs/device.key";
const CERTIFICATE: &str = "certs/device.pem";
const CA_CHAIN: &str = "certs/ca_chain.pem";
const CONFIGURATION: &str = "config/device_config.json";
const LOCK: &str = "certs/lock";

/// A device directory, locked by this process.
pub(super) struct DeviceDir {
    path: PathBuf,
    /// Holds the lock as long as it is open.
    _lock: File,
}

pub(super) struct StoredCertificate {
    pub(super) device: DeviceId,
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) period: ValidityPeriod,
}

/// Configuration and broker endpoints that arrive with the certificate.
pub(super) struct DeviceSettings {
    pub(super) config: BTreeMap<String, Box<RawValue>>,
    pub(super) endpoints: Box<RawValue>,
}

/// The fields of the stored configuration that renewal needs.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ServerSettings {
    pub(super) broker_url: String,
    /// CA of the server certificate: a file path, or `system`.
    pub(super) broker_ca: String,
}

impl ServerSettings {
    const SYSTEM_ROOTS: &str = "system";

    /// `uses_system_roots` means that the system roots verify the server.
    pub(super) fn new(broker_url: &str, uses_system_roots: bool) -> Self {
        let ca = if uses_system_roots {
            Self::SYSTEM_ROOTS
        } else {
            CA_CHAIN
        };
        Self {
            broker_url: broker_url.to_owned(),
            broker_ca: ca.to_owned(),
        }
    }
}

impl DeviceDir {
    /// Locks the directory. Creates it for a new device.
    pub(super) fn open(path: PathBuf, is_registering: bool) -> Result<Self, DeviceCommandError> {
        if !is_registering && !path.join(CERTIFICATE).exists() {
            return Err(DeviceCommandError::NotRegistered(path));
        }

        let lock_path = path.join(LOCK);
        let io_error = |source| DeviceCommandError::Io {
            path: lock_path.clone(),
            source,
        };
        create_folder(&path.join("certs")).map_err(io_error)?;
        create_folder(&path.join("config")).map_err(io_error)?;

        let lock = File::create(&lock_path).map_err(io_error)?;
        match lock.try_lock() {
            Ok(()) => {},
            Err(TryLockError::WouldBlock) => return Err(DeviceCommandError::InUse(path)),
            Err(TryLockError::Error(source)) => return Err(io_error(source)),
        }
        grant_read(Reader::Owner, &lock_path).map_err(io_error)?;
        Ok(Self { path, _lock: lock })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The certificate, if the device has one.
    pub(super) fn certificate(&self) -> Result<Option<StoredCertificate>, DeviceCommandError> {
        let path = self.path.join(CERTIFICATE);
        if !path.exists() {
            return Ok(None);
        }

        let chain = load_certificates(&path)?;
        let invalid =
            || DeviceCommandError::Usage(format!("{}: not a device certificate", path.display()));
        let device_certificate = chain.first().ok_or_else(invalid)?;
        let identity = CertificateIdentity::from_certificate(device_certificate)
            .map_err(|_error| invalid())?;
        Ok(Some(StoredCertificate {
            device: DeviceId::parse(&identity.common_name).map_err(|_parse_error| invalid())?,
            period: ValidityPeriod::from_certificate(device_certificate)
                .map_err(|_period_error| invalid())?,
            chain,
        }))
    }

    /// Describes a file that is missing or does not match the certificate. A copy made by another
    /// user lacks the files that only the owner can read.
    pub(super) fn find_defect(&self, stored: &StoredCertificate) -> Option<String> {
        let defect =
            |file: &str, reason: &str| Some(format!("{} {reason}", self.path.join(file).display()));

        let key = self.path.join(KEY);
        if !key.exists() {
            return defect(KEY, "is missing");
        }
        let key = DeviceKey::load_or_create(&key, &stored.device, KeyKind::default());
        let device_certificate = stored.chain.first();
        if !key.is_ok_and(|key| {
            device_certificate.is_some_and(|device_certificate| key.matches(device_certificate))
        }) {
            return defect(KEY, "is not the key of the certificate");
        }

        let ca_certificates = load_certificates(&self.path.join(CA_CHAIN));
        if !ca_certificates.is_ok_and(|ca_certificates| !ca_certificates.is_empty()) {
            return defect(CA_CHAIN, "is missing or empty");
        }
        self.server_settings()
            .err()
            .and_then(|_error| defect(CONFIGURATION, "is missing or damaged"))
    }

    /// Loads the key, or generates one.
    pub(super) fn key(
        &self,
        device: &DeviceId,
        kind: KeyKind,
    ) -> Result<DeviceKey, DeviceCommandError> {
        let key = DeviceKey::load_or_create(&self.path.join(KEY), device, kind)?;
        self.chown_to_owner(KEY)?;
        Ok(key)
    }

    /// Returns the CA file that verifies the server, or `None` for the system roots.
    pub(super) fn ca_file(&self, settings: &ServerSettings) -> Option<PathBuf> {
        let is_file = settings.broker_ca != ServerSettings::SYSTEM_ROOTS;
        is_file.then(|| self.path.join(CA_CHAIN))
    }

    /// Reads the server settings saved at registration.
    pub(super) fn server_settings(&self) -> Result<ServerSettings, DeviceCommandError> {
        let path = self.path.join(CONFIGURATION);
        let text = fs::read(&path).map_err(|source| DeviceCommandError::Io {
            path: path.clone(),
            source,
        })?;
        serde_json::from_slice(&text)
            .map_err(|error| DeviceCommandError::Usage(format!("{}: {error}", path.display())))
    }

    /// Writes the CA chain and the configuration, and then the certificate.
    pub(super) fn store(
        &self,
        device: &DeviceId,
        server_settings: &ServerSettings,
        device_settings: DeviceSettings,
        ca_chain: &str,
        certificate: &str,
    ) -> Result<(), DeviceCommandError> {
        let mut configuration = device_settings.config;
        for (name, value) in [
            ("device_id", device.as_str()),
            ("broker_url", server_settings.broker_url.as_str()),
            ("broker_ca", server_settings.broker_ca.as_str()),
        ] {
            let value = to_raw_value(value).map_err(|error| serialize_error(&error))?;
            configuration.insert(name.to_owned(), value);
        }
        configuration.insert("broker_endpoints".to_owned(), device_settings.endpoints);
        let configuration = serde_json::to_string_pretty(&configuration)
            .map_err(|error| serialize_error(&error))?;

        umbel_pki::write_certificate(&self.path.join(CA_CHAIN), ca_chain)?;
        self.chown_to_owner(CA_CHAIN)?;
        // The configuration may contain secrets of the device's software.
        umbel_pki::write_secret(&self.path.join(CONFIGURATION), &configuration)?;
        self.chown_to_owner(CONFIGURATION)?;
        umbel_pki::write_certificate(&self.path.join(CERTIFICATE), certificate)?;
        self.chown_to_owner(CERTIFICATE)
    }

    /// When running as root, gives the file to the owner of its directory.
    fn chown_to_owner(&self, file: &str) -> Result<(), DeviceCommandError> {
        let path = self.path.join(file);
        grant_read(Reader::Owner, &path).map_err(|source| DeviceCommandError::Io { path, source })
    }
}

fn serialize_error(error: &serde_json::Error) -> DeviceCommandError {
    DeviceCommandError::Usage(format!("the configuration cannot be written: {error}"))
}
