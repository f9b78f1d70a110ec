//! What operators ask of the whole cluster, answered by any node: it asks every other one and puts the answers
//! together.

mod control_plane;
mod model;
pub mod peers;
mod report;
pub(crate) mod rpc;
mod service;
pub(crate) mod snapshot_readers;
mod standalone;
mod usage;
mod views;

pub use self::{
    control_plane::{ControlPlane, MetaControlPlane},
    model::{BackupStream, Cluster, Denied, Node, NodeState, Nodes, Shards, Token},
    report::distance,
    rpc::serve,
    service::{ClusterService, LocalNode},
    snapshot_readers::Cuts,
    standalone::Standalone,
    usage::{ClusterUsage, Usage, UsageLog},
};
