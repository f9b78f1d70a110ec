//! The loop of the evaluating node. Each evaluation and each attempt to notify is a task of its own, so that none waits for
//! another; what they come to is stored here, and only what was stored is sent.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    task::{Id, JoinError, JoinSet},
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;
use umbel_actors::{AlertStore, Refused};
use umbel_cluster::meta::CatalogStore;
use umbel_core::{
    alerts::{
        Alerts, Channel, Delivery, DeliveryStatus, Evaluation, Failure, Notification, Rule, Silence,
    },
    catalog::{Catalog, Change, Conditions, Kind, Tags, Verb},
    ids::Name,
    time::Timestamp,
};

use super::{
    metrics::{self, Series},
    sender::Sender,
    sources::{Memory, Question, Sources},
};
use crate::rollouts::BY;

/// Between two turns, unless something happens: silences end, and reminders become due.
const PAUSE: Duration = Duration::from_secs(1);
/// The same while a notification waits.
const PAUSE_WITH_WORK: Duration = Duration::from_millis(200);
/// A rule that could not see everything is evaluated again within this.
const AGAIN_WITHIN: Duration = Duration::from_secs(30);
/// How long a commit that failed counts. The turns between two evaluations write nothing, and prove nothing.
const STALLED_FOR: Duration = Duration::from_secs(30);
/// A silence is kept so long after its end.
const SILENCES_KEPT: Duration = Duration::from_hours(7 * 24);

type Outcome = Result<(), Failure>;

/// What the catalog says, as of one revision.
#[derive(Default)]
struct Defined {
    revision: Option<u64>,
    rules: BTreeMap<Name, Rule>,
    channels: BTreeMap<Name, Channel>,
    silences: Arc<[Silence]>,
    /// The catalog that they were read from.
    source: Catalog,
}

impl Defined {
    /// Reads only the rules and silences that changed. Returns the names of these rules.
    fn follow(&mut self, catalog: Catalog) -> BTreeSet<Name> {
        let changed = |kind| catalog.changed_since(&self.source, kind);
        let (rules, silences) = (changed(Kind::AlertRule), changed(Kind::Silence));
        if self.revision.is_none() {
            self.rules = catalog.alert_rules();
        }
        for name in &rules {
            let rule = catalog
                .get(Kind::AlertRule, name)
                .and_then(|one| Rule::of(name, one));
            self.rules.remove(name);
            self.rules.extend(
                rule.filter(|rule| !rule.is_disabled)
                    .map(|rule| (name.clone(), rule)),
            );
        }
        if !changed(Kind::Channel).is_empty() {
            self.channels = catalog.channels();
        }
        if !silences.is_empty() {
            let kept = self
                .silences
                .iter()
                .filter(|one| !silences.contains(&one.name))
                .cloned();
            let new = silences
                .iter()
                .filter_map(|name| Silence::of(name, catalog.get(Kind::Silence, name)?));
            let mut all: Vec<_> = kept.chain(new).collect();
            all.sort_by(|one, other| one.name.cmp(&other.name));
            self.silences = all.into();
        }
        self.source = catalog;
        rules
    }
}

/// A rule between two evaluations.
struct Waiting {
    due: Instant,
    memory: Memory,
}

struct Evaluator {
    sources: Arc<Sources>,
    sender: Arc<Sender>,
    is_on_duty: bool,
    /// When a commit failed last.
    stalled_at: Option<Instant>,
    defined: Defined,
    waiting: BTreeMap<Name, Waiting>,
    evaluations: JoinSet<(Evaluation, Waiting)>,
    /// The rule that each task evaluates, as it was when the task began.
    evaluating: BTreeMap<Id, Rule>,
    evaluated: Vec<(Rule, Evaluation)>,
    attempts: JoinSet<Outcome>,
    /// The delivery of each task.
    attempting: BTreeMap<Id, u64>,
    /// Kept until they are stored: forgetting one would send its message again.
    attempted: BTreeMap<u64, Outcome>,
    series: Arc<Mutex<Series>>,
    /// Deletes old silences, and when it is next looked for them.
    sweep: Option<(AbortOnDropHandle<()>, Instant)>,
}

pub(super) async fn run(sources: Arc<Sources>, sender: Arc<Sender>) {
    let mut heard = sources.catalog.watch();
    let mut evaluator = Evaluator {
        sources,
        sender,
        is_on_duty: false,
        stalled_at: None,
        defined: Defined::default(),
        waiting: BTreeMap::new(),
        evaluations: JoinSet::new(),
        evaluating: BTreeMap::new(),
        evaluated: Vec::new(),
        attempts: JoinSet::new(),
        attempting: BTreeMap::new(),
        attempted: BTreeMap::new(),
        series: Arc::default(),
        sweep: None,
    };
    loop {
        let pause = evaluator.turn().await;
        tokio::select! {
            () = sleep(pause) => {},
            Ok(()) = heard.changed(), if evaluator.is_on_duty => {},
            Some(done) = evaluator.evaluations.join_next_with_id() => evaluator.take_evaluation(done),
            Some(done) = evaluator.attempts.join_next_with_id() => evaluator.take_attempt(done),
        }
    }
}

