//! Joining a cluster with a token.
//!
//! The token holds the fingerprint of the cluster CA, which authenticates the cluster, and a
//! secret, which authenticates the new node. The cluster stores only the secret's hash. The secret
//! is sent only after the fingerprint is verified.

use std::{fmt, future::Future, net::SocketAddr, path::Path, str::FromStr, time::Duration};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use bytes::Bytes;
use rand::RngExt;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use umbel_core::{
    cluster::{ClusterId, ClusterMap, Profile, Secret},
    ids::NodeId,
    time::Timestamp,
};

use super::{
    certificates::{self, CertificateError},
    identity::{ClusterIdentity, IdentityError},
};
use crate::wire;

/// Token prefix, which secret scanners can match.
const PREFIX: &str = "umbel-join";
/// Timeout per seed. The seed may have to wait for an election.
pub(super) const SEED_TIMEOUT: Duration = Duration::from_secs(10);

/// A token that admits one node. It is displayed once, at creation. `Debug` redacts it.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    pub cluster: ClusterId,
    /// SHA-256 of the CA certificate.
    pub ca_hash: [u8; 32],
    secret: [u8; 32],
}

/// The text is not a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("this is not a join token (umbel-join.<cluster>.<fingerprint>.<secret>)")]
pub struct JoinTokenError;

impl JoinToken {
    /// Generates a token with a random secret.
    pub(super) fn new(cluster: ClusterId, ca_certificate: &[u8]) -> Self {
        Self {
            cluster,
            ca_hash: sha256(ca_certificate),
            secret: rand::rng().random(),
        }
    }

    /// The hash that the cluster stores.
    pub(super) fn hash(&self) -> [u8; 32] {
        sha256(&self.secret)
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ca_hash = BASE64.encode(self.ca_hash);
        let secret = BASE64.encode(self.secret);
        write!(f, "{PREFIX}.{}.{ca_hash}.{secret}", self.cluster)
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinToken({}, ..)", self.cluster)
    }
}

impl FromStr for JoinToken {
    type Err = JoinTokenError;

