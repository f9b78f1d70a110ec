//! Replicated log and ownership of each shard.
//!
//! [`Shards`] implements [`umbel_storage::Ledger`] with one Raft group per shard. The write path is
//! [`Shards::propose`](umbel_storage::Ledger::propose) → bounded shard queue → batcher (one entry
//! of many commands in flight) → openraft → quorum → state → receipt.
//!
//! A single node is the only voter of every shard. With peers ([`link`]), a node hosts the replicas
//! assigned to it. The Raft leader owns the shard and serves it while a quorum responds. [`Owners`]
//! tracks the owners on every node.
//!
//! This crate knows nothing about MQTT, HTTP, sessions, actors or the meaning of rows.

mod batcher;
mod clock;
mod clock_offsets;
mod codec;
pub mod config;
pub mod control;
mod duplicate_node;
mod error;
pub mod gossip;
mod group_handler;
mod identity;
pub mod link;
mod local_health;
mod maintenance;
pub mod meta;
pub mod metrics;
mod owners;
mod queue;
mod raft;
mod replicas;
mod rollback_guard;
mod shard;
mod shards;
mod shared_time;
pub mod status;
mod tick_rate;
mod ticker;
mod verified_voters;
pub mod wire;

pub use clock::use_runtime_clock;
pub use clock_offsets::{ClockOffset, ClockOffsets};
pub use config::{Config, ConfigError, Identity};
pub use control::Control;
pub use error::StartError;
pub use identity::{begin_boot, boot_counter, stored_identity};
pub use local_health::LocalHealth;
pub use owners::Owners;
pub use raft::force_single_voter::{
    RecoveryReport, check_map_replica, force_sole_voter, missing_shards,
};
pub use raft::rebuild::RebuildRequest;
pub use shards::{ChangeError, Changed, Members, Shards};
pub use shared_time::SharedTime;
pub use status::{Health, Role, ShardStatus};
