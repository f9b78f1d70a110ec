//! The single writer of a shard's executions. It decides a batch, commits it, and then notifies
//! devices, watchers and callers.

use std::{
    collections::{BTreeMap, VecDeque},
    panic::AssertUnwindSafe,
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt as _, future::join_all};
use metrics::counter;
use tokio::{
    task::{JoinSet, yield_now},
    time::{Instant, sleep},
};
use umbel_core::{
    changes::{Author, AuthorKind},
    device::Input,
    ids::Term,
    rollouts::{
        Rollouts,
        execution::{
            Batch, COMMAND_RETENTION, Changes, Context, Effect, EffectOutcome, Key, Reply, Task,
            Tracker,
        },
        jobs,
    },
    shadow::{self, Origin},
};
use umbel_storage::{ledger::ProposeError, table::Write};

use super::{
    inbox::{Outcome, Responder, Work},
    rows,
    site_index::SiteIndex,
};
use crate::{
    caller,
    feed::FleetEventKind,
    fleet::LocalFleet,
    metrics::{EXECUTIONS, PANICS},
    model::{EditError, Refused},
    shard::{Shard, writer::ShardWriter},
};

/// Requests in one batch.
const REQUESTS_MAX: usize = 256;
/// Maximum devices per shard whose actors process rollout work concurrently.
const EFFECTS_MAX: usize = 64;
/// Retry delay while the shard's log is busy.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(50);
const BUSY_ATTEMPTS: usize = 20;
/// Retry delay after a failed write.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// Maximum sleep duration. Deadlines use wall-clock time, which may jump.
const SLEEP_MAX: Duration = Duration::from_secs(30);
/// Interval between scans for commands past their retention.
const SWEEP_INTERVAL: Duration = Duration::from_hours(1);

/// Serves a shard whenever this node owns it.
pub(super) async fn run(fleet: LocalFleet, shard: Arc<Shard>) {
    let writer = ShardWriter::default();
    loop {
        let executor = Executor {
            fleet: &fleet,
            shard: &shard,
            writer: &writer,
            next_sweep: (Instant::now() + SWEEP_INTERVAL, None),
        };
        // A restarted executor reloads everything from the rows.
        drop(AssertUnwindSafe(executor.run()).catch_unwind().await);

        counter!(PANICS).increment(1);
        tracing::error!(shard = %shard.id, "the rollout executor panicked; restarting it");
        shard.executions.refuse_all(Refused::Restarting);
        sleep(10 * RETRY_AFTER).await;
    }
}

struct Executor<'a> {
    fleet: &'a LocalFleet,
    shard: &'a Arc<Shard>,
    writer: &'a ShardWriter,
    /// Time and cursor of the next command sweep.
    next_sweep: (Instant, Option<String>),
}

/// In-memory state, valid for one term and until a commit fails.
struct TermState {
    term: Term,
    tracker: Tracker,
    effects: VecDeque<(Key, Effect)>,
    running_effects: JoinSet<(Key, EffectOutcome)>,
    /// Responses that wait for the effect of their execution.
    deferred_replies: BTreeMap<Key, Vec<(Responder, Outcome)>>,
}

