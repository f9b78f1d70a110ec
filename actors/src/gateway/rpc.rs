//! What questions between nodes carry. The rules for changing it are those of [`super::Verb`].

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use umbel_core::{
    audit,
    device::{Connect, Disconnect},
    ids::{ClientId, DeviceId, NodeId, SessionEpoch, ShardId, Term},
    query::Query,
};

use crate::model::Filter;

/// The name of one command of one gateway: the same however often it is sent.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct RequestId {
    /// Who asks.
    pub gateway: NodeId,
    /// In which life.
    pub boot: u64,
    /// Rises with each command of that life.
    pub number: u64,
}

/// One sending of a command that changes something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// Of the command.
    pub id: RequestId,
    /// It was sent before, and may have been applied.
    pub again: bool,
}

/// A session to open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opening {
    /// The sending.
    pub call: Call,
    /// Who.
    pub client: ClientId,
    /// How.
    pub connect: Connect,
    /// The end of its connection before, which the owner may not have heard of yet.
    pub ended: Option<Disconnect>,
}

/// What operators change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Edit {
    /// List a device.
    Create {
        /// Attributes, as a merge patch of none.
        patch: Bytes,
    },
    /// Change what is said of it.
    SetAttributes {
        /// JSON merge patch.
        patch: Bytes,
        /// The revision it must have.
        if_match: Option<u64>,
    },
    /// Delete it.
    Delete {
        /// The revision it must have.
        if_match: Option<u64>,
    },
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

/// A question for a page of devices that a query wants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Find {
    /// Of which shards.
    pub shards: Vec<ShardId>,
    /// Which. Its query travels by itself.
    pub filter: Filter,
    /// Which of these.
    pub query: Query,
    /// After this one.
    pub after: Option<DeviceId>,
    /// At most so many.
    pub limit: u32,
}

/// A question for numbers of devices.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Count {
    /// Of which shards.
    pub shards: Vec<ShardId>,
    /// Which. Its query travels by itself.
    pub filter: Filter,
    /// Which of these.
    pub query: Option<Query>,
    /// The name of the field by whose values they are counted, too.
    pub by: Option<String>,
}

/// A look into the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Look {
    /// In which shards.
    pub shards: Vec<ShardId>,
    /// Which entries.
    pub filter: audit::Filter,
    /// Before this one.
    pub before: Option<audit::Stamp>,
    /// At most so many.
    pub limit: u32,
}
