//! Rollouts, commands and their executions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use umbel_core::{
    execution::{self, Status},
    rollout::{Observed, Rollout, Step, next_step},
    time::Timestamp,
};
use utoipa::ToSchema;

use crate::time::Moment;

/// One action for many devices, in stages. The manual has the members of each part.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct RolloutSpec {
    /// For people.
    #[schema(required = false, min_length = 1, max_length = 4096)]
    description: String,
    /// Who: `query`, `groups`, `devices`; with `continuous`, also those that come later.
    #[schema(value_type = Object, example = json!({"query": "type:camera"}))]
    targets: Value,
    /// What: one of `configuration`, `job`, `command`, `shadow`, `renew_certificate`, `edit`.
    #[schema(value_type = Object, example = json!({"command": {"name": "reboot"}}))]
    action: Value,
    /// Each with its `size`, and the `gate` before it.
    #[schema(required = false, value_type = Vec<Object>, max_items = 20, example = json!([{"size": 10}, {"size": "100%"}]))]
    stages: Value,
    /// `{"per_minute": 6000}`, maybe with `exponential`; or `unlimited`.
    #[schema(required = false)]
    rate: Value,
    /// Rules with `threshold`, `min_finished` and `failure`.
    #[schema(required = false, value_type = Vec<Object>, max_items = 10)]
    abort: Value,
    /// How long a device may take once it has begun.
    #[schema(required = false, example = "10m")]
    timeout: String,
    /// How long a device may take to begin.
    #[schema(required = false, example = "1d")]
    expires: String,
    /// How often a job or command is tried again: a number, or one each for `failed` and `timed_out`.
    #[schema(required = false)]
    retries: Value,
    /// `start`, `end`, `at_end`, `windows`, `time_zone`.
    #[schema(required = false, value_type = Object)]
    schedule: Value,
    /// It waits for somebody to start it.
    #[schema(required = false, default = false)]
    draft: bool,
    /// Anything, for tools.
    #[schema(required = false, value_type = Object)]
    annotations: Value,
}

/// What is sent when a command has this name and no payload of its own.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "describes what core checks")]
pub(crate) struct CommandSpec {
    /// For people.
    #[schema(required = false, min_length = 1, max_length = 4096)]
    description: String,
    /// JSON.
    #[schema(required = false)]
    payload: Value,
    /// Or any bytes.
    #[schema(required = false)]
    payload_base64: String,
    /// Their media type.
    #[schema(required = false, max_length = 128)]
    content_type: String,
    /// It is not sent any more.
    #[schema(required = false, default = false)]
    deprecated: bool,
    /// Anything, for tools.
    #[schema(required = false, value_type = Object)]
    annotations: Value,
}

/// How far a rollout is.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct RolloutStatus {
    /// Its name.
    name: String,
    /// The member of its `action`.
    action: &'static str,
    /// `draft`, `scheduled`, `running`, `paused`, `aborting`, `aborted`, `rolling_back`, `rolled_back` or `done`.
    state: &'static str,
    /// Why it came into this state or stage.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// What it waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    waits_for: Option<String>,
    /// How many stages have begun.
    stage: usize,
    /// How many there are.
    stages: usize,
    /// Executions by status. Absent in the answer to an order, while not all owners of devices answer, and for those who may see
    /// only some devices.
    #[serde(skip_serializing_if = "Option::is_none")]
    counts: Option<BTreeMap<String, u64>>,
    /// Its last changes of state and stage, the oldest first.
    history: Vec<RolloutTransition>,
}

/// A change of state or stage.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct RolloutTransition {
    /// When.
    at: Moment,
    /// Who ordered it; `$umbel` is the cluster.
    by: String,
    /// The state after it.
    state: &'static str,
    /// The stage after it.
    stage: usize,
    /// Why.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

