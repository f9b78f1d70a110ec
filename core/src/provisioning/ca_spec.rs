//! The `authority` resource: a CA that signs device certificates. This module does not parse the
//! certificate or check that the key matches it.

use super::first_connect::{self, JitSettings};
use crate::{
    certificates::{KeyKind, KeyKindError},
    ids::Name,
    resource::{
        ENCRYPTED_PREFIX, InvalidField, Kind, REDACTED_SECRET, Resource, ResourceRef, Spec,
    },
};

/// Maximum size of the PEM certificate. Chains are not allowed.
const CERTIFICATE_BYTES_MAX: usize = 16 << 10;
/// Fits an encrypted 8,192-bit RSA key.
const KEY_BYTES_MAX: usize = 12 << 10;

/// Maximum CAs per cluster. Each TLS handshake with a device lists them all.
pub(crate) const CAS_MAX: usize = 100;

/// The parsed spec of a CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaSpec {
    /// In PEM format.
    pub certificate: String,
    /// The encrypted private key. `None` for a CA that signs outside Umbel.
    pub key: Option<String>,
    /// The site that this CA signs for. A CA without a site signs for all remaining devices.
    pub site: Option<Name>,
    /// Its certificates are valid only for devices registered at `site`.
    pub only_site: bool,
    /// Its certificates allow only provisioning, like those that a manufacturer installs.
    pub is_bootstrap: bool,
    /// Trust in this CA comes from `tls.ca`, not from the catalog.
    pub signs_only: bool,
    /// The key type to generate for devices that request a certificate without a key.
    pub device_keys: KeyKind,
    /// The handling of unregistered certificates.
    pub first_connect: JitSettings,
}

impl CaSpec {
    /// The prefix of an encrypted key.
    pub const ENCRYPTED_PREFIX: &str = ENCRYPTED_PREFIX;

    pub fn from_resource(resource: &Resource) -> Option<Self> {
        read(&Spec::new(&resource.fields())).ok()
    }

    /// Returns whether the CA can sign for devices regardless of site. A cluster needs one such CA.
    pub fn signs_for_all(&self) -> bool {
        self.key.is_some() && self.site.is_none() && !self.is_bootstrap
    }
}

pub(crate) fn check(spec: &Spec<'_>) -> Result<Vec<ResourceRef>, InvalidField> {
    let ca = read(spec)?;
    let mut dependencies = first_connect::dependencies(spec, &ca.first_connect);
    dependencies.extend(ca.site.map(|name| ResourceRef {
        kind: Kind::Site,
        name,
        pointer: spec.pointer("site"),
    }));
    Ok(dependencies)
}

fn read(spec: &Spec<'_>) -> Result<CaSpec, InvalidField> {
    let fields = ["description", "certificate", "key", "site"];
    let flags = ["bootstrap", "signs_only", "only_site", "device_keys"];
    spec.deny_unknown_fields(&[&fields[..], &flags, &first_connect::FIELDS].concat())?;
    spec.text("description")?;

    let key = spec.text_up_to("key", KEY_BYTES_MAX)?;
    if key.is_some_and(|key| key != REDACTED_SECRET && !key.starts_with(CaSpec::ENCRYPTED_PREFIX)) {
        return Err(spec.error("key", "must already be encrypted"));
    }

    let device_keys = device_keys(spec)?;
    let ca = CaSpec {
        certificate: certificate(spec)?.to_owned(),
        key: key.map(str::to_owned),
        site: spec.name("site")?,
        only_site: spec.flag("only_site")?,
        is_bootstrap: spec.flag("bootstrap")?,
        signs_only: spec.flag("signs_only")?,
        device_keys,
        first_connect: first_connect::read(spec)?,
    };

    if ca.is_bootstrap && ca.first_connect.requires_registration() {
        let detail = "does not apply to a bootstrap CA: its devices request their own certificates";
        return Err(spec.error("newcomers", detail));
    }
    if ca.is_bootstrap && ca.site.is_some() {
        let detail = "a bootstrap CA cannot belong to a site";
        return Err(spec.error("site", detail));
    }
    if ca.only_site && ca.site.is_none() {
        return Err(spec.error("only_site", "requires `site`"));
    }
    if ca.is_bootstrap && ca.signs_only {
        let detail = "cannot be combined with `bootstrap`: `tls.ca` does not trust bootstrap CAs";
        return Err(spec.error("signs_only", detail));
    }

    Ok(ca)
}

fn device_keys(spec: &Spec<'_>) -> Result<KeyKind, InvalidField> {
    let key_kind = spec.text("device_keys")?.map(str::parse).transpose();
    let key_kind =
        key_kind.map_err(|error: KeyKindError| spec.error("device_keys", error.to_string()))?;
    Ok(key_kind.unwrap_or_default())
}

fn certificate<'a>(spec: &Spec<'a>) -> Result<&'a str, InvalidField> {
    let certificate = spec.text_up_to("certificate", CERTIFICATE_BYTES_MAX)?;
    let certificate = certificate.ok_or_else(|| {
        let detail = "is required: the CA certificate as PEM text";
        spec.error("certificate", detail)
    })?;

    if certificate.contains("PRIVATE KEY") {
        let detail = "must not contain a private key; put the key in `key`";
        return Err(spec.error("certificate", detail));
    }

    match certificate.matches("-----BEGIN CERTIFICATE-----").count() {
        1 => Ok(certificate),
        0 => Err(spec.error(
            "certificate",
            "must begin with `-----BEGIN CERTIFICATE-----`",
        )),
        _ => Err(spec.error(
            "certificate",
            "must be one certificate; create a separate authority for each",
        )),
    }
}