impl Evaluator {
    /// Stores what has happened and begins what follows; tells how long nothing is due.
    async fn turn(&mut self) -> Duration {
        let Some(store) = self.duty().await else {
            return PAUSE;
        };
        self.follow_catalog();
        while let Some(done) = self.evaluations.try_join_next_with_id() {
            self.take_evaluation(done);
        }
        let now = self.sources.clock.shared();
        let step = match store.update(|alerts| self.step(alerts, now)).await {
            Ok(step) => step,
            Err(why) => {
                self.stall(why);
                return PAUSE;
            },
        };
        self.attempted.clear();
        step.log();
        for notification in step.due {
            let (sender, id) = (Arc::clone(&self.sender), notification.delivery.id);
            let task = self
                .attempts
                .spawn(async move { sender.send(&notification).await });
            self.attempting.insert(task.id(), id);
        }
        self.evaluate(&store, step.open);
        self.sweep(now);
        let pause = if step.has_work {
            PAUSE_WITH_WORK
        } else {
            PAUSE
        };
        let due = self.waiting.values().map(|waiting| waiting.due);
        due.map(|due| due.saturating_duration_since(Instant::now()))
            .fold(pause, Duration::min)
    }

    /// The store, if it is this node's turn to evaluate. Attempts that are under way go on in any case.
    async fn duty(&mut self) -> Option<AlertStore> {
        let store = self
            .sources
            .router
            .alerts()
            .ok()
            .filter(AlertStore::is_evaluator);
        match (self.is_on_duty, &store) {
            (false, Some(_)) => {
                // By an old copy, alerts of rules that it lacks would resolve. Without a majority it is the best there is.
                let catalog = &self.sources.catalog;
                if catalog.catch_up().await.is_err() && *catalog.watch().borrow() == 0 {
                    return None;
                }
            },
            (true, None) => {
                self.evaluations = JoinSet::new();
                self.evaluating.clear();
                self.evaluated.clear();
                self.waiting.clear();
                self.series.lock().clear(|_| false);
                metrics::show(None);
            },
            (true, Some(_)) | (false, None) => {},
        }
        self.is_on_duty = store.is_some();
        store
    }

    /// Nothing was stored, so nothing is sent.
    fn stall(&mut self, why: Refused) {
        if !self.is_stalled() && !matches!(why, Refused::NotOwner | Refused::Stopping) {
            tracing::warn!(%why, "cannot store alerts: no notifications are sent until this is fixed");
        }
        if why != Refused::NotOwner {
            self.stalled_at = Some(Instant::now());
        }
        metrics::show(None);
    }

    fn is_stalled(&self) -> bool {
        self.stalled_at.is_some_and(|at| at.elapsed() < STALLED_FOR)
    }

    fn follow_catalog(&mut self) {
        let revision = Some(*self.sources.catalog.watch().borrow());
        if revision == self.defined.revision {
            return;
        }
        let changed = self
            .defined
            .follow(self.sources.catalog.read(Catalog::clone));
        self.defined.revision = revision;
        // One that changed is evaluated at once.
        self.waiting.retain(|name, _| !changed.contains(name));
        self.series
            .lock()
            .clear(|name| self.defined.rules.contains_key(name));
    }

    fn take_evaluation(&mut self, done: Result<(Id, (Evaluation, Waiting)), JoinError>) {
        let (task, (evaluation, waiting)) = done.unwrap_or_else(|panic| {
            let waiting = Waiting {
                due: Instant::now() + AGAIN_WITHIN,
                memory: Memory::new(self.sources.clock.shared()),
            };
            (
                panic.id(),
                (
                    Evaluation::failed("internal error: see the node's log"),
                    waiting,
                ),
            )
        });
        let rule = self.evaluating.remove(&task);
        if let Some(rule) = rule.filter(|rule| self.defined.rules.get(&rule.name) == Some(rule)) {
            self.waiting.insert(rule.name.clone(), waiting);
            self.evaluated.push((rule, evaluation));
        }
    }

    fn take_attempt(&mut self, done: Result<(Id, Outcome), JoinError>) {
        let (task, outcome) = done.unwrap_or_else(|panic| {
            (
                panic.id(),
                Err(Failure::permanent("internal error: see the node's log")),
            )
        });
        if let Some(delivery) = self.attempting.remove(&task) {
            self.attempted.insert(delivery, outcome);
        }
    }

