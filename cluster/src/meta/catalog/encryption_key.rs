//! The cluster's encryption key for catalog secrets, created on first use.
//!
//! Like the gossip keys, it is a row of the cluster table. It is replicated to every node's data
//! directory and survives disaster recovery. Backups exclude it, because they contain only the
//! catalog of the meta group.

use std::time::Duration;

use rand::RngExt as _;
use tokio::time::timeout;
use umbel_core::{cluster::Secret, ids::ShardId};
use umbel_storage::{Ledger, ProposeError};

use super::{CatalogError, CatalogStore, service::CatalogService};
use crate::meta::{
    messages::{MetaRequest, MetaResponse},
    recovery::RecoveryError,
    rows,
    service::MetaError,
    view,
};

/// Time to wait for a new key to replicate to this node.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(5);

impl CatalogStore {
    /// Returns the encryption key if this node has it.
    pub fn local_encryption_key(&self) -> Option<Secret> {
        let result = rows::read_encryption_key(self.service.groups());
        result.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the encryption key for secrets");
            None
        })
    }

    /// Returns the encryption key, creating it on first use.
    pub async fn encryption_key(&self) -> Result<Secret, CatalogError> {
        if let Some(key) = self.local_encryption_key() {
            return Ok(key);
        }

        match self.call_leader(MetaRequest::CreateEncryptionKey).await? {
            MetaResponse::Done => {},
            MetaResponse::Failed(reason) => return Err(MetaError::Failed(reason).into()),
            MetaResponse::NotLeader(_) => return Err(MetaError::NoQuorum.into()),
            MetaResponse::Unknown
            | MetaResponse::Decided(_)
            | MetaResponse::Observed(_)
            | MetaResponse::Survey(_)
            | MetaResponse::CatalogRevision(_)
            | MetaResponse::Revoked(_)
            | MetaResponse::Catalog(_) => {
                return Err(MetaError::Unknown.into());
            },
        }

        let replicated = async {
            loop {
                if let Some(key) = self.local_encryption_key() {
                    return key;
                }
                view::changed(self.service.groups()).await;
            }
        };
        let result = timeout(REPLICATION_TIMEOUT, replicated).await;
        result.map_err(|_late| MetaError::Unknown.into())
    }
}

impl CatalogService {
    /// Creates the key if it is missing. Leader only.
    pub(super) async fn create_encryption_key(&self) -> MetaResponse {
        let mut guard = match self.decision_lock().acquire(self.groups()).await {
            Ok(guard) => guard,
            Err(response) => return response,
        };
        match rows::read_encryption_key(self.groups()) {
            Ok(Some(_)) => return guard.if_still_leader(MetaResponse::Done),
            Ok(None) => {},
            Err(error) => return MetaResponse::Failed(error.to_string()),
        }

        let key: [u8; 32] = rand::rng().random();
        let write = match rows::put_encryption_key(&Secret::new(key.to_vec())) {
            Ok(write) => write,
            Err(error) => return MetaResponse::Failed(error.to_string()),
        };
        let result = guard.propose(vec![write]).await;
        result.map_or_else(|response| response, |()| MetaResponse::Done)
    }
}

/// Reads the encryption key from the meta group's rows.
pub fn read_encryption_key(ledger: &dyn Ledger) -> Result<Option<Secret>, rows::RowError> {
    rows::read_encryption_key(ledger)
}

/// Writes the key of a cluster whose catalog was restored, so that its secrets can be used.
pub async fn restore_encryption_key(
    ledger: &dyn Ledger,
    key: &Secret,
) -> Result<(), RecoveryError> {
    let term = ledger.term(ShardId::META).ok_or(ProposeError::NotOwner)?;
    let write = rows::put_encryption_key(key)?;
    Ok(ledger.propose(ShardId::META, term, vec![write]).await?)
}
