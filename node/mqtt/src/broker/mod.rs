//! The broker of one node: sessions, subscriptions, retained messages and routing.
//!
//! Input arrives through [`Broker::connect`] (clients), [`Broker::publish_external`] (HTTP) and the
//! fleet's [`Outbox`](umbel_actors::ports::Outbox) (shadow responses, wills, lifecycle events).
//! Acknowledged data is stored in the shard of its client or topic, and [`Broker::recover`]
//! rebuilds the in-memory state from it. The fleet manages wills, epochs and session expiry.
//!
//! # Parts
//! [`Broker`] is a facade over three layers. Each calls only the layers below it. Shared state is
//! in [`common`].
//!
//! | layer | holds | calls upward through |
//! | --- | --- | --- |
//! | [`connections`] | the clients connected to this node, and their proxies (windows) of durable sessions | |
//! | [`sessions`] | durable sessions of the shards that this node owns | the proxy that a connection attached |
//! | [`routing`] | local and remote subscriptions, and retained messages | [`batch::Queues`] |
//!
//! # Locks
//! The lock order is: connection table, session table, mailbox (a session's before its proxy's),
//! then the router and the retained index. [`mailbox`] documents what each lock guards.

mod admin;
mod batch;
mod claim_codes;
mod common;
mod config;
mod connections;
mod delivery;
pub mod diagnostics;
mod downgraded;
mod executions;
pub mod extensions;
mod fleet;
mod fleet_router;
mod freshness;
mod groups;
pub(crate) mod lifetime;
mod mailbox;
pub mod metrics;
mod outbound;
mod outbox;
mod overload;
pub mod peers;
mod pending_deltas;
mod provisioning;
mod receipts;
mod reject;
pub(crate) mod resend;
mod retry;
mod routing;
mod rows;
mod serve;
mod sessions;
mod settled;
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
pub use admin::{ClientView, ConnectionView, Kick, PublishError, SubscriptionView};
pub use config::Config;
pub use connections::OpenConnection;
pub(crate) use connections::{
    CLIENT_ID_IN_USE, Connections, FilterResults, Membership, RetryGuard,
};
pub(crate) use delivery::{Delivery as QueuedDelivery, packet_id};
pub use fleet::{ActivityHook, ConnectionEnd, FleetError, FleetPort, Opened, SessionLookup};
pub use groups::{GroupError, GroupPage};
pub(crate) use mailbox::{Eviction, Inbound, Mailbox, Options, StateGuard};
pub(crate) use outbound::{AckEffect, Outbound};
pub use overload::BacklogWatch;
pub use peers::{NoPeers, Peers};
pub use provisioning::{Provisioning, ProvisioningResponse, Requester};
pub(crate) use reject::Rejection;
pub(crate) use retry::OUTAGE_TIMEOUT;
pub(crate) use routing::Lease;
pub use routing::{RetainedPage, RetainedUnavailable};
pub use rows::queued_message;
pub(crate) use sessions::NewSubscription;
pub use sessions::{PolicyResolver, Recovered};
pub(crate) use settled::RetryContext;
pub use settled::Settled;
pub(crate) use ticket::{Outcome, Pending, Ticket};

/// The MQTT broker of one node.
pub struct Broker {
    common: Arc<common::Common>,
    routing: Arc<routing::Routing>,
    sessions: Arc<sessions::Sessions>,
    connections: Arc<Connections>,
}

impl Broker {
    /// Creates an empty broker. It serves clients once a fleet is [attached](Self::attach) and
    /// stored state is [recovered](Self::recover).
    ///
    /// `nodes` reports shard ownership and reachability. `peers` carries RPCs to other nodes.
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

    /// Creates the broker of a standalone node, which takes shard ownership from its ledger.
    pub fn standalone(config: Config, ledger: Arc<dyn Ledger>, clock: Arc<dyn Clock>) -> Arc<Self> {
        let nodes = OneNode::new(NodeId(1), Arc::clone(&ledger));
        Self::new(config, ledger, clock, Arc::new(nodes), Arc::new(NoPeers))
    }

    /// Attaches the fleet. Later calls are ignored.
    pub fn attach(&self, fleet: Arc<dyn FleetPort>) {
        self.common.attach_fleet(fleet);
    }

    /// Starts following shard ownership and peer reachability. Call once, after attaching the fleet
    /// and before the first connection. A standalone node [recovers](Self::recover) instead.
    pub fn start(&self) {
        self.sessions.register_transfer_hook();
        self.routing.start_routes();
        self.connections.start_topology_watch();
    }

    /// Loads the stored state of a standalone node. Call once, before the first connection. Blocks
    /// on the disk, and while a damaged shard is rebuilt. A shard that stays unreadable is reported, and
    /// the others are served.
    ///
    /// In a cluster, use [`Self::start`].
    pub fn recover(&self) -> Recovered {
        self.sessions.recover()
    }

