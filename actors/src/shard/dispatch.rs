//! Command admission and dispatch: wakes device actors on demand and puts idle ones to sleep.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
};

use parking_lot::MutexGuard;
use ractor::ActorId;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::debug_span;
use umbel_core::{ids::ClientId, time::Tick};

use super::{
    Shard,
    common::IdleActor,
    slot::{Awake, Gate, GateMode, Slot, Worker},
};
use crate::{
    bookkeeping::{
        admission::PoolPermit,
        timers::{Alarm, RETRY_DELAY},
    },
    caller,
    device::{Command, CommandResult, Device, Work, one_shot},
    metrics::CommandKind,
    model::Refused,
    rpc::Call,
};

/// A command's node and shard permits and its count in the gate. Released when the command
/// completes or is dropped.
pub(crate) struct Permit {
    shard: Arc<Shard>,
    slot: Arc<Slot>,
    is_request: bool,
    is_counted: bool,
    _node: PoolPermit,
    _shard: PoolPermit,
    _timer: Option<PoolPermit>,
}

impl Drop for Permit {
    fn drop(&mut self) {
        if self.is_counted {
            let mut gate = self.slot.gate.lock();
            gate.leave(self.is_request);
            self.shard.queue_if_idle(&self.slot, gate);
        }
    }
}

impl Shard {
    /// Admits a command and sends it to the device's actor, waking it if necessary.
    pub(crate) fn send(
        self: &Arc<Self>,
        id: &ClientId,
        kind: CommandKind,
        work: Work,
    ) -> Result<oneshot::Receiver<CommandResult>, Refused> {
        self.send_call(id, kind, work, None)
    }

    /// Like `send`, for a command from another node.
    pub(crate) fn send_call(
        self: &Arc<Self>,
        id: &ClientId,
        kind: CommandKind,
        work: Work,
        call: Option<Call>,
    ) -> Result<oneshot::Receiver<CommandResult>, Refused> {
        // No caller awaits or retries disconnects and timers, so they are queued instead of
        // rejected.
        let is_awaited = !matches!(kind, CommandKind::Disconnect | CommandKind::Timer);
        let admission = if is_awaited {
            self.in_doubt.admit(id)
        } else {
            Ok(())
        };

        let result = admission.and_then(|()| self.admit(id, kind, work, call));
        if let Err(error) = result {
            self.common.meters.refused(error);
        }
        result
    }

    /// Sends an alarm to the device without awaiting the result. The actor reschedules the alarm if
    /// it is rejected. If this node does not own the shard, the alarm is dropped and recovery
    /// schedules it again.
    pub(crate) fn send_alarm(self: &Arc<Self>, device: &ClientId, alarm: Alarm) {
        if let Err(error) = self.send(device, CommandKind::Timer, Work::Alarm(alarm)) {
            self.retry_alarm(device, alarm, error);
        }
    }

    /// Reschedules a rejected alarm if the error is retryable.
    pub(crate) fn retry_alarm(&self, device: &ClientId, alarm: Alarm, error: Refused) {
        if self.may_retry(error) {
            self.reschedule_alarm(device, RETRY_DELAY, alarm);
        }
    }

    /// Checks the limits that leave a reserve for connects, disconnects, timers and operators.
    fn is_overloaded_for(&self, kind: CommandKind, call: Option<Call>) -> bool {
        let common = &self.common;
        let lacks_permits = matches!(kind, CommandKind::Shadow)
            && (self.in_flight.is_nearly_full() || common.in_flight.is_nearly_full());
        let Some(call) = call else {
            return lacks_permits;
        };
        let is_dedup_full =
            common.request_id_count.load(Ordering::Relaxed) >= common.config.request_ids_max;
        // Rejecting the retry of an applied command would leave its outcome unknown.
        (lacks_permits || is_dedup_full) && !self.dedup.contains(&call.id)
    }

    fn acquire_timer_permit(&self, kind: CommandKind) -> Option<PoolPermit> {
        matches!(kind, CommandKind::Timer).then(|| self.timers_in_flight.try_acquire())?
    }

