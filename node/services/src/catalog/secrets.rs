//! Catalog secrets that a node presents to other servers. They are encrypted on write and decrypted
//! on use. See [`sealed`].

use thiserror::Error;
use umbel_core::{
    catalog::{
        Change, Decision, Kind, Resource, Verb, decide,
        sealed::{self, Cipher},
    },
    ids::Name,
    time::Timestamp,
};

use super::{Refused, encryption::SecretCipher, map_catalog_error};
use crate::certificates::Vault;

/// A secret cannot be decrypted with this cluster's key.
#[derive(Clone, Copy, Debug, Error)]
#[error(
    "`{0}` was encrypted by another cluster or for another address, as after a restore from a backup without a passphrase: apply it again"
)]
pub struct DecryptError(&'static str);

impl Cipher for SecretCipher {
    fn encrypt(&self, context: &str, plaintext: &str) -> Option<String> {
        Self::encrypt(self, context, plaintext)
    }

    fn decrypt(&self, context: &str, ciphertext: &str) -> Option<String> {
        Self::decrypt(self, context, ciphertext)
    }
}

/// Validates a change while its secrets are plaintext, then encrypts them.
pub async fn encrypt_secrets(vault: &dyn Vault, change: Change) -> Result<Change, Refused> {
    if change.kind.destination_fields().is_empty() || change.verb == Verb::Delete {
        return Ok(change);
    }

    // This validation is not repeated, so it needs the current catalog.
    vault.catch_up().await?;
    let mut current = None;
    let mut decision = Ok(Decision::Delete);
    vault.read(&mut |catalog| {
        current = catalog.get(change.kind, &change.name).cloned();
        decision = decide(catalog, &change, 0, Timestamp::default());
    });
    decision?;

    let key = vault.sealing_key().await.map_err(map_catalog_error)?;
    let cipher = SecretCipher::new(&key)
        .ok_or_else(|| Refused::Internal("the sealing key cannot be used".to_owned()))?;
    Ok(sealed::encrypt_secrets(
        change,
        current.as_deref(),
        &cipher,
    )?)
}

/// Decrypts a resource's secrets. The key may reach a node shortly after the resource.
pub fn decrypt_secrets(
    vault: &dyn Vault,
    kind: Kind,
    name: &Name,
    resource: &Resource,
) -> Result<Resource, DecryptError> {
    let secret_cipher = vault
        .known_sealing_key()
        .and_then(|key| SecretCipher::new(&key));
    let cipher: &dyn Cipher = secret_cipher
        .as_ref()
        .map_or(&NoKey, |secret_cipher| secret_cipher);
    sealed::decrypt_secrets(kind, name, resource, cipher).map_err(DecryptError)
}

/// A cipher without a key, which suffices for resources without secrets.
struct NoKey;

impl Cipher for NoKey {
    fn encrypt(&self, _context: &str, _plain: &str) -> Option<String> {
        None
    }

    fn decrypt(&self, _context: &str, _ciphertext: &str) -> Option<String> {
        None
    }
}
