//! Finds out what a rule asks: of the owners of devices, the catalog, or all nodes.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use umbel_actors::{AlertStore, FleetRouter, Refused, SiteStore, ports::Clock};
use umbel_cluster::meta::CatalogStore;
use umbel_core::{
    alerts::{
        Condition, DeviceRule, EXAMPLES_MAX, Evaluation, Finding, Level, Populations, Probe, Rule,
        Silence,
    },
    catalog::Kind,
    certificates::{Filter, Status},
    device::ShadowFields,
    ids::Name,
    rollouts::Rollouts,
    time::Timestamp,
};

use super::metrics::Series;
use crate::{
    cluster::{ClusterService, Node, NodeState},
    rollouts::BY,
    sinks::SinkService,
};

/// Certificates that are asked for at once.
const CERTIFICATES_AT_ONCE: usize = 1_000;

/// Whom rules ask.
#[derive(Clone)]
pub(crate) struct Sources {
    pub catalog: Arc<CatalogStore>,
    pub router: FleetRouter,
    pub cluster: ClusterService,
    pub sinks: SinkService,
    pub shadow_fields: ShadowFields,
    pub clock: Arc<dyn Clock>,
}

/// What is remembered of a rule between two evaluations. Without it the next one is more careful, and no less right.
pub(super) struct Memory {
    since: Timestamp,
    populations: Populations,
    rollouts: Rollouts,
    last_message_at: Option<Timestamp>,
}

impl Memory {
    pub(super) fn new(now: Timestamp) -> Self {
        Self {
            since: now,
            populations: Populations::default(),
            rollouts: Rollouts::default(),
            last_message_at: None,
        }
    }
}

/// One evaluation that is to be made.
pub(super) struct Question {
    pub(super) store: AlertStore,
    pub(super) rule: Rule,
    pub(super) silences: Arc<[Silence]>,
    /// The groups that have an open alert.
    pub(super) open: BTreeSet<String>,
    /// The devices that belong to these alerts.
    pub(super) tracked: BTreeSet<String>,
    pub(super) series: Arc<Mutex<Series>>,
}

impl Sources {
    pub(super) async fn evaluate(&self, question: &Question, memory: &mut Memory) -> Evaluation {
        let now = self.clock.shared();
        let evaluated = match &question.rule.condition {
            Condition::Devices(rule) => self.devices(question, rule, memory).await,
            Condition::Stream(name, silent_for) => self.stream(name, *silent_for, memory).await,
            Condition::Rollout => Ok(self.rollouts(&question.open, memory)),
            Condition::Certificate(within) => {
                self.certificates(*within, now).await.map_err(unserved)
            },
            Condition::Node => Ok(self.nodes().await),
            Condition::Sink(max_lag) => Ok(self.sinks(*max_lag).await),
            Condition::Site(max_lag) => self.sites(*max_lag, now).await.map_err(unserved),
        };
        evaluated.unwrap_or_else(Evaluation::failed)
    }

    pub(super) fn probe(&self, question: &Question, rule: &DeviceRule) -> Result<Probe, String> {
        let (name, now) = (&question.rule.name, self.clock.shared());
        rule.indexed(&self.shadow_fields)
            .map_err(|fault| fault.detail)?;
        let probe = self
            .catalog
            .read(|catalog| rule.probe(name, catalog, &question.silences, now));
        probe.map_err(|error| error.cause)
    }

    async fn devices(
        &self,
        question: &Question,
        rule: &DeviceRule,
        memory: &mut Memory,
    ) -> Result<Evaluation, String> {
        let (name, now) = (&question.rule.name, self.clock.shared());
        let probe = self.probe(question, rule)?;
        let (groups, missing) = question
            .store
            .survey(&probe, &question.tracked)
            .await
            .map_err(unserved)?;
        if missing == 0 {
            question.series.lock().show(name, &groups);
        }
        let mut evaluation = rule.judge(groups, missing, &mut memory.populations, &question.open);
        evaluation.mention_maintenance(name, &question.silences, now);
        Ok(evaluation)
    }

    async fn stream(
        &self,
        name: &Name,
        silent_for: Duration,
        memory: &mut Memory,
    ) -> Result<Evaluation, String> {
        let statuses = self.router.stream_statuses().await;
        let status = statuses.streams.get(name.as_str());
        let status = status.ok_or_else(|| format!("the stream `{name}` does not exist"))?;
        memory.last_message_at = memory.last_message_at.max(status.last_message_at);
        let now = self.clock.shared();
        // A node that is gone may have had a later one before this node began to watch.
        let last = memory.last_message_at;
        let last = last.filter(|last| statuses.missing.is_empty() || now.since(*last) < silent_for);
        let finding = Finding::of_stream(
            (name.as_str(), silent_for),
            last,
            now.since(memory.since),
            now,
        );
        Ok(Evaluation::from_iter([finding]))
    }

