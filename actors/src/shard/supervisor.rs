//! The supervision tree: one supervisor per shard, under one root. The restart policy is in
//! [`crate::bookkeeping::restart_policy`].
//!
//! By default a ractor supervisor stops when a child dies, so both levels override the hook. If a
//! shard's supervisor stops, its children stop too, and the root starts a new supervisor.

use std::sync::Arc;

use ractor::{Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef, SpawnErr, SupervisionEvent};
use tracing::{error, warn};
use umbel_core::supervision::critical;

use super::{
    Shard,
    slot::{GateMode, Slot},
};
use crate::{
    Missed,
    bookkeeping::{restart_policy::Directive, timers::Alarm},
    feed::FleetEventKind,
};

/// The supervisor of one shard's device actors.
pub(crate) struct Supervisor(pub(crate) Arc<Shard>);

impl Actor for Supervisor {
    type Msg = ();
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<()>, (): ()) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<()>,
        event: SupervisionEvent,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        match event {
            SupervisionEvent::ActorFailed(child, error) => {
                on_actor_failed(&self.0, child.get_id(), &error.to_string());
            },
            SupervisionEvent::ActorTerminated(child, _, _) => {
                on_actor_terminated(&self.0, child.get_id());
            },
            SupervisionEvent::ActorStarted(_) | SupervisionEvent::ProcessGroupChanged(_) => {},
        }
        Ok(())
    }
}

fn on_actor_failed(shard: &Arc<Shard>, actor: ActorId, message: &str) {
    shard.common.meters.panics.increment(1);
    if let Some(slot) = shard.unregister_actor(actor) {
        restart_or_quarantine(shard, &slot, message);
    }
}

/// Records a failure of a device's actor, then schedules a restart or quarantines the device.
pub(crate) fn restart_or_quarantine(shard: &Arc<Shard>, slot: &Arc<Slot>, message: &str) {
    let common = &shard.common;
    let now = common.clock.tick();
    let wall_time = common.clock.wall();
    let policy = &common.config.restart;
    let directive =
        shard
            .failures
            .lock()
            .record_failure(slot.id(), message, policy, now, wall_time);

    let mode = match directive {
        Directive::RestartAfter(_) => GateMode::BackingOff,
        Directive::Quarantine => GateMode::Quarantined,
    };
    let failed_worker = {
        let mut gate = slot.gate.lock();
        gate.mode = mode;
        gate.awake.take()
    };
    drop(failed_worker);

    match directive {
        Directive::RestartAfter(backoff) => {
            warn!(device = %slot.id(), shard = %shard.id, error = message, rest = ?backoff, "device actor failed");
            shard.set_alarm(slot.id(), backoff, Alarm::Restart);
            // The actor may have failed between a commit and its delta.
            if let Some(device) = slot.id().as_device() {
                common.outbox.schedule_resend(device, Missed::AllDeltas);
            }
        },
        Directive::Quarantine => {
            error!(device = %slot.id(), shard = %shard.id, error = message, "device quarantined");
            common.meters.quarantines.increment(1);
            common
                .feed
                .publish(wall_time, slot.id().clone(), FleetEventKind::Quarantined);
        },
    }
}

/// Handles a device actor that was killed instead of passivated. The next command starts a new
/// actor.
fn on_actor_terminated(shard: &Arc<Shard>, actor: ActorId) {
    let Some(slot) = shard.unregister_actor(actor) else {
        return;
    };
    slot.set_in_doubt(true);
    drop(slot.take_awake(actor));
}

/// The root of the supervision tree. Its state maps supervisors to shards.
pub(crate) struct RootSupervisor;

impl Actor for RootSupervisor {
    type Msg = ();
    type State = Vec<(ActorId, Arc<Shard>)>;
    type Arguments = Vec<Arc<Shard>>;

    async fn pre_start(
        &self,
        myself: ActorRef<()>,
        shards: Vec<Arc<Shard>>,
    ) -> Result<Self::State, ActorProcessingErr> {
        let mut supervisors = Vec::with_capacity(shards.len());
        for shard in shards {
            supervisors.push((start(&shard, myself.get_cell()).await?, shard));
        }
        Ok(supervisors)
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<()>,
        event: SupervisionEvent,
        supervisors: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        let (child, reason) = match event {
            SupervisionEvent::ActorFailed(child, reason) => (child, reason.to_string()),
            SupervisionEvent::ActorTerminated(child, _, reason) => {
                (child, reason.unwrap_or_default())
            },
            SupervisionEvent::ActorStarted(_) | SupervisionEvent::ProcessGroupChanged(_) => {
                return Ok(());
            },
        };

        for (supervisor, shard) in supervisors {
            if *supervisor == child.get_id() && !shard.common.is_stopping() {
                error!(shard = %shard.id, error = reason, "the shard's supervisor stopped; restarting it");
                let restart = async {
                    shard.set_supervisor(None);
                    shard.unregister_all_actors();
                    start(shard, myself.get_cell()).await
                };
                *supervisor = critical("root_supervisor", restart).await?;
            }
        }
        Ok(())
    }
}

async fn start(shard: &Arc<Shard>, root: ActorCell) -> Result<ActorId, SpawnErr> {
    let (actor, _) = Actor::spawn_linked(None, Supervisor(Arc::clone(shard)), (), root).await?;
    let id = actor.get_id();
    shard.set_supervisor(Some(actor.get_cell()));
    Ok(id)
}
