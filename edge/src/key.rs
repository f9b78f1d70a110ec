//! The device's private key: generated or imported, and optionally encrypted.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use pkcs8::{EncryptedPrivateKeyInfoRef, PrivateKeyInfoRef, pkcs5::pbes2};
use rcgen::{CertificateParams, CertificateSigningRequest, DistinguishedName, DnType, KeyPair};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use yasna::models::ObjectIdentifier;
use zeroize::Zeroizing;

use crate::{
    Error, Result, Secret,
    certificate::{Chain, decode_pem, pem},
    files::{self, PRIVATE},
};

const PLAIN: &str = "PRIVATE KEY";
const ENCRYPTED: &str = "ENCRYPTED PRIVATE KEY";
/// PBKDF2 rounds, which a small ARM core computes at each start. scrypt would use more memory than the rest of the program.
const ROUNDS: u32 = 100_000;

const RSA: &[u64] = &[1, 2, 840, 113_549, 1, 1, 1];
const EC: &[u64] = &[1, 2, 840, 10045, 2, 1];
const P256: &[u64] = &[1, 2, 840, 10045, 3, 1, 7];
const P384: &[u64] = &[1, 3, 132, 0, 34];

/// A private key for TLS client authentication.
pub(crate) struct Key {
    pkcs8: Zeroizing<Vec<u8>>,
    public_bytes: Vec<u8>,
    was_encrypted: bool,
}

impl Key {
    /// Reads PKCS #8, SEC 1 or PKCS #1 from PEM.
    pub(crate) fn read(path: &Path, secret: Option<&Secret>) -> Result<Self> {
        let text = Zeroizing::new(files::read_text(path)?);
        let find_pem_block = |label| {
            decode_pem(&text, label)
                .into_iter()
                .next()
                .map(Zeroizing::new)
        };
        let invalid = |reason| Error::invalid(path.display(), reason);

        let key = if let Some(der) = find_pem_block(ENCRYPTED) {
            Self::from_pkcs8(&decrypt(path, &der, secret)?, true)
        } else if let Some(der) = find_pem_block(PLAIN) {
            Self::from_pkcs8(&der, false)
        } else if text.contains("Proc-Type:") {
            let help = "it is encrypted in OpenSSL's legacy format; convert it with `openssl pkcs8 -topk8`";
            return Err(invalid(help));
        } else if let Some(der) = find_pem_block("EC PRIVATE KEY") {
            let with_curve = |curve| Self::from_pkcs8(&wrap_pkcs8(EC, Some(curve), &der), false);
            with_curve(P256).or_else(|| with_curve(P384))
        } else if let Some(der) = find_pem_block("RSA PRIVATE KEY") {
            Self::from_pkcs8(&wrap_pkcs8(RSA, None, &der), false)
        } else {
            return Err(invalid("it holds no private key in PEM"));
        };

        key.ok_or_else(|| invalid("the key is not P-256, P-384, Ed25519 or RSA from 2,048 bits"))
    }

    /// Reads the device's own key. Encrypts it if there is a secret, and restricts its permissions.
    pub(crate) fn load_device_key(path: &Path, secret: Option<&Secret>) -> Result<Self> {
        let key = Self::read(path, secret)?;
        if secret.is_some() && !key.was_encrypted {
            key.write(path, secret)?;
        }
        let file_error = |error| Error::file(path, error);
        if fs::metadata(path).map_err(file_error)?.permissions().mode() & 0o077 != 0
            && let Err(error) = fs::set_permissions(path, Permissions::from_mode(PRIVATE))
        {
            tracing::warn!(path = %path.display(), %error, "other users can read the private key: set its mode to 0600");
        }
        Ok(key)
    }

