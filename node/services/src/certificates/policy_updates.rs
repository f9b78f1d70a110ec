//! Broadcasts changes of a certificate's policies, so that open connections are reauthorized.

use std::{sync::Arc, time::Duration};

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

/// Timeout for a node to reauthorize the certificate's connections.
const REAUTHORIZE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum wait for a new policy to replicate to this node.
const POLICY_SYNC_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// An unresponsive node is retried for 15 minutes in total. Nodes before release 0.4 have no other
/// notification.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const ATTEMPTS: usize = 180;
/// Limits the broadcasts that are being retried.
static RETRY_PERMITS: Semaphore = Semaphore::const_new(1_000);

impl ClusterService {
    /// Applies the attachment and reauthorizes the certificate's local connections.
    pub(crate) async fn apply_attachment(&self, attachment: Attachment) {
        let access = &self.0.access;
        let deadline = Instant::now() + POLICY_SYNC_TIMEOUT;
        while !access.has_policies(&attachment.policies) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        let id = attachment.id.to_string();
        access.apply_attachment(attachment);
        self.0.broker.reauthorize_principal(&id).await;
    }

    /// Notifies all nodes, including this one. On return, the reachable nodes have reauthorized.
    pub(crate) async fn broadcast_attachment(&self, attachment: Attachment) {
        let remote_update = self.send_attachment(self.peer_ids(), &attachment);
        let (missing_nodes, ()) =
            tokio::join!(remote_update, self.apply_attachment(attachment.clone()));
        if missing_nodes.is_empty() {
            return;
        }

        let Ok(permit) = RETRY_PERMITS.try_acquire() else {
            tracing::warn!(nodes = ?missing_nodes, "cannot notify these nodes of a certificate's policy change yet");
            return;
        };
        let cluster = self.clone();
        drop(tokio::spawn(async move {
            cluster.retry_broadcast(missing_nodes, &attachment).await;
            drop(permit);
        }));
    }

    /// Returns the nodes that did not confirm.
    async fn send_attachment(&self, nodes: Vec<NodeId>, attachment: &Attachment) -> Vec<NodeId> {
        let request = ApplyPolicies(Box::new(attachment.clone()));
        if attachment.documents.is_empty() {
            return self
                .call_nodes(nodes, request, REAUTHORIZE_TIMEOUT)
                .await
                .missing_nodes;
        }
        let request = ApplyInlinePolicies(request.0, attachment.documents.clone());
        self.call_nodes(nodes, request, REAUTHORIZE_TIMEOUT)
            .await
            .missing_nodes
    }

    async fn retry_broadcast(&self, mut missing_nodes: Vec<NodeId>, attachment: &Attachment) {
        for _ in 0..ATTEMPTS {
            sleep(RETRY_INTERVAL).await;
            let members = self.peer_ids();
            missing_nodes.retain(|node| members.contains(node));
            missing_nodes = self.send_attachment(missing_nodes, attachment).await;
            if missing_nodes.is_empty() {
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
        cluster.apply_attachment(*self.0).await;
        Ok(true)
    }
}

/// Like [`ApplyPolicies`], with the documents of inline policies.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ApplyInlinePolicies(Box<Attachment>, Vec<Arc<str>>);

impl NodeRpc for ApplyInlinePolicies {
    type Reply = bool;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        let Self(mut attachment, documents) = self;
        attachment.documents = documents;
        cluster.apply_attachment(*attachment).await;
        Ok(true)
    }
}
