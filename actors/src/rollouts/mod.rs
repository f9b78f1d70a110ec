//! Executions of rollouts and commands at the owners of their devices.
//!
//! Each shard has one [`executor`], which decides all that has come since its last commit and commits it together: a rollout
//! wakes no actor for a job or a command. Counts and lists are read from the [`rows`], past it. `umbel_core::execution` has
//! every rule.

mod executor;
pub(crate) mod inbox;
pub(crate) mod lists;
pub(crate) mod rows;
mod sites;

use std::sync::Arc;

use futures_util::future::try_join_all;
use tokio::task::{JoinSet, spawn_blocking};
use umbel_core::{ids::ShardId, rollout::Rollouts};

use self::inbox::Work;
use crate::{
    fleet::LocalFleet,
    model::Refused,
    remote::executions::{Ask, Told},
    shard::Shard,
};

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

/// Answers for the shards of this node. A request takes its place in the order of its device at the first poll.
pub(crate) async fn serve(fleet: &LocalFleet, ask: Ask) -> Result<Told, Refused> {
    match ask {
        Ask::Device(device, id, request) => {
            let shard = fleet.shard(&device);
            let work = Work::Request(device, id, Box::new(request));
            shard.executions.submit(work).await.map(Told::Reply)
        },
        Ask::Release(rollout, quotas) => {
            release(fleet, quotas, |up_to| Work::Release(rollout, up_to)).await
        },
        Ask::ReleasePresent(rollout, quotas) => {
            release(fleet, quotas, |up_to| Work::ReleasePresent(rollout, up_to)).await
        },
        Ask::Progress(shards, rollouts) => {
            let shards = fleet.owned(&shards)?;
            let read = spawn_blocking(move || lists::progress(&shards, &rollouts)).await;
            read.unwrap_or(Err(Refused::Stopping)).map(Told::Progress)
        },
        Ask::DevicesOfSite(shards, listing) => {
            let shards = fleet.owned(&shards)?;
            let of = |shard: &Arc<Shard>| shard.executions.sites.lock().devices(&listing);
            Ok(Told::Devices(shards.iter().flat_map(of).collect()))
        },
        Ask::List(shards, listing) => {
            let shards = fleet.owned(&shards)?;
            let read = spawn_blocking(move || lists::page(&shards, &listing)).await;
            read.unwrap_or(Err(Refused::Stopping)).map(Told::Page)
        },
    }
}

async fn release(
    fleet: &LocalFleet,
    quotas: Vec<(ShardId, u64)>,
    work: impl Fn(u64) -> Work,
) -> Result<Told, Refused> {
    let works: Vec<_> = quotas
        .into_iter()
        .map(|(shard, up_to)| (shard, work(up_to)))
        .collect();
    let released = works.into_iter().map(|(shard, work)| async move {
        let shard = fleet.numbered(shard).ok_or(Refused::NotOwner)?;
        shard.executions.submit(work).await
    });
    try_join_all(released).await.map(|_| Told::Released)
}
