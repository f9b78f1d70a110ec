//! The ports file, which lists a node's listen addresses for scripts and tests.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use anyhow::{Context as _, Result};
use serde_json::json;

use crate::compose::Endpoints;

pub(crate) fn ports_json(at: &Endpoints, ca: Option<&Path>) -> serde_json::Value {
    let mut ports = json!({
        "http": at.http,
        "api": at.api,
        "aws": at.aws,
        "ca": ca,
        "camera": at.camera,
        "cluster": at.link,
        "gossip": at.gossip,
    });
    if let Some(ports) = ports.as_object_mut() {
        ports.extend(
            at.f2_certificates
                .map(|at| ("f2_certificates".to_owned(), json!(at))),
        );
        ports.extend(at.monitoring.map(|at| ("monitoring".to_owned(), json!(at))));
        ports.extend(
            at.listeners
                .iter()
                .map(|(name, address)| (name.clone(), json!(address))),
        );
    }
    ports
}

/// Writes the file atomically. It is world-readable despite the process's private umask.
pub(crate) fn write_json(path: &Path, value: &serde_json::Value) -> Result<()> {
    let draft = path.with_extension("draft");
    let shown = || path.display().to_string();
    fs::write(&draft, serde_json::to_vec_pretty(value)?).with_context(shown)?;
    fs::set_permissions(&draft, fs::Permissions::from_mode(0o644)).with_context(shown)?;
    fs::rename(&draft, path).with_context(shown)
}
