//! Forwards messages to the sessions of other nodes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use umbel_core::{
    cluster::Release,
    ids::{ClientId, NodeId, ShardId},
    message::{Message, Qos},
    topic::{DeviceTopics, Filter, device_scope},
};

use super::{
    LoadedShards,
    lanes::{Envelope, Recipients},
    settle::{LocalCommits, RemoteDelivery},
    table::RemoteMatches,
};
use crate::broker::{
    metrics::{self, DropReason, Forwarded},
    peers::{
        PeerNotification,
        routes::{self as words, Dest, OwnTopicScope, Relay, RelayId},
    },
    retry::RetryPolicy,
    routing::{
        Routing,
        broadcast::Enqueued,
        router::{Choice, Receiver, Scope, Shards},
    },
    ticket::{Outcome, Pending, start_settled},
};

/// Timeout for a node to commit a message. Exceeds the retry time for a busy shard.
pub(in crate::broker) const FORWARD_TIMEOUT: Duration = Duration::from_secs(3);

/// The recipients of a message on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeRecipients {
    pub(super) clean: bool,
    pub(super) shards: Vec<ShardId>,
    pub(super) own: OwnTopicScope,
}

impl NodeRecipients {
    /// Returns the recipients that exist only in the node's memory.
    pub(super) fn volatile(&self) -> Recipients {
        Recipients {
            sessions: self.clean,
            own: self.own == OwnTopicScope::Here,
        }
    }
}

/// The destinations of a message.
#[derive(Debug, Default)]
struct DeliveryPlan {
    parts: BTreeMap<NodeId, NodeRecipients>,
    /// Recipients whose shard has no ready owner.
    held_up: BTreeMap<ShardId, Recipients>,
    /// Shards whose durable sessions the local router must skip.
    elsewhere: Vec<ShardId>,
    own_clean: bool,
    own_durable: bool,
    relay: Option<Arc<Relay>>,
    /// A node that is both the owner and a possible gateway. It gets one request for each role.
    second_request: Option<NodeId>,
}

impl DeliveryPlan {
    fn part(&mut self, node: NodeId) -> &mut NodeRecipients {
        self.parts.entry(node).or_default()
    }

    fn defer(&mut self, shard: ShardId, pieces: Recipients) {
        *self.held_up.entry(shard).or_default() |= pieces;
    }

    /// Returns a relay without the gateways that this node serves, if the device's shard has left this
    /// node since the plan was made.
    fn relay_after_move(&self, me: NodeId, topic: &str) -> Option<Relay> {
        if !self.own_durable || !self.held_up.values().any(|recipients| recipients.own) {
            return None;
        }
        let served = self
            .parts
            .iter()
            .filter(|(_, part)| part.own == OwnTopicScope::Here);
        Some(Relay {
            client: device_of(topic, self.relay.as_deref())?,
            except: served
                .map(|(node, _)| *node)
                .chain(self.own_clean.then_some(me))
                .collect(),
        })
    }
}

