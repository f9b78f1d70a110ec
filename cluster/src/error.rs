//! Startup errors.

use thiserror::Error;

use crate::config::{ConfigError, Identity};

/// A failure to start the shards. Individual damaged shards are quarantined instead.
#[derive(Debug, Error)]
pub enum StartError {
    /// A setting cannot work.
    #[error("cluster settings")]
    Config(#[from] ConfigError),
    /// The data directory belongs to another node, or to a cluster with another number of shards.
    #[error(
        "the data belongs to {stored}, which cannot be changed, but the configuration specifies {configured}: set `cluster.shards = {}` and `node.id = {}`",
        .stored.shards,
        .stored.node
    )]
    Identity {
        stored: Identity,
        configured: Identity,
    },
    /// The stored identity cannot be read or written.
    #[error("identity of the data: {0}")]
    IdentityUnknown(String),
    /// A shard's startup task ended without a result.
    #[error("start shards: {0}")]
    Task(String),
}
