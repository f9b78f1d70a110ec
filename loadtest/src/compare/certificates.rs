//! The certificates of a comparison over mutual TLS: the same for every broker, all with keys of P-256.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;

use crate::assignment::Tls;

/// Common name of the certificate that all devices share.
pub(super) const FLEET: &str = "fleet";
const SERVER_NAME: &str = "localhost";

/// A CA with a server and a device certificate. Dropping it deletes the files.
pub(super) struct Certificates {
    folder: TempDir,
}

impl Certificates {
    /// Creates the certificates with `umbel ca`.
    pub(super) fn generate(umbel: &Path) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let at = folder.path().display().to_string();
        let steps: [&[&str]; 3] = [
            &["init"],
            &["server", SERVER_NAME],
            &["issue", FLEET, "--out", at.as_str()],
        ];
        for step in steps {
            let done = Command::new(umbel)
                .args(["ca", "--dir", at.as_str()])
                .args(step)
                .args(["--key-type", "p-256"])
                .output()
                .with_context(|| umbel.display().to_string())?;
            let told = String::from_utf8_lossy(&done.stderr);
            ensure!(done.status.success(), "umbel ca {step:?}: {}", told.trim());
        }
        Ok(Self { folder })
    }

    /// Returns the paths of the CA certificate, the server certificate and the server key.
    pub(super) fn server_files(&self) -> [String; 3] {
        ["ca.pem", "server.pem", "server.key"].map(|name| self.file(name).display().to_string())
    }

    /// Returns the TLS settings of the devices.
    pub(super) fn device_tls(&self) -> Tls {
        let own = self.file(FLEET);
        Tls {
            ca: self.file("ca.pem"),
            identity: Some((own.with_extension("pem"), own.with_extension("key"))),
            server_name: SERVER_NAME.to_owned(),
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }
}