impl Executor<'_> {
    async fn run(mut self) {
        let shard = self.shard;
        let common = &self.shard.common;
        let mut owner_changes = common.owner_changes.subscribe();
        let mut rollouts = common.rollouts.subscribe();
        let mut state = None;

        loop {
            let current_rollouts = rollouts.borrow_and_update().clone();
            let idle_time = self
                .run_batch(&mut state, current_rollouts.as_deref())
                .await;
            let idle_time = idle_time.unwrap_or_else(|error| {
                shard.executions.refuse_all(error);
                shard.recovered_term().map_or(SLEEP_MAX, |_| RETRY_AFTER)
            });
            shard.executions.set_watching(
                state
                    .as_ref()
                    .is_some_and(|state| state.tracker.is_watching()),
            );

            yield_now().await;
            if !idle_time.is_zero() {
                tokio::select! {
                    () = shard.executions.wakeup.notified() => {},
                    _ = owner_changes.changed() => {},
                    _ = rollouts.changed() => {},
                    () = sleep(idle_time) => {},
                }
            }
        }
    }

    /// Processes one batch and returns the time until more work is due.
    async fn run_batch(
        &mut self,
        cached_state: &mut Option<TermState>,
        rollouts: Option<&Rollouts>,
    ) -> Result<Duration, Refused> {
        // Keep the state through a brief lease lapse in the same term.
        cached_state.take_if(|state| self.shard.recovered_term() != Some(state.term));
        let term = self.shard.term()?;

        // Start watching before reading, so that no device change is missed.
        self.shard.executions.set_watching(true);
        let state = match cached_state.take().filter(|state| state.term == term) {
            Some(state) => cached_state.insert(state),
            None => cached_state.insert(self.load(term).await?),
        };
        // The local rollouts are outdated. Callers retry, as with an owner that is still
        // recovering.
        let rollouts = rollouts.filter(|rollouts| rollouts.revision() >= state.tracker.revision());
        let rollouts = rollouts.ok_or(Refused::NotOwner)?;

        let mut replies = Vec::new();
        match self.commit(state, rollouts, &mut replies).await {
            Ok(changes) => {
                // A read is valid only if this node is still the owner afterward.
                let term_check = if changes.executions.is_empty() {
                    self.shard.ensure_term(term)
                } else {
                    Ok(())
                };
                let has_more = !replies.is_empty() || self.next_sweep.1.is_some();

                state.defer_replies(&changes, &mut replies);
                self.publish(state, rollouts, changes);
                for (responder, outcome) in replies {
                    drop(responder.send(term_check.and(outcome)));
                }

                let idle_time = state.tracker.idle_for(self.shard.common.clock.shared());
                let max_sleep = if has_more {
                    Duration::ZERO
                } else {
                    state.max_sleep()
                };
                Ok(idle_time.map_or(max_sleep, |idle_time| idle_time.min(max_sleep)))
            },
            Err(error) => {
                tracing::debug!(shard = %self.shard.id, error = %error, "executions were not committed");
                *cached_state = None;
                for (responder, _) in replies {
                    drop(responder.send(Err(error)));
                }
                // Back off, because the next batch reloads all rows.
                sleep(RETRY_AFTER).await;
                Ok(Duration::ZERO)
            },
        }
    }

    async fn load(&self, term: Term) -> Result<TermState, Refused> {
        let _guard = self.writer.lock(self.shard).await?;
        let shard = Arc::clone(self.shard);
        let tracker = umbel_storage::spawn_blocking(move || rows::load(&shard)).await;
        let tracker = tracker.unwrap_or(Err(Refused::Stopping))?;

        *self.shard.executions.site_index.lock() = SiteIndex::from_executions(tracker.open());
        self.shard
            .executions
            .repeats
            .lock()
            .clone_from(tracker.repeats());
        Ok(TermState {
            term,
            tracker,
            effects: VecDeque::new(),
            running_effects: JoinSet::new(),
            deferred_replies: BTreeMap::new(),
        })
    }

    async fn commit(
        &mut self,
        state: &mut TermState,
        rollouts: &Rollouts,
        replies: &mut Vec<(Responder, Outcome)>,
    ) -> Result<Changes, Refused> {
        let mut changes = self.decide(state, rollouts, replies)?;
        self.sweep(&mut changes)?;

        let obsolete = std::mem::take(&mut changes.obsolete_messages);
        if !obsolete.is_empty() && !self.shard.common.outbox.drop_obsolete(obsolete).await {
            return Err(Refused::NotOwner);
        }

        let writes = rows::writes(&changes)?;
        if !writes.is_empty() {
            self.propose(state.term, writes).await?;
            self.shard.executions.site_index.lock().apply(&changes);
            self.shard
                .executions
                .repeats
                .lock()
                .clone_from(state.tracker.repeats());
        }
        Ok(changes)
    }

    fn decide(
        &self,
        state: &mut TermState,
        rollouts: &Rollouts,
        replies: &mut Vec<(Responder, Outcome)>,
    ) -> Result<Changes, Refused> {
        let inbox = &self.shard.executions;
        let common = &self.shard.common;
        let plan = common.configurations.plan();
        let now = common.clock.shared();

        state.tracker.clamp_reminders(now);
        for (device, activity) in inbox.take_activities() {
            state.tracker.on_activity(&device, activity, now);
        }
        for (device, command) in inbox.take_losses() {
            state
                .tracker
                .on_message_lost(&device, command.as_deref(), now);
        }

        let context = Context {
            store: self.shard.as_ref(),
            rollouts,
            plan: &plan,
            now,
            is_upgraded: common.nodes.is_upgraded(),
        };
        let mut batch = Batch::begin(&mut state.tracker, context)?;
        while let Some(joined) = state.running_effects.try_join_next() {
            let (key, outcome) = joined.map_err(|_panicked| Refused::Restarting)?;
            batch.record_effect_outcome(&key, outcome)?;
            replies.extend(state.deferred_replies.remove(&key).into_iter().flatten());
        }

        while replies.len() < REQUESTS_MAX
            && (replies.is_empty() || !batch.is_full())
            && let Some((work, responder)) = inbox.next()
        {
            let reply = match work {
                Work::Request(device, id, request) => batch.serve(&device, id, *request)?,
                Work::Release(rollout, quota, reach) => {
                    batch.release(rollout, quota, reach)?;
                    Ok(Reply::default())
                },
            };
            replies.push((responder, Ok(reply)));
        }

        batch.reconcile_due()?;
        Ok(batch.into_changes())
    }

    /// Removes old commands, a page with each batch.
    fn sweep(&mut self, changes: &mut Changes) -> Result<(), Refused> {
        let (due_at, after) = &mut self.next_sweep;
        if after.is_none() && *due_at > Instant::now() {
            return Ok(());
        }
        *due_at = Instant::now() + SWEEP_INTERVAL;

        let page = rows::scan(
            self.shard,
            rows::COMMANDS,
            after.take().as_deref(),
            rows::ROWS_PER_READ,
        )?;
        *after = page
            .get(rows::ROWS_PER_READ - 1)
            .map(|last| rows::key(&last.key));

        let now = self.shard.common.clock.shared();
        for execution in page {
            if !execution.status.is_open() && now.since(execution.updated_at) >= COMMAND_RETENTION {
                changes.executions.entry(execution.key).or_insert(None);
            }
        }
        Ok(())
    }

    async fn propose(&self, term: Term, writes: Vec<Write>) -> Result<(), Refused> {
        let mut guard = self.writer.lock(self.shard).await?;
        // The batch was decided before the lock was taken.
        self.shard.ensure_term(term)?;
        for _ in 0..BUSY_ATTEMPTS {
            let outcome = guard.commit(writes.clone()).await;
            if outcome != Err(ProposeError::Busy.into()) {
                return outcome;
            }
            sleep(BUSY_RETRY_DELAY).await;
        }
        Err(Refused::Overloaded)
    }

    fn publish(&self, state: &mut TermState, rollouts: &Rollouts, changes: Changes) {
        let common = &self.shard.common;
        let events = changes
            .events
            .iter()
            .filter(|_| rollouts.publishes_executions());
        let messages = changes
            .messages
            .into_iter()
            .chain(events.filter_map(jobs::event));
        let in_flight = messages.filter_map(|message| {
            let mut delivery = common.outbox.publish(Arc::new(message));
            (&mut delivery).now_or_never().is_none().then_some(delivery)
        });
        let in_flight: Vec<_> = in_flight.collect();
        if !in_flight.is_empty() {
            // A slow subscriber must not block devices. The broker times it out after a few
            // seconds.
            tokio::spawn(join_all(in_flight));
        }

        for execution in changes.events {
            let status = execution.status.as_str();
            counter!(EXECUTIONS, "status" => status).increment(1);
            let code = execution.shown_code();
            let kind = FleetEventKind::Execution {
                command: execution
                    .invocation()
                    .map(|invocation| invocation.command.name.to_string()),
                name: execution.name.into(),
                is_rollout: execution.key.rollout().is_some(),
                status,
                reason: execution.reason.or(code),
            };
            common
                .feed
                .publish(execution.updated_at, execution.key.device, kind);
        }

        state.effects.extend(changes.effects);
        while state.running_effects.len() < EFFECTS_MAX
            && let Some((key, effect)) = state.effects.pop_front()
        {
            let fleet = self.fleet.clone();
            let rollout = key.rollout().and_then(|id| rollouts.get(id));
            let kind = if state.tracker.is_restoring(&key) {
                AuthorKind::Rollback
            } else {
                AuthorKind::Rollout
            };
            let author = state.tracker.sender(&key).unwrap_or_else(|| {
                Author::new(kind, rollout.map_or("", |rollout| rollout.name.as_str()))
            });
            state.running_effects.spawn(async move {
                let outcome = caller::with_author(author, apply_effect(&fleet, &key, effect)).await;
                (key, outcome)
            });
        }
    }
}