impl Routing {
    /// The cluster part of [`Routing::route`]. `retained` is the outcome of storing the message.
    pub(in crate::broker) fn route_in_cluster(
        self: &Arc<Self>,
        message: Message,
        policy: RetryPolicy,
        retained: Pending,
    ) -> Pending {
        let mut found = RemoteMatches::default();
        let losses = {
            let table = self.routes.table.read();
            table.find(&message.topic, &mut found);
            table.losses()
        };
        // Read after the table, so that a newly acquired shard is in at least one of the two.
        let homes = self.routes.loaded_shards();
        let mut plan = self.plan(&homes, &message, &found);
        let elsewhere = std::mem::take(&mut plan.elsewhere);
        let scope = Scope {
            clean: true,
            durable: Shards::Of(&homes, Choice::AllBut(&elsewhere)),
            own_clean: plan.own_clean,
            own_durable: plan.own_durable,
        };
        let mut shared = Vec::new();
        let publisher = message.publisher.as_ref();
        let mut receivers = self
            .router
            .receivers(&message.topic, publisher, &scope, |group| {
                shared.push(group.clone());
            });
        self.defer_blocked_receivers(&homes, &message, &mut receivers, &mut plan);
        let seen = FirstLookup {
            losses,
            dests: &found.dests,
        };
        for candidate in found.shared {
            add_shared(candidate.filter, &mut shared);
        }
        self.reroute_lost_shards(&message.topic, &seen, (&mut plan, &mut shared));
        let is_for_nobody = plan.parts.is_empty() && plan.held_up.is_empty() && shared.is_empty();
        if is_for_nobody && receivers.is_empty() {
            return match retained {
                Pending::Ready(Outcome::Done) => Pending::Ready(Outcome::NoMatch),
                other @ (Pending::Ready(_) | Pending::Waiting(_)) => other,
            };
        }
        let letter = Envelope {
            relay: plan.relay.clone(),
            ..self.new_envelope(&Arc::new(message), policy)
        };
        let is_matched = !receivers.is_empty();
        let own = own_session_shard(&letter.message, &receivers);
        let Enqueued { rows, mut queued } =
            self.enqueue_in_order(self.routes.me, &letter, receivers);
        let local = LocalCommits {
            rows,
            own,
            is_deferred: queued.known().is_none(),
        };
        // A session that was unloaded before the enqueue did not get the message.
        let topic = &letter.message.topic;
        self.reroute_lost_shards(topic, &seen, (&mut plan, &mut shared));
        if let Some(node) = plan.second_request {
            queued = queued.and(self.forward_to_gateway(node, &letter, None));
        }
        // Remote deliveries report their own matches, and outcomes that are already known do not
        // wait for them.
        let otherwise = if is_matched {
            Outcome::Done
        } else {
            Outcome::NoMatch
        };
        let unheard = self.share_with_late_groups(&letter, &shared, otherwise);
        let shared = self.share(&letter.message, shared, policy, otherwise);
        let shared = shared.and(unheard).and(queued);
        self.send(letter, plan, local, is_matched)
            .and(shared)
            .and(retained)
    }

    /// Maps the destinations of a message to nodes.
    fn plan(&self, homes: &LoadedShards, message: &Message, found: &RemoteMatches) -> DeliveryPlan {
        let mut plan = DeliveryPlan::default();
        for dest in &found.dests {
            let shard = match dest {
                Dest::Node(node) => {
                    plan.part(*node).clean = true;
                    continue;
                },
                Dest::Shard(shard) => *shard,
            };
            match self.route_to_shard(homes, shard, message.qos) {
                ShardRoute::Local => continue, // the local router has them
                ShardRoute::Remote(node) => plan.part(node).shards.push(shard),
                ShardRoute::Unavailable => plan.defer(shard, Recipients::SESSIONS),
            }
            plan.elsewhere.push(shard);
        }
        if DeviceTopics::may_cover(&message.topic) {
            self.plan_relay(&mut plan, &message.topic, &found.gateways);
        }
        if let Some(client) = device_of(&message.topic, plan.relay.as_deref()) {
            if message.publisher.as_ref() == Some(&client) && self.is_clean_here(&client) {
                // Common case: a device with a clean session publishes to its own topic, so its
                // whole session is local.
                plan.own_clean = true;
                return plan;
            }
            let shard = self.common.shard_of(&client);
            match self.route_to_shard(homes, shard, message.qos) {
                ShardRoute::Local => {
                    plan.own_durable = true;
                    match self.gateway_of(&client) {
                        Some(node) if node == self.routes.me => plan.own_clean = true,
                        Some(node) => plan.part(node).own = OwnTopicScope::Here,
                        None => {},
                    }
                },
                ShardRoute::Remote(node) => {
                    let before =
                        std::mem::replace(&mut plan.part(node).own, OwnTopicScope::Everywhere);
                    plan.second_request = (before == OwnTopicScope::Here).then_some(node);
                },
                ShardRoute::Unavailable => plan.defer(shard, Recipients::OWN),
            }
        }
        plan
    }

    /// Plans the delivery to clean sessions that have the topic as a configured device topic. One
    /// client is reached through its owner. A gateway that is blind, or finds a client ID at another
    /// level, gets the message directly. This node's own configuration plays no part.
    fn plan_relay(&self, plan: &mut DeliveryPlan, topic: &str, gateways: &[(NodeId, Option<u8>)]) {
        plan.own_clean = true;
        let relayed = gateways.iter().filter_map(|(_, level)| *level).min();
        let mut except = Vec::new();
        for (node, level) in gateways {
            if level.is_none() || *level != relayed {
                plan.part(*node).own = OwnTopicScope::Here;
                except.push(*node);
            }
        }
        let client = relayed.and_then(|level| topic.split('/').nth(usize::from(level)));
        if let Some(Ok(client)) = client.map(ClientId::parse) {
            except.push(self.routes.me);
            plan.relay = Some(Arc::new(Relay { client, except }));
        }
    }

