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

/// What an owner says to a part of a comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resynced {
    /// Connections that are over, though the gateway holds them.
    pub over: Vec<Over>,
    /// Whose ends are recorded now.
    pub recorded: Vec<ClientId>,
    /// The owner could not take it all: begin again a little later.
    pub is_incomplete: bool,
}

/// A connection that its gateway has to end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Over {
    /// Whose.
    pub client: ClientId,
    /// Which.
    pub epoch: SessionEpoch,
    /// A newer connection took over, elsewhere or here.
    pub by_newer: bool,
}

/// What a gateway says of a connection that is recorded as its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hold {
    /// It holds it.
    Held,
    /// It does not, and never will.
    Not,
    /// It is over, and its owner was to be told.
    Ended(Disconnect),
}

/// A session to open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenSession {
    /// The sending.
    pub call: Call,
    /// Who.
    pub client: ClientId,
    /// How.
    pub connect: Connect,
    /// The end of its connection before, which the owner may not have heard of yet.
    pub ended: Option<Disconnect>,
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
        self.call.again = true;
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        if let Some(end) = self.ended {
            fleet.end(&self.client, end).await?;
        }
        let opened = fleet
            .open(&self.client, self.connect, Some(self.call))
            .await?;
        fleet.touched_slot(&self.client);
        Ok(opened)
    }
}

/// Connections ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordDisconnects {
    /// In which shard.
    pub shard: ShardId,
    /// Which.
    pub ends: Vec<(ClientId, Disconnect)>,
}

impl Rpc for RecordDisconnects {
    type Reply = Vec<ClientId>;

    fn target(&self) -> Target<'_> {
        Target::Shard(self.shard)
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        Ok(fleet.end_all(self.shard, self.ends).await)
    }
}

/// A connection is given up without a word, so that its client can come back elsewhere within its grace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkConnectionLost {
    /// Whose.
    pub client: ClientId,
    /// Which.
    pub epoch: SessionEpoch,
}

impl Rpc for MarkConnectionLost {
    type Reply = ();

    fn target(&self) -> Target<'_> {
        Target::key(self.client.as_str())
    }

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.lost(&self.client, self.epoch).await
    }
}

/// Clients that were heard of lately, and how many milliseconds ago.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordActivity {
    /// Them.
    pub clients: Vec<(ClientId, u32)>,
}

impl Rpc for RecordActivity {
    type Reply = ();

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.touched(self.clients);
        Ok(())
    }
}

/// A part of what a gateway holds of one shard, for the owner to compare with what is recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resync {
    /// Of which shard.
    pub shard: ShardId,
    /// For the owner of this term and no other.
    pub term: Term,
    /// The gateway's life.
    pub boot: u64,
    /// Tells one comparison from the one before.
    pub round: u64,
    /// The comparison begins.
    pub is_first: bool,
    /// It ends: who was named in no part is not connected there.
    pub is_last: bool,
    /// Open connections.
    pub connected: Vec<(ClientId, SessionEpoch)>,
    /// Clients whose connection is being opened.
    pub opening: Vec<ClientId>,
    /// Ends of connections that the owner may not have heard of.
    pub ended: Vec<(ClientId, Disconnect)>,
}

impl Rpc for Resync {
    type Reply = Resynced;

    fn target(&self) -> Target<'_> {
        Target::Shard(self.shard)
    }

    async fn handle(self, fleet: &LocalFleet, from: NodeId) -> Result<Self::Reply, Refused> {
        let shard = fleet.numbered(self.shard).ok_or(Refused::NotOwner)?;
        resync_owner::compare(fleet, &shard, from, self).await
    }
}

/// What a gateway holds of one shard, in short. If the owner has something else, a [`Resync`] follows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompareDigest {
    /// Of which shard.
    pub shard: ShardId,
    /// For the owner of this term and no other.
    pub term: Term,
    /// The gateway's life.
    pub boot: u64,
    /// Of all open connections.
    pub open: Digest,
    /// Clients without one that may be recorded with this gateway: their connect is under way or was given up, or their end
    /// is not recorded yet. The gateway tells of each by itself. Each is named once.
    pub unsettled: Vec<ClientId>,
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
        resync_owner::agrees(fleet, from, &self).map(DigestMatches)
    }
}

/// Of a gateway: whether it holds a connection. One that it does not hold it never will.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetConnectionState {
    /// Whose.
    pub client: ClientId,
    /// Which.
    pub epoch: SessionEpoch,
}

impl Rpc for GetConnectionState {
    type Reply = Hold;

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        let gateways = fleet.common.gateways().ok_or(Refused::Stopping)?;
        Ok(gateways.held_here(&self.client, self.epoch).await)
    }
}

/// Connects were given up by the gateway that asks, and may be recorded: the owner looks whether the gateway holds
/// what is recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReviewConnects {
    /// In which shard.
    pub shard: ShardId,
    /// Whose.
    pub clients: Vec<ClientId>,
}

impl Rpc for ReviewConnects {
    type Reply = Vec<ClientId>;

    fn target(&self) -> Target<'_> {
        Target::Shard(self.shard)
    }

    async fn handle(self, fleet: &LocalFleet, from: NodeId) -> Result<Self::Reply, Refused> {
        Ok(fleet.review(self.shard, from, self.clients).await)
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
        Ok(fleet.common.wills.which_went_out(self.wills).await)
    }
}

/// Something was refused to a client, or its connection failed: for its record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordClientError {
    /// Whose.
    pub client: ClientId,
    /// What, for people.
    pub message: String,
}

impl Rpc for RecordClientError {
    type Reply = ();

    async fn handle(self, fleet: &LocalFleet, _: NodeId) -> Result<Self::Reply, Refused> {
        fleet.failed(&self.client, self.message);
        Ok(())
    }
}
