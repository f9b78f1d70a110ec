//! Forwards events between nodes by long polling. A dead subscriber needs no cleanup, and a
//! subscriber resumes from its cursor after a link failure.

use std::{collections::BTreeMap, time::Duration};

use futures_util::stream;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::mpsc,
    task::{AbortHandle, JoinSet},
    time::{sleep, timeout},
};
use umbel_actors::{Delivery, LocalFleet};
use umbel_core::{ids::NodeId, supervision::critical};
use umbel_storage::nodes::Reachability;

use super::{EventStream, FeedItem, ForwardedEvent, to_forwarded_event};
use crate::cluster::{ClusterService, rpc::NodeRpc};

/// Maximum wait before an empty response.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// Covers the long poll and the round trip.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before retrying an unresponsive node.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of events per response.
const EVENTS_MAX: usize = 256;
/// Local buffer size. When it is full, polling pauses and events stay in the peer's ring buffer.
const BUFFERED_EVENTS_MAX: usize = 1024;
/// The relay numbers the notice.
const GAP: FeedItem = FeedItem::Lagged { next: 0 };

/// Serves a long poll from a peer.
async fn poll_events(fleet: &LocalFleet, start_sequence: Option<u64>) -> EventBatch {
    let mut feed = fleet.events(start_sequence.map(|next| next.saturating_sub(1)));
    let mut batch = EventBatch {
        events: Vec::new(),
        next: feed.position(),
        has_gap: false,
    };

    let mut time_limit = LONG_POLL_TIMEOUT;
    while batch.events.len() < EVENTS_MAX {
        match timeout(time_limit, feed.next()).await {
            Ok(Delivery::Event(event)) => batch.events.push(to_forwarded_event(&event)),
            Ok(Delivery::Lagged { .. }) => {
                batch.has_gap = true;
                // A response that reports a gap contains only events after the gap.
                batch.events.clear();
            },
            Ok(Delivery::Closed) | Err(_) => break,
        }
        batch.next = feed.position();
        // Drain the available events without waiting for more.
        time_limit = Duration::ZERO;
    }
    batch
}

/// Streams the events of all peers, including those that join later.
pub(super) fn subscribe_to_peers(cluster: ClusterService) -> EventStream {
    let (sender, receiver) = mpsc::channel(BUFFERED_EVENTS_MAX);
    let mut tasks = JoinSet::new();
    tasks.spawn(critical("feed_peers", follow_peers(cluster, sender)));
    // Dropping the stream aborts its tasks.
    let state = (receiver, tasks);
    Box::pin(stream::unfold(state, async |(mut receiver, tasks)| {
        let item = receiver.recv().await?;
        Some((item, (receiver, tasks)))
    }))
}

async fn follow_peers(cluster: ClusterService, sender: mpsc::Sender<FeedItem>) {
    let mut changes = cluster.0.nodes.changes();
    let mut tasks = JoinSet::new();
    let mut followers: BTreeMap<NodeId, AbortHandle> = BTreeMap::new();
    let mut joined_late = false;
    let mut repair_count = cluster.repair_count();

    loop {
        // A repair can undo changes that readers have seen.
        let previous_repair_count = std::mem::replace(&mut repair_count, cluster.repair_count());
        if previous_repair_count != repair_count && sender.send(GAP).await.is_err() {
            return;
        }

        followers.retain(|_, task| !task.is_finished());
        for peer in cluster.0.nodes.peers() {
            if peer.reachability == Reachability::Connected && !followers.contains_key(&peer.node) {
                let task = follow_peer(cluster.clone(), peer.node, joined_late, sender.clone());
                followers.insert(peer.node, tasks.spawn(critical("feed_follower", task)));
            }
        }
        joined_late = true;

        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Polls one node until it leaves the cluster or the receiver is dropped.
/// With `joined_late`, the node was unreachable when the stream began.
async fn follow_peer(
    cluster: ClusterService,
    node: NodeId,
    joined_late: bool,
    sender: mpsc::Sender<FeedItem>,
) {
    let mut cursor = None;
    let mut is_failing = false;
    loop {
        let response = cluster
            .call(node, PollFeed { from: cursor }, RPC_TIMEOUT)
            .await;
        let Ok(response) = response else {
            // The node may never return to report what it has lost.
            if !std::mem::replace(&mut is_failing, true) && sender.send(GAP).await.is_err() {
                return;
            }
            let is_known = cluster.0.nodes.peers().iter().any(|peer| peer.node == node);
            if !is_known || sender.is_closed() {
                return;
            }
            sleep(RETRY_DELAY).await;
            continue;
        };

        let has_missed_start = cursor.is_none() && (joined_late || is_failing);
        cursor = Some(response.next);
        is_failing = false;

        let gap = (response.has_gap || has_missed_start).then_some(GAP);
        let events = response
            .events
            .into_iter()
            .filter_map(|event| event.into_event(0));
        for item in gap.into_iter().chain(events.map(FeedItem::Event)) {
            if sender.send(item).await.is_err() {
                return;
            }
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct EventBatch {
    pub(crate) events: Vec<ForwardedEvent>,
    /// Cursor for the next poll.
    pub(crate) next: u64,
    /// Set if events were lost before this batch.
    pub(crate) has_gap: bool,
}

/// Long-polls the feed of a node, from one of its sequence numbers or from now.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PollFeed {
    pub(crate) from: Option<u64>,
}

impl NodeRpc for PollFeed {
    type Reply = EventBatch;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        Ok(poll_events(&cluster.0.fleet, self.from).await)
    }
}
