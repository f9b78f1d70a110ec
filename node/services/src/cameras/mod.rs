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
    ingest::{About, RECORDING_FILE, UPLOADED_AS},
    secrets::NoSecret,
    ticket::Ticket,
};
use crate::Services;

/// Archives that are unpacked at the same time: MQTT has other work for the processors.
const UNPACKING_MAX: usize = 2;

/// How the port is set up.
#[derive(Clone, Debug)]
pub struct CameraSettings {
    /// `host:port` as cameras reach it; without it, what each of them asks for.
    pub address: Option<String>,
    /// The host of MQTT, if it is another one.
    pub broker: Option<String>,
    /// Its port.
    pub broker_port: u16,
    /// Where cameras get the time.
    pub time_server: String,
    /// Whether a camera need not be in the registry.
    pub admits_all: bool,
    /// Bytes of an upload, and of what it unpacks to.
    pub upload_bytes_max: u64,
    /// Uploads at once.
    pub uploads_max: usize,
    /// Concurrent requests from one address. Cameras have no credential that could identify them.
    pub requests_per_address: usize,
    /// How long one may take.
    pub upload_timeout: Duration,
}

pub struct CameraService {
    pub secrets: CameraSecrets,
    pub settings: CameraSettings,
    services: Arc<Services>,
    unpacking: Arc<Semaphore>,
}

impl CameraService {
    /// `ca` is the file of the CAs that cameras trust.
    pub fn new(services: Arc<Services>, settings: CameraSettings, ca: PathBuf) -> Self {
        let issuer = Arc::clone(&services.issuer);
        let vault = issuer.signers.vault();
        Self {
            secrets: CameraSecrets::new(issuer, vault, ca),
            settings,
            services,
            unpacking: Arc::new(Semaphore::new(UNPACKING_MAX)),
        }
    }

    /// The cluster time, by which upload URLs expire.
    pub fn now(&self) -> Timestamp {
        self.services.clock.shared()
    }
}