    fn from_str(text: &str) -> Result<Self, JoinTokenError> {
        let mut parts = text.trim().split('.');
        let mut next_part = || parts.next().ok_or(JoinTokenError);
        if next_part()? != PREFIX {
            return Err(JoinTokenError);
        }

        let cluster = next_part()?.parse().map_err(|_no_id| JoinTokenError)?;
        let decode = |text: &str| -> Option<[u8; 32]> { BASE64.decode(text).ok()?.try_into().ok() };
        let ca_hash = decode(next_part()?).ok_or(JoinTokenError)?;
        let secret = decode(next_part()?).ok_or(JoinTokenError)?;
        if parts.next().is_some() {
            return Err(JoinTokenError);
        }

        Ok(Self {
            cluster,
            ca_hash,
            secret,
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct JoinRequest {
    /// The token's secret.
    pub(super) secret: [u8; 32],
    /// The node's public key (DER).
    #[serde(rename = "public")]
    pub(super) public_key: Vec<u8>,
    pub(super) profile: Profile,
}

/// The response to a successful join.
#[derive(Serialize, Deserialize)]
pub(super) struct JoinGrant {
    pub(super) node: NodeId,
    pub(super) cluster: ClusterId,
    pub(super) shards: u16,
    #[serde(rename = "authority")]
    pub(super) ca_certificate: Vec<u8>,
    pub(super) certificate: Vec<u8>,
    pub(super) gossip_keys: Vec<(u32, Secret)>,
    #[serde(rename = "spoken_key")]
    pub(super) active_key_id: u32,
    pub(super) peers: Vec<(NodeId, SocketAddr)>,
}

/// A failed join. No identity was written to the data directory.
#[derive(Debug, Error)]
pub enum JoinError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// Key generation failed.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// No seed admitted the node. Holds every seed's error, so that unreachable seeds do not hide a
    /// rejection.
    #[error("{}", .0.join("; "))]
    Refused(Vec<String>),
    #[error("no seed was given")]
    NoSeed,
}

/// Joins through one of the seeds and saves the new identity.
///
/// `send` sends bytes to a seed whose certificate matches the fingerprint. The key is stored first,
/// so a retry with the same token gets the same node ID after a lost response or a crash.
pub async fn join<F, A>(
    data_dir: &Path,
    token: &JoinToken,
    seeds: &[String],
    profile: Profile,
    send: F,
) -> Result<ClusterIdentity, JoinError>
where
    F: Fn(String, [u8; 32], Bytes, Duration) -> A,
    A: Future<Output = Result<Bytes, String>>,
{
    if ClusterIdentity::load(data_dir)?.is_some() {
        return Err(IdentityError::exists(data_dir).into());
    }

    let key = super::identity::pending_join_key(data_dir, &token.hash())?;
    let request = JoinRequest {
        secret: token.secret,
        public_key: certificates::derive_public_key(&key)?,
        profile,
    };
    let body = wire::encode(&request);

    let mut errors = Vec::new();
    for seed in seeds {
        let result = send(seed.clone(), token.ca_hash, body.clone(), SEED_TIMEOUT).await;
        let verified = result.and_then(|response| verify_grant(token, &response));
        match verified {
            Ok(grant) => return Ok(save_identity(data_dir, grant, key)?),
            // Link errors already include the address.
            Err(reason) if reason.starts_with(seed.as_str()) => errors.push(reason),
            Err(reason) => errors.push(format!("{seed}: {reason}")),
        }
    }

    if errors.is_empty() {
        return Err(JoinError::NoSeed);
    }
    Err(JoinError::Refused(errors))
}

fn verify_grant(token: &JoinToken, response: &[u8]) -> Result<JoinGrant, String> {
    let grant: JoinGrant = wire::decode(response).map_err(|error| error.to_string())?;
    if grant.cluster != token.cluster || sha256(&grant.ca_certificate) != token.ca_hash {
        return Err("the response comes from a different cluster than the token".to_owned());
    }
    Ok(grant)
}

/// Saves the identity of an admitted node, and deletes its pending key.
pub(super) fn save_identity(
    data_dir: &Path,
    grant: JoinGrant,
    key: Secret,
) -> Result<ClusterIdentity, IdentityError> {
    let identity = ClusterIdentity {
        cluster: grant.cluster,
        node: grant.node,
        shards: grant.shards,
        ca_certificate: grant.ca_certificate,
        certificate: grant.certificate,
        key,
        gossip_keys: grant.gossip_keys,
        active_key_id: grant.active_key_id,
        peers: grant.peers,
        bootstrap: None,
    };

    identity.save(data_dir)?;
    super::identity::remove_pending_join_key(data_dir)?;
    Ok(identity)
}

/// Builds the grant for an admitted node. Returns `None` if the local map does not include the node
/// yet.
pub(super) fn grant(
    map: &ClusterMap,
    node: NodeId,
    public_key: &[u8],
    now: Timestamp,
) -> Result<Option<JoinGrant>, CertificateError> {
    let is_admitted = map.nodes.contains_key(&node);
    let (Some(identity), Some(ca), true) = (map.identity, &map.ca, is_admitted) else {
        return Ok(None);
    };

    let certificate = certificates::issue(ca, identity.cluster, node, public_key, now)?;
    let keys = map.gossip_keys.iter();
    let others = map.members().filter(|(id, _)| *id != node);
    Ok(Some(JoinGrant {
        node,
        cluster: identity.cluster,
        shards: identity.shards,
        ca_certificate: ca.certificate.clone(),
        certificate,
        gossip_keys: keys.map(|(id, key)| (*id, key.key.clone())).collect(),
        active_key_id: map.active_gossip_key(now).unwrap_or_default(),
        peers: others
            .map(|(id, node)| (id, node.profile.addresses.link))
            .collect(),
    }))
}

pub(super) fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
    hash
}

#[cfg(test)]
mod tests;