impl RolloutStatus {
    pub(crate) fn new(rollout: &Rollout, observed: Option<Observed>, now: Timestamp) -> Self {
        let status = &rollout.status;
        let history = status.history.iter().map(|one| RolloutTransition {
            at: one.at.into(),
            by: one.by.clone(),
            state: one.state.as_str(),
            stage: one.stage,
            reason: one.reason.clone(),
        });
        let count = |observed: Observed| {
            Status::ALL.map(|one| (one.as_str().to_owned(), observed.counts.get(one)))
        };
        Self {
            name: rollout.name.to_string(),
            action: rollout.definition.action.word(),
            state: status.state.as_str(),
            reason: status.cause().and_then(|cause| cause.reason.clone()),
            waits_for: match observed.map(|observed| next_step(rollout, &observed, now)) {
                Some(Step::Wait(what)) => Some(what),
                _ => None,
            },
            stage: status.stage,
            stages: rollout.definition.stages.len(),
            counts: observed.map(|observed| count(observed).into()),
            history: history.collect(),
        }
    }
}

/// What goes with an order to a rollout.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RolloutOrder {
    /// Why, for its history, which keeps 256 characters.
    pub(crate) reason: Option<String>,
    /// With `abort`: executions in progress are canceled, too.
    #[serde(default)]
    pub(crate) force: bool,
}

/// A command to one device.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewCommand {
    /// What it is called.
    #[schema(example = "reboot")]
    pub(crate) name: String,
    /// What the device gets. Without it, the payload of the catalog's command of this name, or `{"command": NAME}`.
    /// For a device with a profile: the parameters of that profile's command.
    #[expect(
        dead_code,
        reason = "read by itself, so that its numbers keep every digit"
    )]
    payload: Option<Value>,
    /// The execution id, and the idempotency key: the same command with the same id is not sent again.
    #[schema(pattern = "^[a-zA-Z0-9_][a-zA-Z0-9_-]{0,63}$")]
    pub(crate) id: Option<String>,
    /// How long the device may take to begin.
    #[schema(default = "1h")]
    pub(crate) expires: Option<String>,
    /// How long it may take from then on.
    #[schema(default = "1h")]
    pub(crate) timeout: Option<String>,
    /// It is sent only when the device's earlier commands have finished.
    #[serde(default)]
    pub(crate) serial: bool,
}

/// One rollout or command on one device.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Execution {
    /// The device.
    device: String,
    /// Its rollout, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    rollout: Option<String>,
    /// Of a command to this device alone: its id.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    /// Of the same: its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<String>,
    /// `waiting`, `queued`, `sent`, `in_progress`, `succeeded`, `failed`, `rejected`, `timed_out`, `expired`, `canceled`,
    /// `skipped`, `reverting` or `reverted`.
    status: &'static str,
    /// Why it went wrong, or was skipped. It stays after a rollback.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// The device's `reasonCode`.
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<String>,
    /// The device's `statusDetails`. Of a command through a profile: its `topic`, and the answer that it `awaits`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    details: BTreeMap<String, String>,
    /// The device's `result`.
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<Value>,
    /// How often it was queued.
    attempts: u64,
    /// When that was last.
    #[serde(skip_serializing_if = "Option::is_none")]
    queued_at: Option<Moment>,
    /// When the device began.
    #[serde(skip_serializing_if = "Option::is_none")]
    started_at: Option<Moment>,
    /// When it expires or times out.
    #[serde(skip_serializing_if = "Option::is_none")]
    deadline: Option<Moment>,
    /// When it changed last.
    updated_at: Moment,
}

impl From<execution::Execution> for Execution {
    fn from(one: execution::Execution) -> Self {
        Self {
            device: one.key.device.to_string(),
            rollout: one.key.rollout().map(|_| one.name.to_string()),
            id: one.invocation().map(|_| one.name.to_string()),
            command: one.invocation().map(|sent| sent.command.name.to_string()),
            status: one.status.as_str(),
            reason: one.reason,
            code: one.code,
            details: one.details,
            result: one.result.and_then(|text| serde_json::from_str(&text).ok()),
            attempts: one.number,
            queued_at: (one.number > 0).then(|| one.queued_at.into()),
            started_at: one.started_at.map(Into::into),
            deadline: one.deadline.map(Into::into),
            updated_at: one.updated_at.into(),
        }
    }
}

/// A page of executions. With a filter it may be short, or empty, and still have a next one.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Executions {
    /// Them.
    pub(crate) items: Vec<Execution>,
    /// Cursor of the next page, absent on the last. The `Link` header has the whole URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
}
