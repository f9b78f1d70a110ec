//! A CA stored in a directory. It issues server and device certificates.

use std::{
    io,
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use rcgen::{KeyPair, PublicKeyData as _, SanType};
use rustls_pki_types::DnsName;
use thiserror::Error;
use umbel_core::{
    certificates::{KeyKind, shortened_validity_warning},
    ids::DeviceId,
    time::Timestamp,
};

use crate::{
    csr::SigningRequest,
    files::{self, CERTIFICATE_FILE, KEY_FILE, load_certificates},
    identity::public_key,
    keys,
    new_key::NewKey,
    signer::{SignedCertificate, Signer, SignerError, TEN_YEARS},
};

/// Some clients reject server certificates that are valid for more than 398 days.
pub const SERVER_VALIDITY: Duration = Duration::from_hours(24 * 397);

/// Failure to create or read a certificate. Nothing was issued.
#[derive(Debug, Error)]
pub enum PkiError {
    /// A file could not be read or written.
    #[error("{path}: {source}")]
    File { path: PathBuf, source: io::Error },
    /// A file holds no usable PEM.
    #[error("{path}: {detail}")]
    Parse { path: PathBuf, detail: String },
    /// The directory already contains a CA, which is never overwritten.
    #[error("{path} exists already")]
    Exists { path: PathBuf },
    /// A name for a server certificate is neither a DNS name nor an address.
    #[error("`{name}` is neither a DNS name nor an IP address")]
    Name { name: String },
    #[error(transparent)]
    Sign(#[from] SignerError),
}

/// A certificate and its key, in PEM.
#[derive(Clone)]
pub struct CertificateWithKey {
    pub certificate: String,
    /// The private key. The type has no `Debug`, so that the key cannot be logged.
    pub key: String,
}

impl CertificateWithKey {
    /// Writes `NAME.pem` and `NAME.key` (readable by the owner only) to a directory. Replaces
    /// existing files, unless they belong to a CA.
    pub fn write(&self, folder: &Path, name: &str) -> Result<(PathBuf, PathBuf), PkiError> {
        let certificate_path = folder.join(format!("{name}.pem"));
        let key_path = folder.join(format!("{name}.key"));
        if files::contains_ca(&certificate_path) {
            return Err(PkiError::Exists {
                path: certificate_path,
            });
        }
        files::write(&key_path, &self.key, true)?;
        files::write(&certificate_path, &self.certificate, false)?;
        Ok((certificate_path, key_path))
    }
}

/// A certificate authority on this machine.
pub struct CertificateAuthority {
    signer: Signer,
    /// Contents of the certificate file, which may include other CAs.
    certificate: String,
}

impl CertificateAuthority {
    /// Creates a CA in a directory that has none.
    pub fn create(folder: &Path, name: &str, now: Timestamp) -> Result<Self, PkiError> {
        Self::create_with(folder, name, KeyKind::default(), now)
    }

    /// Creates a CA with the given key type.
    pub fn create_with(
        folder: &Path,
        name: &str,
        kind: KeyKind,
        now: Timestamp,
    ) -> Result<Self, PkiError> {
        Self::ensure_absent(folder)?;
        Self::save(folder, Signer::create_with(name, kind, now)?)
    }

    /// Creates a CA for 40 years, so that it can issue 30-year certificates during its first ten.
    pub fn create_long_lived(
        folder: &Path,
        name: &str,
        kind: KeyKind,
        now: Timestamp,
    ) -> Result<Self, PkiError> {
        Self::ensure_absent(folder)?;
        Self::save(
            folder,
            Signer::create_valid_for(name, kind, TEN_YEARS * 4, now)?,
        )
    }

    /// Creates an intermediate CA in a directory that has no CA.
    pub fn intermediate(
        &self,
        folder: &Path,
        name: &str,
        now: Timestamp,
    ) -> Result<Self, PkiError> {
        Self::ensure_absent(folder)?;
        Self::save(folder, self.signer.intermediate(name, now)?)
    }

    // Check both files: the key may be all that is left of a CA.
    fn ensure_absent(folder: &Path) -> Result<(), PkiError> {
        let files = [folder.join(CERTIFICATE_FILE), folder.join(KEY_FILE)];
        match files.into_iter().find(|path| path.exists()) {
            Some(path) => Err(PkiError::Exists { path }),
            None => Ok(()),
        }
    }

    fn save(folder: &Path, signer: Signer) -> Result<Self, PkiError> {
        let certificate = signer.certificate().pem.clone();
        files::write(&folder.join(KEY_FILE), &signer.key(), true)?;
        files::write(&folder.join(CERTIFICATE_FILE), &certificate, false)?;
        Ok(Self {
            signer,
            certificate,
        })
    }

    /// Loads the CA from a directory.
    pub fn load(folder: &Path) -> Result<Self, PkiError> {
        let path = folder.join(CERTIFICATE_FILE);
        let key_path = folder.join(KEY_FILE);
        let parse_error = |path: &Path, detail: String| PkiError::Parse {
            path: path.to_owned(),
            detail,
        };
        let read_text = |path: &Path| {
            String::from_utf8(files::read(path)?)
                .map_err(|e| parse_error(path, format!("not text: {e}")))
        };

        let certificate = read_text(&path)?;
        let key: KeyPair = keys::read_key(&read_text(&key_path)?)
            .map_err(|e| parse_error(&key_path, e.to_string()))?;

        // The file may be a bundle, like `tls.ca`. Use the certificate that matches the key.
        let key_info = key.subject_public_key_info();
        let bundle = load_certificates(&path)?;
        let ca_certificate = bundle
            .iter()
            .find(|candidate| public_key(candidate) == key_info);
        let ca_certificate = ca_certificate.ok_or_else(|| {
            let key_path = key_path.display();
            parse_error(&path, format!("no certificate here belongs to {key_path}"))
        })?;

        let ca_certificate = SignedCertificate::from_certificate(ca_certificate);
        let signer =
            Signer::new(ca_certificate, key).map_err(|e| parse_error(&path, e.to_string()))?;
        Ok(Self {
            signer,
            certificate,
        })
    }

    /// Loads the CA from a directory, or creates one with the given key type.
    pub fn open(
        folder: &Path,
        name: &str,
        kind: KeyKind,
        now: Timestamp,
    ) -> Result<Self, PkiError> {
        if folder.join(CERTIFICATE_FILE).exists() {
            Self::load(folder)
        } else {
            Self::create_with(folder, name, kind, now)
        }
    }

    /// Returns the CA certificate in PEM. Clients need it to trust servers.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    pub const fn signer(&self) -> &Signer {
        &self.signer
    }

    /// Returns a warning if this CA expires too early for a certificate with this validity.
    pub fn validity_warning(&self, validity: Duration, now: Timestamp) -> Option<String> {
        shortened_validity_warning(validity, now, self.signer.period().expires_at())
    }

    /// Issues a device certificate and key. The certificate is long-lived because nothing renews
    /// it.
    pub fn issue_device(
        &self,
        device: &DeviceId,
        now: Timestamp,
    ) -> Result<CertificateWithKey, PkiError> {
        Ok(self.signer.issue_device(device, TEN_YEARS, now)?.into())
    }

    /// Issues a long-lived device certificate from a CSR.
    pub fn sign_device(
        &self,
        device: &DeviceId,
        csr: &SigningRequest,
        now: Timestamp,
    ) -> Result<SignedCertificate, PkiError> {
        let signed = self.signer.sign_device(device, csr, TEN_YEARS, now);
        Ok(signed?)
    }

    /// Issues a server certificate for these DNS names and IP addresses.
    pub fn issue_server(
        &self,
        names: &[String],
        now: Timestamp,
    ) -> Result<CertificateWithKey, PkiError> {
        self.issue_server_with(names, KeyKind::default(), now)
    }

    /// Issues a server certificate with the given key type.
    pub fn issue_server_with(
        &self,
        names: &[String],
        kind: KeyKind,
        now: Timestamp,
    ) -> Result<CertificateWithKey, PkiError> {
        self.issue_server_for(names, NewKey::generate(kind)?, now)
    }

    /// Returns a server certificate in PEM for an existing key file.
    pub fn sign_server_key(
        &self,
        names: &[String],
        path: &Path,
        now: Timestamp,
    ) -> Result<String, PkiError> {
        let bytes = files::read(path)?;
        let key =
            keys::read_key(&String::from_utf8_lossy(&bytes)).map_err(|error| PkiError::Parse {
                path: path.to_owned(),
                detail: error.to_string(),
            })?;
        Ok(self.issue_server_for(names, NewKey(key), now)?.certificate)
    }

    fn issue_server_for(
        &self,
        names: &[String],
        key: NewKey,
        now: Timestamp,
    ) -> Result<CertificateWithKey, PkiError> {
        let common_name = names.first().map_or("umbel", String::as_str);
        let alt_names = names.iter().map(|name| alternative_name(name));
        let alt_names = alt_names.collect::<Result<_, _>>()?;
        let issued = self
            .signer
            .issue_server(alt_names, common_name, key, SERVER_VALIDITY, now);
        Ok(issued?.into())
    }
}

impl SignedCertificate {
    /// Writes `NAME.pem` into a folder, as [`CertificateWithKey::write`] does.
    pub fn write(&self, folder: &Path, name: &str) -> Result<PathBuf, PkiError> {
        let path = folder.join(format!("{name}.pem"));
        if files::contains_ca(&path) {
            return Err(PkiError::Exists { path });
        }
        files::write(&path, &self.pem, false)?;
        Ok(path)
    }
}

impl From<(SignedCertificate, String)> for CertificateWithKey {
    fn from((certificate, key): (SignedCertificate, String)) -> Self {
        let certificate = certificate.pem;
        Self { certificate, key }
    }
}

fn alternative_name(name: &str) -> Result<SanType, PkiError> {
    if let Ok(address) = name.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(address));
    }

    // The library accepts any ASCII text, such as a URL, a port or a comma-separated list, but
    // clients would reject the certificate.
    let host = name.strip_prefix("*.").unwrap_or(name);
    let is_host = DnsName::try_from(host).is_ok();
    match name.try_into() {
        Ok(dns) if is_host => Ok(SanType::DnsName(dns)),
        Ok(_) | Err(_) => Err(PkiError::Name {
            name: name.to_owned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use rustls_pki_types::{CertificateDer, pem::PemObject};
    use x509_parser::oid_registry::{
        OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER, OID_X509_EXT_SUBJECT_KEY_IDENTIFIER,
    };

    use super::*;
    use crate::CertificateIdentity;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    fn device(name: &str) -> DeviceId {
        DeviceId::parse(name).expect("valid id")
    }

    #[test]
    fn a_device_certificate_names_its_device_and_is_valid_from_an_hour_ago() {
        let folder = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::create(folder.path(), "test", NOW).unwrap();
        let issued = ca.issue_device(&device("cam-1"), NOW).unwrap();
        let der = CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap();
        let identity = CertificateIdentity::from_certificate(&der).unwrap();
        assert_eq!(identity.common_name, "cam-1");
        assert_eq!(identity.certificate_id.len(), 64);
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).unwrap();
        assert_eq!(
            parsed.validity().not_before.timestamp(),
            1_790_000_000 - 3600
        );
        assert!(!parsed.is_ca());
    }

    #[test]
    fn a_ca_survives_a_restart_and_is_never_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let first = CertificateAuthority::create(folder.path(), "test", NOW).unwrap();
        assert!(matches!(
            CertificateAuthority::create(folder.path(), "test", NOW),
            Err(PkiError::Exists { .. })
        ));
        let reloaded = CertificateAuthority::load(folder.path()).unwrap();
        assert_eq!(first.certificate(), reloaded.certificate());
        reloaded
            .issue_server(&["localhost".into(), "127.0.0.1".into()], NOW)
            .unwrap();
    }

    #[test]
    fn the_ca_that_matches_the_key_is_selected_from_a_bundle() {
        let folder = tempfile::tempdir().unwrap();
        let (old_dir, new_dir) = (folder.path().join("old"), folder.path().join("new"));
        let old_ca = CertificateAuthority::create(&old_dir, "ours", NOW).unwrap();
        let new_ca = CertificateAuthority::create(&new_dir, "ours", NOW).unwrap();
        let bundle = format!("{}{}", old_ca.certificate(), new_ca.certificate());
        std::fs::write(new_dir.join(CERTIFICATE_FILE), &bundle).unwrap();
        let reloaded = CertificateAuthority::load(&new_dir).unwrap();
        let issued = reloaded.issue_device(&device("cam-1"), NOW).unwrap();
        let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let (issued, new_ca) = (der(&issued.certificate), der(new_ca.certificate()));
        let (_, issued) = x509_parser::parse_x509_certificate(&issued).unwrap();
        let (_, new_ca) = x509_parser::parse_x509_certificate(&new_ca).unwrap();
        let key_id = |certificate: &x509_parser::certificate::X509Certificate<'_>, oid| {
            certificate
                .get_extension_unique(&oid)
                .unwrap()
                .map(|extension| extension.value.to_vec())
        };
        let signer_key_id = key_id(&issued, OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER).unwrap();
        let ca_key_id = key_id(&new_ca, OID_X509_EXT_SUBJECT_KEY_IDENTIFIER).unwrap();
        // Skip the DER header of the identifier.
        assert!(signer_key_id.ends_with(&ca_key_id[2..]));
        std::fs::write(new_dir.join(CERTIFICATE_FILE), old_ca.certificate()).unwrap();
        let error = CertificateAuthority::load(&new_dir)
            .err()
            .unwrap()
            .to_string();
        assert!(error.contains("ca.key"), "{error}");
    }

    #[test]
    fn server_names_must_be_dns_names_or_ip_addresses() {
        let folder = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::create(folder.path(), "test", NOW).unwrap();
        let issue = |name: &str| ca.issue_server(&[name.to_owned()], NOW);
        for name in ["mqtt.example.com", "*.example.com", "node_1", "::1"] {
            issue(name).expect(name);
        }
        for name in [
            "https://mqtt.example.com",
            "mqtt.example.com:8883",
            "mqtt.example.com,10.0.0.1",
            "10.0.0.256",
            "",
            " mqtt.example.com",
            "münchen.example",
            "*",
        ] {
            let refused = issue(name);
            assert!(matches!(refused, Err(PkiError::Name { .. })), "{name}");
        }
    }

    #[test]
    fn keys_are_readable_by_their_owner_only() {
        let folder = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::create(folder.path(), "test", NOW).unwrap();
        let issued = ca.issue_device(&device("cam-1"), NOW).unwrap();
        let (_, key) = issued.write(folder.path(), "cam-1").unwrap();
        for path in [key, folder.path().join(KEY_FILE)] {
            let mode = std::fs::metadata(&path).unwrap().permissions().mode();
            assert_eq!(mode & 0o077, 0, "{}", path.display());
        }
    }

    #[test]
    fn an_issued_certificate_cannot_overwrite_a_ca() {
        let folder = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::create(folder.path(), "test", NOW).unwrap();
        let issued = ca.issue_device(&device("ca"), NOW).unwrap();
        let refused = issued.write(folder.path(), "ca");
        assert!(matches!(refused, Err(PkiError::Exists { .. })));
        CertificateAuthority::load(folder.path()).expect("the CA is intact");
        let devices = folder.path().join("devices");
        for _ in 0..2 {
            issued
                .write(&devices, "ca")
                .expect("a device certificate can be replaced");
        }
        std::fs::remove_file(folder.path().join(CERTIFICATE_FILE)).unwrap();
        let recreated = CertificateAuthority::create(folder.path(), "test", NOW);
        assert!(
            matches!(recreated, Err(PkiError::Exists { .. })),
            "the CA key still exists"
        );
    }

    #[test]
    fn keys_default_to_p256() {
        let folder = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::create(folder.path(), "test", NOW).unwrap();
        let issued = ca.issue_device(&device("cam-1"), NOW).unwrap();
        for pem in [ca.certificate(), &issued.certificate] {
            let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
            let (_, parsed) = x509_parser::parse_x509_certificate(&der).unwrap();
            let key = &parsed.tbs_certificate.subject_pki;
            // An uncompressed point of P-256 is 65 bytes.
            assert_eq!(key.subject_public_key.data.len(), 65);
        }
    }

    #[test]
    fn a_key_is_not_written_into_a_file_that_others_may_read() {
        let folder = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::create(folder.path(), "test", NOW).unwrap();
        std::fs::write(folder.path().join("cam-1.draft"), "left by a crash").unwrap();
        let issued = ca.issue_device(&device("cam-1"), NOW).unwrap();
        let (_, key) = issued.write(folder.path(), "cam-1").unwrap();
        let mode = std::fs::metadata(&key).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0);
    }

    #[test]
    fn two_certificates_of_one_device_differ_in_serial_and_id() {
        let folder = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::create(folder.path(), "test", NOW).unwrap();
        let issue_identity = || {
            let issued = ca.issue_device(&device("cam-1"), NOW).unwrap();
            CertificateIdentity::from_certificate(
                &CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap(),
            )
            .unwrap()
        };
        let (first, second) = (issue_identity(), issue_identity());
        assert_ne!(first.serial, second.serial);
        assert_ne!(first.certificate_id, second.certificate_id);
    }

    #[test]
    fn a_parse_error_names_the_file() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join(CERTIFICATE_FILE), "rubbish").unwrap();
        std::fs::write(folder.path().join(KEY_FILE), "rubbish").unwrap();
        let error = CertificateAuthority::load(folder.path())
            .err()
            .unwrap()
            .to_string();
        assert!(error.contains("ca.key"), "{error}");
        assert!(
            CertificateIdentity::from_certificate(&CertificateDer::from(vec![1, 2, 3])).is_err()
        );
    }

    #[test]
    fn a_long_lived_ca_outlasts_the_longest_certificate() {
        let folder = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::create_long_lived(folder.path(), "test", KeyKind::P256, NOW)
            .unwrap();
        assert!(ca.signer().period().expires_at() > NOW + TEN_YEARS * 3);
    }
}
