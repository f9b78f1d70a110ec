//! The broker's interface to the fleet, which owns each client's record, epoch, will and shadows.

use std::{fmt, sync::Weak, time::Duration};

use umbel_actors::{
    Committed, Executions, Missed, PublishAdmission, PublishTurn, Receipt, Refused, TapOutcome,
    Urgency, ports::BoxFuture,
};
use umbel_core::{
    device::{Connect, DisconnectReason},
    ids::{ClientId, DeviceId, NodeId, SessionEpoch},
    message::Message,
    shadow,
    streams::Author,
    time::Tick,
    topic::Filter,
};

/// The result of opening a session.
pub struct Opened {
    /// The connection's epoch, committed.
    pub epoch: SessionEpoch,
    /// An existing session is resumed.
    pub session_present: bool,
    /// Records the client's activity.
    pub activity_hook: ActivityHook,
}

impl Opened {
    /// Placeholder for a connection that was taken over immediately. No real connection has this
    /// epoch.
    pub(crate) const SUPERSEDED: Self = Self {
        epoch: SessionEpoch(0),
        session_present: false,
        activity_hook: ActivityHook::none(),
    };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FleetError {
    /// Only listed devices may connect, and this one is not listed.
    NotListed,
    /// The owner has no room for a new persistent session.
    SessionLimit,
    /// Overloaded. Retry later.
    Busy,
    /// This node cannot serve the client now; the outcome may be unknown.
    Unavailable,
    /// The request was rejected, and the rejection was published to the client.
    Rejected(Refused),
    /// A newer connection of the client took over immediately.
    Superseded,
}

/// Details of a disconnect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionEnd {
    pub reason: DisconnectReason,
    /// Session expiry from the client's DISCONNECT, in seconds.
    pub expiry_seconds: Option<u32>,
    /// The client sent no DISCONNECT, or one that requests the will.
    pub with_will: bool,
}

/// The existence of a session according to the fleet's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionLookup {
    Session,
    NoSession,
    /// The record is not available on this node now.
    Unknown,
}

/// Resolves to the topic and payload of each delta.
pub(crate) type PendingDeltas = BoxFuture<'static, Result<Vec<(String, bytes::Bytes)>, Refused>>;

/// The fleet operations that the broker uses.
pub trait FleetPort: Send + Sync + 'static {
    /// Opens a session. On success the epoch is committed and, unless a session is resumed, the
    /// rows of the previous one are deleted.
    fn connect(
        &self,
        client: ClientId,
        connect: Connect,
    ) -> BoxFuture<'static, Result<Opened, FleetError>>;

    /// Records a disconnect. An outdated epoch is ignored.
    fn disconnect(
        &self,
        client: ClientId,
        epoch: SessionEpoch,
        end: ConnectionEnd,
    ) -> BoxFuture<'static, ()>;

    /// Reports that the client of an opened session got no CONNACK, so that it has no will.
    fn abandon_connect(&self, _client: ClientId, _epoch: SessionEpoch) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Records that this node drained a connection. The client has the grace period to reconnect
    /// elsewhere before it is offline and its will is due.
    fn moved(&self, client: ClientId, epoch: SessionEpoch) -> BoxFuture<'static, ()> {
        let end = ConnectionEnd {
            reason: DisconnectReason::ServerInitiated,
            expiry_seconds: None,
            with_will: false,
        };
        self.disconnect(client, epoch, end)
    }

    /// Returns the last known gateway of a connected client whose record this node owns. Not called
    /// on a standalone node.
    fn gateway_of(&self, _client: &ClientId) -> Option<NodeId> {
        None
    }

    /// Triggers a resync with the owner, which asked to evict a connection that is not, or not yet,
    /// on this node.
    fn on_missed_eviction(&self, client: &ClientId) {
        let _ = client;
    }

    /// Stores a rejection or connection error in the client's record. Best effort.
    fn record_error(&self, client: &ClientId, message: String);

    /// The epoch of a client's session, if this node owns its record and there is one.
    fn current_epoch(&self, client: &ClientId) -> Option<SessionEpoch> {
        let _ = client;
        None
    }

    /// Returns whether a client whose record this node owns has a session.
    fn lookup_session(&self, client: &ClientId) -> SessionLookup {
        let _ = client;
        SessionLookup::Unknown
    }

    /// Passes a message that enters the cluster on this node to streams and sinks.
    fn tap(&self, _message: &Message, _author: Author<'_>, _urgency: Urgency) -> TapOutcome {
        TapOutcome::default()
    }

    /// Repeats the failed history writes of a message.
    fn retry_history(&self, _message: &Message, _author: Author<'_>, _receipt: &Receipt) {}

    /// Runs only the profile's interpretation for a retried message.
    fn interpret_again(&self, _message: &Message, _author: Author<'_>) -> Option<Committed> {
        None
    }

    /// Lets a profile record the name under which a device subscribes to its commands.
    fn subscribed(&self, _client: &ClientId, _filters: &[Filter]) -> Option<Committed> {
        None
    }

    /// Stores the claim code that a device has chosen. An invalid one becomes the device's last error.
    fn set_claim_code(&self, _device: DeviceId, _payload: &[u8]) -> Option<Committed> {
        None
    }

    /// Reads the current deltas of a device's shadows whose topics match these filters.
    fn pending_deltas(&self, _device: DeviceId, _filters: Vec<Filter>) -> Option<PendingDeltas> {
        None
    }

    /// See [`umbel_actors::FleetRouter::resend`].
    fn resend(
        &self,
        _device: DeviceId,
        _missed: Vec<Missed>,
    ) -> Option<BoxFuture<'static, Result<(), Refused>>> {
        None
    }

    /// Jobs and commands. `None` if the fleet has stopped.
    fn executions(&self) -> Option<Executions> {
        None
    }

    /// Whether a further connect would have to wait.
    fn has_connect_backlog(&self) -> bool {
        false
    }

    /// See [`umbel_actors::FleetRouter::admit_shadow`].
    fn admit_shadow(
        &self,
        _client: &ClientId,
        _device: &DeviceId,
        _waited: Duration,
    ) -> PublishTurn {
        PublishTurn::Now(PublishAdmission::default())
    }

    /// Returns the response to a shadow request that was not admitted.
    fn reject_shadow(&self, _device: &DeviceId, _request: &shadow::Request) -> Option<Message> {
        None
    }

    /// Sends a shadow request, whose response is published. Requests are processed in the order of
    /// their first poll. `with_retries` selects a longer timeout for finding an owner.
    fn shadow(
        &self,
        device: DeviceId,
        request: shadow::Request,
        with_retries: bool,
    ) -> BoxFuture<'static, Result<(), FleetError>>;
}

