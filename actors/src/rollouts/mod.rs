//! Executions of rollouts and commands at the owners of their devices.
//!
//! Each shard has one [`executor`], which decides all that has come since its last commit and commits it together: a rollout
//! wakes no actor for a job or a command. Counts and lists are read from the [`rows`], past it. `umbel_core::rollouts::execution` has
//! every rule.

pub(crate) mod client;
mod executor;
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

pub use self::rpc::{ExecutionPage, Listing, Of, SiteListing};

impl LocalFleet {
    /// Has executions follow these rollouts from now on. The configurations that they name have to be adopted before.
    pub fn adopt_rollouts(&self, rollouts: Arc<Rollouts>) {
        self.common.rollouts.send_replace(Some(rollouts));
    }

    /// Runs the executions of this node's shards, as long as somebody waits for it.
    pub async fn run_executions(&self) {
        let shards = self.shards.iter();
        let executors = shards.map(|shard| executor::run(self.clone(), Arc::clone(shard)));
        let mut executors: JoinSet<()> = executors.collect();
        while executors.join_next().await.is_some() {}
    }
}
