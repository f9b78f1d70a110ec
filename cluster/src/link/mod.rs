//! Inter-node transport: RPCs with a timeout, and one-way notifications.
//!
//! [`Transport`] has two implementations that share a test suite: TCP with mutual TLS, and
//! in-memory. While a link is up, messages between two nodes arrive in order per service.

mod dispatch;
pub mod join;
mod limits;
pub mod memory;
pub mod metrics;
#[cfg(test)]
mod suite;
pub mod tcp;
pub mod tls;

use std::{fmt, future::Future, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use umbel_core::{ids::NodeId, timeouts::TimeoutScale};
use umbel_storage::{PeerError, nodes::Peer};

pub use limits::{Limits, Timing};

use crate::LocalHealth;

/// Election timeout assumed for peers that do not advertise one. It is the default in every
/// release.
pub const ELECTION_TIMEOUT: Duration = Duration::from_millis(900);

/// A boxed, sendable future.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The target service on the peer. The discriminant is part of the wire format and is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum Service {
    /// Raft traffic of all groups. Has the highest priority.
    Raft = 1,
    /// Membership, shard map, ownership notices.
    Control = 2,
    /// Device actors.
    Fleet = 3,
    /// Publish and subscribe, sessions.
    Broker = 4,
    /// Snapshots and backups: many bytes, on a connection of their own.
    Bulk = 5,
    /// Operator requests to all nodes.
    Operator = 6,
}

impl Service {
    pub const ALL: [Self; 6] = [
        Self::Raft,
        Self::Control,
        Self::Fleet,
        Self::Broker,
        Self::Bulk,
        Self::Operator,
    ];
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Raft => "raft",
            Self::Control => "control",
            Self::Fleet => "fleet",
            Self::Broker => "broker",
            Self::Bulk => "bulk",
            Self::Operator => "operator",
        })
    }
}

/// Handles the messages that peers send to one service.
///
/// Calls are made in send order, one at a time per peer and service, and must not block.
/// Order-sensitive work must happen before `request` returns or in the future's first poll, which
/// follows immediately. The futures then run concurrently.
pub trait Handler: Send + Sync + 'static {
    /// Handles a request. The caller receives an error as [`PeerError::Refused`].
    fn request(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>>;
    /// Handles a request whose caller gives up after `timeout`. Override it to skip expired work.
    fn request_within(
        &self,
        from: NodeId,
        body: Bytes,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        self.request(from, body)
    }
    /// Handles a one-way notification.
    fn notice(&self, from: NodeId, body: Bytes);
}

/// Sends messages to other nodes.
pub trait Transport: Send + Sync + 'static {
    /// This node.
    fn me(&self) -> NodeId;
    /// Registers a service's handler. Earlier requests are rejected. Only the first call has an
    /// effect.
    fn serve(&self, service: Service, handler: Arc<dyn Handler>);
    /// Sends an RPC. The request is queued in call order before this returns.
    ///
    /// The transport applies [`Self::timeout_scale`] to `timeout`, except for [`Service::Fleet`],
    /// whose callers pass the remainder of a scaled deadline.
    fn request(
        &self,
        to: NodeId,
        service: Service,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>>;
    /// Sends a notification. `Ok` means queued. The message is lost if the link breaks.
    fn notify(&self, to: NodeId, service: Service, body: Bytes) -> Result<(), PeerError>;
    /// Watches the reachability of all peers in the address book. A restart shows as a disconnect,
    /// or at least as a new boot.
    fn peers(&self) -> watch::Receiver<Vec<Peer>>;
    /// The time for which a peer withholds its vote after hearing from a leader. The peer
    /// advertises it before its first response.
    fn election_timeout(&self, node: NodeId) -> Duration;
    /// The factor for timeouts that include a round trip.
    fn timeout_scale(&self) -> TimeoutScale {
        TimeoutScale::default()
    }
    /// This node's local health, which scales silence timeouts.
    fn local_health(&self) -> &LocalHealth;
    /// Number of times the peer has connected to this node.
    fn inbound_connects(&self, _from: NodeId) -> u64 {
        0
    }
    /// Whether the control lane to a peer is up, if the transport has lanes. The other lanes
    /// connect on the runtime of the clients, so overload alone can keep them down.
    fn has_control_lane(&self, _peer: NodeId) -> bool {
        false
    }
    /// Whether the peer announced its shutdown, or closed its link and now refuses connections.
    /// A firewall can reset a connection, but does not close it.
    fn has_stopped(&self, _peer: NodeId) -> bool {
        false
    }
    /// Enables fast failure detection for all peers. Otherwise it applies only to peers that this
    /// node sends requests to, and other failures are detected a few seconds later.
    fn set_fast_failure_detection(&self, _is_needed: bool) {}
}

/// Checks the body against the size limit.
fn check_body_size(limits: &Limits, to: NodeId, body: &Bytes) -> Result<(), PeerError> {
    if body.len() <= limits.body_bytes_max {
        return Ok(());
    }
    Err(PeerError::Refused {
        node: to,
        reason: format!(
            "a message of {} bytes exceeds the limit of the cluster link ({})",
            body.len(),
            limits.body_bytes_max
        ),
    })
}
