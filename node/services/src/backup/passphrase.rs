//! Wraps the cluster's sealing key with a passphrase, so that a restore can decrypt the backup's
//! secrets.

use std::{fs, path::Path};

use anyhow::{Context as _, Result, bail};
use argon2::Argon2;
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use rand::Rng as _;
use serde::{Deserialize, Serialize};
use umbel_core::{cluster::Secret, text};

use crate::catalog::SecretCipher;

/// Associated data of the wrapped key.
const WRAPPED_KEY_AAD: &str = "backup/sealing-key";
/// Shorter passphrases are too easy to guess.
const CHARACTERS_MIN: usize = 12;

/// The sealing key as stored in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrappedKey {
    /// Ensures that one passphrase derives a different key for each backup.
    pub salt: String,
    /// The encrypted sealing key.
    pub key: String,
}

impl WrappedKey {
    /// Encrypts `key`. Takes tens of milliseconds and 19 MiB.
    pub fn new(key: &Secret, passphrase: &str) -> Result<Self> {
        check_passphrase(passphrase)?;
        let salt: [u8; 16] = rand::rng().random();
        let text = BASE64.encode(key.expose());
        match derive_cipher(passphrase, &salt)?.encrypt(WRAPPED_KEY_AAD, &text) {
            Some(key) => Ok(Self {
                salt: BASE64.encode(salt),
                key,
            }),
            None => bail!("the sealing key cannot be encrypted"),
        }
    }

    /// Decrypts the key. Fails if the passphrase is wrong.
    pub fn decrypt(&self, passphrase: &str) -> Result<Secret> {
        let salt = BASE64.decode(&self.salt)?;
        let Some(text) = derive_cipher(passphrase, &salt)?.decrypt(WRAPPED_KEY_AAD, &self.key)
        else {
            bail!("this is not the passphrase of the backup");
        };
        Ok(Secret::new(BASE64.decode(text)?))
    }
}

/// Reads a passphrase from the first line of a file.
pub fn read_passphrase(path: &Path) -> Result<String> {
    let shown = || path.display().to_string();
    let bytes = fs::read(path).with_context(shown)?;
    let text = text::decode(&bytes).with_context(shown)?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

/// Rejects a passphrase that is too short for a new backup.
pub fn check_passphrase(passphrase: &str) -> Result<()> {
    if passphrase.chars().count() < CHARACTERS_MIN {
        bail!("a passphrase must have at least {CHARACTERS_MIN} characters");
    }
    Ok(())
}

pub(super) fn derive_key(passphrase: &str, salt: &[u8]) -> Result<Secret> {
    let mut key = vec![0; 32];
    let stretched = Argon2::default().hash_password_into(passphrase.as_bytes(), salt, &mut key);
    stretched.map_err(|error| anyhow::anyhow!("{error}"))?;
    Ok(Secret::new(key))
}

fn derive_cipher(passphrase: &str, salt: &[u8]) -> Result<SecretCipher> {
    match SecretCipher::new(&derive_key(passphrase, salt)?) {
        Some(sealer) => Ok(sealer),
        None => bail!("cannot derive a key from the passphrase"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrapped_key_requires_its_passphrase() {
        let key = Secret::new(vec![7; 32]);
        let wrapped = WrappedKey::new(&key, "correct horse battery").unwrap();
        assert_eq!(wrapped.decrypt("correct horse battery").unwrap(), key);
        assert!(wrapped.decrypt("correct horse batterz").is_err());
        assert!(WrappedKey::new(&key, "short").is_err());
    }
}