    /// Reads or generates the device's key. A new key is saved before it is used, because the server identifies a device by its
    /// key.
    pub(crate) fn load_or_generate(path: &Path, secret: Option<&Secret>) -> Result<Self> {
        if files::exists(path)? {
            return Self::load_device_key(path, secret);
        }
        let key_pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).ok();
        let key = key_pair.and_then(|key_pair| Self::from_pkcs8(key_pair.serialized_der(), false));
        let key = key.ok_or_else(|| Error::invalid(path.display(), "cannot generate a key"))?;
        key.write(path, secret)?;
        Ok(key)
    }

    pub(crate) fn write(&self, path: &Path, secret: Option<&Secret>) -> Result<()> {
        let text = Zeroizing::new(match secret {
            None => pem(PLAIN, &self.pkcs8),
            Some(secret) => {
                let encrypted = encrypt(&self.pkcs8, &secret.reveal()?);
                let encrypted = encrypted.map_err(|error| Error::invalid(path.display(), error))?;
                pem(ENCRYPTED, encrypted.as_bytes())
            },
        });
        files::write(path, text.as_bytes(), PRIVATE)
    }

    /// Whether a certificate matches this key.
    pub(crate) fn matches(&self, chain: &Chain) -> bool {
        self.public_bytes == chain.public_key
    }

    /// Creates a CSR (PKCS #10).
    pub(crate) fn csr(&self, common_name: &str) -> Result<CertificateSigningRequest> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CommonName, common_name);
        let key_pair = KeyPair::try_from(&PrivatePkcs8KeyDer::from(self.pkcs8.as_slice()));
        let csr = key_pair.and_then(|key_pair| params.serialize_request(&key_pair));
        csr.map_err(|error| Error::invalid("the CSR", error))
    }

    /// Creates a CSR in PEM format.
    pub(crate) fn csr_pem(&self, common_name: &str) -> Result<String> {
        Ok(pem("CERTIFICATE REQUEST", self.csr(common_name)?.der()))
    }

    pub(crate) fn for_tls(&self) -> PrivateKeyDer<'static> {
        PrivatePkcs8KeyDer::from(self.pkcs8.to_vec()).into()
    }

    fn from_pkcs8(pkcs8: &[u8], was_encrypted: bool) -> Option<Self> {
        let key_pair = KeyPair::try_from(&PrivatePkcs8KeyDer::from(pkcs8)).ok()?;
        Some(Self {
            pkcs8: Zeroizing::new(pkcs8.to_vec()),
            public_bytes: key_pair.public_key_raw().to_vec(),
            was_encrypted,
        })
    }
}

/// Converts a key in an older format to PKCS #8 (RFC 5208, section 5).
fn wrap_pkcs8(algorithm: &[u64], curve: Option<&[u64]>, key: &[u8]) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(yasna::construct_der(|writer| {
        writer.write_sequence(|info| {
            info.next().write_u8(0);
            info.next().write_sequence(|id| {
                id.next()
                    .write_oid(&ObjectIdentifier::from_slice(algorithm));
                match curve {
                    Some(curve) => id.next().write_oid(&ObjectIdentifier::from_slice(curve)),
                    None => id.next().write_null(),
                }
            });
            info.next().write_bytes(key);
        });
    }))
}

fn encrypt(key: &[u8], passphrase: &[u8]) -> pkcs8::Result<pkcs8::SecretDocument> {
    let (salt, iv): ([u8; 16], [u8; 16]) = (rand::random(), rand::random());
    let scheme = pbes2::Parameters::generate_pbkdf2_sha256_aes256cbc(ROUNDS, &salt, iv)?;
    PrivateKeyInfoRef::try_from(key)?.encrypt_with_params(scheme, passphrase)
}

fn decrypt(path: &Path, der: &[u8], secret: Option<&Secret>) -> Result<Zeroizing<Vec<u8>>> {
    let path = path.display();
    let missing_error =
        || Error::passphrase(format_args!("{path} is encrypted, and none is given"));
    let passphrase = secret.ok_or_else(missing_error)?.reveal()?;
    let encrypted = EncryptedPrivateKeyInfoRef::try_from(der);
    let encrypted = encrypted.map_err(|error| Error::invalid(&path, error))?;
    let key = encrypted.decrypt(&*passphrase);
    let key =
        key.map_err(|_error| Error::passphrase(format_args!("it does not decrypt {path}")))?;
    Ok(Zeroizing::new(key.as_bytes().to_vec()))
}
