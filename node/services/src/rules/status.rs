//! The counters of rules.

use std::{collections::BTreeMap, time::Duration};

use metrics::{Counter, counter, describe_counter};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use umbel_core::{ids::Name, rules::Failure, time::Timestamp};

use crate::{
    access::Scope,
    cluster::{ClusterService, rpc::NodeRpc},
    error::ServiceError,
    sinks::Gathered,
};

const MATCHES: &str = "umbel_rule_matches_total";
const FAILURES: &str = "umbel_rule_failures_total";
const COSTLY: &str = "umbel_rule_costly_messages_total";
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn describe() {
    describe_counter!(
        MATCHES,
        "Messages that passed the topic filter and the WHERE clause of a rule, by rule"
    );
    describe_counter!(FAILURES, "Failed statements and actions, by rule");
    describe_counter!(
        COSTLY,
        "Messages whose rules continued on a background thread"
    );
}

pub(super) fn count_costly() {
    counter!(COSTLY).increment(1);
}

/// Counts since the start of each node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RuleStatus {
    /// Messages whose topic matched.
    pub messages: u64,
    pub matches: u64,
    pub failures: u64,
    pub last_failure: Option<(Timestamp, String)>,
}

pub(super) struct Meter {
    status: Mutex<RuleStatus>,
    matches: Counter,
    failures: Counter,
}

impl Meter {
    pub(super) fn new(rule: &Name) -> Self {
        let [matches, failures] =
            [MATCHES, FAILURES].map(|metric| counter!(metric, "rule" => rule.to_string()));
        Self {
            status: Mutex::default(),
            matches,
            failures,
        }
    }

    pub(super) fn record_message(&self, is_match: bool) {
        self.matches.increment(is_match.into());
        let mut status = self.status.lock();
        status.messages += 1;
        status.matches += u64::from(is_match);
    }

    pub(super) fn record_failure(&self, failure: &Failure, at: Timestamp) {
        self.record_failures(1, failure, at);
    }

    pub(super) fn record_failures(&self, count: u64, failure: &Failure, at: Timestamp) {
        self.failures.increment(count);
        let mut status = self.status.lock();
        status.failures += count;
        status.last_failure = Some((
            at,
            format!("{}: {}", failure.failed_action, failure.error_message),
        ));
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetRuleStatuses;

impl NodeRpc for GetRuleStatuses {
    type Reply = Vec<(Name, RuleStatus)>;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        Ok(cluster
            .0
            .rules
            .rules
            .load()
            .by_name
            .values()
            .map(|active_rule| {
                (
                    active_rule.name.clone(),
                    active_rule.meter.status.lock().clone(),
                )
            })
            .collect())
    }
}

/// Sums the counters of all nodes.
pub async fn statuses(
    cluster: &ClusterService,
    scope: &Scope,
) -> Result<Gathered<BTreeMap<Name, RuleStatus>>, ServiceError> {
    scope.require_unrestricted("the counters of rules")?;

    let replies = cluster.call_all(GetRuleStatuses, TIMEOUT).await;
    let mut merged = BTreeMap::<Name, RuleStatus>::new();
    for (name, status) in replies
        .by_node
        .into_iter()
        .flat_map(|(_, statuses)| statuses)
    {
        let sum = merged.entry(name).or_default();
        sum.messages += status.messages;
        sum.matches += status.matches;
        sum.failures += status.failures;
        sum.last_failure = sum.last_failure.take().max(status.last_failure);
    }
    Ok(Gathered {
        merged,
        missing_nodes: replies.missing_nodes,
    })
}

/// Messages left the change log before a rule had read them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct RuleLoss {
    pub(crate) at: Timestamp,
    pub(crate) rule: Option<Name>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetRuleLoss;

impl NodeRpc for GetRuleLoss {
    type Reply = Option<RuleLoss>;

    async fn handle(self, cluster: &ClusterService) -> Result<Self::Reply, String> {
        Ok(cluster.0.rules.last_loss.lock().clone())
    }
}

/// Returns the latest loss on any node that responds.
pub(crate) async fn last_loss(cluster: &ClusterService) -> Option<RuleLoss> {
    if cluster.0.rules.rules.load().by_name.is_empty() {
        return None;
    }
    let replies = cluster.call_all(GetRuleLoss, TIMEOUT).await;
    replies
        .by_node
        .into_iter()
        .filter_map(|(_, loss)| loss)
        .max()
}
