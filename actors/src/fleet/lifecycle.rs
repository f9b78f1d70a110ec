//! Start and stop of a fleet.

use std::{sync::Arc, time::Duration};

use ractor::{Actor, ActorRef};
use thiserror::Error;
use tracing::warn;
use umbel_core::ids::ShardId;
use umbel_storage::{ledger::Ledger, nodes::Nodes};

use super::LocalFleet;
use crate::{
    config::Config,
    ports::{BoxFuture, Clock, Observer, Outbox},
    shard::{Shard, common::Common, supervisor::RootSupervisor},
    upkeep::timer::TimerTask,
};

/// The background tasks of a [`LocalFleet`]. Shut it down explicitly: dropping it stops only the
/// timer task.
pub struct Running {
    fleet: LocalFleet,
    timer_task: TimerTask,
    root_supervisor: ActorRef<()>,
}

/// The fleet could not start.
#[derive(Debug, Error)]
#[error("the supervisors could not start")]
pub struct StartError(#[from] ractor::SpawnErr);

impl LocalFleet {
    /// Starts the supervisors and the timer task. Commands go through a [`crate::FleetRouter`] and
    /// are rejected until [`LocalFleet::recover`] has run.
    ///
    /// The future is boxed so that the spawned tasks are compiled once, in this crate.
    pub fn start(
        config: Config,
        ledger: Arc<dyn Ledger>,
        nodes: Arc<dyn Nodes>,
        outbox: Arc<dyn Outbox>,
        clock: Arc<dyn Clock>,
    ) -> BoxFuture<'static, Result<(Self, Running), StartError>> {
        Box::pin(async move {
            let shard_count = ledger.shards().max(1);
            let common = Common::new(config, ledger, nodes, outbox, clock);
            let shards: Arc<[Arc<Shard>]> = (0..shard_count)
                .map(|number| Shard::new(ShardId(number), &common))
                .collect();

            let (root_supervisor, _task) =
                Actor::spawn(None, RootSupervisor, shards.to_vec()).await?;
            let timer_task = TimerTask::start(Arc::clone(&common), Arc::clone(&shards));

            let fleet = Self { common, shards };
            let running = Running {
                fleet: fleet.clone(),
                timer_task,
                root_supervisor,
            };
            Ok((fleet, running))
        })
    }

    /// Attaches the fleet's observer. Only the first call has an effect.
    pub fn attach_observer(&self, observer: Arc<dyn Observer>) {
        if self.common.feed.observer.set(observer).is_err() {
            tracing::error!("a fleet observer is already attached");
        }
    }
}

impl Running {
    /// Rejects new commands, waits for those in flight, and stops the fleet. Commands that do not
    /// finish in time have an unknown outcome, as after a crash.
    pub async fn shutdown(self, timeout: Duration) {
        let Self {
            fleet,
            timer_task,
            root_supervisor,
        } = self;
        fleet.common.stop();
        timer_task.stop().await;

        let deadline = tokio::time::Instant::now() + timeout;
        while fleet.common.in_flight.permits_in_use() > 0 && tokio::time::Instant::now() < deadline
        {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let in_flight = fleet.common.in_flight.permits_in_use();
        if in_flight > 0 {
            warn!(commands = in_flight, "stopping with commands in flight");
        }

        if root_supervisor
            .stop_and_wait(None, Some(timeout))
            .await
            .is_err()
        {
            warn!("timed out waiting for the actors to stop");
        }
        fleet.common.clear_idle();
        fleet.common.feed.close();
        for shard in fleet.shards.iter() {
            shard.set_supervisor(None);
        }
    }
}
