//! PEM files: read with a clear error, written so that a key is never readable by others.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use rustls_pki_types::{
    CertificateDer, PrivateKeyDer,
    pem::{self, PemObject},
};
use umbel_core::text;
use x509_parser::parse_x509_certificate;

use crate::ca::PkiError;

/// Name of a certificate file in an authority's folder.
pub const CERTIFICATE_FILE: &str = "ca.pem";
/// Name of the authority's key file.
pub const KEY_FILE: &str = "ca.key";

/// Every certificate of a PEM file; none is an error.
pub fn load_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, PkiError> {
    let text = pem_of(path, "openssl x509 -inform der")?;
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|error| parse(path, told(&error)))?;
    if certificates.is_empty() {
        return Err(parse(path, "the file holds no certificate".to_owned()));
    }
    Ok(certificates)
}

/// The private key of a PEM file.
pub fn load_key(path: &Path) -> Result<PrivateKeyDer<'static>, PkiError> {
    let text = pem_of(path, "openssl pkey -inform der")?;
    if text.contains("ENCRYPTED") {
        let detail = "the key is encrypted, and the node cannot ask for a password at startup; \
                      decrypt it with `openssl pkey -in FILE -out PLAIN`";
        return Err(parse(path, detail.to_owned()));
    }
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| {
        let is_absent = matches!(error, pem::Error::NoItemsFound);
        let absent = "the file holds no private key".to_owned();
        parse(path, if is_absent { absent } else { told(&error) })
    })
}

/// What is wrong with PEM, for who copied it. The library prints lines as lists of numbers.
fn told(error: &pem::Error) -> String {
    let line = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if let pem::Error::MissingSectionEnd { end_marker } = error {
        let marker = line(end_marker);
        return format!(
            "the file ends before its line `{marker}`: check that it was copied completely"
        );
    }
    if let pem::Error::IllegalSectionStart { line: begun } = error {
        return format!("`{}` does not begin a valid PEM section", line(begun));
    }
    error.to_string()
}

fn parse(path: &Path, detail: String) -> PkiError {
    PkiError::Parse {
        path: path.to_owned(),
        detail,
    }
}

/// The text of a PEM file, however an editor saved it. `convert` makes one of what is not text.
fn pem_of(path: &Path, convert: &str) -> Result<String, PkiError> {
    let bytes = read(path)?;
    // A SEQUENCE of ASN.1: DER, PKCS #12.
    if let [0x30, (0x80..), ..] = *bytes {
        let detail =
            format!("the file is binary and not PEM; `{convert} -in FILE -out PEM` converts DER");
        return Err(parse(path, detail));
    }
    match text::decode(&bytes) {
        Ok(text) => Ok(text.into_owned()),
        // Comments may be in any code page; what counts is ASCII.
        Err(text::NotText::Encoding { .. }) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) => Err(parse(path, error.to_string())),
    }
}

/// Whether a file holds the certificate of an authority, which cannot be made again.
pub(crate) fn holds_authority(path: &Path) -> bool {
    load_certificates(path).is_ok_and(|certificates| {
        certificates.iter().any(|certificate| {
            parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| parsed.is_ca())
        })
    })
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, PkiError> {
    fs::read(path).map_err(|source| PkiError::File {
        path: path.to_owned(),
        source,
    })
}

/// Writes a file so that a crash leaves the old one or the new one; `secret` files are for their owner alone.
pub(crate) fn write(path: &Path, text: &str, secret: bool) -> Result<(), PkiError> {
    replace(path, text, secret).map_err(|source| PkiError::File {
        path: path.to_owned(),
        source,
    })
}

fn replace(path: &Path, text: &str, secret: bool) -> io::Result<()> {
    let folder = path.parent().unwrap_or_else(|| Path::new("."));
    fs::create_dir_all(folder)?;
    let draft = path.with_extension("draft");
    // What a crash left behind may be readable by others, and would stay so.
    match fs::remove_file(&draft) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {},
    }
    let mut options = OpenOptions::new();
    options
        .write(true)
        .create_new(true)
        .mode(if secret { 0o600 } else { 0o644 });
    let mut file = options.open(&draft)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&draft, path)?;
    fs::File::open(folder)?.sync_all()
}
