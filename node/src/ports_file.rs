//! The ports file, which lists a node's listen addresses for scripts and tests.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use anyhow::{Context as _, Result};
use serde_json::json;

use crate::compose::Endpoints;

pub(crate) fn ports_json(bound: &Endpoints, ca: Option<&Path>) -> serde_json::Value {
    let mut ports = json!({
        "http": bound.http,
        "api": bound.api,
        "aws": bound.aws,
        "ca": ca,
        "camera": bound.camera,
        "cluster": bound.link,
        "gossip": bound.gossip,
    });

    if let Some(ports) = ports.as_object_mut() {
        ports.extend(
            bound
                .f2_certificates
                .map(|bound| ("f2_certificates".to_owned(), json!(bound))),
        );
        ports.extend(
            bound
                .monitoring
                .map(|bound| ("monitoring".to_owned(), json!(bound))),
        );
        ports.extend(
            bound
                .listeners
                .iter()
                .map(|(name, address)| (name.clone(), json!(address))),
        );
    }
    ports
}

/// Writes the file atomically. It is world-readable despite the process's private umask.
pub(crate) fn write_json(path: &Path, value: &serde_json::Value) -> Result<()> {
    let temp_path = path.with_extension("draft");
    let file_name = || path.display().to_string();
    fs::write(&temp_path, serde_json::to_vec_pretty(value)?).with_context(file_name)?;
    fs::set_permissions(&temp_path, fs::Permissions::from_mode(0o644)).with_context(file_name)?;
    fs::rename(&temp_path, path).with_context(file_name)
}
