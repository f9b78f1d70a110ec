//! Gathers the data for alert rules from shard owners, the catalog and all nodes.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use umbel_actors::{
    AlertStore, FleetRouter, Refused, SiteStore,
    ports::Clock,
    rollouts::{ExecutionScope, Listing},
};
use umbel_cluster::meta::CatalogStore;
use umbel_core::{
    alerts::{
        Condition, DeviceRule, EXAMPLES_MAX, Evaluation, Finding, GroupCounts, GroupSizes, Level,
        Probe, RolloutFailures, RolloutStalls, Rule, Silence,
    },
    catalog::{Catalog, Kind},
    certificates::{Filter, Status},
    device::ShadowFields,
    ids::Name,
    rollouts::{Observed, Rollout, Rollouts, State, execution},
    time::Timestamp,
};

use umbel_mqtt::broker::GroupError;

use super::metrics::Series;
use crate::{
    backup::PASSPHRASE_WARNING,
    cluster::{ClusterService, Node, NodeState},
    device_import::monitor,
    rollouts::{DRIVER_ACTOR, PROGRESS_BATCH_SIZE},
    rules::{self, RuleLoss},
    sinks::SinkService,
};

const CERTIFICATE_PAGE_SIZE: usize = 1_000;
const EXECUTION_PAGE_SIZE: usize = 500;
const GROUP_PAGE_SIZE: usize = 500;
/// Devices with an expired certificate that an evaluation holds in memory.
const EXPIRED_BATCH_SIZE: usize = 100_000;

/// The data sources of alert rules.
#[derive(Clone)]
pub(crate) struct Sources {
    pub catalog: Arc<CatalogStore>,
    pub router: FleetRouter,
    pub cluster: ClusterService,
    pub sinks: SinkService,
    pub shadow_fields: ShadowFields,
    pub clock: Arc<dyn Clock>,
}

/// State kept between evaluations of a rule. Losing it makes the next one more conservative but not
/// wrong.
pub(super) struct RuleState {
    started_at: Timestamp,
    group_sizes: GroupSizes,
    rollouts: Rollouts,
    rollout_failures: RolloutFailures,
    rollout_stalls: RolloutStalls,
    last_message_at: Option<Timestamp>,
    rule_loss: Option<RuleLoss>,
}

impl RuleState {
    pub(super) fn new(now: Timestamp) -> Self {
        Self {
            started_at: now,
            group_sizes: GroupSizes::default(),
            rollouts: Rollouts::default(),
            rollout_failures: RolloutFailures::default(),
            rollout_stalls: RolloutStalls::default(),
            last_message_at: None,
            rule_loss: None,
        }
    }
}

/// The input of one evaluation.
pub(super) struct EvaluationRequest {
    pub(super) store: AlertStore,
    pub(super) rule: Rule,
    pub(super) silences: Arc<[Silence]>,
    /// The groups that have an open alert.
    pub(super) open_groups: BTreeSet<String>,
    /// The devices that belong to these alerts.
    pub(super) tracked_devices: BTreeSet<String>,
    pub(super) series: Arc<Mutex<Series>>,
}

impl EvaluationRequest {
    /// Returns the sum of the counts, and the number of unavailable shards.
    pub(super) async fn survey(&self, probes: &[Probe]) -> Result<(GroupCounts, usize), Refused> {
        let mut total = GroupCounts::default();
        let mut missing_shards = 0;
        for probe in probes {
            let (mut groups, missing) = self.store.survey(probe, &self.tracked_devices).await?;
            // In this direction, the sum keeps the tracked devices.
            groups += total;
            total = groups;
            missing_shards = missing_shards.max(missing);
        }
        Ok((total, missing_shards))
    }
}