    fn rollouts(&self, open: &BTreeSet<String>, memory: &mut Memory) -> Evaluation {
        let (revision, now) = (*self.catalog.watch().borrow(), self.clock.shared());
        if memory.rollouts.revision() != revision {
            memory.rollouts = self
                .catalog
                .read(|catalog| memory.rollouts.next(catalog, revision));
        }
        let all = memory.rollouts.iter();
        let found = all.map(|rollout| Finding::of_rollout(rollout, BY, now));
        found
            .filter(|one| one.level != Level::Clear || open.contains(&one.group))
            .collect()
    }

    async fn certificates(&self, within: Duration, now: Timestamp) -> Result<Evaluation, Refused> {
        let filter = Filter {
            statuses: vec![Status::Active],
            ends_from: Some(now),
            ends_before: Some(now + within),
            ..Filter::default()
        };
        let (mut count, mut devices, mut after) = (0, BTreeSet::new(), None);
        loop {
            let page = self
                .router
                .certificates(filter.clone(), after, CERTIFICATES_AT_ONCE)
                .await?;
            for certificate in page
                .certificates
                .iter()
                .filter(|one| one.is_overdue(within, now))
            {
                count += 1;
                if devices.len() < EXAMPLES_MAX {
                    devices.extend(certificate.device.as_ref().map(ToString::to_string));
                }
            }
            after = page.next;
            if after.is_none() {
                let finding = Finding::of_certificates(count, Vec::from_iter(devices), within);
                return Ok(Evaluation::from_iter([finding]));
            }
        }
    }

    async fn sites(&self, max_lag: Duration, now: Timestamp) -> Result<Evaluation, Refused> {
        let Ok(store) = self.router.sites() else {
            return Ok(Evaluation::default());
        };
        let mut links = store.links(None).await?.0;
        links.retain(|_, link| link.is_joined());
        if links.is_empty() {
            return Ok(Evaluation::default());
        }
        let backlogs = store.backlogs(None, SiteStore::COUNTED_MAX).await?;
        let found = links.iter().map(|(site, link)| {
            let backlog = backlogs.get(site).copied().unwrap_or_default();
            Finding::of_site(site, (link, backlog), max_lag, now)
        });
        Ok(found.collect())
    }

    async fn nodes(&self) -> Evaluation {
        let nodes = self.cluster.nodes().await;
        let troubles: Vec<_> = nodes.iter().filter_map(trouble).collect();
        let orphans = self.router.out_of_reach().len();
        Evaluation::from_iter([Finding::of_nodes(&troubles, nodes.len(), orphans)])
    }

    async fn sinks(&self, max_lag: Duration) -> Evaluation {
        let is_needed = self
            .catalog
            .read(|catalog| catalog.list(Kind::Sink, None).next().is_some());
        if !is_needed {
            return Evaluation::default();
        }
        let (statuses, now) = (self.sinks.statuses().await, self.clock.shared());
        let found = statuses.found.iter();
        let found =
            found.map(|(name, status)| Finding::of_sink(name.as_str(), status, max_lag, now));
        // A node that was drained may stay away for weeks, and its spool with it.
        let nodes = if statuses.missing.is_empty() {
            Vec::new()
        } else {
            self.cluster.nodes().await
        };
        let is_missed =
            |node: &&Node| !node.drained && statuses.missing.iter().any(|id| id.0 == node.id);
        let missed = nodes.iter().find(is_missed);
        Evaluation {
            findings: found.collect(),
            incomplete: missed
                .map(|node| format!("node {} did not report the status of its sinks", node.id)),
        }
    }
}

/// A node that an operator has drained may be stopped.
fn trouble(node: &Node) -> Option<String> {
    let state = match node.state {
        NodeState::Down => "down",
        NodeState::Unreachable => "unreachable",
        NodeState::Degraded => "degraded",
        NodeState::Draining | NodeState::Drained | NodeState::Up => return None,
    };
    let why = node.why.first().map(|why| format!(" ({why})"));
    (!node.drained).then(|| format!("node {} is {state}{}", node.id, why.unwrap_or_default()))
}

fn unserved(why: Refused) -> String {
    format!("a shard is unavailable: {why}")
}
