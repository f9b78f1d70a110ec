//! Reads PEM files with clear errors, and writes them so that other users can never read a key.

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

/// Name of the certificate file in a CA directory.
pub const CERTIFICATE_FILE: &str = "ca.pem";
/// Name of the key file in a CA directory.
pub const KEY_FILE: &str = "ca.key";

/// Loads all certificates from a PEM file. Fails if there are none.
pub fn load_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, PkiError> {
    let text = read_pem(path, "openssl x509 -inform der")?;
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|error| parse_error(path, describe_pem_error(&error)))?;
    if certificates.is_empty() {
        return Err(parse_error(
            path,
            "the file holds no certificate".to_owned(),
        ));
    }
    Ok(certificates)
}

/// Loads the private key from a PEM file.
pub fn load_key(path: &Path) -> Result<PrivateKeyDer<'static>, PkiError> {
    let text = read_pem(path, "openssl pkey -inform der")?;
    if text.contains("ENCRYPTED") {
        let detail = "the key is encrypted, and the node cannot ask for a password at startup; \
                      decrypt it with `openssl pkey -in FILE -out PLAIN`";
        return Err(parse_error(path, detail.to_owned()));
    }

    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| {
        let is_key_missing = matches!(error, pem::Error::NoItemsFound);
        let no_key_message = "the file holds no private key".to_owned();
        parse_error(
            path,
            if is_key_missing {
                no_key_message
            } else {
                describe_pem_error(&error)
            },
        )
    })
}

/// Formats a PEM error for users. The library's own messages print lines as byte arrays.
fn describe_pem_error(error: &pem::Error) -> String {
    let trimmed_text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if let pem::Error::MissingSectionEnd { end_marker } = error {
        let marker = trimmed_text(end_marker);
        return format!(
            "the file ends before its line `{marker}`: check that it was copied completely"
        );
    }
    if let pem::Error::IllegalSectionStart { line: start_line } = error {
        return format!(
            "`{}` does not begin a valid PEM section",
            trimmed_text(start_line)
        );
    }
    error.to_string()
}

fn parse_error(path: &Path, detail: String) -> PkiError {
    PkiError::Parse {
        path: path.to_owned(),
        detail,
    }
}

/// Reads a PEM file in any text encoding. `convert_command` is the command to suggest if the file
/// is binary.
fn read_pem(path: &Path, convert_command: &str) -> Result<String, PkiError> {
    let bytes = read(path)?;
    // An ASN.1 SEQUENCE indicates DER or PKCS #12.
    if let [0x30, (0x80..), ..] = *bytes {
        let detail = format!(
            "the file is binary and not PEM; `{convert_command} -in FILE -out PEM` converts DER"
        );
        return Err(parse_error(path, detail));
    }

    match text::decode(&bytes) {
        Ok(text) => Ok(text.into_owned()),
        // Comments may use any code page. The PEM data itself is ASCII.
        Err(text::TextEncodingError::Encoding { .. }) => {
            Ok(String::from_utf8_lossy(&bytes).into_owned())
        },
        Err(error) => Err(parse_error(path, error.to_string())),
    }
}

/// Returns whether the file contains a CA certificate, which cannot be recreated.
pub(crate) fn contains_ca(path: &Path) -> bool {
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

/// Replaces a file atomically. With `is_secret`, the file gets owner-only permissions.
pub(crate) fn write(path: &Path, text: &str, is_secret: bool) -> Result<(), PkiError> {
    replace_atomically(path, text, is_secret).map_err(|source| PkiError::File {
        path: path.to_owned(),
        source,
    })
}

fn replace_atomically(path: &Path, text: &str, is_secret: bool) -> io::Result<()> {
    let folder = path.parent().unwrap_or_else(|| Path::new("."));
    fs::create_dir_all(folder)?;
    let temp_path = path.with_extension("draft");
    // A temporary file left by a crash may be world-readable, and would keep its permissions.
    match fs::remove_file(&temp_path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {},
    }

    let mut options = OpenOptions::new();
    options
        .write(true)
        .create_new(true)
        .mode(if is_secret { 0o600 } else { 0o644 });
    let mut file = options.open(&temp_path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;

    fs::rename(&temp_path, path)?;
    fs::File::open(folder)?.sync_all()
}
