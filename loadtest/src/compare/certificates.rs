//! The certificates of a comparison over mutual TLS: the same for every broker, all with keys of P-256.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};

use crate::{assignment::Tls, cluster::WorkDir};

/// Common name of the certificate that all devices share.
const FLEET: &str = "fleet";
const SERVER_NAME: &str = "localhost";
/// By default Umbel restricts a device to its own topics, whereas the other brokers allow all.
const OPEN_POLICY: &str =
    r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"iot:*","Resource":"*"}]}"#;

/// A CA with a server and a device certificate. Dropping it deletes temporary files.
pub(crate) struct Certificates {
    folder: WorkDir,
}

impl Certificates {
    /// Creates the certificates with `umbel ca`.
    pub(crate) fn generate(umbel: &Path) -> Result<Self> {
        Self::generate_in(umbel, WorkDir::at(None)?)
    }

    pub(crate) fn generate_in(umbel: &Path, folder: WorkDir) -> Result<Self> {
        let dir = folder.path().display().to_string();
        let steps: [&[&str]; 3] = [
            &["init"],
            &["server", SERVER_NAME],
            &["issue", FLEET, "--out", dir.as_str()],
        ];

        for step in steps {
            let output = Command::new(umbel)
                .args(["ca", "--dir", dir.as_str()])
                .args(step)
                .args(["--key-type", "p-256"])
                .output()
                .with_context(|| umbel.display().to_string())?;
            let stderr = String::from_utf8_lossy(&output.stderr);
            ensure!(
                output.status.success(),
                "umbel ca {step:?}: {}",
                stderr.trim()
            );
        }
        Ok(Self { folder })
    }

    /// Returns the paths of the CA certificate, the server certificate and the server key.
    pub(super) fn server_files(&self) -> [String; 3] {
        ["ca.pem", "server.pem", "server.key"].map(|name| self.file(name).display().to_string())
    }

    /// Returns the TOML tables of a listener `mqtts` that accepts the devices.
    pub(crate) fn umbel_listener(&self, address: SocketAddr) -> Result<String> {
        let policy_path = self.file("policy.json");
        fs::write(&policy_path, OPEN_POLICY)?;
        let listener = self.listener_without_policy("mqtts", address);
        Ok(format!(
            "[policy]\ndevice = \"{}\"\n{listener}",
            policy_path.display()
        ))
    }

    pub(crate) fn listener_without_policy(&self, name: &str, address: SocketAddr) -> String {
        let [ca, certificate, key] = self.server_files();
        format!(
            "[tls]\nca = \"{ca}\"\ncertificate = \"{certificate}\"\nkey = \"{key}\"\n\
             [[listener]]\nname = \"{name}\"\nkind = \"tls\"\nbind = \"{address}\"\n\
             identity = \"shared-certificate\"\ncertificates = [\"{FLEET}\"]\n"
        )
    }

    /// Returns the TLS settings of the devices.
    pub(crate) fn device_tls(&self) -> Tls {
        let base_path = self.file(FLEET);
        Tls {
            ca: self.file("ca.pem"),
            identity: Some((
                base_path.with_extension("pem"),
                base_path.with_extension("key"),
            )),
            server_name: SERVER_NAME.to_owned(),
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }
}
