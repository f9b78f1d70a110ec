//! Alerts and deliveries as the API shows them, and the schemas of rules, channels and silences.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use umbel_core::alert;
use utoipa::ToSchema;

use crate::time::Moment;

/// One cause that somebody should know of.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Alert {
    /// The version number.
    id: u64,
    /// Its rule.
    rule: String,
    /// `info`, `warning` or `critical`.
    severity: &'static str,
    /// `pending`, `firing`, `acknowledged`, `silenced` or `resolved`.
    state: &'static str,
    /// What `group` is a value of: a field of devices, `rollout`, `stream`, `sink` or `site`.
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
    /// Which region, site, rollout or the like.
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    /// What was found last, in one line.
    summary: String,
    /// What its rule says.
    #[serde(skip_serializing_if = "Option::is_none")]
    description: Option<String>,
    /// How many are concerned.
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<u64>,
    /// Of how many.
    #[serde(skip_serializing_if = "Option::is_none")]
    population: Option<u64>,
    /// `ours` if the cluster is at fault, `theirs` if the devices or their networks are.
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<&'static str>,
    /// How that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    cause_detail: Option<String>,
    /// Up to ten devices that are concerned.
    examples: Vec<String>,
    /// For `GET /api/v1/devices?q=`: those that are concerned. Of `absent` and `certificate` it names the examples.
    #[serde(skip_serializing_if = "Option::is_none")]
    query: Option<String>,
    /// Whether the last evaluation could not see everything. It does not resolve meanwhile.
    incomplete: bool,
    /// Since when its condition holds.
    since: Moment,
    /// When it fired.
    #[serde(skip_serializing_if = "Option::is_none")]
    fired_at: Option<Moment>,
    /// When it resolved.
    #[serde(skip_serializing_if = "Option::is_none")]
    resolved_at: Option<Moment>,
    /// Who sees to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    acknowledged_by: Option<String>,
    /// The silence that keeps it quiet.
    #[serde(skip_serializing_if = "Option::is_none")]
    silenced_by: Option<String>,
    /// What happened, the oldest first.
    timeline: Vec<AlertStep>,
}

/// One step of an alert.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct AlertStep {
    /// The time of occurrence.
    at: Moment,
    /// The state that it led to.
    state: &'static str,
    /// Who did it, if somebody did.
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
    /// What was found, or said.
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<String>,
}

impl From<alert::Alert> for Alert {
    fn from(alert: alert::Alert) -> Self {
        let state = alert.state().as_str();
        let evidence = alert.evidence;
        let (cause, cause_detail) = evidence.cause.unzip();
        let timeline = alert.timeline.into_iter().map(|step| AlertStep {
            at: step.at.into(),
            state: step.state.as_str(),
            by: step.by,
            detail: step.detail,
        });
        Self {
            id: alert.id,
            rule: alert.rule.into(),
            severity: alert.severity.as_str(),
            state,
            group: alert.by.is_some().then_some(alert.group),
            by: alert.by,
            summary: evidence.summary,
            description: alert.description,
            count: evidence.count,
            population: evidence.population,
            cause: cause.map(alert::Cause::as_str),
            cause_detail,
            examples: evidence.examples,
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
    /// The open ones first, the newest first.
    pub(crate) items: Vec<Alert>,
    /// The cursor of the next page. Omitted on the last page. The `Link` header has the full URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
    /// When the `rule` that was asked for, or any, was last evaluated. Absent for a moment after another node took over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) evaluated_at: Option<Moment>,
    /// Rules that cannot see everything now.
    pub(crate) problems: Vec<RuleProblem>,
}

/// Why a rule may miss something.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct RuleProblem {
    /// The device ID.
    pub(crate) rule: String,
    /// The reason.
    pub(crate) detail: String,
}

/// What somebody says who sees to an alert.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Acknowledgement {
    /// For its timeline, which keeps 400 characters.
    pub(crate) comment: Option<String>,
}

/// How long an alert is to be quiet.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewSilence {
    /// From now.
    #[schema(example = "2h")]
    pub(crate) duration: String,
    /// The reason.
    #[schema(max_length = 1024)]
    pub(crate) comment: Option<String>,
}

