//! The broker of one node: sessions, subscriptions, retained messages, and the way of a message between them.
//!
//! Input enters by [`Broker::connect`] (a client), [`Broker::publish_external`] (HTTP) and the
//! [`Outbox`](umbel_actors::ports::Outbox) the fleet was given (shadow answers, wills, lifecycle events). What was
//! acknowledged is in the shard of its client or topic; what is in memory can be rebuilt from there by
//! [`Broker::recover`]. Wills, epochs and session expiry are the fleet's business.
//!
//! # Parts
//! [`Broker`] is the face that the node holds. Behind it are three objects with fields of their own; each calls only those
//! below it, and what they share is in [`common`]:
//!
//! | object | has | reaches upwards by |
//! | --- | --- | --- |
//! | [`connections`] | who is connected to this node, and the windows onto their sessions | |
//! | [`sessions`] | durable sessions of the shards that this node owns | the window that a connection attached |
//! | [`routing`] | who wants which messages, here and elsewhere, and what is retained | the queues it was lent ([`batch::Queues`]) |
//!
//! # Locks
//! They are taken from above to below: the table of connections, the table of sessions, a mailbox (a session's before its
//! window's), then the router and the index of retained messages. Nobody who holds a lower one takes a higher one.
//! [`mailbox`] says which lock guards what.

mod admin;
mod batch;
mod common;
mod config;
mod connections;
mod delivery;
pub mod diagnostics;
mod executions;
mod fleet;
mod fleet_router;
mod freshness;
pub(crate) mod lifetime;
mod mailbox;
pub mod metrics;
mod outbound;
mod outbox;
pub mod peers;
mod pending_deltas;
mod provisioning;
mod reject;
mod retry;
mod routing;
mod rows;
mod serve;
mod sessions;
#[cfg(test)]
mod tests;
mod ticket;

use std::{fmt, sync::Arc};

use umbel_actors::ports::Clock;
use umbel_core::{
    ids::{ClientId, NodeId},
    message::Message,
};
use umbel_storage::{Ledger, Nodes, memory::OneNode};

use crate::{
    authenticate::{Denied, Identity},
    packet::{ConnAck, Connect},
    peer::Peer,
    session::Session,
};

pub use self::freshness::CatalogLease;
pub use admin::{ClientView, ConnectionView, Kick, PublishRefused, SubscriptionView};
pub use config::Config;
pub(crate) use connections::{Connections, Verdicts};
pub(crate) use delivery::{Delivery as Queued, packet_id};
pub use fleet::{End, FleetError, FleetPort, Known, Opened, Pulse};
pub(crate) use mailbox::{Eviction, Inbound, Mailbox, Options, State};
pub(crate) use outbound::{Acknowledged, Outbound};
pub use peers::{NoPeers, Peers};
pub use provisioning::{Asker, Provisioned, Provisioning};
pub(crate) use reject::Rejection;
pub(crate) use routing::Attempt;
pub use routing::{RetainedPage, RetainedUnavailable};
pub(crate) use sessions::Asked;
pub use sessions::{Recovered, Rights};
pub(crate) use ticket::{Outcome, Pending, Ticket};

/// See the module.
pub struct Broker {
    common: Arc<common::Common>,
    routing: Arc<routing::Routing>,
    sessions: Arc<sessions::Sessions>,
    connections: Arc<Connections>,
}

impl Broker {
    /// A broker without sessions. It serves once a fleet is [attached](Self::attach) and, after a restart, what storage
    /// holds is [recovered](Self::recover).
    ///
    /// `nodes` says who owns what and who can be spoken to, `peers` speaks to them.
    pub fn new(
        config: Config,
        ledger: Arc<dyn Ledger>,
        clock: Arc<dyn Clock>,
        nodes: Arc<dyn Nodes>,
        peers: Arc<dyn Peers>,
    ) -> Arc<Self> {
        let common = Arc::new(common::Common::new(config, ledger, clock, nodes, peers));
        let connections = Connections::new(Arc::clone(&common));
        Arc::new(Self {
            common,
            routing: Arc::clone(&connections.routing),
            sessions: Arc::clone(&connections.sessions),
            connections,
        })
    }

    /// The broker of a node that is alone: it owns what its ledger says it owns.
    pub fn alone(config: Config, ledger: Arc<dyn Ledger>, clock: Arc<dyn Clock>) -> Arc<Self> {
        let nodes = OneNode::new(NodeId(1), Arc::clone(&ledger));
        Self::new(config, ledger, clock, Arc::new(nodes), Arc::new(NoPeers))
    }

    /// Gives the broker its fleet. Only the first call counts.
    pub fn attach(&self, fleet: Arc<dyn FleetPort>) {
        self.common.attach(fleet);
    }

    /// Follows the cluster from here on: which shards come to this node and go, and who can be spoken to. Once, when the
    /// fleet is attached and before the first connection. A node that is alone [recovers](Self::recover) instead.
    pub fn start(&self) {
        self.routing.start_routes();
        self.connections.follow();
    }

