//! What opens the secrets of a backup: the cluster's sealing key, under a passphrase.

use std::{fs, path::Path};

use anyhow::{Context as _, Result, bail};
use argon2::Argon2;
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use rand::Rng as _;
use serde::{Deserialize, Serialize};
use umbel_core::{cluster::Secret, text};

use crate::catalog::Sealer;

/// Where the key is sealed for.
const PLACE: &str = "backup/sealing-key";
/// Shorter ones are guessed.
const CHARACTERS_MIN: usize = 12;

/// The key as it stands in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wrapped {
    /// Makes the same passphrase another key in each backup.
    pub salt: String,
    /// The sealing key, sealed.
    pub key: String,
}

impl Wrapped {
    /// Seals a key. Takes tens of milliseconds and 19 MiB.
    pub fn new(key: &Secret, passphrase: &str) -> Result<Self> {
        if passphrase.chars().count() < CHARACTERS_MIN {
            bail!("a passphrase must have at least {CHARACTERS_MIN} characters");
        }
        let salt: [u8; 16] = rand::rng().random();
        let text = BASE64.encode(key.expose());
        match sealer(passphrase, &salt)?.seal(PLACE, &text) {
            Some(key) => Ok(Self {
                salt: BASE64.encode(salt),
                key,
            }),
            None => bail!("the sealing key cannot be encrypted"),
        }
    }

    /// The key, if this is the passphrase.
    pub fn open(&self, passphrase: &str) -> Result<Secret> {
        let salt = BASE64.decode(&self.salt)?;
        let Some(text) = sealer(passphrase, &salt)?.open(PLACE, &self.key) else {
            bail!("this is not the passphrase of the backup");
        };
        Ok(Secret::new(BASE64.decode(text)?))
    }
}

/// The passphrase in a file: its first line.
pub fn passphrase_in(path: &Path) -> Result<String> {
    let shown = || path.display().to_string();
    let bytes = fs::read(path).with_context(shown)?;
    let text = text::decode(&bytes).with_context(shown)?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

fn sealer(passphrase: &str, salt: &[u8]) -> Result<Sealer> {
    let mut key = vec![0; 32];
    let stretched = Argon2::default().hash_password_into(passphrase.as_bytes(), salt, &mut key);
    stretched.map_err(|error| anyhow::anyhow!("{error}"))?;
    match Sealer::new(&Secret::new(key)) {
        Some(sealer) => Ok(sealer),
        None => bail!("cannot derive a key from the passphrase"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_opens_with_its_passphrase_only() {
        let key = Secret::new(vec![7; 32]);
        let wrapped = Wrapped::new(&key, "correct horse battery").unwrap();
        assert_eq!(wrapped.open("correct horse battery").unwrap(), key);
        assert!(wrapped.open("correct horse batterz").is_err());
        assert!(Wrapped::new(&key, "short").is_err());
    }
}
