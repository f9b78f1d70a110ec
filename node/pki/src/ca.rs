//! An authority in a folder: makes itself, then issues server and device certificates.

use std::{
    io,
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use rcgen::{KeyPair, PublicKeyData as _, SanType};
use rustls_pki_types::DnsName;
use thiserror::Error;
use umbel_core::{certificates::KeyKind, ids::DeviceId, time::Timestamp};

use crate::{
    csr::SigningRequest,
    files::{self, CERTIFICATE_FILE, KEY_FILE, load_certificates},
    identity::public_key,
    keys,
    new_key::NewKey,
    signer::{Signed, Signer, SignerError, TEN_YEARS},
};

/// Life of a server's certificate: some clients trust none that is good for more than 398 days.
const SERVER_LIFE: Duration = Duration::from_hours(24 * 397);

/// Why a certificate could not be made or read. Nothing was issued.
#[derive(Debug, Error)]
pub enum PkiError {
    /// A file could not be read or written.
    #[error("{path}: {source}")]
    File {
        /// Which file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// A file holds no usable PEM.
    #[error("{path}: {detail}")]
    Parse {
        /// Which file.
        path: PathBuf,
        /// What is wrong with it.
        detail: String,
    },
    /// The folder has an authority already; it is never overwritten.
    #[error("{path} exists already")]
    Exists {
        /// Its certificate.
        path: PathBuf,
    },
    /// A name for a server certificate is neither a DNS name nor an address.
    #[error("`{name}` is neither a DNS name nor an IP address")]
    Name {
        /// The name.
        name: String,
    },
    /// Nothing was signed.
    #[error(transparent)]
    Sign(#[from] SignerError),
}

/// A certificate and its key, in PEM.
#[derive(Clone)]
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// The private key. There is no `Debug` for it, on purpose.
    pub key: String,
}

impl Issued {
    /// Writes `NAME.pem` and `NAME.key` (readable by the owner only) into a folder. What was issued for that name before
    /// is replaced; an authority never is.
    pub fn write(&self, folder: &Path, name: &str) -> Result<(PathBuf, PathBuf), PkiError> {
        let certificate = folder.join(format!("{name}.pem"));
        let key = folder.join(format!("{name}.key"));
        if files::holds_authority(&certificate) {
            return Err(PkiError::Exists { path: certificate });
        }
        files::write(&key, &self.key, true)?;
        files::write(&certificate, &self.certificate, false)?;
        Ok((certificate, key))
    }
}

/// A certificate authority on this machine.
pub struct Authority {
    signer: Signer,
    /// What its file says, which may be more than its own certificate.
    certificate: String,
}

impl Authority {
    /// Makes an authority in a folder that has none.
    pub fn create(folder: &Path, name: &str, now: Timestamp) -> Result<Self, PkiError> {
        Self::create_with(folder, name, KeyKind::default(), now)
    }

    /// The same with a key of some kind.
    pub fn create_with(
        folder: &Path,
        name: &str,
        kind: KeyKind,
        now: Timestamp,
    ) -> Result<Self, PkiError> {
        Self::check_free(folder)?;
        Self::keep(folder, Signer::create_with(name, kind, now)?)
    }

    /// Makes an authority below this one, in a folder that has none.
    pub fn intermediate(
        &self,
        folder: &Path,
        name: &str,
        now: Timestamp,
    ) -> Result<Self, PkiError> {
        Self::check_free(folder)?;
        Self::keep(folder, self.signer.intermediate(name, now)?)
    }

    // A key without its certificate may be all that is left of an authority.
    fn check_free(folder: &Path) -> Result<(), PkiError> {
        let files = [folder.join(CERTIFICATE_FILE), folder.join(KEY_FILE)];
        match files.into_iter().find(|path| path.exists()) {
            Some(path) => Err(PkiError::Exists { path }),
            None => Ok(()),
        }
    }

    fn keep(folder: &Path, signer: Signer) -> Result<Self, PkiError> {
        let certificate = signer.certificate().pem.clone();
        files::write(&folder.join(KEY_FILE), &signer.key(), true)?;
        files::write(&folder.join(CERTIFICATE_FILE), &certificate, false)?;
        Ok(Self {
            signer,
            certificate,
        })
    }

    /// Reads the authority of a folder.
    pub fn load(folder: &Path) -> Result<Self, PkiError> {
        let path = folder.join(CERTIFICATE_FILE);
        let key_path = folder.join(KEY_FILE);
        let parse = |path: &Path, detail: String| PkiError::Parse {
            path: path.to_owned(),
            detail,
        };
        let text = |path: &Path| {
            String::from_utf8(files::read(path)?).map_err(|e| parse(path, format!("not text: {e}")))
        };
        let certificate = text(&path)?;
        let key: KeyPair =
            keys::read_key(&text(&key_path)?).map_err(|e| parse(&key_path, e.to_string()))?;
        // A file of several authorities, as `tls.ca` may be: the one whose key this is signs.
        let its_key = key.subject_public_key_info();
        let all = load_certificates(&path)?;
        let own = all.iter().find(|one| public_key(one) == its_key);
        let own = own.ok_or_else(|| {
            let key_path = key_path.display();
            parse(&path, format!("no certificate here belongs to {key_path}"))
        })?;
        let own = Signed::of(own);
        let signer = Signer::new(own, key).map_err(|e| parse(&path, e.to_string()))?;
        Ok(Self {
            signer,
            certificate,
        })
    }

    /// Reads the authority of a folder, or makes one with a key of some kind.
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

    /// The authority's certificate in PEM: what clients need to trust servers.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Its certificate alone, and its key: what signs.
    pub const fn signer(&self) -> &Signer {
        &self.signer
    }

    /// A certificate that speaks for one device. Nobody comes by to renew it.
    pub fn issue_device(&self, device: &DeviceId, now: Timestamp) -> Result<Issued, PkiError> {
        Ok(self.signer.issue_device(device, TEN_YEARS, now)?.into())
    }

    /// The same for a key that the device keeps to itself.
    pub fn sign_device(
        &self,
        device: &DeviceId,
        request: &SigningRequest,
        now: Timestamp,
    ) -> Result<Signed, PkiError> {
        let signed = self.signer.sign_device(device, request, TEN_YEARS, now);
        Ok(signed?)
    }

    /// A certificate for a server that is reached by these DNS names and addresses.
    pub fn issue_server(&self, names: &[String], now: Timestamp) -> Result<Issued, PkiError> {
        self.issue_server_with(names, KeyKind::default(), now)
    }

    /// The same with a key of some kind.
    pub fn issue_server_with(
        &self,
        names: &[String],
        kind: KeyKind,
        now: Timestamp,
    ) -> Result<Issued, PkiError> {
        let common_name = names.first().map_or("umbel", String::as_str);
        let others = names.iter().map(|name| alternative_name(name));
        let others = others.collect::<Result<_, _>>()?;
        let key = NewKey::make(kind)?;
        let issued = self
            .signer
            .issue_server(others, common_name, key, (SERVER_LIFE, now));
        Ok(issued?.into())
    }
}

impl Signed {
    /// Writes `NAME.pem` into a folder, as [`Issued::write`] does.
    pub fn write(&self, folder: &Path, name: &str) -> Result<PathBuf, PkiError> {
        let path = folder.join(format!("{name}.pem"));
        if files::holds_authority(&path) {
            return Err(PkiError::Exists { path });
        }
        files::write(&path, &self.pem, false)?;
        Ok(path)
    }
}

impl From<(Signed, String)> for Issued {
    fn from((certificate, key): (Signed, String)) -> Self {
        let certificate = certificate.pem;
        Self { certificate, key }
    }
}

fn alternative_name(name: &str) -> Result<SanType, PkiError> {
    if let Ok(address) = name.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(address));
    }
    // The library takes any text of ASCII, and clients would refuse the certificate: a URL, a port, a list with commas.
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
    use crate::Bearer;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    fn device(name: &str) -> DeviceId {
        DeviceId::parse(name).expect("valid id")
    }

    #[test]
    fn a_device_certificate_names_its_device_and_is_valid_from_an_hour_ago() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::create(folder.path(), "test", NOW).unwrap();
        let issued = authority.issue_device(&device("cam-1"), NOW).unwrap();
        let der = CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap();
        let bearer = Bearer::of(&der).unwrap();
        assert_eq!(bearer.common_name, "cam-1");
        assert_eq!(bearer.certificate_id.len(), 64);
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).unwrap();
        assert_eq!(
            parsed.validity().not_before.timestamp(),
            1_790_000_000 - 3600
        );
        assert!(!parsed.is_ca());
    }

    #[test]
    fn an_authority_survives_a_restart_and_is_never_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let first = Authority::create(folder.path(), "test", NOW).unwrap();
        assert!(matches!(
            Authority::create(folder.path(), "test", NOW),
            Err(PkiError::Exists { .. })
        ));
        let again = Authority::load(folder.path()).unwrap();
        assert_eq!(first.certificate(), again.certificate());
        again
            .issue_server(&["localhost".into(), "127.0.0.1".into()], NOW)
            .unwrap();
    }

    #[test]
    fn the_authority_whose_key_is_there_signs_whatever_else_is_trusted() {
        let folder = tempfile::tempdir().unwrap();
        let (old, new) = (folder.path().join("old"), folder.path().join("new"));
        let ended = Authority::create(&old, "ours", NOW).unwrap();
        let ours = Authority::create(&new, "ours", NOW).unwrap();
        let both = format!("{}{}", ended.certificate(), ours.certificate());
        std::fs::write(new.join(CERTIFICATE_FILE), &both).unwrap();
        let again = Authority::load(&new).unwrap();
        let issued = again.issue_device(&device("cam-1"), NOW).unwrap();
        let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let (issued, ours) = (der(&issued.certificate), der(ours.certificate()));
        let (_, issued) = x509_parser::parse_x509_certificate(&issued).unwrap();
        let (_, ours) = x509_parser::parse_x509_certificate(&ours).unwrap();
        let key_id = |of: &x509_parser::certificate::X509Certificate<'_>, oid| {
            of.get_extension_unique(&oid)
                .unwrap()
                .map(|found| found.value.to_vec())
        };
        let signer = key_id(&issued, OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER).unwrap();
        let own = key_id(&ours, OID_X509_EXT_SUBJECT_KEY_IDENTIFIER).unwrap();
        // The identifier itself, without the headers around it.
        assert!(signer.ends_with(&own[2..]));
        std::fs::write(new.join(CERTIFICATE_FILE), ended.certificate()).unwrap();
        let refused = Authority::load(&new).err().unwrap().to_string();
        assert!(refused.contains("ca.key"), "{refused}");
    }

    #[test]
    fn a_server_is_named_as_clients_name_it() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::create(folder.path(), "test", NOW).unwrap();
        let issue = |name: &str| authority.issue_server(&[name.to_owned()], NOW);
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
        let authority = Authority::create(folder.path(), "test", NOW).unwrap();
        let issued = authority.issue_device(&device("cam-1"), NOW).unwrap();
        let (_, key) = issued.write(folder.path(), "cam-1").unwrap();
        for path in [key, folder.path().join(KEY_FILE)] {
            let mode = std::fs::metadata(&path).unwrap().permissions().mode();
            assert_eq!(mode & 0o077, 0, "{}", path.display());
        }
    }

    #[test]
    fn an_authority_is_not_overwritten_by_what_is_issued_under_its_name() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::create(folder.path(), "test", NOW).unwrap();
        let issued = authority.issue_device(&device("ca"), NOW).unwrap();
        let refused = issued.write(folder.path(), "ca");
        assert!(matches!(refused, Err(PkiError::Exists { .. })));
        Authority::load(folder.path()).expect("it is whole");
        let devices = folder.path().join("devices");
        for _ in 0..2 {
            issued.write(&devices, "ca").expect("it may be renewed");
        }
        std::fs::remove_file(folder.path().join(CERTIFICATE_FILE)).unwrap();
        let again = Authority::create(folder.path(), "test", NOW);
        assert!(
            matches!(again, Err(PkiError::Exists { .. })),
            "its key is left"
        );
    }

    #[test]
    fn keys_are_of_the_type_that_is_cheap_to_verify() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::create(folder.path(), "test", NOW).unwrap();
        let issued = authority.issue_device(&device("cam-1"), NOW).unwrap();
        for pem in [authority.certificate(), &issued.certificate] {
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
        let authority = Authority::create(folder.path(), "test", NOW).unwrap();
        std::fs::write(folder.path().join("cam-1.draft"), "left by a crash").unwrap();
        let issued = authority.issue_device(&device("cam-1"), NOW).unwrap();
        let (_, key) = issued.write(folder.path(), "cam-1").unwrap();
        let mode = std::fs::metadata(&key).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0);
    }

    #[test]
    fn two_certificates_of_one_device_differ_in_serial_and_id() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::create(folder.path(), "test", NOW).unwrap();
        let bearer = || {
            let issued = authority.issue_device(&device("cam-1"), NOW).unwrap();
            Bearer::of(&CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap())
                .unwrap()
        };
        let (one, two) = (bearer(), bearer());
        assert_ne!(one.serial, two.serial);
        assert_ne!(one.certificate_id, two.certificate_id);
    }

    #[test]
    fn rubbish_is_an_error_that_names_the_file() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join(CERTIFICATE_FILE), "rubbish").unwrap();
        std::fs::write(folder.path().join(KEY_FILE), "rubbish").unwrap();
        let error = Authority::load(folder.path()).err().unwrap().to_string();
        assert!(error.contains("ca.key"), "{error}");
        assert!(Bearer::of(&CertificateDer::from(vec![1, 2, 3])).is_err());
    }
}
