//! Disaster recovery: creates a new cluster from one surviving node's data.

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use rand::RngExt;
use thiserror::Error;
use umbel_core::{
    cluster::{
        ClusterCommandError, ClusterId, RecoveryParams, Secret, recover_cluster as recover_map,
    },
    ids::{NodeId, ShardId},
    time::Timestamp,
};
use umbel_storage::{Ledger, ProposeError, versions::VersionFloor};

use super::{
    catalog,
    certificates::{self, CertificateError},
    identity::ClusterIdentity,
    join::sha256,
    rows::{self, RowError},
};
use crate::link::join::{JoinError, request};

/// A failed recovery. The old map is unchanged.
#[derive(Debug, Error)]
pub enum RecoveryError {
    /// The local map cannot be read.
    #[error(transparent)]
    Map(#[from] RowError),
    /// The map is missing or does not include this node.
    #[error("the map of the lost cluster: {0}")]
    Rejected(#[from] ClusterCommandError),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// The new map was not written.
    #[error("cannot write the map of the new cluster: {0}")]
    Write(#[from] ProposeError),
}

/// Atomically replaces the lost cluster's map with a new one. Returns the new identity, which must
/// be saved before the node starts, and the other former members.
pub async fn recreate_cluster(
    ledger: &dyn Ledger,
    old_identity: &ClusterIdentity,
    now: Timestamp,
) -> Result<(ClusterIdentity, Vec<NodeId>), RecoveryError> {
    let map = rows::read(ledger)?;
    let (cluster, gossip_key): (u64, [u8; 32]) = {
        let mut rng = rand::rng();
        (rng.random(), rng.random())
    };
    let cluster = ClusterId(cluster);

    let ca = certificates::generate_ca(cluster, now)?;
    let key = certificates::generate_key()?;
    let certificate = certificates::issue(&ca, cluster, old_identity.node, &key.public, now)?;
    let gossip_key = Secret::new(gossip_key.to_vec());

    let params = RecoveryParams {
        node: old_identity.node,
        cluster,
        ca,
        gossip_key: gossip_key.clone(),
        now,
    };
    let rows = recover_map(&map, &params)?;
    let writes: Result<Vec<_>, _> = rows.iter().map(rows::write).collect();
    let term = ledger.term(ShardId::META).ok_or(ProposeError::NotOwner)?;
    ledger.propose(ShardId::META, term, writes?).await?;

    let others = map.members().map(|(id, _)| id);
    let identity = ClusterIdentity {
        cluster,
        ca_certificate: params.ca.certificate,
        certificate,
        key: key.secret,
        gossip_keys: vec![(map.counters.next_key_id, gossip_key)],
        active_key_id: map.counters.next_key_id,
        peers: Vec::new(),
        bootstrap: None,
        ..old_identity.clone()
    };
    Ok((
        identity,
        others.filter(|id| *id != old_identity.node).collect(),
    ))
}

/// Returns whether the server at `address` has no certificate of this cluster, like an empty node
/// that waits to join. A server that does not respond may be a paused member.
pub async fn is_in_other_cluster(
    identity: &ClusterIdentity,
    address: SocketAddr,
    timeout: Duration,
) -> bool {
    let response = request(
        &address.to_string(),
        sha256(&identity.ca_certificate),
        Bytes::new(),
        timeout,
    )
    .await;
    matches!(response, Err(JoinError::Untrusted { .. }))
}

/// Raises the catalog revision. Restored data lacks the latest revisions, whose numbers must not be
/// reused.
pub async fn raise_revision(ledger: &dyn Ledger, floor: VersionFloor) -> Result<(), RecoveryError> {
    let term = ledger.term(ShardId::META).ok_or(ProposeError::NotOwner)?;
    let writes = catalog::raise_revision_writes(ledger, floor)?;
    Ok(ledger.propose(ShardId::META, term, writes).await?)
}
