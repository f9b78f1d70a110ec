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
const BUSY_PAUSE: Duration = Duration::from_millis(50);
const BUSY_TRIES: usize = 20;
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
            sweep: (Instant::now() + SWEEP_INTERVAL, None),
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
    sweep: (Instant, Option<String>),
}

/// In-memory state, valid for one term and until a commit fails.
struct TermState {
    term: Term,
    tracker: Tracker,
    effects: VecDeque<(Key, Effect)>,
    applying: JoinSet<(Key, EffectOutcome)>,
    /// Responses that wait for the effect of their execution.
    deferred: BTreeMap<Key, Vec<(Responder, Outcome)>>,
}

impl Executor<'_> {
    async fn run(mut self) {
        let (shard, common) = (self.shard, &self.shard.common);
        let (mut moves, mut rollouts) = (common.moves.subscribe(), common.rollouts.subscribe());
        let mut tenure = None;
        loop {
            let known = rollouts.borrow_and_update().clone();
            let idle = self.run_batch(&mut tenure, known.as_deref()).await;
            let idle = idle.unwrap_or_else(|why| {
                shard.executions.refuse_all(why);
                shard.recovered_term().map_or(SLEEP_MAX, |_| RETRY_AFTER)
            });
            shard
                .executions
                .watch(tenure.as_ref().is_some_and(|one| one.tracker.is_watching()));
            yield_now().await;
            if !idle.is_zero() {
                tokio::select! {
                    () = shard.executions.prompt.notified() => {},
                    _ = moves.changed() => {},
                    _ = rollouts.changed() => {},
                    () = sleep(idle) => {},
                }
            }
        }
    }

    /// Processes one batch and returns the time until more work is due.
    async fn run_batch(
        &mut self,
        kept: &mut Option<TermState>,
        rollouts: Option<&Rollouts>,
    ) -> Result<Duration, Refused> {
        // Keep the state through a brief lease lapse in the same term.
        kept.take_if(|tenure| self.shard.recovered_term() != Some(tenure.term));
        let term = self.shard.term()?;
        // Start watching before reading, so that no device change is missed.
        self.shard.executions.watch(true);
        let tenure = match kept.take().filter(|tenure| tenure.term == term) {
            Some(tenure) => kept.insert(tenure),
            None => kept.insert(self.load(term).await?),
        };
        // The local rollouts are outdated. Callers retry, as with an owner that is still
        // recovering.
        let rollouts = rollouts.filter(|known| known.revision() >= tenure.tracker.revision());
        let rollouts = rollouts.ok_or(Refused::NotOwner)?;
        let mut answers = Vec::new();
        match self.commit(tenure, rollouts, &mut answers).await {
            Ok(changes) => {
                // A read is valid only if this node is still the owner afterward.
                let is_true = if changes.executions.is_empty() {
                    self.shard.ensure_term(term)
                } else {
                    Ok(())
                };
                let has_more = !answers.is_empty() || self.sweep.1.is_some();
                tenure.defer(&changes, &mut answers);
                self.publish(tenure, rollouts, changes);
                for (asker, outcome) in answers {
                    drop(asker.send(is_true.and(outcome)));
                }
                let idle = tenure.tracker.idle_for(self.shard.common.clock.shared());
                let longest = if has_more {
                    Duration::ZERO
                } else {
                    tenure.max_sleep()
                };
                Ok(idle.map_or(longest, |idle| idle.min(longest)))
            },
            Err(why) => {
                tracing::debug!(shard = %self.shard.id, error = %why, "executions were not committed");
                *kept = None;
                for (asker, _) in answers {
                    drop(asker.send(Err(why)));
                }
                // Back off, because the next batch reloads all rows.
                sleep(RETRY_AFTER).await;
                Ok(Duration::ZERO)
            },
        }
    }

    async fn load(&self, term: Term) -> Result<TermState, Refused> {
        let _settled = self.writer.lock(self.shard).await?;
        let shard = Arc::clone(self.shard);
        let tracker = umbel_storage::spawn_blocking(move || rows::load(&shard)).await;
        let tracker = tracker.unwrap_or(Err(Refused::Stopping))?;
        *self.shard.executions.sites.lock() = SiteIndex::from_executions(tracker.open());
        Ok(TermState {
            term,
            tracker,
            effects: VecDeque::new(),
            applying: JoinSet::new(),
            deferred: BTreeMap::new(),
        })
    }

    async fn commit(
        &mut self,
        tenure: &mut TermState,
        rollouts: &Rollouts,
        answers: &mut Vec<(Responder, Outcome)>,
    ) -> Result<Changes, Refused> {
        let mut changes = self.decide(tenure, rollouts, answers)?;
        self.sweep(&mut changes)?;
        let obsolete = std::mem::take(&mut changes.obsolete);
        if !obsolete.is_empty() && !self.shard.common.outbox.drop_obsolete(obsolete).await {
            return Err(Refused::NotOwner);
        }
        let writes = rows::writes(&changes)?;
        if !writes.is_empty() {
            self.propose(tenure.term, writes).await?;
            self.shard.executions.sites.lock().apply(&changes);
        }
        Ok(changes)
    }

    fn decide(
        &self,
        tenure: &mut TermState,
        rollouts: &Rollouts,
        answers: &mut Vec<(Responder, Outcome)>,
    ) -> Result<Changes, Refused> {
        let (inbox, common) = (&self.shard.executions, &self.shard.common);
        let (plan, now) = (common.configurations.plan(), common.clock.shared());
        tenure.tracker.follow_clock(now);
        for (device, activity) in inbox.take_activities() {
            tenure.tracker.on_activity(&device, activity, now);
        }
        for (device, command) in inbox.take_losses() {
            tenure
                .tracker
                .on_message_lost(&device, command.as_deref(), now);
        }
        let context = Context {
            store: self.shard.as_ref(),
            rollouts,
            plan: &plan,
            now,
        };
        let mut batch = Batch::begin(&mut tenure.tracker, context)?;
        while let Some(done) = tenure.applying.try_join_next() {
            let (key, applied) = done.map_err(|_panicked| Refused::Restarting)?;
            batch.record_effect_outcome(&key, applied)?;
            answers.extend(tenure.deferred.remove(&key).into_iter().flatten());
        }
        while answers.len() < REQUESTS_MAX
            && (answers.is_empty() || !batch.is_full())
            && let Some((work, asker)) = inbox.next()
        {
            let answer = match work {
                Work::Request(device, id, request) => batch.serve(&device, id, *request)?,
                Work::ReleasePresent(rollout, up_to) => {
                    batch.release_present(rollout, up_to)?;
                    Ok(Reply::default())
                },
                Work::Release(rollout, up_to) => {
                    batch.release(rollout, up_to)?;
                    Ok(Reply::default())
                },
            };
            answers.push((asker, Ok(answer)));
        }
        batch.reconcile_due()?;
        Ok(batch.into_changes())
    }

    /// Removes old commands, a page with each batch.
    fn sweep(&mut self, changes: &mut Changes) -> Result<(), Refused> {
        let (due, after) = &mut self.sweep;
        if after.is_none() && *due > Instant::now() {
            return Ok(());
        }
        *due = Instant::now() + SWEEP_INTERVAL;
        let page = rows::scan(
            self.shard,
            rows::COMMANDS,
            after.take().as_deref(),
            rows::ROWS,
        )?;
        *after = page.get(rows::ROWS - 1).map(|last| rows::key(&last.key));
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
        for _ in 0..BUSY_TRIES {
            let outcome = guard.commit(writes.clone()).await;
            if outcome != Err(ProposeError::Busy.into()) {
                return outcome;
            }
            sleep(BUSY_PAUSE).await;
        }
        Err(Refused::Overloaded)
    }

    fn publish(&self, tenure: &mut TermState, rollouts: &Rollouts, changes: Changes) {
        let common = &self.shard.common;
        let events = changes
            .events
            .iter()
            .filter(|_| rollouts.publishes_executions());
        let messages = changes
            .messages
            .into_iter()
            .chain(events.filter_map(jobs::event));
        let under_way = messages.filter_map(|message| {
            let mut told = common.outbox.publish(Arc::new(message));
            (&mut told).now_or_never().is_none().then_some(told)
        });
        let under_way: Vec<_> = under_way.collect();
        if !under_way.is_empty() {
            // A slow subscriber must not block devices. The broker times it out after a few
            // seconds.
            tokio::spawn(join_all(under_way));
        }
        for execution in changes.events {
            let status = execution.status.as_str();
            counter!(EXECUTIONS, "status" => status).increment(1);
            let kind = FleetEventKind::Execution {
                command: execution
                    .invocation()
                    .map(|sent| sent.command.name.to_string()),
                name: execution.name.into(),
                is_rollout: execution.key.rollout().is_some(),
                status,
                reason: execution.reason.or(execution.code),
            };
            common
                .feed
                .publish(execution.updated_at, execution.key.device, kind);
        }
        tenure.effects.extend(changes.effects);
        while tenure.applying.len() < EFFECTS_MAX
            && let Some((key, effect)) = tenure.effects.pop_front()
        {
            let fleet = self.fleet.clone();
            let rollout = key.rollout().and_then(|id| rollouts.get(id));
            let kind = if tenure.tracker.is_restoring(&key) {
                AuthorKind::Rollback
            } else {
                AuthorKind::Rollout
            };
            let author = Author::new(kind, rollout.map_or("", |rollout| rollout.name.as_str()));
            tenure.applying.spawn(async move {
                let applied = caller::with_author(author, apply(&fleet, &key, effect)).await;
                (key, applied)
            });
        }
    }
}

