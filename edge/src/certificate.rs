//! Certificate parsing and PEM files.

use std::{fmt::Write as _, path::Path, time::SystemTime};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use ring::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;
use serde::Serialize;

use crate::{
    Error, Result, clock,
    files::{self, PUBLIC},
};

const LABEL: &str = "CERTIFICATE";

pub(crate) type Der = CertificateDer<'static>;

/// A device's ID and the validity period of its certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Identity {
    /// The device ID.
    pub device_id: String,
    /// The SHA-256 fingerprint in hex, which is the certificate's ID on the server.
    pub fingerprint: String,
    /// Start of the validity period.
    #[serde(serialize_with = "clock::serialize")]
    pub not_before: SystemTime,
    /// Expiry time.
    #[serde(serialize_with = "clock::serialize")]
    pub not_after: SystemTime,
    /// Time at which renewal is due: after two thirds of the validity period.
    #[serde(serialize_with = "clock::serialize")]
    pub renew_at: SystemTime,
}

/// A device certificate and its chain to the CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Chain {
    pub(crate) certificates: Vec<Der>,
    pub(crate) common_name: Option<String>,
    pub(crate) public_key: Vec<u8>,
    pub(crate) not_before: i64,
    pub(crate) not_after: i64,
}

impl Chain {
    /// Parses a chain that starts with the device certificate.
    pub(crate) fn from_certificates(certificates: Vec<Der>) -> Option<Self> {
        let leaf_der = certificates.first()?.clone();
        let (_, leaf) = x509_parser::parse_x509_certificate(&leaf_der).ok()?;
        let name = leaf.subject().iter_common_name().next();
        Some(Self {
            common_name: name.and_then(|name| Some(name.as_str().ok()?.to_owned())),
            public_key: leaf.public_key().subject_public_key.data.to_vec(),
            not_before: leaf.validity().not_before.timestamp() * 1000,
            not_after: leaf.validity().not_after.timestamp() * 1000,
            certificates,
        })
    }

    pub(crate) fn read(path: &Path) -> Result<Self> {
        let damaged_error = || Error::invalid(path.display(), "the certificate is damaged");
        Self::from_certificates(read(path)?).ok_or_else(damaged_error)
    }

    pub(crate) fn renew_at(&self) -> i64 {
        self.not_before + (self.not_after - self.not_before) / 3 * 2
    }

    pub(crate) fn identity(&self, device: &str) -> Identity {
        let leaf = self.certificates.first().map(|leaf| digest(&SHA256, leaf));
        Identity {
            device_id: device.to_owned(),
            fingerprint: leaf.map_or_default(|hash| hex(hash.as_ref())),
            not_before: clock::to_system_time(self.not_before),
            not_after: clock::to_system_time(self.not_after),
            renew_at: clock::to_system_time(self.renew_at()),
        }
    }
}

/// Reads the certificates in a file. Fails if there are none.
pub(crate) fn read(path: &Path) -> Result<Vec<Der>> {
    let certificates = parse(&files::read_text(path)?);
    if certificates.is_empty() {
        let reason = "it holds no certificate in PEM";
        return Err(Error::invalid(path.display(), reason));
    }
    Ok(certificates)
}

pub(crate) fn parse(text: &str) -> Vec<Der> {
    decode_pem(text, LABEL).into_iter().map(Der::from).collect()
}

/// Writes the certificates without duplicates.
pub(crate) fn write(path: &Path, certificates: &[Der]) -> Result<()> {
    let numbered = certificates.iter().enumerate();
    let unique = numbered
        .filter(|(index, der)| !certificates.iter().take(*index).any(|other| other == *der));
    let text: String = unique.map(|(_, der)| pem(LABEL, der)).collect();
    files::write(path, text.as_bytes(), PUBLIC)
}

/// Decodes the PEM blocks with this label. Accepts any line breaks.
pub(crate) fn decode_pem(text: &str, label: &str) -> Vec<Vec<u8>> {
    let begin = format!("-----BEGIN {label}-----");
    let end = format!("-----END {label}-----");
    let blocks = text.split(&begin).skip(1);
    let blocks = blocks.filter_map(|rest| decode_base64(rest.split_once(&end)?.0));
    blocks.collect()
}

pub(crate) fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let digits: String = text.split_whitespace().collect();
    BASE64.decode(digits).ok()
}

pub(crate) fn pem(label: &str, der: &[u8]) -> String {
    let lines: Vec<String> = der.chunks(48).map(|line| BASE64.encode(line)).collect();
    let lines = lines.join("\n");
    format!("-----BEGIN {label}-----\n{lines}\n-----END {label}-----\n")
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
        text
    })
}
