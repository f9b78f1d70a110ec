//! Join endpoint. Every node serves it to nodes that have no certificate yet.

use std::{
    net::SocketAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use metrics::counter;
use parking_lot::Mutex;
use tokio::time::Instant;
use umbel_core::{
    cluster::{ClusterCommandError, Command, Outcome},
    ids::NodeId,
    token_bucket::TokenBucket,
};

use super::{
    join::{self, JoinRequest, JoinToken, sha256},
    service::{Inner, Meta, MetaError},
};
use crate::{link::BoxFuture, metrics::JOINS, wire};

/// Burst size of the rate limit. Join requests are unauthenticated, and each costs the meta leader
/// a decision.
const BURST: u32 = 10;
/// Interval between join requests after a burst.
const INTERVAL: Duration = Duration::from_millis(500);
/// Time to wait for the local map to include an admitted node.
const MAP_UPDATE_TIMEOUT: Duration = Duration::from_secs(5);

/// Handles an encoded join request. An error is a message for the operator.
pub type JoinHandler =
    Arc<dyn Fn(SocketAddr, Bytes) -> BoxFuture<'static, Result<Bytes, String>> + Send + Sync>;

impl Meta {
    /// Creates a join token for one node. The cluster stores only its hash, so a lost token cannot
    /// be recovered.
    pub async fn create_token(&self, validity: Duration) -> Result<JoinToken, MetaError> {
        // A node that just started needs a moment to load its map.
        drop(tokio::time::timeout(MAP_UPDATE_TIMEOUT, self.ready()).await);
        let map = self.map();
        let (Some(identity), Some(ca)) = (map.identity, &map.ca) else {
            return Err(MetaError::Rejected(ClusterCommandError::NotInitialised));
        };
        let token = JoinToken::new(identity.cluster, &ca.certificate);
        let hash = token.hash();
        self.command(Command::CreateToken { hash, validity })
            .await?;
        tracing::info!(seconds = validity.as_secs(), "join token created");
        Ok(token)
    }

    /// Returns this node's rate-limited join handler.
    pub fn join_handler(&self) -> JoinHandler {
        let inner = Arc::downgrade(&self.inner);
        let bucket = Arc::new(Mutex::new(TokenBucket::full(Instant::now())));

        Arc::new(move |from, body| {
            let inner = Weak::clone(&inner);
            let allowed = bucket
                .lock()
                .try_take(INTERVAL, INTERVAL * BURST, Instant::now())
                .is_ok();
            Box::pin(async move {
                if !allowed {
                    counter!(JOINS, "outcome" => "limited").increment(1);
                    return Err(
                        "too many nodes are trying to join: try again in a few seconds".to_owned(),
                    );
                }
                let inner = inner.upgrade().ok_or("the node is stopping")?;
                inner.admit(from, &body).await
            })
        })
    }
}

impl Inner {
    async fn admit(self: &Arc<Self>, from: SocketAddr, body: &[u8]) -> Result<Bytes, String> {
        let request: JoinRequest = wire::decode(body).map_err(|error| error.to_string())?;
        let command = Command::Admit {
            token: sha256(&request.secret),
            key: sha256(&request.public_key),
            profile: request.profile,
        };
        self.admit_with(command, from, &request.public_key).await
    }

    /// Submits a command that admits a node, and returns the encoded grant for its public key.
    pub(super) async fn admit_with(
        self: &Arc<Self>,
        command: Command,
        from: SocketAddr,
        public_key: &[u8],
    ) -> Result<Bytes, String> {
        let outcome = match self.submit(command).await {
            Ok(Outcome::Admitted(node)) => self.issue_grant(node, public_key).await,
            Ok(Outcome::Done) => Err("the cluster did not assign a node ID".to_owned()),
            Err(error) => Err(error.to_string()),
        };

        match outcome {
            Ok((node, grant)) => {
                counter!(JOINS, "outcome" => "admitted").increment(1);
                tracing::info!(%from, node = node.0, "node joined the cluster");
                Ok(grant)
            },
            Err(reason) => {
                counter!(JOINS, "outcome" => "refused").increment(1);
                tracing::warn!(%from, why = %reason, "join request rejected");
                Err(reason)
            },
        }
    }

    async fn issue_grant(
        &self,
        node: NodeId,
        public_key: &[u8],
    ) -> Result<(NodeId, Bytes), String> {
        let mut map = self.map_cache.watch();
        let map_update = map.wait_for(|map| map.nodes.contains_key(&node));
        let map = match tokio::time::timeout(MAP_UPDATE_TIMEOUT, map_update).await {
            Ok(Ok(map)) => Arc::clone(&map),
            _ => return Err("this node's cluster map is out of date: try again".to_owned()),
        };

        let now = (self.config.clock)();
        match join::grant(&map, node, public_key, now) {
            Ok(Some(grant)) => Ok((node, wire::encode(&grant))),
            Ok(None) => Err("this node's cluster map is out of date: try again".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }
}