impl TermState {
    /// Keeps the response to a job update until its firmware version is in the registry. The
    /// device's later reports then cannot be overwritten.
    fn defer(&mut self, changes: &Changes, answers: &mut Vec<(Responder, Outcome)>) {
        for (key, _) in &changes.effects {
            let updates = answers.extract_if(.., |(_, outcome)| {
                let Ok(Ok(reply)) = outcome else { return false };
                let job = reply.executions.first();
                job.is_some_and(|job| job.task == Task::Job(None) && job.key == *key)
            });
            for answer in updates {
                self.deferred.entry(key.clone()).or_default().push(answer);
            }
        }
    }

    /// Maximum sleep. Running effects are polled together so that they share a commit.
    fn max_sleep(&self) -> Duration {
        if self.applying.is_empty() {
            SLEEP_MAX
        } else {
            Duration::from_millis(10)
        }
    }
}

/// Applies an effect through the device's actor, like any other request.
async fn apply(fleet: &LocalFleet, key: &Key, effect: Effect) -> EffectOutcome {
    let Some(device) = key.device.as_device() else {
        return EffectOutcome::Refused("the client is not a device".to_owned());
    };
    let refused = match effect {
        Effect::Edit(patch, revision) => {
            let if_match = Some(revision);
            match fleet
                .edit(&device, Input::SetAttributes { patch, if_match }, None)
                .await
            {
                Ok(_) => return EffectOutcome::Done,
                Err(EditError::Invalid(why)) => return EffectOutcome::Refused(why),
                Err(EditError::Refused(why)) => why,
                Err(
                    EditError::NotFound | EditError::Exists | EditError::PreconditionFailed { .. },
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
                Ok(shadow::Reply::Rejected(why)) => {
                    return EffectOutcome::Refused(format!(
                        "the shadow rejected the update: {}",
                        why.error
                    ));
                },
                Err(why) => why,
            }
        },
    };
    if matches!(refused, Refused::Quarantined | Refused::TooLarge) {
        EffectOutcome::Refused(refused.to_string())
    } else {
        EffectOutcome::Unknown
    }
}
