//! Events on their way between nodes. Who listens asks again and again, and is answered when something happens: there is
//! nothing to end when a listener dies, and after a broken link it goes on where it was.

use std::{collections::BTreeMap, time::Duration};

use futures_util::stream;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::mpsc,
    task::{AbortHandle, JoinSet},
    time::{sleep, timeout},
};
use umbel_actors::{Delivery, LocalFleet};
use umbel_core::ids::NodeId;
use umbel_storage::nodes::Reach;

use super::{Carried, EventStream, Feed, carried};
use crate::cluster::{ClusterService, rpc::NodeRpc};

/// How long a node waits for something to happen before it says that nothing did.
const QUIET_MAX: Duration = Duration::from_secs(2);
/// What asking takes besides.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// Before a node that did not answer is asked again.
const PAUSE: Duration = Duration::from_millis(500);
/// Events of one answer.
const EVENTS_MAX: usize = 256;
/// Events that wait here for their readers; then the asking waits, and the other node's ring keeps them.
const WAITING_MAX: usize = 1024;

/// Answers another node.
async fn answer(fleet: &LocalFleet, from: Option<u64>) -> Events {
    let mut feed = fleet.events(from.map(|next| next.saturating_sub(1)));
    let mut answer = Events {
        told: Vec::new(),
        next: feed.position(),
        has_gap: false,
    };
    let mut patience = QUIET_MAX;
    while answer.told.len() < EVENTS_MAX {
        match timeout(patience, feed.next()).await {
            Ok(Delivery::Event(event)) => answer.told.push(carried(&event)),
            Ok(Delivery::Lagged { .. }) => {
                answer.has_gap = true;
                // Those before the gap are told first; there are none in an answer that begins with it.
                answer.told.clear();
            },
            Ok(Delivery::Closed) | Err(_) => break,
        }
        answer.next = feed.position();
        // The rest of what is there already, and no more.
        patience = Duration::ZERO;
    }
    answer
}

/// What happens on all other nodes, those that come later included.
pub(super) fn of_others(cluster: ClusterService) -> EventStream {
    let (sender, receiver) = mpsc::channel(WAITING_MAX);
    let mut listening = JoinSet::new();
    listening.spawn(listen(cluster, sender));
    // With the stream go its tasks.
    let state = (receiver, listening);
    Box::pin(stream::unfold(state, async |(mut receiver, listening)| {
        let feed = receiver.recv().await?;
        Some((feed, (receiver, listening)))
    }))
}

async fn listen(cluster: ClusterService, sender: mpsc::Sender<Feed>) {
    let mut changes = cluster.0.nodes.changes();
    let mut tasks = JoinSet::new();
    let mut asked: BTreeMap<NodeId, AbortHandle> = BTreeMap::new();
    loop {
        asked.retain(|_, task| !task.is_finished());
        for peer in cluster.0.nodes.peers() {
            if peer.reach == Reach::Connected && !asked.contains_key(&peer.node) {
                let task = follow(cluster.clone(), peer.node, sender.clone());
                asked.insert(peer.node, tasks.spawn(task));
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Follows one node until it leaves the cluster or nobody listens any more.
async fn follow(cluster: ClusterService, node: NodeId, sender: mpsc::Sender<Feed>) {
    let mut from = None;
    loop {
        let answer = cluster.call(node, PollFeed { from }, ANSWER_WITHIN).await;
        let Ok(answer) = answer else {
            let is_known = cluster.0.nodes.peers().iter().any(|peer| peer.node == node);
            if !is_known || sender.is_closed() {
                return;
            }
            sleep(PAUSE).await;
            continue;
        };
        from = Some(answer.next);
        let gap = answer.has_gap.then_some(Feed::Lagged { next: answer.next });
        let events = answer.told.into_iter().filter_map(|event| event.event(0));
        for feed in gap.into_iter().chain(events.map(Feed::Event)) {
            if sender.send(feed).await.is_err() {
                return;
            }
        }
    }
}

/// What happened on a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Events {
    pub(crate) told: Vec<Carried>,
    /// Where to go on.
    pub(crate) next: u64,
    /// Some were lost before these.
    pub(crate) has_gap: bool,
}

/// Long-polls the feed of a node, from one of its sequence numbers or from now.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PollFeed {
    pub(crate) from: Option<u64>,
}

impl NodeRpc for PollFeed {
    type Reply = Events;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        Ok(answer(&cluster.0.fleet, self.from).await)
    }
}
