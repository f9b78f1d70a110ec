//! Tests of channels and previews of rules, for the API. Any node serves them.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

use tokio::{sync::Semaphore, time::timeout};
use umbel_actors::{AlertStore, FleetRouter, Refused, ports::BoxFuture, tasks::TaskHandle};
use umbel_core::{
    alerts::{
        Bound, Condition, Delivery, DeviceCondition, DeviceRule, Evaluation, GroupSizes, Probe,
        Rule,
    },
    ids::Name,
    supervision::restarting,
    time::Timestamp,
};

use super::{
    evaluator,
    sender::Sender,
    sources::{EvaluationRequest, RuleState, Sources},
};
use crate::{access::FleetScope, catalog::CatalogService, sinks::SinkService};

/// The result of [`AlertService::preview`].
#[derive(Debug)]
pub struct Preview {
    /// The findings, including those of device groups that are clear.
    pub evaluation: Evaluation,
    /// Number of selected devices that have a value of the rule's metric. `None` if it is unknown, or the rule has no metric.
    pub metric_devices: Option<u64>,
}

/// A bound that every value exceeds.
const ANY_VALUE: Bound = Bound {
    is_upper: true,
    limit: f64::MIN,
    clear_value: f64::MIN,
};
const ANY_AGE: Duration = Duration::from_hours(365 * 24);
/// Limits of the check for unreported metrics, which scans the selected devices.
const METRIC_CHECKS_MAX: usize = 2;
const METRIC_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

pub struct AlertService {
    metric_check_permits: Semaphore,
    pub(crate) sources: Sources,
    pub(crate) sender: Arc<Sender>,
}

impl AlertService {
    pub(crate) fn new(catalog: &CatalogService, router: &FleetRouter, sinks: &SinkService) -> Self {
        let outbox = Arc::clone(&sinks.cluster.0.broker);
        Self {
            metric_check_permits: Semaphore::new(METRIC_CHECKS_MAX),
            sender: Sender::new(&catalog.store, router, outbox, &catalog.clock),
            sources: Sources {
                catalog: Arc::clone(&catalog.store),
                router: router.clone(),
                cluster: sinks.cluster.clone(),
                sinks: sinks.clone(),
                shadow_fields: catalog.shadow_fields(),
                clock: Arc::clone(&catalog.clock),
            },
        }
    }

    /// Starts the evaluator. Notifications link to the console at the HTTPS address `tls_address`, or else at `http_address`.
    pub fn start(
        &self,
        tls_address: Option<SocketAddr>,
        http_address: Option<SocketAddr>,
    ) -> TaskHandle {
        self.sender.init_console_url(tls_address, http_address);
        let sources = Arc::new(self.sources.clone());
        let sender = Arc::clone(&self.sender);
        let evaluate = move || evaluator::run(Arc::clone(&sources), Arc::clone(&sender));
        tokio::spawn(restarting("alert_evaluator", tokio::time::sleep, evaluate)).into()
    }

    /// Unlike the evaluator, this reports clear groups too, and exports no metrics.
    async fn preview_devices(
        &self,
        request: &EvaluationRequest,
        rule: &DeviceRule,
    ) -> Result<Preview, Refused> {
        let mut probes = match self.sources.probes(request, rule) {
            Ok(probes) => probes,
            Err(reason) => {
                return Ok(Preview {
                    evaluation: Evaluation::failed(reason),
                    metric_devices: None,
                });
            },
        };

        let (groups, missing_shards) = request.survey(&probes).await?;
        let all_groups = groups.counts.keys().cloned().collect();
        Ok(Preview {
            evaluation: rule.evaluate(
                groups,
                missing_shards,
                &mut GroupSizes::default(),
                &all_groups,
            ),
            metric_devices: count_reporting_devices(&request.store, probes.swap_remove(0)).await,
        })
    }

    /// Returns a warning if no selected device is known to report the metric of a rule.
    pub fn metric_warning(&self, rule: Rule) -> BoxFuture<'_, Option<String>> {
        let check = async move {
            let Condition::Devices(device_rule) = &rule.condition else {
                return None;
            };
            let metric = device_rule.condition.metric()?;
            let sources = &self.sources;
            let now = sources.clock.shared();
            let probe = sources
                .catalog
                .read(|catalog| device_rule.probe(&rule.name, catalog, &[], now).ok())?;

            let _permit = self.metric_check_permits.acquire().await.ok()?;
            let store = sources.router.alerts();
            let reporting_devices = Box::pin(count_reporting_devices(&store, probe)).await?;
            (reporting_devices == 0).then(|| {
                if matches!(device_rule.condition, DeviceCondition::State { .. }) {
                    return format!("No selected device has recently reported the state `{metric}`. Check that its type or a stream declares it. For a numeric field, use a rule of the type `metric`.");
                }
                format!("No selected device has recently reported the metric `{metric}`. Check its spelling and the `devices` query.")
            })
        };
        Box::pin(async move { timeout(METRIC_CHECK_TIMEOUT, check).await.ok()? })
    }

    /// Sends one test notification from this node; `None` if there is no such channel.
    pub fn test<'a>(&'a self, channel: &'a Name) -> BoxFuture<'a, Option<Delivery>> {
        Box::pin(self.sender.test(channel))
    }

    /// Evaluates a rule once, without storing or sending anything.
    pub fn preview(
        &self,
        _scope: FleetScope,
        rule: Rule,
    ) -> BoxFuture<'_, Result<Preview, Refused>> {
        Box::pin(async move {
            let sources = &self.sources;
            let request = EvaluationRequest {
                store: sources.router.alerts(),
                rule,
                silences: sources.catalog.read(|catalog| catalog.silences().into()),
                open_groups: BTreeSet::new(),
                tracked_devices: BTreeSet::new(),
                series: Arc::default(),
            };
            if let Condition::Devices(rule) = &request.rule.condition {
                return self.preview_devices(&request, rule).await;
            }

            // As if the rule had always existed: a new rule would first wait for a silent stream.
            let mut state = RuleState::new(Timestamp::default());
            Ok(Preview {
                evaluation: sources.evaluate(&request, &mut state).await,
                metric_devices: None,
            })
        })
    }
}

async fn count_reporting_devices(store: &AlertStore, probe: Probe) -> Option<u64> {
    let name = probe.condition.metric()?.to_owned();

    let condition = if matches!(probe.condition, DeviceCondition::State { .. }) {
        DeviceCondition::State {
            name,
            values: Vec::new(),
            is_negated: true,
        }
    } else {
        DeviceCondition::Metric {
            name,
            bound: ANY_VALUE,
            max_age: ANY_AGE,
        }
    };
    let probe = Probe {
        devices: probe.devices,
        group_by: None,
        condition,
    };
    let (groups, missing_shards) = store.survey(&probe, &BTreeSet::new()).await.ok()?;
    (missing_shards == 0).then(|| groups.counts.values().map(|count| count.affected).sum())
}