impl TermState {
    /// Keeps the response to a job update until its firmware version is in the registry. The
    /// device's later reports then cannot be overwritten.
    fn defer_replies(&mut self, changes: &Changes, replies: &mut Vec<(Responder, Outcome)>) {
        for (key, _) in &changes.effects {
            let updates = replies.extract_if(.., |(_, outcome)| {
                let Ok(Ok(reply)) = outcome else { return false };
                let job = reply.executions.first();
                job.is_some_and(|job| job.task == Task::Job(None) && job.key == *key)
            });
            for update in updates {
                self.deferred_replies
                    .entry(key.clone())
                    .or_default()
                    .push(update);
            }
        }
    }

    /// Maximum sleep. Running effects are polled together so that they share a commit.
    fn max_sleep(&self) -> Duration {
        if self.running_effects.is_empty() {
            SLEEP_MAX
        } else {
            Duration::from_millis(10)
        }
    }
}

/// Applies an effect through the device's actor, like any other request.
async fn apply_effect(fleet: &LocalFleet, key: &Key, effect: Effect) -> EffectOutcome {
    let Some(device) = key.device.as_device() else {
        return EffectOutcome::Refused("the client is not a device".to_owned());
    };

    let error = match effect {
        Effect::Edit(patch, revision) => {
            let if_match = Some(revision);
            match fleet
                .edit(&device, Input::SetAttributes { patch, if_match }, None)
                .await
            {
                Ok(_) => return EffectOutcome::Done,
                Err(EditError::Invalid(error)) => return EffectOutcome::Refused(error),
                Err(EditError::Refused(error)) => error,
                Err(
                    EditError::NotFound
                    | EditError::Exists
                    | EditError::Customer(_)
                    | EditError::PreconditionFailed { .. },
                ) => return EffectOutcome::Unknown,
            }
        },
        Effect::Shadow(shadow, payload) => {
            let request = shadow::Request {
                shadow,
                verb: shadow::Verb::Update,
                payload,
                origin: Origin::Http,
            };
            match fleet.call_shadow(&device, request, None).await {
                Ok(shadow::Reply::Accepted(_)) => return EffectOutcome::Done,
                Ok(shadow::Reply::Rejected(error)) => {
                    return EffectOutcome::Refused(format!(
                        "the shadow rejected the update: {}",
                        error.error
                    ));
                },
                Err(error) => error,
            }
        },
    };

    if matches!(error, Refused::Quarantined | Refused::TooLarge) {
        EffectOutcome::Refused(error.to_string())
    } else {
        EffectOutcome::Unknown
    }
}