impl Sources {
    pub(super) async fn evaluate(
        &self,
        request: &EvaluationRequest,
        state: &mut RuleState,
    ) -> Evaluation {
        let now = self.clock.shared();
        let result = match &request.rule.condition {
            Condition::Devices(rule) => self.devices(request, rule, state).await,
            Condition::Stream(name, silent_for) => {
                self.evaluate_stream(name, *silent_for, state).await
            },
            Condition::Rollout(limit) => {
                Ok(self.rollouts(*limit, &request.open_groups, state).await)
            },
            Condition::RolloutFailures => self
                .evaluate_rollout_failures(&request.open_groups, state)
                .await
                .map_err(shard_unavailable_message),
            Condition::Certificate(window) => self
                .certificates(*window, now)
                .await
                .map_err(shard_unavailable_message),
            Condition::DeviceImport => monitor::evaluate(&self.router, now).await,
            Condition::Node => {
                let (mut evaluation, loss) =
                    tokio::join!(self.nodes(), Box::pin(self.rule_loss(state)));
                evaluation.findings.extend(loss);
                evaluation.findings.extend(self.backup_findings().await);
                evaluation.findings.extend(self.firmware_finding().await);
                Ok(evaluation)
            },
            Condition::Sink(max_lag) => Ok(self.sinks(*max_lag).await),
            Condition::SharedSubscription(max_lag) => {
                Box::pin(self.queues(*max_lag, &request.open_groups)).await
            },
            Condition::Site(max_lag) => self
                .sites(*max_lag, now)
                .await
                .map_err(shard_unavailable_message),
        };
        result.unwrap_or_else(Evaluation::failed)
    }

    pub(super) fn probes(
        &self,
        request: &EvaluationRequest,
        rule: &DeviceRule,
    ) -> Result<Vec<Probe>, String> {
        let name = &request.rule.name;
        let now = self.clock.shared();
        rule.check_indexed(&self.shadow_fields)
            .map_err(|error| error.detail)?;
        let probes = self
            .catalog
            .read(|catalog| rule.probes(name, catalog, &request.silences, now));
        probes.map_err(|error| error.cause)
    }

    async fn devices(
        &self,
        request: &EvaluationRequest,
        rule: &DeviceRule,
        state: &mut RuleState,
    ) -> Result<Evaluation, String> {
        let name = &request.rule.name;
        let now = self.clock.shared();
        let probes = self.probes(request, rule)?;
        let (groups, missing_shards) = request
            .survey(&probes)
            .await
            .map_err(shard_unavailable_message)?;
        if missing_shards == 0 {
            request.series.lock().export_groups(name, &groups);
        }

        let mut evaluation = rule.evaluate(
            groups,
            missing_shards,
            &mut state.group_sizes,
            &request.open_groups,
        );
        evaluation.mention_maintenance(name, &request.silences, now);
        Ok(evaluation)
    }

    async fn evaluate_stream(
        &self,
        name: &Name,
        silent_for: Duration,
        state: &mut RuleState,
    ) -> Result<Evaluation, String> {
        let statuses = self.router.stream_statuses().await;
        let status = statuses.streams.get(name.as_str());
        let status = status.ok_or_else(|| format!("the stream `{name}` does not exist"))?;
        state.last_message_at = state.last_message_at.max(status.last_message_at);

        let now = self.clock.shared();
        // An unreachable node may have seen a later message before this node started evaluating.
        let last_message_at = state.last_message_at;
        let last_message_at = last_message_at.filter(|last_message_at| {
            statuses.missing_nodes.is_empty() || now.since(*last_message_at) < silent_for
        });
        let finding = Finding::for_stream(
            name.as_str(),
            silent_for,
            last_message_at,
            now.since(state.started_at),
            now,
        );
        Ok(Evaluation::from_iter([finding]))
    }

    fn reload_rollouts(&self, state: &mut RuleState) {
        let revision = *self.catalog.watch().borrow();
        if state.rollouts.revision() != revision {
            state.rollouts = self
                .catalog
                .read(|catalog| state.rollouts.updated(catalog, revision));
        }
    }