    /// Sets the provisioning handler. Without one, provisioning requests get no response. Later
    /// calls are ignored.
    pub fn set_provisioning(&self, provisioning: Arc<dyn Provisioning>) {
        self.common.set_provisioning(provisioning);
    }

    /// Sets the authorizer for stored wills. Later calls are ignored.
    pub fn set_will_authorizer(&self, resolver: Box<PolicyResolver>) {
        self.sessions.set_will_authorizer(resolver);
    }

    /// Drops a due will if `check` finds its session's credential withdrawn. Later calls are ignored.
    pub fn set_withdrawal_check(
        &self,
        check: impl Fn(&umbel_core::device::Session) -> bool + Send + Sync + 'static,
    ) {
        self.sessions.set_withdrawal_check(Box::new(check));
    }

    /// Starts background maintenance, which runs until the broker is dropped. Call once, after
    /// attaching the fleet and recovering.
    pub fn start_maintenance(&self) {
        self.sessions.start_maintenance();
        self.connections.start_resends();
    }

    /// Finishes pending work. Call before storage shuts down.
    pub async fn finish(&self) {
        self.sessions.finish().await;
    }

    /// Generates a random, practically unique ID for a client that sent none.
    pub fn assign_client_id() -> String {
        Connections::assign_client_id()
    }

    /// Opens a session for an authenticated client, or returns the rejecting CONNACK.
    ///
    /// Cancel safe: if the future is dropped, the session is still opened and then closed, so the
    /// fleet never waits for a client that is gone.
    pub async fn connect(
        &self,
        connect: Box<Connect>,
        identity: Box<Identity>,
        peer: Peer,
    ) -> Result<(Session, ConnAck), ConnAck> {
        self.connections.connect(connect, identity, peer).await
    }

    /// Counts the rejection of an identified client and publishes its lifecycle event.
    pub fn deny(&self, denied: &Denied, peer: &Peer) {
        self.connections.deny(denied, peer);
    }

    /// Stores the reason of a rejected connect in the `last_error` of a known device.
    pub(crate) fn connect_rejected(&self, device: &ClientId, reason: &str) {
        self.common.connect_rejected(device, reason);
    }

    /// Sends a message to a connected client, at most once. Returns false if the client is not
    /// connected or its queue is full. As with any delivery, authorization is checked at send time.
    pub fn send_direct(&self, client: &ClientId, message: Message) -> bool {
        self.connections.send_direct(client, message)
    }

    /// Disconnects all clients at `clients_per_second` per second and returns their number. MQTT 5 clients get
    /// "use another server", with references spread over `servers`. Older clients are just
    /// disconnected. Sessions are kept and no wills are published: the fleet marks only clients
    /// that do not reconnect as offline.
    ///
    /// Clients that connect meanwhile stay. Readiness and the listeners must keep new connections
    /// away.
    pub async fn drain_connections(&self, clients_per_second: u32, servers: Vec<String>) -> usize {
        self.connections
            .drain_connections(clients_per_second, servers)
            .await
    }

    /// Disconnects `count` clients like [`Self::drain_connections`], evenly over `duration`, and
    /// returns their number. The oldest connections go first, so that a client that returns is not
    /// chosen again. Returns `None` if another call is in progress.
    pub async fn shed_connections(
        &self,
        count: usize,
        duration: std::time::Duration,
        servers: Vec<String>,
    ) -> Option<usize> {
        self.connections
            .shed_connections(count, duration, servers)
            .await
    }

    /// Returns whether every node and shard has advertised its subscriptions once. Until then
    /// messages are broadcast, so a starting node should not get clients yet.
    pub fn knows_routes(&self) -> bool {
        self.routing.knows_routes()
    }

    /// Returns whether a local session subscribes to this status topic.
    pub fn is_status_wanted(&self, topic: &str) -> bool {
        self.routing.is_status_wanted(topic)
    }

    /// Returns whether a client subscribed to this node's status topics since the last call and
    /// awaits the first values.
    pub fn take_status_requested(&self) -> bool {
        self.routing.take_status_requested()
    }

    /// Sends a status value to local subscribers. It is not stored.
    pub fn publish_status(&self, topic: String, value: String) {
        self.routing.publish_status(topic, value);
    }

    /// Accepts messages only while this lease is valid. Only the first call counts.
    pub fn require_lease(&self, lease: Arc<dyn CatalogLease>) {
        self.common.catalog_lease.get_or_init(|| lease);
    }

    /// Deletes the retained messages that use the quota of a client, on all nodes.
    pub async fn retained_clear(&self, client: &ClientId) -> Result<(), RetainedUnavailable> {
        self.routing.retained_clear(client).await
    }

    /// Returns the committed retained message of a topic.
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
