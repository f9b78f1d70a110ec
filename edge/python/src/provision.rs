//! Device provisioning.

use std::{collections::BTreeMap, ffi::OsString, path::PathBuf};

use pyo3::prelude::*;
use umbel_edge::Provisioning;

use crate::{
    convert::{json, parse},
    wait::run_interruptibly,
};

/// A provisioning method with its credentials.
#[pyclass(frozen, module = "umbel_edge")]
pub(crate) struct Door(umbel_edge::Door);

#[pymethods]
impl Door {
    /// Register with the manufacturer's bootstrap certificate.
    #[staticmethod]
    fn bootstrap(cert_file: PathBuf, key_file: PathBuf) -> Self {
        Self(umbel_edge::Door::bootstrap(cert_file, key_file))
    }

    /// Register with an API token that has permission to change devices.
    #[staticmethod]
    fn token(token: String) -> Self {
        Self(umbel_edge::Door::token(&token))
    }

    /// Use EST with a bootstrap certificate.
    #[staticmethod]
    fn est(cert_file: PathBuf, key_file: PathBuf) -> Self {
        Self(umbel_edge::Door::est(cert_file, key_file))
    }

    /// Use EST with an API token.
    #[staticmethod]
    fn est_token(token: String) -> Self {
        Self(umbel_edge::Door::est_token(&token))
    }

    /// Use AWS fleet provisioning by claim, over MQTT.
    #[staticmethod]
    #[pyo3(signature = (cert_file, key_file, template, parameters = None))]
    fn claim(
        cert_file: PathBuf,
        key_file: PathBuf,
        template: String,
        parameters: Option<BTreeMap<String, String>>,
    ) -> Self {
        let parameters = parameters.unwrap_or_default();
        Self(umbel_edge::Door::claim(
            cert_file, key_file, &template, parameters,
        ))
    }

    /// Use a certificate that the device already has.
    #[staticmethod]
    fn certificate(cert_file: PathBuf, key_file: PathBuf) -> Self {
        Self(umbel_edge::Door::certificate(cert_file, key_file))
    }
}

/// The source of the passphrase that encrypts the device's private key.
#[pyclass(frozen, module = "umbel_edge")]
pub(crate) struct Secret(pub(crate) umbel_edge::Secret);

#[pymethods]
impl Secret {
    /// Use this string as the passphrase.
    #[staticmethod]
    fn passphrase(passphrase: String) -> Self {
        Self(umbel_edge::Secret::passphrase(&passphrase))
    }

    /// Read the passphrase from a file.
    #[staticmethod]
    fn file(path: PathBuf) -> Self {
        Self(umbel_edge::Secret::file(path))
    }

    /// Run a program, such as the tool of a key store, and use its output as the passphrase.
    #[staticmethod]
    #[pyo3(signature = (program, *arguments))]
    fn command(program: PathBuf, arguments: Vec<PathBuf>) -> Self {
        Self(umbel_edge::Secret::command(
            OsString::from(program),
            arguments,
        ))
    }

    /// Read the passphrase from a systemd credential of the service.
    #[staticmethod]
    fn systemd_credential(name: String) -> Self {
        Self(umbel_edge::Secret::systemd_credential(&name))
    }
}

#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Options {
    device_id: Option<String>,
    server: Option<String>,
    mqtt: Option<String>,
    ca: Option<PathBuf>,
    secret: Option<Py<Secret>>,
    facts: Option<String>,
    again: bool,
}

#[pyfunction]
pub(crate) fn provision(
    py: Python<'_>,
    folder: PathBuf,
    door: &Door,
    options: Options,
) -> PyResult<String> {
    let mut provisioning = Provisioning::new(folder, door.0.clone()).again(options.again);
    if let Some(id) = options.device_id {
        provisioning = provisioning.device_id(&id);
    }
    if let Some(url) = options.server {
        provisioning = provisioning.server(&url);
    }
    if let Some(address) = options.mqtt {
        provisioning = provisioning.mqtt(&address);
    }

    if let Some(file) = options.ca {
        provisioning = provisioning.ca(file);
    }
    if let Some(secret) = options.secret {
        provisioning = provisioning.secret(secret.get().0.clone());
    }
    if let Some(facts) = options.facts {
        provisioning = provisioning.facts(parse(&facts)?);
    }

    json(&run_interruptibly(py, move || provisioning.run())?)
}
