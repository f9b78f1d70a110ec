//! Tells all nodes what is attached to a certificate from now on, so that connections go on under it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};
use umbel_core::ids::NodeId;

use crate::{
    cluster::{Answer, Ask, ClusterService},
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
        let ask = Ask::Attached(Box::new(attachment.clone()));
        let told = self.ask_all(&ask, JUDGED_WITHIN);
        let (told, ()) = tokio::join!(told, self.heard(attachment));
        let left = self.without(&told);
        if left.is_empty() {
            return;
        }
        let Ok(turn) = UNHEARD.try_acquire() else {
            tracing::warn!(nodes = ?left, "cannot notify these nodes of a certificate's policy change: their connections keep the old permissions");
            return;
        };
        let this = self.clone();
        drop(tokio::spawn(async move {
            this.tell_again(left, &ask).await;
            drop(turn);
        }));
    }

    /// Nodes of the cluster that gave no answer.
    fn without(&self, told: &BTreeMap<NodeId, Answer>) -> BTreeSet<NodeId> {
        let peers = self.0.nodes.peers().into_iter();
        let peers = peers.map(|peer| peer.node);
        peers.filter(|node| !told.contains_key(node)).collect()
    }

    async fn tell_again(&self, mut left: BTreeSet<NodeId>, ask: &Ask) {
        for _ in 0..ATTEMPTS {
            sleep(AGAIN_EVERY).await;
            let members = self.without(&BTreeMap::new());
            left.retain(|node| members.contains(node));
            for node in left.clone() {
                if self.ask_one(node, ask.clone(), JUDGED_WITHIN).await.is_ok() {
                    left.remove(&node);
                }
            }
            if left.is_empty() {
                return;
            }
        }
    }
}