    fn admit(
        self: &Arc<Self>,
        id: &ClientId,
        kind: CommandKind,
        work: Work,
        call: Option<Call>,
    ) -> Result<oneshot::Receiver<CommandResult>, Refused> {
        self.term_for(id)?;
        if self.is_overloaded_for(kind, call) {
            return Err(Refused::Overloaded);
        }

        let node_permit = self
            .common
            .in_flight
            .try_acquire()
            .ok_or(Refused::Overloaded)?;
        let shard_permit = self.in_flight.try_acquire().ok_or(Refused::Overloaded)?;

        let is_request = matches!(kind, CommandKind::Shadow | CommandKind::Registry);
        let mut awake_permit = None;
        loop {
            let slot = self.slot(id);
            let mut gate = slot.gate.lock();
            if !gate.check(is_request, self.common.config.device_in_flight_max)? {
                continue;
            }
            if gate.awake.is_none() && awake_permit.is_none() {
                drop(gate);
                // Eviction locks other gates, so this one must be unlocked.
                awake_permit = self.common.acquire_awake_permit();
                if awake_permit.is_none() {
                    self.remove_if_unused(&slot);
                    return Err(Refused::Overloaded);
                }
                continue;
            }

            // The gate stays locked until the send, so the worker cannot change in between.
            let was_asleep = gate.awake.is_none();
            if was_asleep {
                let awake_permit = awake_permit.ok_or(Refused::Overloaded)?;
                self.wake(&slot, &mut gate, awake_permit, &work)?;
            }

            gate.enter(is_request);
            let permit = Permit {
                shard: Arc::clone(self),
                slot: Arc::clone(&slot),
                is_request,
                is_counted: true,
                _node: node_permit,
                _shard: shard_permit,
                _timer: self.acquire_timer_permit(kind),
            };

            let (reply_sender, receiver) = oneshot::channel();
            let command = Command {
                work,
                kind,
                call,
                permit,
                reply_sender,
                requested_at: Instant::now(),
                start_deadline: caller::start_deadline().filter(|_| is_request),
                context: caller::RequestContext::current(),
                span: debug_span!(target: caller::LOG_TARGET, "command", device = %id, ?kind),
            };

            let send_result = match gate.awake.as_mut().map(|awake| &mut awake.worker) {
                Some(Worker::Actor(actor)) => actor.send_message(command),
                Some(Worker::Task(queued_commands)) if !was_asleep => {
                    queued_commands.push_back(command);
                    Ok(())
                },
                Some(Worker::Task(_)) | None => {
                    let task = one_shot::run(Arc::clone(self), Arc::clone(&slot), command);
                    // Tokio copies an unboxed future several times.
                    drop(tokio::spawn(Box::pin(task)));
                    Ok(())
                },
            };
            // Dropping an unsent command releases its permit, which locks the gate.
            drop(gate);
            return send_result
                .map(|()| receiver)
                .map_err(|_dead| Refused::Restarting);
        }
    }

    /// Sets up a worker for a sleeping device: an actor if there will be state to cache, otherwise
    /// a transient task.
    fn wake(
        self: &Arc<Self>,
        slot: &Arc<Slot>,
        gate: &mut Gate,
        permit: PoolPermit,
        work: &Work,
    ) -> Result<(), Refused> {
        let worker = if matches!(work, Work::Shadow(_)) {
            let supervisor = self.supervisor().ok_or(Refused::Restarting)?;
            let Ok(actor) = Device::wake(self, slot, supervisor) else {
                return Err(Refused::Restarting);
            };
            self.slots_by_actor
                .lock()
                .insert(actor.get_id(), Arc::clone(slot));
            self.common.meters.wakes.increment(1);
            Worker::Actor(actor)
        } else {
            Worker::Task(VecDeque::new())
        };

        gate.awake = Some(Box::new(Awake {
            worker,
            last_used: self.common.clock.tick(),
            is_queued: false,
            permit,
        }));
        Ok(())
    }

    /// Releases the permit of a completed command. Puts the actor to sleep if it has no queued
    /// commands and no cached state.
    pub(crate) fn finish(
        self: &Arc<Self>,
        mut permit: Permit,
        actor: ActorId,
        has_cached_state: bool,
    ) {
        let slot = Arc::clone(&permit.slot);
        let mut gate = slot.gate.lock();
        permit.is_counted = false;
        gate.leave(permit.is_request);

        if !gate.is_idle(actor) {
            return;
        }
        if has_cached_state {
            self.queue_if_idle(&slot, gate);
        } else {
            self.put_to_sleep(&slot, gate);
        }
    }

