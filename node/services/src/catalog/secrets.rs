//! Secrets of the catalog that a node presents to other servers: sealed on their way in, opened where they are used. The rules
//! are in [`sealed`].

use thiserror::Error;
use umbel_core::{
    catalog::{
        Change, Decision, Kind, Resource, Verb, decide,
        sealed::{self, Cipher},
    },
    ids::Name,
    time::Timestamp,
};

use super::{Refused, encryption::Sealer, refused};
use crate::certificates::Vault;

/// A secret does not open with the key of this cluster.
#[derive(Clone, Copy, Debug, Error)]
#[error(
    "`{0}` was encrypted by another cluster or for another address, as after a restore from a backup without a passphrase: apply it again"
)]
pub struct Unopened(&'static str);

impl Cipher for Sealer {
    fn seal(&self, context: &str, plain: &str) -> Option<String> {
        Self::seal(self, context, plain)
    }

    fn open(&self, context: &str, sealed: &str) -> Option<String> {
        Self::open(self, context, sealed)
    }
}

/// A change as it may be written down. Its kind checks it while its secrets are plain.
pub async fn seal(vault: &dyn Vault, change: Change) -> Result<Change, Refused> {
    if change.kind.destination().is_empty() || change.verb == Verb::Delete {
        return Ok(change);
    }
    // What is judged here is not judged again, so this node must not be behind.
    vault.catch_up().await?;
    let (mut current, mut decided) = (None, Ok(Decision::Delete));
    vault.read(&mut |catalog| {
        current = catalog.get(change.kind, &change.name).cloned();
        decided = decide(catalog, &change, 0, Timestamp::default());
    });
    decided?;
    let key = vault.sealing_key().await.map_err(refused)?;
    let sealer = Sealer::new(&key)
        .ok_or_else(|| Refused::Internal("the sealing key cannot be used".to_owned()))?;
    Ok(sealed::seal(change, current.as_deref(), &sealer)?)
}

/// The resource with its secrets plain. The key may come to a node a moment after the resource.
pub fn opened(
    vault: &dyn Vault,
    kind: Kind,
    name: &Name,
    resource: &Resource,
) -> Result<Resource, Unopened> {
    let sealer = vault.known_sealing_key().and_then(|key| Sealer::new(&key));
    let cipher: &dyn Cipher = sealer.as_ref().map_or(&NoKey, |sealer| sealer);
    sealed::open((kind, name), resource, cipher).map_err(Unopened)
}

/// Opens nothing, which is enough for a resource without secrets.
struct NoKey;

impl Cipher for NoKey {
    fn seal(&self, _context: &str, _plain: &str) -> Option<String> {
        None
    }

    fn open(&self, _context: &str, _sealed: &str) -> Option<String> {
        None
    }
}
