//! What the actors ask of the world. `node/src/compose/mod.rs` gives it to them.

use std::{future::Future, pin::Pin, sync::Arc, time::Duration};

use umbel_core::{
    device::DeviceRecord,
    events::Event,
    ids::{ClientId, DeviceId, NodeId, SessionEpoch},
    message::Message,
    rollouts::execution::Obsolete,
    time::{Tick, Timestamp},
};
use umbel_storage::PeerError;

use crate::{
    feed::FleetEventKind,
    rpc::{FleetRequest, FleetResponse},
};

/// A future without a name, for the calls that are rare enough to pay for a box.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Reads the clocks. Only `node/src/clock.rs` reads real ones; tests move their own.
pub trait Clock: Send + Sync + 'static {
    /// Wall time, for documents and people. May jump.
    fn wall(&self) -> Timestamp;
    /// Wall time as all nodes of the cluster have it, for what expires: one node writes down when, and another judges it. That of
    /// the machine where there are no others.
    fn shared(&self) -> Timestamp {
        self.wall()
    }
    /// Monotonic time, for deadlines.
    fn tick(&self) -> Tick;
}

/// Hears of all that happens to the clients of this node, at once: unlike a reader of the feed it is never overtaken. It is
/// called by their actors, and must not block.
pub trait Observer: Send + Sync + 'static {
    /// A record was made, changed or removed.
    fn record_changed(
        &self,
        client: &ClientId,
        before: Option<&DeviceRecord>,
        after: Option<&DeviceRecord>,
        now: Timestamp,
    );
    /// A heartbeat has another `status` or other `errors` than the one before it.
    fn health_changed(&self, client: &ClientId, health: &umbel_core::device::Health, at: Timestamp);
    /// The feed tells something.
    fn event(&self, client: &ClientId, event: &FleetEventKind, at: Timestamp);
}

/// Hears of the events of the devices that this node owns, in the order of their commits. It must not block.
pub trait EventObserver: Send + Sync + 'static {
    /// An event is new, or a part added something to it. Not told is a commit whose outcome this node never learnt.
    fn merged(&self, before: Option<&Event>, after: &Event);
}

/// Hears when a device of a profile has said that it is there or gone, or has gone without a word: once for each change, on one node.
/// Must not block.
pub trait PresenceObserver: Send + Sync + 'static {
    /// Its shadow says so now.
    fn presence_changed(&self, profile: &str, device: &DeviceId, is_online: bool, at: Timestamp);
}

/// Why the cluster ends a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictReason {
    /// A newer connection of the same client took over (MQTT 5: 0x8E).
    TakenOver,
    /// An operator asked for it (0x98).
    Administrative,
    /// The client lost its right to be here (0x87).
    NotAuthorized,
}

/// Speaks to the fleets of other nodes. `node/src` puts it on the link.
pub trait Peers: Send + Sync + 'static {
    /// Asks another node. Sent in the order of the calls; nothing of it waits for the future to be polled.
    fn ask(
        &self,
        node: NodeId,
        request: &FleetRequest,
        within: Duration,
    ) -> BoxFuture<'static, Result<FleetResponse, PeerError>>;
    /// Tells another node something that may be lost.
    fn tell(&self, node: NodeId, request: &FleetRequest) -> Result<(), PeerError>;
}

/// The peers of a node that has none.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoPeers;

impl Peers for NoPeers {
    fn ask(
        &self,
        node: NodeId,
        _: &FleetRequest,
        _: Duration,
    ) -> BoxFuture<'static, Result<FleetResponse, PeerError>> {
        Box::pin(std::future::ready(Err(PeerError::NotConnected(node))))
    }

    fn tell(&self, node: NodeId, _: &FleetRequest) -> Result<(), PeerError> {
        Err(PeerError::NotConnected(node))
    }
}

/// How the actors reach connected clients and subscribers. The broker of `node/mqtt` implements it.
pub trait Outbox: Send + Sync + 'static {
    /// Routes a message to every subscriber. Resolves when it is committed for each persistent session that
    /// matches and handed to the queue of each connected one. Calls made one after the other are delivered in
    /// that order.
    fn publish(&self, message: Arc<Message>) -> BoxFuture<'static, ()>;

    /// As [`Self::publish`], the will that the publisher's connection of this epoch left.
    fn publish_will(&self, epoch: SessionEpoch, will: Arc<Message>) -> BoxFuture<'static, ()> {
        let _ = epoch;
        self.publish(will)
    }

    /// Ends the client's connection of this epoch, if it is still there. Older epochs go with it. `gateway` is the node
    /// that holds it; 0 if that is not known, which means this one. Best effort: a gateway that does not hear of it
    /// learns it when it next compares its connections with the owner.
    fn evict(&self, client: &ClientId, epoch: SessionEpoch, gateway: NodeId, reason: EvictReason);

    /// Reads what the client sent on its connection of this epoch before now: it may have said goodbye. Resolves when that is
    /// read, or soon.
    fn catch_up<'a>(&'a self, client: &'a ClientId, epoch: SessionEpoch) -> BoxFuture<'a, ()> {
        let _ = (client, epoch);
        Box::pin(std::future::ready(()))
    }

    /// Whether this node knows that a client which is connected to it would not get a message of this topic.
    fn is_deaf_to(&self, _client: &ClientId, _topic: &str) -> bool {
        false
    }

    /// Drops obsolete messages from the persistent sessions of offline devices in a shard that this node owns. Resolves to
    /// `false` if the sessions of the shard are not loaded yet.
    fn drop_obsolete(&self, _obsolete: Vec<Obsolete>) -> BoxFuture<'static, bool> {
        Box::pin(std::future::ready(true))
    }

    /// The session is over: the client's subscriptions and queued messages are gone from storage and have to go
    /// from memory.
    fn end_session(&self, client: &ClientId, epoch: SessionEpoch);
}
