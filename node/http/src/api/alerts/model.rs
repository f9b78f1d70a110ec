//! API models of alerts and deliveries, and the schemas of rules and silences.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use umbel_core::alerts;
use umbel_services::time::Moment;
use utoipa::ToSchema;

/// An alert: one problem that needs attention.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Alert {
    /// The alert ID.
    id: u64,
    /// The alert rule.
    rule: String,
    /// `info`, `warning` or `critical`.
    severity: &'static str,
    /// `pending`, `firing`, `acknowledged`, `silenced` or `resolved`.
    state: &'static str,
    /// The grouping key of the alert: a device field, `rollout`, `stream`, `sink` or `site`.
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
    /// The value of `by`, such as the name of a region, site or rollout.
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    /// A one-line summary of the latest finding.
    summary: String,
    /// The description of the rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    description: Option<String>,
    /// The number affected.
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<u64>,
    /// The total that `count` is a part of.
    #[serde(skip_serializing_if = "Option::is_none")]
    population: Option<u64>,
    /// `ours` if the cluster caused the problem, `theirs` if the devices or their networks did.
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<&'static str>,
    /// The evidence for `cause`.
    #[serde(skip_serializing_if = "Option::is_none")]
    cause_detail: Option<String>,
    /// Up to 10 affected devices.
    examples: Vec<String>,
    /// Up to 10 devices that were in `examples` earlier, latest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    past_examples: Vec<String>,
    /// A query for `GET /api/v1/devices?q=` that finds the affected devices. For `absent` and `certificate` rules, it matches
    /// only the examples.
    #[serde(skip_serializing_if = "Option::is_none")]
    query: Option<String>,
    /// Whether data is missing: a shard did not answer, or a device of the alert has sent no recent value.
    incomplete: bool,
    /// When the condition became true.
    since: Moment,
    /// When the alert fired.
    #[serde(skip_serializing_if = "Option::is_none")]
    fired_at: Option<Moment>,
    /// When the alert resolved.
    #[serde(skip_serializing_if = "Option::is_none")]
    resolved_at: Option<Moment>,
    /// The user or token that acknowledged the alert.
    #[serde(skip_serializing_if = "Option::is_none")]
    acknowledged_by: Option<String>,
    /// The silence that suppresses its notifications.
    #[serde(skip_serializing_if = "Option::is_none")]
    silenced_by: Option<String>,
    /// The history of the alert, oldest first.
    timeline: Vec<AlertStep>,
}

/// An entry in the timeline of an alert.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct AlertStep {
    /// The timestamp.
    at: Moment,
    /// The resulting state.
    state: &'static str,
    /// The user or token that made the change, if it was manual.
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
    /// The finding or the comment.
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<String>,
}

impl From<alerts::Alert> for Alert {
    fn from(alert: alerts::Alert) -> Self {
        let state = alert.state().as_str();
        let evidence = alert.evidence;
        let (cause, cause_detail) = evidence.cause.unzip();
        let timeline = alert.timeline.into_iter().map(|step| AlertStep {
            at: step.at.into(),
            state: step.state.as_str(),
            by: step.author,
            detail: step.detail,
        });

        Self {
            id: alert.id,
            rule: alert.rule.into(),
            severity: alert.severity.as_str(),
            state,
            group: alert.group_by.is_some().then_some(alert.group),
            by: alert.group_by,
            summary: evidence.summary,
            description: alert.description,
            count: evidence.count,
            population: evidence.population,
            cause: cause.map(alerts::Cause::as_str),
            cause_detail,
            examples: evidence.examples,
            past_examples: alert.past_examples.unwrap_or_default(),
            query: evidence.query,
            incomplete: alert.is_incomplete,
            since: alert.since.into(),
            fired_at: alert.fired_at.map(Into::into),
            resolved_at: alert.resolved_at.map(Into::into),
            acknowledged_by: alert.acknowledged_by,
            silenced_by: alert.silenced_by.map(Into::into),
            timeline: timeline.collect(),
        }
    }
}

/// A page of alerts.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Alerts {
    /// Open alerts first, then newest first.
    pub(crate) items: Vec<Alert>,
    /// The cursor of the next page. Omitted on the last page. The `Link` header has the full URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
    /// When the requested `rule`, or else any rule, was last evaluated. Briefly omitted after another node takes over evaluation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) evaluated_at: Option<Moment>,
    /// Rules that currently have incomplete data.
    pub(crate) problems: Vec<RuleProblem>,
}

/// The reason why a rule has incomplete data.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct RuleProblem {
    /// The rule name.
    pub(crate) rule: String,
    /// The reason.
    pub(crate) detail: String,
}

/// The acknowledgement of an alert.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Acknowledgement {
    /// A comment for the alert's timeline. The timeline keeps 400 characters.
    pub(crate) comment: Option<String>,
}

/// A request to silence an alert.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewSilence {
    /// The duration of the silence, starting now.
    #[schema(example = "2h")]
    pub(crate) duration: String,
    /// A comment that gives the reason.
    #[schema(max_length = 1024)]
    pub(crate) comment: Option<String>,
}

