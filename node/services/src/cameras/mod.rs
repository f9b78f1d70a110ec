//! `hive-cam` cameras: admission, the shared certificate, upload ingest and Telegram notifications.

mod ingest;
mod secrets;
pub mod telegram;
mod ticket;

use std::{path::PathBuf, sync::Arc, time::Duration};

use tokio::sync::Semaphore;
use umbel_core::time::Timestamp;

use self::secrets::CameraSecrets;
pub use self::{
    ingest::{RECORDING_FILE, UPLOADED_AS, UploadInfo},
    secrets::CameraSecretError,
    ticket::Ticket,
};
use crate::Services;

/// Limits concurrent unpacking, to leave CPU for MQTT.
const UNPACKING_MAX: usize = 2;

/// Settings of the camera listener.
#[derive(Clone, Debug)]
pub struct CameraSettings {
    /// The `host:port` advertised to cameras. Default: the request's `Host` header.
    pub address: Option<String>,
    /// The MQTT host, if it differs.
    pub broker: Option<String>,
    pub broker_port: u16,
    /// Time server for the cameras.
    pub time_server: String,
    /// Accepts cameras that are not registered.
    pub admits_all: bool,
    /// Maximum size of an upload, both packed and unpacked.
    pub upload_bytes_max: u64,
    /// Maximum number of concurrent uploads.
    pub uploads_max: usize,
    /// Concurrent requests from one address. Cameras have no credential that could identify them.
    pub requests_per_address: usize,
    pub upload_timeout: Duration,
}

pub struct CameraService {
    pub secrets: CameraSecrets,
    pub settings: CameraSettings,
    services: Arc<Services>,
    unpack_permits: Arc<Semaphore>,
}

impl CameraService {
    /// `ca_file` is the file of the CAs that cameras trust.
    pub fn new(services: Arc<Services>, settings: CameraSettings, ca_file: PathBuf) -> Self {
        let issuer = Arc::clone(&services.issuer);
        let vault = issuer.signers.vault();
        Self {
            secrets: CameraSecrets::new(issuer, vault, ca_file),
            settings,
            services,
            unpack_permits: Arc::new(Semaphore::new(UNPACKING_MAX)),
        }
    }

    /// The cluster time, by which upload URLs expire.
    pub fn now(&self) -> Timestamp {
        self.services.clock.shared()
    }
}
