//! The map and the identity of a new cluster, made of what one node of a lost one holds.

use rand::Rng;
use thiserror::Error;
use umbel_core::{
    cluster::{ClusterId, Refounding, Rejected, Secret, refound as rows_of},
    ids::{NodeId, ShardId},
    time::Timestamp,
};
use umbel_storage::{Ledger, Refusal};

use super::{
    catalog,
    certificates::{self, CertificateError},
    identity::ClusterIdentity,
    rows::{self, RowError},
};

/// Why there is no new cluster. The old map is still there.
#[derive(Debug, Error)]
pub enum RefoundError {
    /// This node's copy of the map.
    #[error(transparent)]
    Map(#[from] RowError),
    /// It has none, or it is of another node.
    #[error("the map of the lost cluster: {0}")]
    Rejected(#[from] Rejected),
    /// Keys and certificates.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// The new map was not written.
    #[error("cannot write the map of the new cluster: {0}")]
    Write(#[from] Refusal),
}

/// Writes the map of a new cluster over that of the lost one, all at once, and returns who this node is in it, to be saved
/// before it starts, and who was in the lost cluster beside it.
pub async fn refound(
    ledger: &dyn Ledger,
    lost: &ClusterIdentity,
    now: Timestamp,
) -> Result<(ClusterIdentity, Vec<NodeId>), RefoundError> {
    let map = rows::read(ledger)?;
    let (cluster, gossip_key): (u64, [u8; 32]) = {
        let mut chance = rand::rng();
        (chance.random(), chance.random())
    };
    let cluster = ClusterId(cluster);
    let authority = certificates::authority(cluster, now)?;
    let key = certificates::key()?;
    let certificate = certificates::issue(&authority, cluster, lost.node, &key.public, now)?;
    let gossip_key = Secret::new(gossip_key.to_vec());
    let new = Refounding {
        node: lost.node,
        cluster,
        authority,
        gossip_key: gossip_key.clone(),
        now,
    };
    let rows = rows_of(&map, &new)?;
    let writes: Result<Vec<_>, _> = rows.iter().map(rows::write).collect();
    let term = ledger.term(ShardId::META).ok_or(Refusal::NotOwner)?;
    ledger.propose(ShardId::META, term, writes?).await?;
    let others = map.members().map(|(id, _)| id);
    let identity = ClusterIdentity {
        cluster,
        authority: new.authority.certificate,
        certificate,
        key: key.secret,
        gossip_keys: vec![(map.counters.next_key, gossip_key)],
        spoken_key: map.counters.next_key,
        peers: Vec::new(),
        founding: None,
        ..lost.clone()
    };
    Ok((identity, others.filter(|id| *id != lost.node).collect()))
}

/// Lets the revisions of the catalog go on `count` later, so that none is given a second time: what is restored does not
/// know the last ones.
pub async fn skip_revisions(ledger: &dyn Ledger, count: u64) -> Result<(), RefoundError> {
    let term = ledger.term(ShardId::META).ok_or(Refusal::NotOwner)?;
    let writes = catalog::skipped(ledger, count)?;
    Ok(ledger.propose(ShardId::META, term, writes).await?)
}
