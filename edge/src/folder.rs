//! The device directory, with the same layout as `umbel device` uses.
//!
//! The key is written first and the certificate last. A directory without a certificate is not provisioned, regardless of its
//! other files.

use std::{
    collections::BTreeMap,
    fs::File,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{
    Error, Result,
    address::{Broker, Server},
    files::{self, DiskReserve},
    status::LiveStatus,
};

pub(crate) const KEY: &str = "certs/device.key";
pub(crate) const CERTIFICATE: &str = "certs/device.pem";
/// A renewed certificate that has not been used successfully yet.
pub(crate) const NEXT_CERTIFICATE: &str = "certs/device.next.pem";
pub(crate) const CA_CHAIN: &str = "certs/ca_chain.pem";
/// Certificates from fleet provisioning that are not registered to a device yet.
pub(crate) const CLAIMS: &str = "certs/claims.json";
/// Locked during provisioning, also by `umbel device`.
pub(crate) const PROVISIONING_LOCK: &str = "certs/lock";
pub(crate) const CONFIGURATION: &str = "config/device_config.json";
/// The rollback file, kept while a new configuration is tested.
pub(crate) const LAST_GOOD: &str = "config/last_good.json";
pub(crate) const QUEUE: &str = "data/pending_events.db";
/// Locked by the running client, which writes its status into it.
pub(crate) const CLIENT: &str = "data/client.lock";
pub(crate) const TRIALS: &str = "data/configuration.json";
pub(crate) const COMMAND: &str = "data/command.json";
pub(crate) const JOB: &str = "data/job.json";
/// The last recorded server time.
pub(crate) const CLOCK: &str = "data/clock.json";
/// A copy of [`ConnectionSettings`], so that the device can still connect if its configuration file is damaged.
const SETTINGS_BACKUP: &str = "data/home.json";

/// Fields of the configuration file that a configuration cannot change.
const RESERVED: [&str; 6] = [
    "device_id",
    "broker_url",
    "broker_ca",
    "broker_endpoints",
    "broker_door",
    "config_version",
];
/// The value of `broker_ca` that selects the system's CAs.
pub(crate) const SYSTEM: &str = "system";

pub(crate) type Object = Map<String, Value>;

#[derive(Clone, Debug)]
pub(crate) struct Folder(PathBuf);

/// The device ID and server settings in the configuration file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConnectionSettings {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) device_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) broker_url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) broker_ca: Option<String>,
    pub(crate) broker_endpoints: Object,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) broker_door: Option<RenewalMethod>,
}

/// The renewal method, if the device does not renew by registering again.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RenewalMethod {
    Est,
    Claim {
        template: String,
        parameters: BTreeMap<String, String>,
    },
}

impl ConnectionSettings {
    pub(crate) fn server(&self) -> Result<Option<Server>> {
        self.broker_url.as_deref().map(Server::parse).transpose()
    }

    pub(crate) fn broker(&self) -> Result<Option<Broker>> {
        let address = self.broker_endpoints.get("mqtt").and_then(Value::as_str);
        address.map(Broker::parse).transpose()
    }

    /// Builds the content of the configuration file from the shadow's `desired` section.
    pub(crate) fn merged_with(&self, desired: &Object) -> Object {
        let mut merged = desired.clone();
        merged.retain(|name, _| !RESERVED.contains(&name.as_str()));
        if let Some(version) = desired.get("version") {
            merged.insert("config_version".to_owned(), version.clone());
        }
        if let Ok(Value::Object(settings)) = serde_json::to_value(self) {
            merged.extend(settings);
        }
        merged
    }
}

impl Folder {
    pub(crate) fn new(path: &Path) -> Self {
        // The process may change its working directory.
        Self(std::path::absolute(path).unwrap_or_else(|_empty| path.to_owned()))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub(crate) fn reserve(&self) -> DiskReserve {
        DiskReserve::for_queue(&self.file(QUEUE))
    }

    pub(crate) fn create(&self) -> Result<()> {
        let mut folders = ["certs", "config", "data"].into_iter();
        folders.try_for_each(|name| files::create_folder(&self.file(name)))
    }

    pub(crate) fn lock(&self, name: &str) -> Result<File> {
        let dir = self.0.clone();
        files::lock(&self.file(name))?.ok_or(Error::InUse { dir })
    }

    /// Locks out other clients, and clears the previous client's status.
    pub(crate) fn lock_client(&self) -> Result<File> {
        self.lock(CLIENT)
            .inspect(|file| LiveStatus::default().write(file))
    }

    pub(crate) fn not_provisioned(&self, reason: &str) -> Error {
        Error::NotProvisioned {
            dir: self.0.clone(),
            reason: reason.to_owned(),
        }
    }

    pub(crate) fn connection_settings(&self) -> Result<ConnectionSettings> {
        let settings = files::read_json::<ConnectionSettings>(&self.file(CONFIGURATION));
        let is_complete = matches!(&settings, Ok(Some(home)) if home.device_id.is_some());
        if !is_complete && let Ok(Some(backup)) = files::read_json(&self.file(SETTINGS_BACKUP)) {
            return Ok(backup);
        }
        settings.map(Option::unwrap_or_default)
    }

    pub(crate) fn back_up_settings(&self, settings: &ConnectionSettings) -> Result<()> {
        let path = self.file(SETTINGS_BACKUP);
        if matches!(files::read_json::<ConnectionSettings>(&path), Ok(Some(copy)) if copy == *settings)
        {
            return Ok(());
        }
        files::write_json(&path, settings)
    }

    /// Whether the configuration file has this content, ignoring the reserved fields.
    pub(crate) fn has_configuration(&self, desired: &Object) -> bool {
        let mut body = desired.clone();
        body.retain(|name, _| !RESERVED.contains(&name.as_str()));
        self.desired().is_ok_and(|stored| stored == body)
    }

    /// Reads the configuration file, in the format of the shadow's `desired` section.
    pub(crate) fn desired(&self) -> Result<Object> {
        let mut configuration: Object =
            files::read_json(&self.file(CONFIGURATION))?.unwrap_or_default();
        if let Some(version) = configuration.remove("config_version") {
            configuration.entry("version").or_insert(version);
        }
        configuration.retain(|name, _| !RESERVED.contains(&name.as_str()));
        Ok(configuration)
    }
}