/// A notification sent through a channel.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Delivery {
    /// The delivery ID. 0 for a test that could not be logged.
    id: u64,
    /// The channel name.
    channel: String,
    /// `sending`, `delivered` or `failed`.
    status: &'static str,
    /// The first line of the message.
    title: String,
    /// The alerts in the message. Empty for a test.
    alerts: Vec<u64>,
    /// The creation time.
    created_at: Moment,
    /// Number of attempts.
    attempts: u32,
    /// When the last attempt ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_attempt_at: Option<Moment>,
    /// The time of the next retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    next_attempt_at: Option<Moment>,
    /// The error of the last failed attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl From<alerts::Delivery> for Delivery {
    fn from(delivery: alerts::Delivery) -> Self {
        Self {
            id: delivery.id,
            channel: delivery.channel.into(),
            status: delivery.status.as_str(),
            title: delivery.title,
            alerts: delivery.events.iter().map(|(alert, _)| *alert).collect(),
            created_at: delivery.created_at.into(),
            attempts: delivery.attempts,
            last_attempt_at: delivery.last_attempt_at.map(Into::into),
            next_attempt_at: delivery.next_attempt_at.map(Into::into),
            error: delivery.error,
        }
    }
}

/// A page of deliveries.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Deliveries {
    /// Newest first.
    pub(crate) items: Vec<Delivery>,
    /// The cursor of the next page. Omitted on the last page. The `Link` header has the full URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
}

/// A condition that fires alerts. Fields that do not apply to the `type` are rejected.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct AlertRuleSpec {
    /// The type of the rule. `offline`, `query`, `metric`, `absent` and `state` count devices.
    #[schema(
        pattern = "^(offline|query|metric|absent|state|stream|rollout|rollout_failures|certificate|node|sink|site|device_import)$",
        example = "offline"
    )]
    r#type: String,
    /// Text for the recipients: what the alert means and what to do.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// How long the condition must be true before an alert fires.
    #[schema(required = false, default = "0s", example = "1m")]
    r#for: String,
    /// The evaluation interval. Default: 2 s for `offline`, `query` and `rollout`, 1 h for `certificate`, otherwise 15 s.
    #[schema(required = false, example = "15s")]
    every: String,
    /// The severity of the alerts.
    #[schema(
        required = false,
        default = "warning",
        pattern = "^(info|warning|critical)$"
    )]
    severity: String,
    /// The channels to notify. Default: all channels except those with `only_named`.
    #[schema(required = false, max_items = 20)]
    channels: Vec<String>,
    /// Whether the rule is disabled.
    #[schema(required = false, default = false)]
    disabled: bool,
    /// A query that selects the devices to count. Default: all devices.
    #[schema(required = false, example = "type:camera")]
    devices: String,
    /// The field to group by. Each value has its own alert.
    #[schema(required = false, example = "region")]
    by: String,
    /// Number or percentage of affected devices above which the alert fires. Default: 0.
    #[schema(required = false, example = "10%")]
    above: Value,
    /// Number or percentage of affected devices at or below which the alert resolves. Default: the value of `above`.
    #[schema(required = false, example = "8%")]
    clear: Value,
    /// Minimum number of devices that a group must have for an alert to start.
    #[schema(required = false, minimum = 1, default = 1)]
    min_devices: u32,
    /// For `query`: the query that matches affected devices.
    #[schema(required = false, example = "flapping:true")]
    r#match: String,
    /// For `metric` and `absent`: the metric name.
    #[schema(required = false, max_length = 128, example = "temperature")]
    metric: String,
    /// For `metric`: a device is affected if its value is above this threshold.
    #[schema(required = false)]
    value_above: f64,
    /// For `metric`: a device is affected if its value is below this threshold.
    #[schema(required = false)]
    value_below: f64,
    /// For `metric`: the value at which a device is no longer affected.
    #[schema(required = false)]
    value_clear: f64,
    /// For `state`: the name of a boolean or a text in telemetry.
    #[schema(required = false, max_length = 128, example = "fault")]
    state: String,
    /// For `state`: a device is affected if it has one of these values. Case is ignored.
    #[schema(required = false, max_items = 8, example = json!(["E12"]))]
    is: Vec<Value>,
    /// For `state`: a device is affected if it has any other value.
    #[schema(required = false, max_items = 8, example = json!(["OK"]))]
    is_not: Vec<Value>,
    /// For `metric`: older values are ignored.
    #[schema(required = false, default = "1h")]
    max_age: String,
    /// For `absent` and `stream`: the maximum time without data.
    #[schema(required = false, example = "10m")]
    silent_for: String,
    /// For `stream`: the stream name.
    #[schema(required = false, example = "telemetry")]
    stream: String,
    /// For `certificate`: matches certificates that expire within this time.
    #[schema(required = false, default = "14d")]
    within: String,
    /// For `sink` and `site`: the maximum lag. Default: 1 hour for `site`, otherwise 10 minutes.
    #[schema(required = false, example = "10m")]
    max_lag: String,
    /// For `rollout`: how long a rollout can wait for its devices without progress. Umbel adds the `sleeps_for` of their types.
    #[schema(required = false, default = "1h")]
    stalled_after: String,
    /// For `sink`: watches the queues of shared subscriptions instead of the sinks.
    #[schema(required = false, default = false)]
    worker_pools: bool,
}

/// A period in which notifications are suppressed, or in which some devices are in maintenance.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct SilenceSpec {
    /// The rule to silence. Default: all rules.
    #[schema(required = false, example = "region-offline")]
    rule: String,
    /// The alert group to silence. Default: all groups.
    #[schema(required = false, example = "eu-north")]
    group: String,
    /// A device query. If set, rules do not count the matching devices, and no alert is silenced.
    #[schema(required = false)]
    devices: String,
    /// When the silence starts. Default: immediately.
    #[schema(required = false, format = DateTime)]
    starts_at: String,
    /// When the silence ends. Umbel deletes it one week later.
    #[schema(format = DateTime, example = "2027-01-31T12:00:00Z")]
    ends_at: String,
    /// A comment that gives the reason.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    comment: String,
}
