//! Requests between the gateway of a client and the owner of its shard.

use serde::{Deserialize, Serialize};
use umbel_core::{
    device::{Connect, Disconnect, Opened},
    ids::{ClientId, NodeId, SessionEpoch, ShardId, Term},
};

use super::{digest::Digest, resync_owner};
use crate::{
    fleet::LocalFleet,
    model::Refused,
    rpc::{Call, Rpc, Target},
};

/// The owner's response to one part.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResyncResponse {
    /// Connections that the gateway must close.
    pub stale_connections: Vec<StaleConnection>,
    /// Clients whose disconnect is now recorded.
    pub recorded: Vec<ClientId>,
    /// The owner could not process everything. The gateway must start over later.
    pub is_incomplete: bool,
}

/// A connection that its gateway has to end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleConnection {
    pub client: ClientId,
    pub epoch: SessionEpoch,
    /// A newer connection took over, elsewhere or here.
    pub taken_over: bool,
}

/// A gateway's response about a connection that is recorded for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldStatus {
    /// The gateway holds the connection.
    Held,
    /// The gateway does not hold it and never will.
    NotHeld,
    /// The connection ended, and the owner has not recorded that yet.
    Ended(Disconnect),
    /// Like `Not`, and the gateway never accepted the connect. Since release 0.4.
    NeverAccepted,
}

/// A request to open a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenSession {
    pub call: Call,
    pub client: ClientId,
    pub connect: Connect,
    /// The previous connection's disconnect, which the owner may not have recorded yet.
    pub previous_disconnect: Option<Disconnect>,
}

impl Rpc for OpenSession {
    type Reply = Opened;

    fn target(&self) -> Target<'_> {
        Target::key(self.client.as_str())
    }

    fn is_write(&self) -> bool {
        true
    }

    fn mark_retry(&mut self) {
        self.call.is_retry = true;
    }

    async fn handle(self, fleet: &LocalFleet, from: NodeId) -> Result<Self::Reply, Refused> {
        if let Some(disconnect) = self.previous_disconnect {
            fleet.record_disconnect(&self.client, disconnect).await?;
        }

        // A gateway never repeats a connect that its own node may have applied, so that needs no row.
        let is_remote = from != fleet.common.nodes.me();
        let call = (is_remote || self.call.is_retry).then_some(self.call);
        let opened = fleet.open_session(&self.client, self.connect, call).await?;
        fleet.touch_slot(&self.client);
        Ok(opened)
    }
}

/// Records disconnects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordDisconnects {
    pub shard: ShardId,
    pub disconnects: Vec<(ClientId, Disconnect)>,
}

impl Rpc for RecordDisconnects {
    type Reply = Vec<ClientId>;

    fn target(&self) -> Target<'_> {
        Target::Shard(self.shard)
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        Ok(fleet.record_disconnects(self.shard, self.disconnects).await)
    }
}

/// Marks a connection as lost, so that its client can reconnect elsewhere within the grace period.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkConnectionLost {
    pub client: ClientId,
    pub epoch: SessionEpoch,
}

impl Rpc for MarkConnectionLost {
    type Reply = ();

    fn target(&self) -> Target<'_> {
        Target::key(self.client.as_str())
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.mark_connection_lost(&self.client, self.epoch).await
    }
}

/// Reports recently active clients, with milliseconds since their last activity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordActivity {
    pub clients: Vec<(ClientId, u32)>,
}

impl Rpc for RecordActivity {
    type Reply = ();

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.record_activity(self.clients);
        Ok(())
    }
}

/// One part of a gateway's connection list for a shard, which the owner reconciles with the
/// records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resync {
    pub shard: ShardId,
    /// Only the owner of this term accepts the request.
    pub term: Term,
    /// The gateway's boot.
    pub boot: u64,
    /// Identifies the reconciliation that this part belongs to.
    pub round: u64,
    /// Opens the owner's sweep. The gateway reads its list only after the response to this part.
    pub is_first: bool,
    /// After the last part, clients that no part listed are not connected to this gateway.
    pub is_last: bool,
    /// Open connections.
    pub connected: Vec<(ClientId, SessionEpoch)>,
    /// Clients whose connection is being opened.
    pub connecting: Vec<ClientId>,
    /// Disconnects that the owner may not have recorded.
    pub disconnects: Vec<(ClientId, Disconnect)>,
}

impl Rpc for Resync {
    type Reply = ResyncResponse;

    fn target(&self) -> Target<'_> {
        Target::Shard(self.shard)
    }

    async fn handle(self, fleet: &LocalFleet, from: NodeId) -> Result<Self::Reply, Refused> {
        let shard = fleet.shard_by_id(self.shard).ok_or(Refused::NotOwner)?;
        resync_owner::compare(fleet, &shard, from, self).await
    }
}

/// Digest of a gateway's connections in one shard. A mismatch triggers a [`Resync`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompareDigest {
    pub shard: ShardId,
    /// Only the owner of this term accepts the request.
    pub term: Term,
    /// The gateway's boot.
    pub boot: u64,
    /// Digest of all open connections.
    pub digest: Digest,
    /// Clients excluded from the digest because their connect is pending or abandoned, or their
    /// disconnect is unrecorded. The gateway reports them separately. No duplicates.
    pub excluded_clients: Vec<ClientId>,
}

/// Whether the owner's records have the gateway's digest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestMatches(pub bool);

impl Rpc for CompareDigest {
    type Reply = DigestMatches;

    fn target(&self) -> Target<'_> {
        Target::Shard(self.shard)
    }

    async fn handle(self, fleet: &LocalFleet, from: NodeId) -> Result<Self::Reply, Refused> {
        resync_owner::digest_matches(fleet, from, &self).map(DigestMatches)
    }
}

/// Asks a gateway whether it holds a connection. A negative response is final.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetConnectionState {
    pub client: ClientId,
    pub epoch: SessionEpoch,
}

impl Rpc for GetConnectionState {
    type Reply = HoldStatus;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let gateways = fleet.common.gateways().ok_or(Refused::Stopping)?;
        Ok(gateways.local_hold_status(&self.client, self.epoch).await)
    }
}

/// Reports abandoned connects that may have been recorded. The owner verifies them with the
/// gateway.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReviewConnects {
    pub shard: ShardId,
    pub clients: Vec<ClientId>,
}

impl Rpc for ReviewConnects {
    type Reply = Vec<ClientId>;

    fn target(&self) -> Target<'_> {
        Target::Shard(self.shard)
    }

    async fn handle(self, fleet: &LocalFleet, from: NodeId) -> Result<Self::Reply, Refused> {
        Ok(fleet.review_connects(self.shard, from, self.clients).await)
    }
}

/// Of every node: which of these wills it published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindPublishedWills {
    /// By client and connection.
    pub wills: Vec<(ClientId, SessionEpoch)>,
}

impl Rpc for FindPublishedWills {
    type Reply = Vec<(ClientId, SessionEpoch)>;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        Ok(fleet.common.wills.report(self.wills).await)
    }
}

/// Something was refused to a client, or its connection failed: for its record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordClientError {
    pub client: ClientId,
    pub message: String,
}

impl Rpc for RecordClientError {
    type Reply = ();

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.record_error(&self.client, self.message);
        Ok(())
    }
}