    /// Releases the permit of a command that a transient task completed, and returns the next
    /// command. On `None` the task must exit.
    pub(crate) fn next_task_command(&self, mut permit: Permit) -> Option<Command> {
        let slot = Arc::clone(&permit.slot);
        let mut gate = slot.gate.lock();
        permit.is_counted = false;
        gate.leave(permit.is_request);

        let worker = gate.awake.as_mut().map(|awake| &mut awake.worker);
        if let Some(Worker::Task(queued_commands)) = worker
            && let Some(next) = queued_commands.pop_front()
        {
            return Some(next);
        }

        let awake = gate.awake.take();
        drop(gate);
        drop(awake);
        self.remove_if_unused(&slot);
        None
    }

    /// Adds an idle actor to the idle queue, so that it sleeps after the idle timeout or on
    /// eviction.
    fn queue_if_idle(self: &Arc<Self>, slot: &Arc<Slot>, mut gate: MutexGuard<'_, Gate>) {
        if gate.in_flight > 0 {
            return;
        }

        let now = self.common.clock.tick();
        let Some(awake) = gate.awake.as_mut() else {
            return;
        };
        awake.last_used = now;
        let Some(actor) = awake.id() else { return };
        if std::mem::replace(&mut awake.is_queued, true) {
            return;
        }
        drop(gate);

        let sleep_after = self.common.config.sleep_after;
        let due_at = if sleep_after.is_zero() {
            Tick::from_millis(u64::MAX)
        } else {
            now + sleep_after
        };
        let slot = Arc::clone(slot);
        let shard = Arc::clone(self);
        self.common.queue_idle(IdleActor {
            due_at,
            actor,
            slot,
            shard,
        });
    }

    /// Puts an actor from the idle queue to sleep if it is still idle. If `now` is given and the
    /// idle timeout has not expired, requeues it instead.
    pub(crate) fn sleep_if_idle(
        self: &Arc<Self>,
        slot: &Arc<Slot>,
        actor: ActorId,
        now: Option<Tick>,
    ) {
        let sleep_after = self.common.config.sleep_after;
        let mut gate = slot.gate.lock();
        let is_idle = gate.is_idle(actor);
        let awake = gate.awake.as_mut();
        let Some(awake) = awake.filter(|awake| awake.id() == Some(actor)) else {
            return;
        };

        let due_at = awake.last_used + sleep_after;
        if !is_idle {
            // The actor requeues itself when it becomes idle.
            awake.is_queued = false;
        } else if now.is_some_and(|now| now < due_at) {
            drop(gate);
            let slot = Arc::clone(slot);
            let shard = Arc::clone(self);
            self.common.queue_idle(IdleActor {
                due_at,
                actor,
                slot,
                shard,
            });
        } else {
            self.put_to_sleep(slot, gate);
        }
    }

    fn put_to_sleep(&self, slot: &Arc<Slot>, mut gate: MutexGuard<'_, Gate>) {
        let awake = gate.awake.take();
        drop(gate);
        if let Some(awake) = awake {
            if let Worker::Actor(actor) = &awake.worker {
                self.slots_by_actor.lock().remove(&actor.get_id());
                actor.stop(None);
                self.common.meters.sleeps.increment(1);
            }
            drop(awake.permit);
        }
        self.remove_if_unused(slot);
    }

    /// Removes the slot from the table if it is unused and has no stored record.
    pub(crate) fn remove_if_unused(&self, slot: &Arc<Slot>) {
        if slot.is_stored() || slot.is_in_doubt() {
            return;
        }

        let mut table = self.slot_table.write();
        let mut gate = slot.gate.lock();
        let is_unused = gate.awake.is_none()
            && gate.in_flight == 0
            && gate.mode == GateMode::Open
            && !slot.is_stored()
            && !slot.is_in_doubt();
        if is_unused {
            gate.mode = GateMode::Removed;
            table.remove(slot.id());
        }
    }

    /// Unregisters an actor and returns its device's slot.
    pub(crate) fn unregister_actor(&self, actor: ActorId) -> Option<Arc<Slot>> {
        self.slots_by_actor.lock().remove(&actor)
    }

    /// Unregisters all actors after they died with their supervisor. Their in-flight writes are in
    /// doubt.
    pub(crate) fn unregister_all_actors(&self) {
        let orphans: Vec<_> = self.slots_by_actor.lock().drain().collect();
        for (actor, slot) in orphans {
            slot.set_in_doubt(true);
            drop(slot.take_awake(actor));
        }
    }
}
