//! Executions of rollouts and commands, managed by each device's shard owner.
//!
//! Each shard has one [`executor`], which processes pending work in batches, so jobs and commands
//! wake no device actor. Counts and lists are read directly from the [`rows`]. All rules are in
//! `umbel_core::rollouts::execution`.

pub(crate) mod client;
mod executor;
mod fence;
pub(crate) mod inbox;
mod queries;
mod rows;
pub(crate) mod rpc;
mod site_index;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use tokio::task::JoinSet;
use umbel_core::rollouts::Rollouts;

use crate::fleet::LocalFleet;

pub use self::{
    fence::ReleaseFence,
    rows::decode_command,
    rpc::{ExecutionPage, ExecutionScope, Listing, SiteListing},
};

impl LocalFleet {
    /// Replaces the rollouts. The configurations that they reference must be adopted first.
    pub fn set_rollouts(&self, rollouts: Arc<Rollouts>) {
        self.common.rollouts.send_replace(Some(rollouts));
    }

    /// Runs the executors of this node's shards until the future is dropped.
    pub async fn run_executions(&self) {
        let shards = self.shards.iter();
        let executors = shards.map(|shard| executor::run(self.clone(), Arc::clone(shard)));
        let mut executors: JoinSet<()> = executors.collect();
        while executors.join_next().await.is_some() {}
    }
}
