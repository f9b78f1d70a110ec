//! An ordered, durable log for each shard, and who owns it.
//!
//! [`Shards`] keeps the promise of [`umbel_storage::Ledger`] with one Raft group per shard. A command's way:
//! [`Shards::propose`](umbel_storage::Ledger::propose) → bounded queue of the shard → batcher (one log entry in
//! flight, many commands in it) → openraft → log of a majority → state → receipt.
//!
//! A node that is alone is the only voter of every shard. With peers ([`link`]) it has the replicas it is told to have;
//! the leader of a shard's group owns it, and serves while a majority answers it. [`Owners`] says who that is,
//! everywhere.
//!
//! Deliberately absent: MQTT, HTTP, sessions, actors, and any idea of what a row means.

mod batcher;
mod clock;
mod clock_offsets;
mod codec;
pub mod config;
pub mod control;
mod critical_task;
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

pub use clock_offsets::{ClockOffset, ClockOffsets};
pub use config::{Config, ConfigError, Identity};
pub use control::Control;
pub use error::StartError;
pub use identity::{begin_life, life, stored_identity};
pub use local_health::LocalHealth;
pub use owners::Owners;
pub use raft::force_single_voter::{Claimed, claim_alone, find_map};
pub use shards::{ChangeError, Changed, Members, Shards};
pub use shared_time::SharedTime;
pub use status::{Health, Role, ShardStatus};