/// Records the activity of one connection. Called per packet, at the cost of one atomic store.
pub struct ActivityHook(Option<Box<dyn Fn(Tick) + Send + Sync>>);

impl ActivityHook {
    /// Calls `callback` on each activity.
    pub fn new(callback: impl Fn(Tick) + Send + Sync + 'static) -> Self {
        Self(Some(Box::new(callback)))
    }

    /// Creates a no-op handle.
    pub const fn none() -> Self {
        Self(None)
    }

    pub(crate) fn touch(&self, now: Tick) {
        if let Some(callback) = &self.0 {
            callback(now);
        }
    }
}

/// The fleet holds the broker as its outbox, so a strong reference back would form a cycle and keep
/// the log open. A dropped fleet means that the node is shutting down.
#[deny(
    clippy::missing_trait_methods,
    reason = "a default method would skip the fleet"
)]
impl<T: FleetPort> FleetPort for Weak<T> {
    fn connect(
        &self,
        client: ClientId,
        connect: Connect,
    ) -> BoxFuture<'static, Result<Opened, FleetError>> {
        match self.upgrade() {
            Some(fleet) => FleetPort::connect(fleet.as_ref(), client, connect),
            None => Box::pin(std::future::ready(Err(FleetError::Unavailable))),
        }
    }

    fn disconnect(
        &self,
        client: ClientId,
        epoch: SessionEpoch,
        end: ConnectionEnd,
    ) -> BoxFuture<'static, ()> {
        match self.upgrade() {
            Some(fleet) => FleetPort::disconnect(fleet.as_ref(), client, epoch, end),
            None => Box::pin(std::future::ready(())),
        }
    }

    fn abandon_connect(&self, client: ClientId, epoch: SessionEpoch) -> BoxFuture<'static, ()> {
        match self.upgrade() {
            Some(fleet) => FleetPort::abandon_connect(fleet.as_ref(), client, epoch),
            None => Box::pin(std::future::ready(())),
        }
    }

    fn moved(&self, client: ClientId, epoch: SessionEpoch) -> BoxFuture<'static, ()> {
        match self.upgrade() {
            Some(fleet) => FleetPort::moved(fleet.as_ref(), client, epoch),
            None => Box::pin(std::future::ready(())),
        }
    }

    fn on_missed_eviction(&self, client: &ClientId) {
        if let Some(fleet) = self.upgrade() {
            fleet.on_missed_eviction(client);
        }
    }

    fn record_error(&self, client: &ClientId, message: String) {
        if let Some(fleet) = self.upgrade() {
            fleet.record_error(client, message);
        }
    }

    fn gateway_of(&self, client: &ClientId) -> Option<NodeId> {
        self.upgrade()?.gateway_of(client)
    }

    fn current_epoch(&self, client: &ClientId) -> Option<SessionEpoch> {
        self.upgrade()?.current_epoch(client)
    }

    fn tap(&self, message: &Message, author: Author<'_>, urgency: Urgency) -> TapOutcome {
        let outcome = self
            .upgrade()
            .map(|fleet| fleet.tap(message, author, urgency));
        outcome.unwrap_or_default()
    }

    fn retry_history(&self, message: &Message, author: Author<'_>, receipt: &Receipt) {
        if let Some(fleet) = self.upgrade() {
            fleet.retry_history(message, author, receipt);
        }
    }

    fn interpret_again(&self, message: &Message, author: Author<'_>) -> Option<Committed> {
        self.upgrade()?.interpret_again(message, author)
    }

    fn subscribed(&self, client: &ClientId, filters: &[Filter]) -> Option<Committed> {
        self.upgrade()?.subscribed(client, filters)
    }

    fn set_claim_code(&self, device: DeviceId, payload: &[u8]) -> Option<Committed> {
        self.upgrade()?.set_claim_code(device, payload)
    }

    fn pending_deltas(&self, device: DeviceId, filters: Vec<Filter>) -> Option<PendingDeltas> {
        self.upgrade()?.pending_deltas(device, filters)
    }

    fn resend(
        &self,
        device: DeviceId,
        missed: Vec<Missed>,
    ) -> Option<BoxFuture<'static, Result<(), Refused>>> {
        self.upgrade()?.resend(device, missed)
    }

    fn executions(&self) -> Option<Executions> {
        self.upgrade()?.executions()
    }

    fn lookup_session(&self, client: &ClientId) -> SessionLookup {
        self.upgrade()
            .map_or(SessionLookup::Unknown, |fleet| fleet.lookup_session(client))
    }

    fn has_connect_backlog(&self) -> bool {
        self.upgrade()
            .is_some_and(|fleet| fleet.has_connect_backlog())
    }

    fn admit_shadow(&self, client: &ClientId, device: &DeviceId, waited: Duration) -> PublishTurn {
        match self.upgrade() {
            Some(fleet) => fleet.admit_shadow(client, device, waited),
            None => PublishTurn::Now(PublishAdmission::default()),
        }
    }

    fn reject_shadow(&self, device: &DeviceId, request: &shadow::Request) -> Option<Message> {
        self.upgrade()?.reject_shadow(device, request)
    }

    fn shadow(
        &self,
        device: DeviceId,
        request: shadow::Request,
        with_retries: bool,
    ) -> BoxFuture<'static, Result<(), FleetError>> {
        match self.upgrade() {
            Some(fleet) => FleetPort::shadow(fleet.as_ref(), device, request, with_retries),
            None => Box::pin(std::future::ready(Err(FleetError::Unavailable))),
        }
    }
}