    fn step(&mut self, alerts: &mut Alerts, now: Timestamp) -> Step {
        let Defined {
            rules,
            channels,
            silences,
            ..
        } = &self.defined;
        let mut step = Step::default();
        for (id, outcome) in &self.attempted {
            step.attempted
                .extend(alerts.attempted(*id, outcome.clone(), now).cloned());
        }
        for (rule, evaluation) in self.evaluated.drain(..) {
            if rules.get(&rule.name) == Some(&rule) {
                alerts.evaluate(&rule, evaluation, now);
            }
        }
        alerts.reconcile(rules, silences, now);
        let is_busy = |id| self.attempting.values().any(|busy| *busy == id);
        step.due = alerts.dispatch((rules, channels), is_busy, now);
        step.has_work = alerts.has_work();
        step.news = alerts.take_news();
        for alert in alerts.open() {
            let open = step.open.entry(alert.rule.clone()).or_default();
            open.groups.insert(alert.group.clone());
            let hold = rules.get(&alert.rule).map(|rule| rule.hold);
            let left = hold.filter(|_| alert.fired_at.is_none());
            let left = left.and_then(|hold| hold.checked_sub(now.since(alert.since)));
            open.fires_in = open.fires_in.into_iter().chain(left).min();
        }
        for (rule, open) in &mut step.open {
            open.tracked = alerts.tracked(rule);
        }
        metrics::show((!self.is_stalled()).then_some(alerts));
        step
    }

    /// Begins the evaluations that are due.
    fn evaluate(&mut self, store: &AlertStore, mut open: BTreeMap<Name, Open>) {
        let began = Instant::now();
        let busy: BTreeSet<_> = self
            .evaluating
            .values()
            .map(|rule| rule.name.clone())
            .collect();
        for rule in self
            .defined
            .rules
            .values()
            .filter(|rule| !busy.contains(&rule.name))
        {
            let open = open.remove(&rule.name).unwrap_or_default();
            if let Some(waiting) = self.waiting.get_mut(&rule.name) {
                // An alert fires when its hold is over, and not up to a whole interval later.
                waiting.due = open
                    .fires_in
                    .map_or(waiting.due, |left| waiting.due.min(began + left));
                if waiting.due > began {
                    continue;
                }
            }
            let remembered = self
                .waiting
                .remove(&rule.name)
                .map(|waiting| waiting.memory);
            let mut memory = remembered.unwrap_or_else(|| Memory::new(self.sources.clock.shared()));
            let question = Question {
                store: store.clone(),
                rule: rule.clone(),
                silences: Arc::clone(&self.defined.silences),
                open: open.groups,
                tracked: open.tracked,
                series: Arc::clone(&self.series),
            };
            let sources = Arc::clone(&self.sources);
            let task = self.evaluations.spawn(async move {
                let evaluation = sources.evaluate(&question, &mut memory).await;
                let every = question.rule.every;
                let pause = evaluation
                    .incomplete
                    .as_ref()
                    .map_or(every, |_| every.min(AGAIN_WITHIN));
                (
                    evaluation,
                    Waiting {
                        due: began + pause,
                        memory,
                    },
                )
            });
            self.evaluating.insert(task.id(), rule.clone());
        }
    }

    fn sweep(&mut self, now: Timestamp) {
        if self
            .sweep
            .as_ref()
            .is_none_or(|(_, due)| *due <= Instant::now())
        {
            let task = tokio::spawn(delete_old_silences(Arc::clone(&self.sources.catalog), now));
            self.sweep = Some((
                AbortOnDropHandle::new(task),
                Instant::now() + Duration::from_hours(1),
            ));
        }
    }
}

/// What follows from a turn, once it is stored.
#[derive(Default)]
struct Step {
    due: Vec<Notification>,
    has_work: bool,
    open: BTreeMap<Name, Open>,
    news: Vec<(u64, String)>,
    attempted: Vec<Delivery>,
}

/// The open alerts of a rule.
#[derive(Default)]
struct Open {
    groups: BTreeSet<String>,
    tracked: BTreeSet<String>,
    /// When the first hold is over that is not yet.
    fires_in: Option<Duration>,
}

impl Step {
    fn log(&self) {
        for (alert, headline) in &self.news {
            tracing::info!(alert, headline, "alert changed");
        }
        for one in &self.attempted {
            let (channel, delivery, error) = (one.channel.as_str(), one.id, one.error.as_deref());
            match one.status {
                DeliveryStatus::Delivered => {
                    tracing::info!(channel, delivery, "notification delivered");
                },
                DeliveryStatus::Failed => {
                    tracing::warn!(channel, delivery, error, "notification failed; giving up");
                },
                DeliveryStatus::Sending if one.attempts == 1 => {
                    tracing::warn!(channel, delivery, error, "notification failed; will retry");
                },
                DeliveryStatus::Sending => {},
            }
        }
    }
}

async fn delete_old_silences(catalog: Arc<CatalogStore>, now: Timestamp) {
    let old = catalog.read(|catalog| {
        let all = catalog.list(Kind::Silence, None);
        let old = all.filter(|(name, resource)| {
            Silence::of(name, resource).is_some_and(|one| now.since(one.ends_at) > SILENCES_KEPT)
        });
        old.map(|(name, resource)| (name.clone(), resource.revision))
            .collect::<Vec<_>>()
    });
    for (name, revision) in old {
        let change = Change {
            kind: Kind::Silence,
            name,
            verb: Verb::Delete,
            conditions: Conditions {
                matches: Some(Tags::OneOf(vec![revision])),
                differs: None,
            },
            by: BY.to_owned(),
        };
        if let Err(error) = catalog.change(change).await {
            tracing::debug!(%error, "cannot delete an expired silence; will retry in an hour");
        }
    }
}
