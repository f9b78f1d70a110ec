//! Tells all nodes what is attached to a certificate from now on, so that connections go on under it.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};
use umbel_core::ids::NodeId;

use crate::{
    cluster::{ClusterService, rpc::NodeRpc},
    identity::Attachment,
};

/// How long a node may take to judge whoever is connected with the certificate.
const JUDGED_WITHIN: Duration = Duration::from_secs(3);
/// How long a node waits for a policy that was made a moment ago: its note is on its way.
const KNOWN_WITHIN: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// How often and how long a node is told again that did not answer: a quarter of an hour in all. Whoever is connected to it after
/// that is judged when they connect next.
const AGAIN_EVERY: Duration = Duration::from_secs(5);
const ATTEMPTS: usize = 180;
/// Changes that some node has to be told again.
static UNHEARD: Semaphore = Semaphore::const_new(1_000);

impl ClusterService {
    /// Has whoever is connected to this node with a certificate judged by what is attached to it now.
    pub(crate) async fn heard(&self, attachment: Attachment) {
        let access = &self.0.access;
        let until = Instant::now() + KNOWN_WITHIN;
        while !access.knows(&attachment.policies) && Instant::now() < until {
            sleep(LOOK_EVERY).await;
        }
        let id = attachment.id.to_string();
        access.hear(attachment);
        self.0.broker.judge_again(&|principal| principal == id);
    }

    /// Tells every node, this one included. When it returns, those that can be reached have judged.
    pub(crate) async fn attached(&self, attachment: Attachment) {
        let request = ApplyPolicies(Box::new(attachment.clone()));
        let replies = self.call_peers(request.clone(), JUDGED_WITHIN);
        let (replies, ()) = tokio::join!(replies, self.heard(attachment));
        let left = replies.missing;
        if left.is_empty() {
            return;
        }
        let Ok(turn) = UNHEARD.try_acquire() else {
            tracing::warn!(nodes = ?left, "cannot notify these nodes of a certificate's policy change: their connections keep the old permissions");
            return;
        };
        let this = self.clone();
        drop(tokio::spawn(async move {
            this.tell_again(left, &request).await;
            drop(turn);
        }));
    }

    async fn tell_again(&self, mut left: Vec<NodeId>, request: &ApplyPolicies) {
        for _ in 0..ATTEMPTS {
            sleep(AGAIN_EVERY).await;
            let members = self.peer_ids();
            left.retain(|node| members.contains(node));
            let replies = self.call_nodes(left, request.clone(), JUDGED_WITHIN);
            left = replies.await.missing;
            if left.is_empty() {
                return;
            }
        }
    }
}

/// Reauthorizes the connections of a certificate with its new policies.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ApplyPolicies(pub(crate) Box<Attachment>);

impl NodeRpc for ApplyPolicies {
    type Reply = bool;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        cluster.heard(*self.0).await;
        Ok(true)
    }
}
