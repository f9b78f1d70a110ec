//! Wraps the cluster's sealing key with a passphrase, so that a restore can decrypt the backup's
//! secrets.

use std::{fs, path::Path};

use anyhow::{Context as _, Result, bail};
use argon2::Argon2;
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use rand::RngExt as _;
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

/// The text of a passphrase file. It is read once, because the file can be a pipe.
pub struct PassphraseFile(String);

impl PassphraseFile {
    pub fn read(path: &Path) -> Result<Self> {
        let display_path = || path.display().to_string();
        let bytes = fs::read(path).with_context(display_path)?;
        Ok(Self(
            text::decode(&bytes)
                .with_context(display_path)?
                .into_owned(),
        ))
    }

    /// Returns the first line that is not blank. A line ends with LF, CRLF or CR.
    pub fn passphrase(&self) -> &str {
        let mut lines = self.0.split(['\r', '\n']);
        lines
            .find(|line| !line.trim().is_empty())
            .unwrap_or_default()
    }

    /// Decrypts a backup's key. Releases before 0.4 used the first line, including a lone CR.
    pub fn unlock(&self, key: &WrappedKey) -> Result<Secret> {
        key.decrypt(self.passphrase())
            .or_else(|_| key.decrypt(self.0.lines().next().unwrap_or_default()))
    }
}

/// Reads the passphrase for a new backup.
pub fn read_passphrase(path: &Path) -> Result<String> {
    Ok(PassphraseFile::read(path)?.passphrase().to_owned())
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
    let result = Argon2::default().hash_password_into(passphrase.as_bytes(), salt, &mut key);
    result.map_err(|error| anyhow::anyhow!("{error}"))?;
    Ok(Secret::new(key))
}

fn derive_cipher(passphrase: &str, salt: &[u8]) -> Result<SecretCipher> {
    match SecretCipher::new(&derive_key(passphrase, salt)?) {
        Some(cipher) => Ok(cipher),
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

    #[test]
    fn blank_lines_and_line_ends_are_not_part_of_a_passphrase() {
        for text in [
            " a b ",
            " a b \r",
            " a b \rnote\r",
            "\n a b \n",
            " \r\n a b \r\n",
        ] {
            assert_eq!(PassphraseFile(text.to_owned()).passphrase(), " a b ");
        }
    }

    #[test]
    fn a_file_with_a_lone_cr_unlocks_the_backup_of_an_earlier_release() {
        let key = Secret::new(vec![7; 32]);
        let file = PassphraseFile("correct horse battery\r".to_owned());
        let wrapped = WrappedKey::new(&key, &file.0).unwrap();
        assert_eq!(file.unlock(&wrapped).unwrap(), key);
    }
}