    /// Reads what storage holds. Once, before the first connection; it blocks on the disk. A shard that cannot be read is
    /// left out and said so: it is quarantined, its neighbours are served.
    ///
    /// For a node that is alone; in a cluster, shards come and go, and [`Self::start`] follows them.
    pub fn recover(&self) -> Recovered {
        self.sessions.recover()
    }

    /// Ends recovered sessions that the fleet does not know, and says how many. A row that was on its way when its
    /// session ended may come to rest behind the deletions of that end; a crash then leaves a session that nobody owns,
    /// nothing expires, and messages gather in. `is_known` answers `None` when it cannot be known now.
    ///
    /// Once, between the fleet's recovery and the first connection.
    pub fn end_orphans(&self, is_known: impl Fn(&ClientId) -> Option<bool>) -> usize {
        self.sessions.end_orphans(is_known)
    }

    /// Says who gives new devices their identity. Only the first call counts; without one they are not answered.
    pub fn provision_by(&self, provisioning: Arc<dyn Provisioning>) {
        self.common.provision_by(provisioning);
    }

    /// Says who judges stored wills. Only the first call counts.
    pub fn judge_wills_by(&self, rights: Box<Rights>) {
        self.sessions.judge_wills_by(rights);
    }

    /// Sees to what nobody asks for, for as long as the broker is there. Once, when the fleet is attached and what was stored
    /// is taken up.
    pub fn start_upkeep(&self) {
        self.sessions.start_upkeep();
    }

    /// The last work before storage stops.
    pub async fn finish(&self) {
        self.sessions.finish().await;
    }

    /// An identifier for a client that sent none. Random enough to meet no other.
    pub fn assign_client_id() -> String {
        Connections::assign_client_id()
    }

    /// Opens a session for a client whose identity was established, or says why not.
    ///
    /// If the caller stops waiting, the session is opened and ended all the same: the fleet never waits for a client that
    /// is gone.
    pub async fn connect(
        &self,
        connect: Connect,
        identity: Identity,
        peer: Peer,
    ) -> Result<(Session, ConnAck), ConnAck> {
        self.connections.connect(connect, identity, peer).await
    }

    /// Counts a client that was identified and not let in, and tells watchers of it.
    pub fn deny(&self, denied: &Denied, peer: &Peer) {
        self.connections.deny(denied, peer);
    }

    /// Stores the reason of a rejected connect in the `last_error` of a known device.
    pub(crate) fn connect_rejected(&self, device: &ClientId, why: &str) {
        self.common.connect_rejected(device, why);
    }

    /// Hands a message to a connected client, at most once. False if it is not connected, or if too much waits for
    /// it already. What the client may not receive is dropped when it would be sent, as with any delivery.
    pub fn send_direct(&self, client: &ClientId, message: Message) -> bool {
        self.connections.send_direct(client, message)
    }

    /// Sends every connection away, `rate` a second, and says how many. Clients of MQTT 5 are told to use another server,
    /// one of `servers` if there are any, each for its share of the clients; older ones see their connection closed.
    /// Sessions stay, wills do not go out: the fleet expects the clients back, and calls only those offline that do not come.
    ///
    /// Who connects meanwhile stays: refusing new connections is the business of readiness and listeners.
    pub async fn hand_over(&self, rate: u32, servers: Vec<String>) -> usize {
        self.connections.hand_over(rate, servers).await
    }

    /// Whether every node and shard told once what its sessions want. Until then messages go everywhere: a node that was
    /// just started had better not be given clients.
    pub fn knows_routes(&self) -> bool {
        self.routing.knows_routes()
    }

    /// Whether a session of this node would get a message of this topic.
    pub fn is_status_wanted(&self, topic: &str) -> bool {
        self.routing.is_status_wanted(topic)
    }

    /// Whether somebody subscribed to what this node says of itself since the last call, and waits for the first values.
    pub fn take_status_asked(&self) -> bool {
        self.routing.take_status_asked()
    }

    /// Sends a value to the sessions of this node that subscribed to its topic. It is not kept for anybody.
    pub fn publish_status(&self, topic: String, value: String) {
        self.routing.publish_status(topic, value);
    }

    /// Accepts messages only while this lease is valid. Only the first call counts.
    pub fn require(&self, lease: Arc<dyn CatalogLease>) {
        self.common.lease.get_or_init(|| lease);
    }

    /// Deletes the retained messages that use the quota of a client, on all nodes.
    pub async fn retained_clear(&self, client: &ClientId) -> Result<(), RetainedUnavailable> {
        self.routing.retained_clear(client).await
    }

    /// The retained message of a topic, as it is committed.
    pub async fn retained_get(&self, topic: &str) -> Result<Option<Message>, RetainedUnavailable> {
        self.routing.retained_get(topic).await
    }

    /// Retained messages after a topic, in the order of their topics.
    pub async fn retained_list(
        &self,
        after: Option<&str>,
        limit: usize,
    ) -> Result<RetainedPage, RetainedUnavailable> {
        self.routing.retained_list(after, limit).await
    }

    /// What is allowed.
    pub fn config(&self) -> &Config {
        &self.common.config
    }
}

impl fmt::Debug for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Broker")
            .field("connections", &self.connections)
            .finish_non_exhaustive()
    }
}