/// One message through a channel.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Delivery {
    /// Its number; 0 for a test that could not be entered into the log.
    id: u64,
    /// Its channel.
    channel: String,
    /// `sending`, `delivered` or `failed`.
    status: &'static str,
    /// The first line of the message.
    title: String,
    /// The alerts that it tells of; none if it is a test.
    alerts: Vec<u64>,
    /// When the version was created.
    created_at: Moment,
    /// How often it was tried.
    attempts: u32,
    /// When the last attempt ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_attempt_at: Option<Moment>,
    /// When it is tried again.
    #[serde(skip_serializing_if = "Option::is_none")]
    next_attempt_at: Option<Moment>,
    /// Why the last attempt failed that did.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl From<alert::Delivery> for Delivery {
    fn from(delivery: alert::Delivery) -> Self {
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
    /// The newest first.
    pub(crate) items: Vec<Delivery>,
    /// The cursor of the next page. Omitted on the last page. The `Link` header has the full URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
}

/// What somebody wants to be told of. A member that does not belong to the `type` is refused.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct AlertRuleSpec {
    /// What is looked at. The first four count devices.
    #[schema(
        pattern = "^(offline|query|metric|absent|stream|rollout|certificate|node|sink|site)$",
        example = "offline"
    )]
    r#type: String,
    /// For whoever is notified: what it means, and what to do.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// How long the condition has to hold before an alert fires.
    #[schema(required = false, default = "0s", example = "1m")]
    r#for: String,
    /// Between two evaluations: 2 s for `offline`, `query` and `rollout`, 1 h for `certificate`, else 15 s.
    #[schema(required = false, example = "15s")]
    every: String,
    /// How urgent it is.
    #[schema(
        required = false,
        default = "warning",
        pattern = "^(info|warning|critical)$"
    )]
    severity: String,
    /// Who is notified; without it every channel but those with `only_named`.
    #[schema(required = false, max_items = 20)]
    channels: Vec<String>,
    /// Whether it is switched off.
    #[schema(required = false, default = false)]
    disabled: bool,
    /// Which devices are counted, as a query; all without it.
    #[schema(required = false, example = "type:camera")]
    devices: String,
    /// The field whose values each have an alert of their own.
    #[schema(required = false, example = "region")]
    by: String,
    /// It fires with more than so many devices, or than such a share; with any, if it is absent.
    #[schema(required = false, example = "10%")]
    above: Value,
    /// It resolves with so many, or fewer; with `above`, if it is absent.
    #[schema(required = false, example = "8%")]
    clear: Value,
    /// No alert begins in a group with fewer devices.
    #[schema(required = false, minimum = 1, default = 1)]
    min_devices: u32,
    /// Of `query`: the devices that are concerned.
    #[schema(required = false, example = "flapping:true")]
    r#match: String,
    /// Of `metric` and `absent`: its name.
    #[schema(required = false, max_length = 128, example = "temperature")]
    metric: String,
    /// Of `metric`: a device is concerned with a value above this.
    #[schema(required = false)]
    value_above: f64,
    /// Of `metric`: or below this.
    #[schema(required = false)]
    value_below: f64,
    /// Of `metric`: the value at which it is right again.
    #[schema(required = false)]
    value_clear: f64,
    /// Of `metric`: an older value says nothing.
    #[schema(required = false, default = "1h")]
    max_age: String,
    /// Of `absent` and `stream`: how long nothing may come.
    #[schema(required = false, example = "10m")]
    silent_for: String,
    /// Of `stream`: its name.
    #[schema(required = false, example = "telemetry")]
    stream: String,
    /// Of `certificate`: how soon they end.
    #[schema(required = false, default = "14d")]
    within: String,
    /// Of `sink` and `site`: how far it may be behind.
    #[schema(required = false, default = "10m")]
    max_lag: String,
}

