//! Why the shards of a node do not start.

use thiserror::Error;

use crate::config::{ConfigError, Identity};

/// Why the shards do not start. Damage of single shards is not among the reasons: they are quarantined.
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
        /// Who wrote it.
        stored: Identity,
        /// Who reads it.
        configured: Identity,
    },
    /// Who wrote the data cannot be read, or not be written.
    #[error("identity of the data: {0}")]
    IdentityUnknown(String),
    /// A task that starts a shard ended without an answer.
    #[error("start shards: {0}")]
    Task(String),
}
