//! State of the simulated network: nodes, cuts and links.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use umbel_core::ids::NodeId;
use umbel_storage::nodes::{Boot, Peer, Reachability};

use super::{NodeInstance, Shared, channel::MemoryConnection};

/// A directed pair of nodes.
pub(super) type Route = (NodeId, NodeId);

#[derive(Default)]
pub(super) struct Net {
    /// Running nodes.
    instances: BTreeMap<NodeId, Arc<NodeInstance>>,
    /// All nodes ever started. This is every node's address book.
    pub(super) known_nodes: BTreeSet<NodeId>,
    /// Blocked routes.
    pub(super) blocked_routes: BTreeSet<Route>,
    /// Latency of routes that are not in `delays`.
    pub(super) delay: Duration,
    pub(super) delays: BTreeMap<Route, Duration>,
    links: BTreeMap<Route, Link>,
}

/// One node's view of a peer.
struct Link {
    connection: Option<Arc<MemoryConnection>>,
    boot: Option<Boot>,
    reachability: Reachability,
    /// The pending timeout. Scheduling another cancels it.
    pending_timeout: Option<TimeoutKind>,
    generation: u64,
}

/// The kind of a link timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TimeoutKind {
    /// The silence timeout, which breaks the link.
    Silent,
    /// The downtime timeout, which marks the peer as gone.
    Gone,
}

/// A scheduled link timeout.
#[derive(Clone, Copy, Debug)]
pub(super) struct ScheduledTimeout {
    route: Route,
    kind: TimeoutKind,
    generation: u64,
    pub(super) delay: Duration,
}

impl Default for Link {
    fn default() -> Self {
        Self {
            connection: None,
            boot: None,
            reachability: Reachability::Unreachable,
            pending_timeout: None,
            generation: 0,
        }
    }
}

impl Link {
    /// Schedules a timeout unless it is already pending.
    fn schedule_timeout(
        &mut self,
        route: Route,
        kind: TimeoutKind,
        delay: Duration,
    ) -> Option<ScheduledTimeout> {
        if self.pending_timeout == Some(kind) {
            return None;
        }
        self.pending_timeout = Some(kind);
        self.generation += 1;
        Some(ScheduledTimeout {
            route,
            kind,
            generation: self.generation,
            delay,
        })
    }

    fn forget_plan(&mut self) {
        self.pending_timeout = None;
        self.generation += 1;
    }

    fn break_off(&mut self) {
        if let Some(connection) = self.connection.take() {
            connection.break_off();
        }
        self.reachability = self.reachability.max(Reachability::Unreachable);
    }
}

impl Net {
    pub(super) fn start(&mut self, instance: Arc<NodeInstance>) {
        self.known_nodes.insert(instance.node);
        self.links.retain(|route, _| route.0 != instance.node);
        self.instances.insert(instance.node, instance);
    }

    pub(super) fn stop(&mut self, node: NodeId) {
        let Some(instance) = self.instances.remove(&node) else {
            return;
        };
        instance.stopped.send_replace(true);
        for (_, link) in self
            .links
            .iter_mut()
            .filter(|(route, _)| has_endpoint(route, node))
        {
            link.break_off();
        }
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.known_nodes.remove(&node);
        self.links.retain(|route, _| !has_endpoint(route, node));
    }

    pub(super) fn instance(&self, node: NodeId) -> Option<Arc<NodeInstance>> {
        self.instances.get(&node).map(Arc::clone)
    }

    /// The connection to a peer, if the link is up.
    pub(super) fn connection(&self, from: NodeId, to: NodeId) -> Option<Arc<MemoryConnection>> {
        self.links.get(&(from, to))?.connection.clone()
    }

    /// The latency of a route, or `None` if it is cut.
    pub(super) fn latency(&self, route: Route) -> Option<Duration> {
        let delay = self.delays.get(&route).copied().unwrap_or(self.delay);
        (!self.blocked_routes.contains(&route)).then_some(delay)
    }

    /// Connects unblocked routes and returns the timeouts to schedule for the others.
    pub(super) fn update_links(&mut self, shared: &Arc<Shared>) -> Vec<ScheduledTimeout> {
        let mut scheduled = Vec::new();
        for (from, instance) in &self.instances {
            for to in self.known_nodes.iter().filter(|to| *to != from) {
                let route = (*from, *to);
                let is_open = !self.blocked_routes.contains(&route)
                    && !self.blocked_routes.contains(&(*to, *from));
                let peer = self.instances.get(to);
                let link = self.links.entry(route).or_default();

                scheduled.extend(match (peer, is_open) {
                    (Some(peer), true) => {
                        if link.connection.is_none() {
                            link.connection = Some(MemoryConnection::new(shared, instance, peer));
                            link.boot = Some(peer.boot);
                            link.reachability = Reachability::Connected;
                        }
                        link.forget_plan();
                        None
                    },
                    (Some(_), false) if link.connection.is_some() => link.schedule_timeout(
                        route,
                        TimeoutKind::Silent,
                        shared.timing.silence_timeout,
                    ),
                    _ if link.reachability == Reachability::Gone => None,
                    (None, true) => link.schedule_timeout(
                        route,
                        TimeoutKind::Gone,
                        shared.timing.gone_after_refused,
                    ),
                    _ => link.schedule_timeout(route, TimeoutKind::Gone, shared.timing.gone_after),
                });
            }
        }
        scheduled
    }

    /// Applies a timeout unless it was canceled.
    pub(super) fn apply_timeout(&mut self, scheduled: &ScheduledTimeout) {
        let link = self.links.get_mut(&scheduled.route);
        let Some(link) = link.filter(|link| {
            link.pending_timeout.is_some() && link.generation == scheduled.generation
        }) else {
            return;
        };
        link.forget_plan();
        match scheduled.kind {
            TimeoutKind::Silent => link.break_off(),
            TimeoutKind::Gone => link.reachability = Reachability::Gone,
        }
    }

    /// Publishes each node's peer list if it changed.
    pub(super) fn publish(&self) {
        for (from, instance) in &self.instances {
            let others = self.known_nodes.iter().filter(|to| *to != from);
            let peers: Vec<Peer> = others
                .map(|to| {
                    let link = self.links.get(&(*from, *to));
                    Peer {
                        node: *to,
                        boot: link.and_then(|link| link.boot),
                        reachability: link
                            .map_or(Reachability::Unreachable, |link| link.reachability),
                    }
                })
                .collect();

            instance.peers.send_if_modified(|current| {
                let changed = *current != peers;
                *current = peers;
                changed
            });
        }
    }
}

fn has_endpoint(route: &Route, node: NodeId) -> bool {
    route.0 == node || route.1 == node
}
