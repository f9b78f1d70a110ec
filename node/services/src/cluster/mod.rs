//! Cluster-wide operator requests. Any node serves them by scatter-gather.

mod control_plane;
pub(crate) mod handover;
mod model;
mod overload;
mod rebalance;
mod relay;
pub(crate) mod removal;
mod repair;
mod report;
pub(crate) mod rpc;
mod service;
pub(crate) mod snapshot_readers;
mod standalone;
mod usage;
mod views;

pub(crate) use self::usage::LOW_DISK_PREFIX;
pub use self::{
    control_plane::{ControlPlane, MetaControlPlane},
    handover::HandoverProgress,
    model::{BackupStream, Cluster, Node, NodeState, Nodes, OperatorError, Shards, Token},
    overload::ClusterOverload,
    rebalance::{ConnectionBalance, GatewayConnections, RebalanceResult},
    removal::LOCAL_DATA,
    repair::{RepairLoss, RepairReport, RepairedShard, SkippedShard},
    report::format_clock_offset,
    rpc::serve,
    service::{ClusterService, LocalNode},
    snapshot_readers::SnapshotReaders,
    standalone::Standalone,
    usage::{ClusterUsage, Usage, UsageLog},
};