    /// Queues the message for shards that left this node since the lookup. Their sessions may be in
    /// neither the earlier table nor the current router, and an unloaded session accepts nothing.
    fn reroute_lost_shards(
        &self,
        topic: &str,
        seen: &FirstLookup<'_>,
        (plan, shared): (&mut DeliveryPlan, &mut Vec<Filter>),
    ) {
        let mut found = RemoteMatches::default();
        {
            let table = self.routes.table.read();
            if table.losses() == seen.losses {
                return;
            }
            table.find(topic, &mut found);
        }
        for dest in &found.dests {
            match dest {
                Dest::Shard(gone) if !seen.dests.contains(dest) => {
                    plan.defer(*gone, Recipients::SESSIONS);
                },
                Dest::Shard(_) | Dest::Node(_) => {},
            }
        }
        for candidate in found.shared {
            add_shared(candidate.filter, shared);
        }
        let own = device_of(topic, plan.relay.as_deref()).filter(|_| plan.own_durable);
        let own = own.map(|device| self.common.shard_of(&device));
        if let Some(gone) = own.filter(|shard| !self.routes.is_loaded(*shard)) {
            plan.defer(gone, Recipients::OWN);
        }
    }

    /// Keeps a message behind earlier ones for shards that moved to this node. The plan misses
    /// these shards, because their filters have left the table.
    fn defer_blocked_receivers(
        &self,
        homes: &LoadedShards,
        message: &Message,
        receivers: &mut Vec<Receiver>,
        plan: &mut DeliveryPlan,
    ) {
        if message.qos == Qos::AtMostOnce
            || !receivers
                .iter()
                .any(|receiver| receiver.mailbox.is_durable())
        {
            return;
        }
        let blocked = self.routes.lanes.blocked_shards(homes);
        if blocked.is_empty() {
            return;
        }

        // The plan has already checked the shard of the topic's device.
        let device = device_of(&message.topic, plan.relay.as_deref()).filter(|_| plan.own_durable);
        receivers.retain(|Receiver { mailbox, .. }| {
            let is_blocked = mailbox.is_durable()
                && blocked.contains(&mailbox.shard())
                && device.as_ref() != Some(mailbox.client());
            if is_blocked {
                plan.defer(mailbox.shard(), Recipients::SESSIONS);
            }
            !is_blocked
        });
    }

    fn route_to_shard(&self, homes: &LoadedShards, shard: ShardId, qos: Qos) -> ShardRoute {
        match self.common.nodes.owner(shard) {
            Some(owner) if qos > Qos::AtMostOnce && self.routes.lanes.blocks(shard, owner.term) => {
                ShardRoute::Unavailable
            },
            Some(owner) if owner.node != self.routes.me => ShardRoute::Remote(owner.node),
            Some(_) if self.is_served(homes, shard) => ShardRoute::Local,
            Some(_) | None => ShardRoute::Unavailable,
        }
    }

    fn is_clean_here(&self, client: &ClientId) -> bool {
        let session = self.connected.get(client);
        session.is_some_and(|session| !session.is_proxy() && session.is_connected())
    }

    pub(super) fn gateway_of(&self, client: &ClientId) -> Option<NodeId> {
        self.common
            .fleet()
            .and_then(|fleet| fleet.gateway_of(client))
    }

