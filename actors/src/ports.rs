//! Interfaces that the actors depend on. `node/src/compose/mod.rs` provides the implementations.

use std::{future::Future, pin::Pin, sync::Arc, time::Duration};

use umbel_core::{
    device::{DeviceRecord, Session},
    events::Event,
    ids::{ClientId, DeviceId, NodeId, SessionEpoch},
    message::Message,
    rollouts::execution::Obsolete,
    time::{Tick, Timestamp},
};
use umbel_storage::PeerError;

use crate::{
    feed::FleetEventKind,
    resend::rpc::Missed,
    rpc::{FleetRequest, FleetResponse},
};

/// A boxed future, for calls that are rare enough to afford the allocation.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Reads the clocks. Only `node/src/clock.rs` reads real ones; tests move their own.
pub trait Clock: Send + Sync + 'static {
    /// Wall time, for documents and display. May jump.
    fn wall(&self) -> Timestamp;
    /// Cluster-wide wall time, for expiry times that one node writes and another evaluates. On a
    /// standalone node, the local wall time.
    fn shared(&self) -> Timestamp {
        self.wall()
    }
    /// Monotonic time, for deadlines.
    fn tick(&self) -> Tick;
}

/// Synchronous observer of this node's clients. Unlike a feed reader, it never misses an event.
/// Actors call it, so it must not block.
pub trait Observer: Send + Sync + 'static {
    /// Called when a record is created, changed or removed.
    fn record_changed(
        &self,
        client: &ClientId,
        before: Option<&DeviceRecord>,
        after: Option<&DeviceRecord>,
        now: Timestamp,
    );
    /// Called when a heartbeat's `status` or `errors` differ from the previous one.
    fn health_changed(&self, client: &ClientId, health: &umbel_core::device::Health, at: Timestamp);
    /// Called for each feed event.
    fn event(&self, client: &ClientId, event: &FleetEventKind, at: Timestamp);
}

/// Observes the events of locally owned devices in commit order. Must not block.
pub trait EventObserver: Send + Sync + 'static {
    /// Called when an event is created or extended. Not called for a commit with an unknown
    /// outcome.
    fn merged(&self, before: Option<&Event>, after: &Event);
}

/// Observes presence changes of profile devices, reported or detected. Called once per change, on
/// one node. Must not block.
pub trait PresenceObserver: Send + Sync + 'static {
    /// Called after the device's shadow reflects the change.
    fn presence_changed(&self, profile: &str, device: &DeviceId, is_online: bool, at: Timestamp);
}

/// The reason why the cluster closes a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictReason {
    /// A newer connection of the same client took over (MQTT 5: 0x8E).
    TakenOver,
    /// An operator requested the disconnect (0x98).
    Administrative,
    /// The client is no longer authorized (0x87).
    NotAuthorized,
}

/// RPC client for the fleets of other nodes. `node/src` implements it on the link.
pub trait Peers: Send + Sync + 'static {
    /// Sends an RPC. Requests are sent in call order, without waiting for the future to be polled.
    fn call(
        &self,
        node: NodeId,
        request: &FleetRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<FleetResponse, PeerError>>;
    /// Sends a best-effort notification.
    fn notify(&self, node: NodeId, request: &FleetRequest) -> Result<(), PeerError>;
}

/// The `Peers` implementation for a node without peers.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoPeers;

impl Peers for NoPeers {
    fn call(
        &self,
        node: NodeId,
        _: &FleetRequest,
        _: Duration,
    ) -> BoxFuture<'static, Result<FleetResponse, PeerError>> {
        Box::pin(std::future::ready(Err(PeerError::NotConnected(node))))
    }

    fn notify(&self, node: NodeId, _: &FleetRequest) -> Result<(), PeerError> {
        Err(PeerError::NotConnected(node))
    }
}

/// The actors' interface to connected clients and subscribers. The broker in `node/mqtt` implements
/// it.
pub trait Outbox: Send + Sync + 'static {
    /// Routes a message to every subscriber. Resolves when it is committed for each persistent session that
    /// matches and handed to the queue of each connected one. Calls made one after the other are delivered in
    /// that order.
    fn publish(&self, message: Arc<Message>) -> BoxFuture<'static, ()>;

    /// Like [`Self::publish`], for the will of the connection with this epoch.
    fn publish_will(&self, epoch: SessionEpoch, will: Arc<Message>) -> BoxFuture<'static, ()> {
        let _ = epoch;
        self.publish(will)
    }

    /// Lets rules read the principal and address of a closed connection, until the result is dropped.
    fn register_will_publisher(
        &self,
        _client: &ClientId,
        _session: &Session,
    ) -> Option<Box<dyn Send + Sync>> {
        None
    }

    /// Delivers a message only to the device that its topic belongs to. Other subscribers, rules and
    /// sinks do not get it.
    fn resend(&self, _message: Message) {}

    /// Requests a resend for the time when the device is connected and its queue has room.
    fn schedule_resend(&self, _device: DeviceId, _missed: Missed) {}

    /// Closes the client's connections up to this epoch. `gateway` is the node that holds them,
    /// where 0 means unknown and selects this node. Best effort: a gateway that misses the message
    /// finds out at its next reconciliation with the owner.
    fn evict(&self, client: &ClientId, epoch: SessionEpoch, gateway: NodeId, reason: EvictReason);

    /// Processes pending input of the connection with this epoch, which may include a DISCONNECT.
    /// Resolves when done or after a short timeout.
    fn catch_up<'a>(&'a self, client: &'a ClientId, epoch: SessionEpoch) -> BoxFuture<'a, ()> {
        let _ = (client, epoch);
        Box::pin(std::future::ready(()))
    }

    /// Returns `true` if the client is connected to this node and is known not to receive this
    /// topic.
    fn would_miss_topic(&self, _client: &ClientId, _topic: &str) -> bool {
        false
    }

    /// Whether this node may own another persistent session.
    fn has_room_for_session(&self) -> bool {
        true
    }

    /// Drops obsolete messages from the persistent sessions of offline devices in a shard that this node owns. Resolves to
    /// `false` if the sessions of the shard are not loaded yet.
    fn drop_obsolete(&self, _obsolete: Vec<Obsolete>) -> BoxFuture<'static, bool> {
        Box::pin(std::future::ready(true))
    }

    /// Announces a connect to a persistent session. A shard that is loading then serves it first.
    fn expect_session(&self, _client: &ClientId) {}

    /// Drops an ended session's subscriptions and queued messages from memory. They are already
    /// deleted from storage.
    fn end_session(&self, client: &ClientId, epoch: SessionEpoch);
}