    async fn evaluate_rollout_failures(
        &self,
        open_groups: &BTreeSet<String>,
        state: &mut RuleState,
    ) -> Result<Evaluation, Refused> {
        self.reload_rollouts(state);
        let rollouts = state
            .rollouts
            .with_availability(&self.cluster.0.artifacts.availability());
        let now = self.clock.shared();

        let outdated = state.rollout_failures.outdated(&rollouts, now);
        for (rollout, observed) in self.observe(outdated).await? {
            state
                .rollout_failures
                .record(rollout, observed.results(), now);
        }

        let findings = rollouts
            .iter()
            .map(|rollout| state.rollout_failures.finding(rollout, now));
        Ok(findings
            .filter(|finding| finding.level != Level::Clear || open_groups.contains(&finding.group))
            .collect())
    }

    async fn observe<'a>(
        &self,
        rollouts: Vec<&'a Rollout>,
    ) -> Result<Vec<(&'a Rollout, Observed)>, Refused> {
        let mut observed = Vec::new();
        for batch in rollouts.chunks(PROGRESS_BATCH_SIZE) {
            let progress = self.router.executions().progress(batch).await?;
            observed.extend(progress.iter().map(|progress| progress.observed));
        }
        Ok(rollouts.into_iter().zip(observed).collect())
    }

    async fn rollouts(
        &self,
        stalled_after: Duration,
        open_groups: &BTreeSet<String>,
        state: &mut RuleState,
    ) -> Evaluation {
        self.reload_rollouts(state);
        let now = self.clock.shared();
        let mut running: Vec<&Rollout> = state.rollouts.iter().map(AsRef::as_ref).collect();
        running.retain(|rollout| rollout.status.state == State::Running);
        // An unavailable shard must not hide a paused rollout.
        if let Ok(progress) = self.observe(running).await {
            let sleeps = self.catalog.read(Catalog::sleeping_types);
            state
                .rollout_stalls
                .record(&progress, stalled_after, &sleeps, now);
            if let Err(error) = self.search_awake_devices(&mut state.rollout_stalls).await {
                tracing::debug!(%error, "cannot list the devices that a rollout waits for; will retry");
            }
        }

        let findings = state.rollouts.iter().map(|rollout| {
            let stall = state.rollout_stalls.finding(rollout, stalled_after);
            stall.unwrap_or_else(|| Finding::for_rollout(rollout, DRIVER_ACTOR, now))
        });
        findings
            .filter(|finding| finding.level != Level::Clear || open_groups.contains(&finding.group))
            .collect()
    }

    async fn search_awake_devices(&self, stalls: &mut RolloutStalls) -> anyhow::Result<()> {
        for search in stalls.searches()? {
            let listing = Listing {
                scope: ExecutionScope::Rollout(search.rollout),
                statuses: execution::Status::OPEN.to_vec(),
                command: None,
                device_query: Some(search.devices),
                after: search.after,
                limit: EXECUTION_PAGE_SIZE,
            };
            let page = self.router.executions().list(listing).await?;
            stalls.record_search(search.rollout, !page.executions.is_empty(), page.next);
        }
        Ok(())
    }

    async fn certificates(
        &self,
        expiry_window: Duration,
        now: Timestamp,
    ) -> Result<Evaluation, Refused> {
        let filter = Filter {
            statuses: vec![Status::Active],
            expires_from: Some(now),
            expires_before: Some(now + expiry_window),
            ..Filter::default()
        };

        let mut overdue_count = 0;
        let mut example_devices = BTreeSet::new();
        let mut after = None;
        loop {
            let page = self
                .router
                .certificates(filter.clone(), after, CERTIFICATE_PAGE_SIZE)
                .await?;
            for certificate in page
                .certificates
                .iter()
                .filter(|certificate| certificate.is_overdue(expiry_window, now))
            {
                overdue_count += 1;
                if example_devices.len() < EXAMPLES_MAX {
                    example_devices.extend(certificate.device.as_ref().map(ToString::to_string));
                }
            }

            after = page.next;
            if after.is_none() {
                let finding = Finding::for_certificates(
                    overdue_count,
                    Vec::from_iter(example_devices),
                    expiry_window,
                );
                let finding = Box::pin(self.add_locked_out(finding, now)).await?;
                return Ok(Evaluation::from_iter([finding]));
            }
        }
    }

    /// Adds the devices whose active certificates have all expired. Stops at the first batch with one.
    async fn add_locked_out(&self, finding: Finding, now: Timestamp) -> Result<Finding, Refused> {
        let filter = Filter {
            statuses: vec![Status::Active],
            // Includes `now`, at which a certificate is no longer overdue.
            expires_before: Some(now + Duration::from_millis(1)),
            ..Filter::default()
        };
        let mut devices = BTreeSet::new();
        let mut after = None;
        loop {
            let page = self
                .router
                .certificates(filter.clone(), after, CERTIFICATE_PAGE_SIZE)
                .await?;
            for certificate in &page.certificates {
                devices.extend(certificate.devices().map(ToString::to_string));
            }
            after = page.next;

            if after.is_none() || devices.len() >= EXPIRED_BATCH_SIZE {
                self.remove_renewed(&mut devices, now).await?;
                if after.is_none() || !devices.is_empty() {
                    return Ok(finding.with_locked_out(&devices, after.is_some()));
                }
            }
        }
    }

    /// Removes the devices with a valid certificate. A scan avoids several RPCs for each device.
    async fn remove_renewed(
        &self,
        devices: &mut BTreeSet<String>,
        now: Timestamp,
    ) -> Result<(), Refused> {
        let filter = Filter {
            statuses: vec![Status::Active],
            expires_from: Some(now + Duration::from_millis(1)),
            ..Filter::default()
        };
        let mut after = None;
        while !devices.is_empty() {
            let page = self
                .router
                .certificates(filter.clone(), after, CERTIFICATE_PAGE_SIZE)
                .await?;
            for certificate in page
                .certificates
                .iter()
                .filter(|certificate| certificate.not_before <= now)
            {
                for device in certificate.devices() {
                    devices.remove(device.as_str());
                }
            }
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        Ok(())
    }

    async fn sites(&self, max_lag: Duration, now: Timestamp) -> Result<Evaluation, Refused> {
        let store = self.router.sites();
        let mut links = store.links(None).await?.0;
        links.retain(|_, link| link.is_joined());
        if links.is_empty() {
            return Ok(Evaluation::default());
        }

        let backlogs = store.backlogs(None, SiteStore::COUNTED_MAX).await?;
        let findings = links.iter().map(|(site, link)| {
            let backlog = backlogs.get(site).copied().unwrap_or_default();
            Finding::for_site(site, link, backlog, max_lag, now)
        });
        Ok(findings.collect())
    }

    async fn queues(
        &self,
        max_lag: Duration,
        open_groups: &BTreeSet<String>,
    ) -> Result<Evaluation, String> {
        let mut evaluation = Evaluation::default();
        let mut next = Some(String::new());
        while let Some(first) = next {
            let page = match self.cluster.0.broker.groups(&first, GROUP_PAGE_SIZE).await {
                Err(GroupError::NotUpgraded) => break,
                page => page.map_err(|error| error.to_string())?,
            };
            let now = self.clock.shared();
            let findings = page.groups.iter().filter_map(|(filter, group)| {
                Some(Finding::for_queue(filter, &group.queue?, max_lag, now))
            });
            evaluation.findings.extend(findings.filter(|finding| {
                finding.level != Level::Clear || open_groups.contains(&finding.group)
            }));

            if let Some(shard) = page.missing_shards.first() {
                evaluation.incomplete_reason = Some(format!("shard {shard} is unavailable"));
            }
            next = page.next;
        }
        Ok(evaluation)
    }

    async fn nodes(&self) -> Evaluation {
        let nodes = self.cluster.nodes().await;
        let problems: Vec<_> = nodes.iter().filter_map(describe_unhealthy).collect();
        let unreachable_shards = self.router.unreachable_shards().len();

        let disk_findings = nodes.iter().filter_map(|node| {
            let warning = node
                .why
                .iter()
                .find(|reason| reason.starts_with(crate::cluster::LOW_DISK_PREFIX))?;
            Some(Finding::for_disk(node.id, warning))
        });
        let history_finding = nodes
            .iter()
            .flat_map(|node| &node.why)
            .find(|reason| reason.starts_with(crate::history::clickhouse::WARNING_PREFIX))
            .map(|warning| Finding::for_history_store(warning));

        let health_finding = Finding::for_nodes(&problems, nodes.len(), unreachable_shards);
        std::iter::once(health_finding)
            .chain(disk_findings)
            .chain(history_finding)
            .chain(Finding::for_redundancy(&self.cluster.0.control_plane.map()))
            .collect()
    }

    /// Remembers the loss, so that a node that stops responding does not resolve the alert.
    async fn rule_loss(&self, state: &mut RuleState) -> Option<Finding> {
        let latest = rules::last_loss(&self.cluster).await;
        state.rule_loss = state.rule_loss.take().max(latest);
        let loss = state.rule_loss.as_ref()?;
        let age = self.clock.shared().since(loss.at);
        Some(Finding::for_rule_loss(
            loss.rule.as_ref().map(Name::as_str),
            age,
        ))
    }

    async fn backup_findings(&self) -> Vec<Finding> {
        let status = self.cluster.gather_backup_status().await;
        let finding = Finding::for_backups(status.overdue, &status.summary);
        let secrets = status
            .omits_secrets
            .then(|| Finding::for_backup_secrets(PASSPHRASE_WARNING));
        status
            .schedule
            .map(|_| finding)
            .into_iter()
            .chain(secrets)
            .collect()
    }

    async fn firmware_finding(&self) -> Option<Finding> {
        let status = self.cluster.artifact_status().await;
        (!status.files.is_empty()).then(|| Finding::for_firmware(status.healthy, &status.summary))
    }

    async fn sinks(&self, max_lag: Duration) -> Evaluation {
        let has_sinks = self
            .catalog
            .read(|catalog| catalog.list(Kind::Sink, None).next().is_some());
        if !has_sinks {
            return Evaluation::default();
        }

        let statuses = self.sinks.statuses().await;
        let now = self.clock.shared();
        let findings = statuses.merged.iter().flat_map(|(name, status)| {
            [
                Finding::for_sink(name.as_str(), status, max_lag, now),
                Finding::for_dead_letters(name.as_str(), status.dead_letters),
            ]
        });

        // Ignore drained nodes, which may stay away for weeks with their spools.
        let nodes = if statuses.missing_nodes.is_empty() {
            Vec::new()
        } else {
            self.cluster.nodes().await
        };
        let is_missing =
            |node: &&Node| !node.drained && statuses.missing_nodes.iter().any(|id| id.0 == node.id);
        let missing_node = nodes.iter().find(is_missing);

        Evaluation {
            findings: findings.collect(),
            incomplete_reason: missing_node
                .map(|node| format!("node {} did not report the status of its sinks", node.id)),
        }
    }
}

/// Describes an unhealthy node. Drained nodes are allowed to be down.
fn describe_unhealthy(node: &Node) -> Option<String> {
    let state = match node.state {
        NodeState::Down => "down",
        NodeState::Unreachable => "unreachable",
        NodeState::Degraded => "degraded",
        NodeState::Draining | NodeState::Drained | NodeState::Up => return None,
    };
    let reason = node.why.first().map(|reason| format!(" ({reason})"));
    (!node.drained).then(|| format!("node {} is {state}{}", node.id, reason.unwrap_or_default()))
}

fn shard_unavailable_message(error: Refused) -> String {
    format!("a shard is unavailable: {error}")
}
