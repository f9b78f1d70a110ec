//! The key that seals secrets of the catalog: one for a cluster, made when it is needed first.
//!
//! It travels as the keys of gossip do: a row of the cluster's own table, so it is in the data folder of every node, comes to
//! new ones over the link, survives a recovery, and is in no backup, which has of the meta group only the catalog.

use std::time::Duration;

use rand::Rng as _;
use tokio::time::timeout;
use umbel_core::{cluster::Secret, ids::ShardId};
use umbel_storage::{Ledger, Refusal};

use super::{CatalogError, CatalogStore, service::Keeper};
use crate::meta::{
    messages::{Answer, Ask},
    recovery::RefoundError,
    rows,
    service::MetaError,
    view,
};

/// How long a key that was made may take to come here with the log.
const COMES_WITHIN: Duration = Duration::from_secs(5);

impl CatalogStore {
    /// The key that seals secrets, if there is one and it is known here.
    pub fn known_sealing_key(&self) -> Option<Secret> {
        let found = rows::sealing_key(self.keeper.groups());
        found.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the encryption key for secrets");
            None
        })
    }

    /// The key that seals secrets. The first who asks has it made.
    pub async fn sealing_key(&self) -> Result<Secret, CatalogError> {
        if let Some(key) = self.known_sealing_key() {
            return Ok(key);
        }
        match self.ask(Ask::Seal).await? {
            Answer::Done => {},
            Answer::Failed(why) => return Err(MetaError::Failed(why).into()),
            Answer::NotLeader(_) => return Err(MetaError::NoQuorum.into()),
            Answer::Unknown
            | Answer::Decided(_)
            | Answer::Observed(_)
            | Answer::CatalogRevision(_)
            | Answer::Revoked(_)
            | Answer::Catalog(_) => {
                return Err(MetaError::Unknown.into());
            },
        }
        let comes = async {
            loop {
                if let Some(key) = self.known_sealing_key() {
                    return key;
                }
                view::changed(self.keeper.groups()).await;
            }
        };
        let come = timeout(COMES_WITHIN, comes).await;
        come.map_err(|_late| MetaError::Unknown.into())
    }
}

impl Keeper {
    /// Makes the key unless there is one, if this node leads.
    pub(super) async fn make_sealing_key(&self) -> Answer {
        let mut turn = match self.desk().turn(self.groups()).await {
            Ok(turn) => turn,
            Err(refused) => return refused,
        };
        match rows::sealing_key(self.groups()) {
            Ok(Some(_)) => return turn.still(Answer::Done),
            Ok(None) => {},
            Err(error) => return Answer::Failed(error.to_string()),
        }
        let key: [u8; 32] = rand::rng().random();
        let write = match rows::put_sealing_key(&Secret::new(key.to_vec())) {
            Ok(write) => write,
            Err(error) => return Answer::Failed(error.to_string()),
        };
        let written = turn.propose(vec![write]).await;
        written.map_or_else(|refused| refused, |()| Answer::Done)
    }
}

/// The key that seals secrets, as it stands in the rows of the meta group.
pub fn sealing_key(ledger: &dyn Ledger) -> Result<Option<Secret>, rows::RowError> {
    rows::sealing_key(ledger)
}

/// Writes the key of a cluster whose catalog was restored, so that its secrets can be used.
pub async fn restore_sealing_key(ledger: &dyn Ledger, key: &Secret) -> Result<(), RefoundError> {
    let term = ledger.term(ShardId::META).ok_or(Refusal::NotOwner)?;
    let write = rows::put_sealing_key(key)?;
    Ok(ledger.propose(ShardId::META, term, vec![write]).await?)
}
