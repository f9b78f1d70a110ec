//! Settings of the certificate services.

use std::path::PathBuf;

use umbel_core::device::{Admission, ListenerProofs};

use crate::provisioning::HookSettings;

#[derive(Default)]
pub struct CertificateSettings {
    /// The authentication strength of each MQTT listener.
    pub proofs: ListenerProofs,
    /// The file of the CAs that the listeners trust.
    pub ca_file: Option<PathBuf>,
}

#[derive(Default)]
pub struct IssuerSettings {
    pub admission: Admission,
    pub hooks: HookSettings,
    /// Name and port of the listener for devices with their own certificates. Port 0 is resolved after binding.
    pub mqtt_listener: Option<(String, u16)>,
    pub server_certificate: Option<PathBuf>,
    /// Common names of the certificates that many devices share.
    pub shared_names: Vec<String>,
}
