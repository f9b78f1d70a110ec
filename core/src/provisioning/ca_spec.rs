//! An authority: who signs certificates of devices. Whether its certificate is one, and whether its key fits, is known to
//! those who can read them.

use super::first_connect::{self, FirstConnect};
use crate::{
    certificates::{KeyKind, KeyKindError},
    ids::Name,
    resource::{Fault, Kind, Resource, SEALED, SHOWN, Spec, Use},
};

/// Longest certificate, as PEM: a chain is none.
const CERTIFICATE_BYTES_MAX: usize = 16 << 10;
/// Longest key: one of RSA with 8,192 bits, sealed.
const KEY_BYTES_MAX: usize = 12 << 10;

/// Authorities of a cluster: each handshake with a device names them all.
pub(crate) const ALL_MAX: usize = 100;

/// What is known of an authority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authority {
    /// Its certificate, in PEM.
    pub certificate: String,
    /// Its private key, sealed; without it others sign.
    pub key: Option<String>,
    /// The site whose devices it signs; without one it signs those that no other does.
    pub site: Option<Name>,
    /// Whether its certificates are good only for devices that are known to be at that site.
    pub only_site: bool,
    /// Whether its certificates open nothing but enrolment, as those that a maker puts into new devices.
    pub is_bootstrap: bool,
    /// Whether `tls.ca` says who trusts it, and not the catalog.
    pub signs_only: bool,
    /// The keys that are made for devices that ask it for a certificate and have none.
    pub device_keys: KeyKind,
    /// What becomes of devices whose certificates nobody has on record.
    pub first_connect: FirstConnect,
}

impl Authority {
    /// How a sealed key begins.
    pub const SEALED: &str = SEALED;

    /// What a stored resource says.
    pub fn of(resource: &Resource) -> Option<Self> {
        read(&Spec::new(&resource.members())).ok()
    }

    /// Whether it signs for devices that are at no site in particular: a cluster needs one that does.
    pub fn signs_for_all(&self) -> bool {
        self.key.is_some() && self.site.is_none() && !self.is_bootstrap
    }
}

pub(crate) fn check(spec: &Spec<'_>) -> Result<Vec<Use>, Fault> {
    let authority = read(spec)?;
    let mut uses = first_connect::uses(spec, &authority.first_connect);
    uses.extend(authority.site.map(|name| Use {
        kind: Kind::Site,
        name,
        pointer: spec.pointer("site"),
    }));
    Ok(uses)
}

fn read(spec: &Spec<'_>) -> Result<Authority, Fault> {
    let known = ["description", "certificate", "key", "site"];
    let flags = ["bootstrap", "signs_only", "only_site", "device_keys"];
    spec.only(&[&known[..], &flags, &first_connect::MEMBERS].concat())?;
    spec.text("description")?;
    let key = spec.text_up_to("key", KEY_BYTES_MAX)?;
    if key.is_some_and(|key| key != SHOWN && !key.starts_with(Authority::SEALED)) {
        return Err(spec.fault("key", "must already be encrypted"));
    }
    let device_keys = device_keys(spec)?;
    let authority = Authority {
        certificate: certificate(spec)?.to_owned(),
        key: key.map(str::to_owned),
        site: spec.name("site")?,
        only_site: spec.flag("only_site")?,
        is_bootstrap: spec.flag("bootstrap")?,
        signs_only: spec.flag("signs_only")?,
        device_keys,
        first_connect: first_connect::read(spec)?,
    };
    if authority.is_bootstrap && authority.first_connect.needs_record() {
        let detail = "does not apply to a bootstrap CA: its devices request their own certificates";
        return Err(spec.fault("newcomers", detail));
    }
    if authority.is_bootstrap && authority.site.is_some() {
        let detail = "a bootstrap CA cannot belong to a site";
        return Err(spec.fault("site", detail));
    }
    if authority.only_site && authority.site.is_none() {
        return Err(spec.fault("only_site", "requires `site`"));
    }
    if authority.is_bootstrap && authority.signs_only {
        let detail = "cannot be combined with `bootstrap`: `tls.ca` does not trust bootstrap CAs";
        return Err(spec.fault("signs_only", detail));
    }
    Ok(authority)
}

fn device_keys(spec: &Spec<'_>) -> Result<KeyKind, Fault> {
    let said = spec.text("device_keys")?.map(str::parse).transpose();
    let said = said.map_err(|error: KeyKindError| spec.fault("device_keys", error.to_string()))?;
    Ok(said.unwrap_or_default())
}

fn certificate<'a>(spec: &Spec<'a>) -> Result<&'a str, Fault> {
    let certificate = spec.text_up_to("certificate", CERTIFICATE_BYTES_MAX)?;
    let certificate = certificate.ok_or_else(|| {
        let detail = "is required: the CA certificate as PEM text";
        spec.fault("certificate", detail)
    })?;
    if certificate.contains("PRIVATE KEY") {
        let detail = "must not contain a private key; put the key in `key`";
        return Err(spec.fault("certificate", detail));
    }
    match certificate.matches("-----BEGIN CERTIFICATE-----").count() {
        1 => Ok(certificate),
        0 => Err(spec.fault(
            "certificate",
            "must begin with `-----BEGIN CERTIFICATE-----`",
        )),
        _ => Err(spec.fault(
            "certificate",
            "must be one certificate; create a separate authority for each",
        )),
    }
}