    /// Sends each node its part. Everything is enqueued before this returns.
    fn send(
        self: &Arc<Self>,
        mut letter: Envelope,
        mut plan: DeliveryPlan,
        mut kept: LocalCommits,
        is_matched: bool,
    ) -> Pending {
        if letter.message.qos == Qos::AtMostOnce {
            for (node, part) in plan.parts {
                let tell = PeerNotification::Routes(words::RouteNotification::Deliver(
                    letter.deliver(&part),
                ));
                if self.common.peers.notify(node, tell).is_err() {
                    metrics::dropped(DropReason::NodeUnreachable, 1);
                } else {
                    metrics::forwarded(Forwarded::Unacknowledged);
                }
            }
            metrics::dropped(DropReason::NodeUnreachable, plan.held_up.len());
            return Pending::Ready(Outcome::Done);
        }
        let mut known = Pending::Ready(if is_matched {
            Outcome::Done
        } else {
            Outcome::NoMatch
        });
        if let Some(relay) = plan.relay_after_move(self.routes.me, &letter.message.topic)
            && self.common.nodes.oldest_release() >= Release::V0_4
        {
            letter.relay = Some(Arc::new(relay));
        }
        for (shard, pieces) in plan.held_up {
            known = known.and(self.wait_for_owner(shard, pieces, &letter));
        }
        kept.rows.retain(
            |(_, pending)| !matches!(pending, Pending::Ready(outcome) if outcome.is_done()),
        );
        for (node, part) in &mut plan.parts {
            let volatile = part.volatile();
            if !volatile.is_none() && self.routes.lanes.has_for_node(*node) {
                // Do not overtake queued messages.
                known = known.and(Pending::Ready(self.wait_for_node(*node, volatile, &letter)));
                part.clean = false;
                if volatile.own {
                    part.own = OwnTopicScope::None;
                }
            }
        }
        let flights: Vec<_> = plan
            .parts
            .into_iter()
            .filter(|(_, part)| *part != NodeRecipients::default())
            .map(|(node, part)| {
                let answer = self.start_delivery(node, letter.deliver(&part));
                RemoteDelivery { node, part, answer }
            })
            .collect();
        if flights.is_empty() && kept.rows.is_empty() {
            return known;
        }
        let routing = Arc::clone(self);
        known.and(start_settled(Box::pin(async move {
            routing.await_deliveries(&letter, kept, flights).await
        })))
    }

    /// Forwards a message on a device's own topic to the device's gateway.
    pub(super) fn forward_to_gateway(
        self: &Arc<Self>,
        node: NodeId,
        original: &Envelope,
        relay_id: Option<RelayId>,
    ) -> Pending {
        let relay_id = relay_id.filter(|_| self.common.nodes.oldest_release() >= Release::V0_4);
        let letter = Envelope {
            relay_id: relay_id.map(Arc::new),
            ..self.new_envelope(&original.message, original.policy)
        };
        let part = NodeRecipients {
            own: OwnTopicScope::Here,
            ..NodeRecipients::default()
        };
        let plan = DeliveryPlan {
            parts: BTreeMap::from([(node, part)]),
            ..DeliveryPlan::default()
        };
        self.send(letter, plan, LocalCommits::default(), false)
    }
}

/// The route to a shard's owner.
enum ShardRoute {
    Local,
    Remote(NodeId),
    Unavailable,
}

/// The result of the first table lookup.
struct FirstLookup<'a> {
    losses: u64,
    dests: &'a [Dest],
}

/// Returns the client through whose owner a topic is routed.
pub(super) fn device_of(topic: &str, relay: Option<&Relay>) -> Option<ClientId> {
    relay
        .map(|relay| relay.client.clone())
        .or_else(|| device_scope(topic).map(ClientId::from))
}

fn add_shared(filter: Filter, shared: &mut Vec<Filter>) {
    if !shared.contains(&filter) {
        shared.push(filter);
    }
}

/// Returns the shard of the topic's device if its durable session is among the local receivers.
fn own_session_shard(message: &Message, receivers: &[Receiver]) -> Option<ShardId> {
    let device = ClientId::from(device_scope(&message.topic)?);
    let own = receivers.iter().map(|receiver| &receiver.mailbox);
    let mut own = own.filter(|mailbox| mailbox.is_durable() && *mailbox.client() == device);
    own.next().map(|home| home.shard())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_owner_skips_the_gateway_that_the_former_owner_serves() {
        let topic = "umbel/devices/lamp/orders";
        let mut plan = DeliveryPlan {
            own_durable: true,
            ..DeliveryPlan::default()
        };
        plan.part(NodeId(2)).own = OwnTopicScope::Here;
        plan.part(NodeId(3)).clean = true;
        assert_eq!(plan.relay_after_move(NodeId(1), topic), None);

        plan.defer(ShardId(0), Recipients::OWN);
        let relay = plan.relay_after_move(NodeId(1), topic).unwrap();
        assert_eq!(relay.except, [NodeId(2)]);
    }
}
