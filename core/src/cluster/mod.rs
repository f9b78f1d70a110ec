//! Cluster metadata and the rules for changing it.
//!
//! [`ClusterMap`] is the state of the meta group: members, shard assignments and join tokens.
//! [`decide()`] turns a [`Command`] into [`Row`]s or rejects it. Ordering, storage, replication and
//! failure detection happen outside this module.

mod balance;
mod command;
mod decide;
mod departure;
mod formation;
mod gossip_keys;
mod join;
mod map;
mod names;
mod node;
mod recovery;
mod release;
mod repair;
mod secret;
mod shards;
#[cfg(test)]
mod tests;

pub use balance::{ConnectionCounts, RebalanceStep};
pub use command::{ClusterCommandError, Command, Decision, Init, Outcome, Request, RequestId};
pub use decide::decide;
pub use departure::Departure;
pub use formation::{Candidate, Formation, FormationStep, SeedStatus, WaitReason};
pub use map::{
    Assignment, ClusterCa, ClusterId, ClusterIdError, ClusterMap, CompletedRequest, Counters,
    GossipKey, Identity, NameHolder, Row, Settings, Token, TokenHash, TokenUse,
};
pub use node::{Addresses, Node, NodeState, Profile, Roles};
pub use recovery::{RecoveryParams, recover_cluster};
pub use release::Release;
pub use repair::{
    Loss, Rebuild, RepairError, RepairPlan, Repairs, ReplicaLog, ReplicaState, SkipReason, Survey,
    plan_repair,
};
pub use secret::Secret;
