//! Alert metrics. They are zero on all nodes except the evaluator.

use std::collections::{BTreeMap, BTreeSet};

use metrics::{describe_gauge, gauge};
use umbel_core::{
    alerts::{Alerts, GroupCounts, Severity, State},
    ids::Name,
};

use crate::metrics::escape_label;

const ALERTS: &str = "umbel_alerts";
const EVALUATOR: &str = "umbel_alerts_evaluator";
const INCOMPLETE: &str = "umbel_alert_rules_incomplete";
const FAILING: &str = "umbel_channels_failing";
const DEVICES: &str = "umbel_alert_group_devices";
const AFFECTED: &str = "umbel_alert_group_affected";

/// Maximum number of group series per process, because the recorder never removes one.
const SERIES_MAX: usize = 2_000;
/// Maximum number of group series per rule.
const SERIES_OF_RULE_MAX: usize = 200;

pub fn describe() {
    describe_gauge!(ALERTS, "Open alerts by state and severity");
    describe_gauge!(
        EVALUATOR,
        "1 on the node that evaluates alert rules and has stored the latest result"
    );
    describe_gauge!(
        INCOMPLETE,
        "Alert rules whose last evaluation had incomplete data"
    );
    describe_gauge!(
        FAILING,
        "Channels whose last notification was not delivered"
    );
    describe_gauge!(DEVICES, "Devices that an alert rule evaluates in a group");
    describe_gauge!(
        AFFECTED,
        "Devices in a group that match the condition of an alert rule"
    );
    update_gauges(None);
    umbel_notify::metrics::describe();
}

/// Updates the gauges. `None` means that this node is not the evaluator.
pub(super) fn update_gauges(alerts: Option<&Alerts>) {
    gauge!(EVALUATOR).set(u8::from(alerts.is_some()));
    gauge!(INCOMPLETE).set(saturating_u32(
        alerts.map_or(0, |alerts| alerts.problems().count()),
    ));
    gauge!(FAILING).set(saturating_u32(alerts.map_or(0, Alerts::failing_channels)));

    for state in State::ALL
        .into_iter()
        .filter(|state| *state != State::Resolved)
    {
        for severity in Severity::ALL {
            let open_alerts = alerts.into_iter().flat_map(Alerts::open_alerts);
            let matching =
                open_alerts.filter(|alert| (alert.state(), alert.severity) == (state, severity));
            gauge!(ALERTS, "state" => state.as_str(), "severity" => severity.as_str())
                .set(saturating_u32(matching.count()));
        }
    }
}

/// The groups that have series, by rule.
#[derive(Default)]
pub(super) struct Series(BTreeMap<Name, BTreeSet<String>>);

impl Series {
    /// Updates a rule's gauges. Groups that no longer exist are set to zero.
    pub(super) fn export_groups(&mut self, rule: &Name, groups: &GroupCounts) {
        let remaining_series = SERIES_MAX.saturating_sub(self.0.values().map(BTreeSet::len).sum());
        let exported = self.0.entry(rule.clone()).or_default();
        let remaining_series =
            remaining_series.min(SERIES_OF_RULE_MAX.saturating_sub(exported.len()));
        let new_groups = groups
            .counts
            .keys()
            .filter(|group| !exported.contains(*group));
        let new_groups: Vec<_> = new_groups.take(remaining_series).cloned().collect();
        exported.extend(new_groups);

        for group in &*exported {
            let count = groups.counts.get(group);
            set(
                rule,
                group,
                count.map_or(0, |counts| counts.population),
                count.map_or(0, |counts| counts.affected),
            );
        }
    }

    /// Zeroes the gauges of rules that this node does not evaluate.
    pub(super) fn clear(&self, is_evaluated: impl Fn(&Name) -> bool) {
        for (rule, groups) in self.0.iter().filter(|(rule, _)| !is_evaluated(rule)) {
            for group in groups {
                set(rule, group, 0, 0);
            }
        }
    }
}

fn set(rule: &Name, group: &str, device_count: u64, affected_count: u64) {
    let labels = [("rule", rule.to_string()), ("group", escape_label(group))];
    gauge!(DEVICES, &labels).set(saturating_u32(device_count));
    gauge!(AFFECTED, &labels).set(saturating_u32(affected_count));
}

fn saturating_u32(count: impl TryInto<u32>) -> u32 {
    count.try_into().unwrap_or(u32::MAX)
}
