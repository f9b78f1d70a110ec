//! Settings of the certificate services.

use std::{path::PathBuf, time::Duration};

use umbel_core::{
    certificates::{DEFAULT_VALIDITY, LONG_VALIDITY},
    device::{Admission, ListenerProofs},
};

use crate::provisioning::HookSettings;

#[derive(Default)]
pub struct CertificateSettings {
    /// The authentication strength of each MQTT listener.
    pub listener_proofs: ListenerProofs,
    /// The file of the CAs that the listeners trust.
    pub ca_file: Option<PathBuf>,
}

#[derive(Default)]
pub struct IssuerSettings {
    pub admission: Admission,
    pub hooks: HookSettings,
    pub validity: ValiditySettings,
    /// Name and port of the listener for devices with their own certificates. Port 0 is resolved after binding.
    pub mqtt_listener: Option<(String, u16)>,
    pub server_certificate: Option<PathBuf>,
    /// Common names of the certificates that many devices share.
    pub shared_names: Vec<String>,
}

/// The validity of new certificates, unless a request sets it.
#[derive(Clone, Copy, Debug)]
pub struct ValiditySettings {
    pub device: Duration,
    /// Long by default, because a camera may fetch the shared certificate only once.
    pub camera: Duration,
}

impl Default for ValiditySettings {
    fn default() -> Self {
        Self {
            device: DEFAULT_VALIDITY,
            camera: LONG_VALIDITY,
        }
    }
}