/// Maps a shadow result. A published rejection that changed nothing counts as a response.
#[expect(clippy::needless_pass_by_value, reason = "the result is consumed here")]
pub(super) fn map_shadow_result(outcome: Result<shadow::Reply, Refused>) -> Result<(), FleetError> {
    match outcome {
        Ok(_) => Ok(()),
        Err(
            error @ (Refused::TooManyInFlight
            | Refused::TooLarge
            | Refused::Overloaded
            | Refused::Quarantined
            | Refused::StorageFull
            | Refused::NotListed),
        ) => Err(FleetError::Rejected(error)),
        Err(other) => Err(other.into()),
    }
}

impl From<Refused> for FleetError {
    fn from(error: Refused) -> Self {
        match error {
            Refused::NotListed => Self::NotListed,
            Refused::SessionLimit => Self::SessionLimit,
            Refused::Superseded => Self::Superseded,
            Refused::Overloaded | Refused::TooManyInFlight => Self::Busy,
            Refused::NotOwner
            | Refused::StorageFull
            | Refused::Quarantined
            | Refused::Restarting
            | Refused::Stopping
            | Refused::Unreadable
            | Refused::NotStored
            | Refused::Unknown
            | Refused::Unavailable
            | Refused::TooLarge => Self::Unavailable,
        }
    }
}

impl fmt::Debug for ActivityHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ActivityHook")
    }
}

impl fmt::Debug for Opened {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Opened")
            .field("epoch", &self.epoch)
            .field("session_present", &self.session_present)
            .finish_non_exhaustive()
    }
}
