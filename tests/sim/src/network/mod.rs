//! The network between nodes, modeled after the TCP link.
//!
//! Each node dials each peer, and only that connection determines reachability. A cut stalls messages
//! until the silence timeout breaks the connection and loses them. A paused node receives messages
//! into its socket buffer, and notices nothing until it continues.

mod transport;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use tokio::sync::oneshot;
use umbel_cluster::link::{Service, Timing};
use umbel_core::ids::NodeId;
use umbel_storage::{Boot, Peer, Reachability};

pub(crate) use self::transport::Endpoint;
use crate::trace;

/// The sender and the receiver.
pub(crate) type Route = (NodeId, NodeId);
type Response = Result<Bytes, String>;

struct Message {
    from: NodeId,
    service: Service,
    body: Bytes,
    /// `None` for a notification.
    request: Option<(u64, Duration)>,
}

#[derive(Default)]
pub(crate) struct Network {
    /// A route is listed once for each fault that cuts it.
    pub(crate) cuts: Vec<Route>,
    /// The maximum extra latency of a node's messages, in milliseconds.
    pub(crate) jitter: BTreeMap<NodeId, u64>,
    endpoints: BTreeMap<NodeId, Arc<Endpoint>>,
    links: BTreeMap<Route, Link>,
    connects: BTreeMap<Route, u64>,
    last_request: u64,
}

/// One node's view of a peer.
#[derive(Default)]
struct Link {
    connection: Option<Connection>,
    boot: Option<Boot>,
    /// The duration of the silence, or without a connection, the time since it broke.
    failing_for: Duration,
    was_reset: bool,
    is_gone: bool,
    dial_at: Duration,
}

/// Messages in flight have their time of arrival. Those of one service keep their order.
#[derive(Default)]
struct Connection {
    outbound: BTreeMap<Service, VecDeque<(Duration, Message)>>,
    responses: VecDeque<(Duration, u64, Response)>,
    waiting: BTreeMap<u64, oneshot::Sender<Response>>,
}

impl Network {
    /// Ends a node's process. Its messages in flight are lost.
    pub(crate) fn unplug(&mut self, node: NodeId) {
        self.endpoints.remove(&node);
        self.links.retain(|(from, _), _| *from != node);
        self.connects.retain(|(_, to), _| *to != node);
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = NodeId> {
        self.endpoints.keys().copied()
    }

    pub(crate) fn set_address_book(&mut self, node: NodeId, peers: &BTreeSet<NodeId>) {
        self.links
            .retain(|(from, to), _| *from != node || peers.contains(to));
        for peer in peers.iter().filter(|peer| **peer != node) {
            self.links.entry((node, *peer)).or_default();
        }
        self.publish_peers();
    }

    pub(crate) fn step(&mut self, step: Duration, is_paused: impl Fn(NodeId) -> bool) {
        let (now, mut has_changed, mut opened) = (trace::now(), false, Vec::new());
        for (&(from, to), link) in &mut self.links {
            let [can_send, can_receive] =
                [(from, to), (to, from)].map(|route| !self.cuts.contains(&route));
            let (peer, before) = (self.endpoints.get(&to), link.reach());
            let same_process = peer.filter(|peer| Some(peer.boot) == link.boot);
            if let Some(connection) = &mut link.connection {
                connection.deliver(now, same_process.filter(|_| can_send), can_receive);
            }
            if is_paused(from) {
                continue;
            }
            let is_open = can_send && can_receive && !is_paused(to);
            link.failing_for += step;
            if link.connection.is_some() {
                link.was_reset = same_process.is_none() && can_receive;
                if link.was_reset || link.failing_for > Timing::default().silence_timeout {
                    link.disconnect();
                } else if is_open {
                    link.failing_for = Duration::ZERO;
                }
            } else if link.dial(now, is_open, peer.map(|peer| peer.boot)) {
                opened.push((from, to));
            }
            has_changed |= link.reach() != before;
        }
        for (from, to) in opened {
            *self.connects.entry((from, to)).or_default() += 1;
            let boot = self.endpoints.get(&from).map(|endpoint| endpoint.boot);
            if let Some(reverse) = self
                .links
                .get_mut(&(to, from))
                .filter(|link| link.boot != boot)
            {
                *reverse = Link {
                    boot,
                    ..Link::default()
                };
            }
        }
        if has_changed {
            self.publish_peers();
        }
    }

    fn publish_peers(&self) {
        for (node, endpoint) in &self.endpoints {
            let links = self.links.iter().filter(|((from, _), _)| from == node);
            let peers = links.map(|(&(_, node), link)| Peer {
                node,
                boot: link.boot,
                reachability: link.reach(),
            });
            let peers: Vec<_> = peers.collect();
            if *endpoint.peers.borrow() != peers {
                tracing::debug!("node {node} sees {peers:?}");
                endpoint.peers.send_replace(peers);
            }
        }
    }

    fn arrival(&self, (from, to): Route) -> Duration {
        let jitter = self.jitter.get(&from).max(self.jitter.get(&to));
        trace::now() + trace::random_millis(0..jitter.copied().unwrap_or(12))
    }
}

impl Link {
    const fn reach(&self) -> Reachability {
        match (&self.connection, self.is_gone) {
            (Some(_), _) => Reachability::Connected,
            (None, false) => Reachability::Unreachable,
            (None, true) => Reachability::Gone,
        }
    }

    fn disconnect(&mut self) {
        (self.connection, self.failing_for) = (None, Duration::ZERO);
    }

    /// Returns whether a connection was opened. `boot` is that of the listening process.
    fn dial(&mut self, now: Duration, is_open: bool, boot: Option<Boot>) -> bool {
        let (timing, is_refused) = (
            Timing::default(),
            self.was_reset && is_open && boot.is_none(),
        );
        self.is_gone |= self.failing_for
            > if is_refused {
                timing.gone_after_refused
            } else {
                timing.gone_after
            };
        if now >= self.dial_at {
            self.dial_at = now + trace::random_millis(20..400);
            if is_open && boot.is_some() {
                *self = Self {
                    connection: Some(Connection::default()),
                    boot,
                    ..Self::default()
                };
            }
        }
        self.connection.is_some()
    }
}

impl Connection {
    fn deliver(&mut self, now: Duration, peer: Option<&Arc<Endpoint>>, can_receive: bool) {
        for queue in self.outbound.values_mut() {
            while let Some(peer) = peer
                && let Some((_, message)) = queue.pop_front_if(|(arrival, _)| *arrival <= now)
            {
                if peer.inbox.try_send(message).is_err() {
                    trace::violation("the socket buffer of a node overflows");
                }
            }
        }
        while let Some((_, id, response)) = self
            .responses
            .pop_front_if(|(arrival, ..)| can_receive && *arrival <= now)
        {
            // The caller may have timed out.
            drop(self.waiting.remove(&id).map(|caller| caller.send(response)));
        }
    }
}
