//! Where newcomers ask: on any node, before they have a certificate.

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
    cluster::{Command, Outcome, Rejected},
    ids::NodeId,
    token_bucket::TokenBucket,
};

use super::{
    join::{self, JoinRequest, JoinToken, sha256},
    service::{Inner, Meta, MetaError},
};
use crate::{link::BoxFuture, metrics::JOINS, wire};

/// Newcomers answered at once; each costs the meta leader a decision, and there is no certificate to blame.
const BURST: u32 = 10;
/// Interval between join requests after a burst.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long this node waits to see in its own map whom the leader let in.
const SEEN_WITHIN: Duration = Duration::from_secs(5);

/// Answers a newcomer: bytes for bytes, or a sentence for its operator.
pub type JoinDesk =
    Arc<dyn Fn(SocketAddr, Bytes) -> BoxFuture<'static, Result<Bytes, String>> + Send + Sync>;

impl Meta {
    /// Makes an invitation for one node. The cluster keeps only its hash: whoever loses it makes another.
    pub async fn create_token(&self, lives: Duration) -> Result<JoinToken, MetaError> {
        // A node that was just started learns within a moment that it belongs to a cluster.
        drop(tokio::time::timeout(SEEN_WITHIN, self.ready()).await);
        let map = self.map();
        let (Some(identity), Some(authority)) = (map.identity, &map.authority) else {
            return Err(MetaError::Rejected(Rejected::NotInitialised));
        };
        let token = JoinToken::new(identity.cluster, &authority.certificate);
        let hash = token.hash();
        self.command(Command::CreateToken { hash, lives }).await?;
        tracing::info!(seconds = lives.as_secs(), "join token created");
        Ok(token)
    }

    /// Where newcomers ask this node.
    pub fn join_desk(&self) -> JoinDesk {
        let inner = Arc::downgrade(&self.inner);
        let budget = Arc::new(Mutex::new(TokenBucket::full(Instant::now())));
        Arc::new(move |from, body| {
            let inner = Weak::clone(&inner);
            let allowed = budget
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
            key: sha256(&request.public),
            profile: request.profile,
        };
        let outcome = match self.submit(command).await {
            Ok(Outcome::Admitted(node)) => self.granted(node, &request.public).await,
            Ok(Outcome::Done) => Err("the cluster did not assign a node ID".to_owned()),
            Err(error) => Err(error.to_string()),
        };
        match outcome {
            Ok((node, grant)) => {
                counter!(JOINS, "outcome" => "admitted").increment(1);
                tracing::info!(%from, node = node.0, "node joined the cluster");
                Ok(grant)
            },
            Err(why) => {
                counter!(JOINS, "outcome" => "refused").increment(1);
                tracing::warn!(%from, %why, "join request rejected");
                Err(why)
            },
        }
    }

    async fn granted(&self, node: NodeId, public: &[u8]) -> Result<(NodeId, Bytes), String> {
        let mut map = self.view.watch();
        let seen = map.wait_for(|map| map.nodes.contains_key(&node));
        let map = match tokio::time::timeout(SEEN_WITHIN, seen).await {
            Ok(Ok(map)) => Arc::clone(&map),
            _ => return Err("this node's cluster map is out of date: try again".to_owned()),
        };
        let now = (self.config.clock)();
        match join::grant(&map, node, public, now) {
            Ok(Some(grant)) => Ok((node, wire::encode(&grant))),
            Ok(None) => Err("this node's cluster map is out of date: try again".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }
}