/// Where notifications go. A member that does not belong to the `type` is refused; secrets are shown as `set`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(
    dead_code,
    clippy::struct_excessive_bools,
    reason = "describes what core checks"
)]
pub(crate) struct ChannelSpec {
    /// What is at the other end.
    #[schema(pattern = "^(webhook|slack|telegram|email|mqtt)$", example = "webhook")]
    r#type: String,
    /// A free-text description.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    description: String,
    /// Where those who read messages reach the console.
    #[schema(required = false, example = "https://umbel.example.com:8444")]
    console_url: String,
    /// It takes no alerts that are less urgent.
    #[schema(
        required = false,
        default = "info",
        pattern = "^(info|warning|critical)$"
    )]
    min_severity: String,
    /// Whether it takes only the alerts of rules that name it.
    #[schema(required = false, default = false)]
    only_named: bool,
    /// How long a notification waits for others that can go into the same message.
    #[schema(required = false, default = "1s")]
    group_wait: String,
    /// After this it is reminded of an alert that nobody acknowledged; or `never`.
    #[schema(required = false, default = "4h")]
    repeat: String,
    /// Messages in an hour. What comes faster waits, and is sent together.
    #[schema(required = false, minimum = 1, maximum = 3600, default = 30)]
    max_per_hour: u32,
    /// Whether it is told when an alert resolves.
    #[schema(required = false, default = true)]
    send_resolved: bool,
    /// Whether it is switched off.
    #[schema(required = false, default = false)]
    disabled: bool,
    /// Of `webhook`: where JSON is posted.
    #[schema(required = false, example = "https://example.com/hook")]
    url: String,
    /// Of `webhook`, secret: what requests are signed with, as Standard Webhooks has it.
    #[schema(required = false, nullable = true)]
    secret: String,
    /// Of `webhook`, secret: the value of the header `Authorization`.
    #[schema(required = false, nullable = true)]
    authorization: String,
    /// Of `slack`, secret: the address of the incoming webhook. Of `webhook`: in the place of a `url` that holds a token.
    #[schema(required = false, nullable = true)]
    webhook_url: String,
    /// Of `telegram`, secret: the token of the bot.
    #[schema(required = false, nullable = true)]
    token: String,
    /// Of `telegram`: the number of the chat, or `@name`.
    #[schema(required = false)]
    chat_id: Value,
    /// Of `telegram`: where the Bot API is.
    #[schema(required = false, default = "https://api.telegram.org")]
    base_url: String,
    /// Of `telegram`: what it is told of cameras. `false` for nothing, or switches for `motion`, `person`, `sound` and
    /// `connection`; without it all but sound, or nothing with `only_named`.
    #[schema(required = false, example = json!({"sound": true}))]
    cameras: Value,
    /// Whether `http://` may be spoken to another machine.
    #[schema(required = false, default = false)]
    allow_http: bool,
    /// The authority that the server is trusted by, as PEM.
    #[schema(required = false, max_length = 16384)]
    ca: String,
    /// Of `email`: the mail server.
    #[schema(required = false, example = "smtp.example.com")]
    host: String,
    /// Of `email`: its port; 587, 465 or 25 by `tls`.
    #[schema(required = false, minimum = 1, maximum = 65535)]
    port: u16,
    /// Of `email`: how the connection is protected.
    #[schema(
        required = false,
        default = "starttls",
        pattern = "^(starttls|implicit|none)$"
    )]
    tls: String,
    /// Of `email`: who logs in.
    #[schema(required = false)]
    username: String,
    /// Of `email`, secret: with what.
    #[schema(required = false, nullable = true)]
    password: String,
    /// Of `email`: the sender.
    #[schema(required = false, example = "umbel@example.com")]
    from: String,
    /// Of `email`: one recipient, or a list of them.
    #[schema(required = false, example = json!(["ops@example.com"]))]
    to: Value,
    /// Of `mqtt`: the topic of this cluster.
    #[schema(required = false, example = "alerts/ops")]
    topic: String,
}

/// A time in which nobody is notified, or in which some devices are in maintenance.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct SilenceSpec {
    /// For this rule; for all without it.
    #[schema(required = false, example = "region-offline")]
    rule: String,
    /// For the alerts of this group; for all without it.
    #[schema(required = false, example = "eu-north")]
    group: String,
    /// A query. With it no alert is silenced: these devices are not counted.
    #[schema(required = false)]
    devices: String,
    /// When it begins; at once without it.
    #[schema(required = false, format = DateTime)]
    starts_at: String,
    /// When it is over. It is deleted a week later.
    #[schema(format = DateTime, example = "2027-01-31T12:00:00Z")]
    ends_at: String,
    /// The reason.
    #[schema(required = false, min_length = 1, max_length = 1024)]
    comment: String,
}
