//! Execution tests with one device `d` in an in-memory shard.

mod canaries;
mod deleted;
mod encoding;
mod firmware;
mod firmware_order;
mod firmware_reports;
mod holds;
mod profiles;
mod site_jobs;
mod sites;
mod withdrawals;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use serde_json::{Value, json};

use super::{
    Reach, Rollouts,
    commands::ResponseTopic,
    execution::*,
    job_documents::JobTransport,
    jobs,
    plan_tests::{CatalogFixture, name},
    status::{Cancel, RolloutOperation},
};
use crate::{
    catalog::Verb,
    configurations::ConfigPlan,
    device::{self, Connect, DeviceRecord, Input, Kind, RecordChange, Rules},
    ids::{ClientId, NodeId},
    query::{Query, QueryableDevice},
    resource::{self, Catalog},
    shadow::Shadow,
    time::Timestamp,
    topic::ShadowKind,
};

const MINUTE: Duration = Duration::from_mins(1);

fn d() -> ClientId {
    ClientId::parse("d").unwrap()
}

#[derive(Default)]
struct Rows {
    executions: BTreeMap<Key, Execution>,
    progress: BTreeMap<u64, Progress>,
    record: Option<DeviceRecord>,
    shadow: Shadow,
    is_unsynced: bool,
    replaced_at: Option<Timestamp>,
    certificates: Vec<String>,
    profile: Option<Arc<crate::profiles::Profile>>,
    contract: Option<Arc<crate::contracts::Contract>>,
}

impl Store for Rows {
    fn execution(&self, key: &Key) -> Result<Option<Execution>, RowReadError> {
        Ok(self.executions.get(key).cloned())
    }

    fn devices_of(&self, _: u64) -> Result<Vec<ClientId>, RowReadError> {
        Ok(vec![d()])
    }

    fn owns(&self, _: &ClientId) -> bool {
        true
    }

    fn candidates(&self, _: &Query) -> Vec<ClientId> {
        vec![d()]
    }

    fn matches(&self, query: &Query, _: &ClientId) -> Result<bool, RowReadError> {
        Ok(self.record.as_ref().is_some_and(|record| {
            query.matches(&QueryableDevice {
                id: "d",
                record,
                flapping: false,
            })
        }))
    }

    fn record(&self, _: &ClientId) -> Result<Option<Arc<DeviceRecord>>, RowReadError> {
        Ok(self.record.clone().map(Arc::new))
    }

    fn shadow(&self, _: &ClientId, _: &ShadowKind) -> Result<Shadow, RowReadError> {
        Ok(self.shadow.clone())
    }

    fn is_unsynced(
        &self,
        _: &ClientId,
        _: &DeviceRecord,
        _: Option<&ShadowKind>,
    ) -> Result<bool, RowReadError> {
        Ok(self.is_unsynced)
    }

    fn profile(&self, _: &DeviceRecord) -> Option<Arc<crate::profiles::Profile>> {
        self.profile.clone()
    }

    fn contract(&self, _: &DeviceRecord) -> Option<Arc<crate::contracts::Contract>> {
        self.contract.clone()
    }

    fn replaced_at(&self, _: &ClientId) -> Result<Option<Timestamp>, RowReadError> {
        Ok(self.replaced_at)
    }

    fn certificates(&self, _: &ClientId) -> Result<Vec<String>, RowReadError> {
        Ok(self.certificates.clone())
    }
}

#[derive(Default)]
struct Fixture {
    defined: CatalogFixture,
    rollouts: Rollouts,
    rows: Rows,
    tracker: Tracker,
    published: Vec<(String, Value)>,
    effects: Vec<(Key, Effect)>,
    /// The messages that a persistent session would queue.
    queued: Vec<crate::message::Message>,
    requests: u64,
    is_upgrading: bool,
}

impl Fixture {
    /// Starts with the device connected.
    fn new() -> Self {
        let mut world = Self::default();
        let connect = Connect {
            kind: Kind::Device,
            protocol: 5,
            clean_start: true,
            session_expiry: 0,
            keep_alive: 60,
            will: None,
            principal: String::new(),
            ip: String::new(),
            listener: String::new(),
            gateway: NodeId(1),
            gateway_boot: 1,
            claim: device::IdClaim::Listener,
            extensions: crate::extensions::Extensions::NONE,
        };
        let change = device::handle(
            &d(),
            None,
            Input::Connect(Box::new(connect)),
            world.defined.now,
            &Rules::default(),
        );
        let RecordChange::Put(record) = change.record else {
            panic!("not admitted")
        };
        world.rows.record = Some(Arc::unwrap_or_clone(record));
        world
    }

    fn with_rollout(extra_fields: &Value) -> Self {
        let mut world = Self::new();
        world.start("r", extra_fields);
        world
    }

    fn start(&mut self, job: &str, extra_fields: &Value) {
        self.defined.put(job, extra_fields).unwrap();
        self.release(job);
    }

    fn release(&mut self, job: &str) {
        self.advance(Duration::ZERO);
        let id = self.rollouts.named(&name(job)).unwrap().id();
        self.commit(|batch| batch.release(id, 1, Reach::Any).unwrap());
    }

    /// Runs one batch, and checks that the counts match the rows.
    fn commit<T>(&mut self, decide: impl FnOnce(&mut Batch<'_>) -> T) -> T {
        self.rollouts = self
            .rollouts
            .updated(&self.defined.catalog, self.defined.revision);
        let context = Context {
            store: &self.rows,
            rollouts: &self.rollouts,
            plan: &ConfigPlan::default(),
            now: self.defined.now,
            is_upgraded: !self.is_upgrading,
        };
        let mut batch = Batch::begin(&mut self.tracker, context).unwrap();
        let result = decide(&mut batch);
        batch.reconcile_due().unwrap();
        let changes = batch.into_changes();
        store(&mut self.rows.executions, changes.executions);
        store(&mut self.rows.progress, changes.progress);
        self.rows.executions.retain(|key, _| {
            key.rollout()
                .is_none_or(|id| !changes.purged_rollouts.contains(&id))
        });
        for (id, progress) in self
            .rows
            .progress
            .iter()
            .filter(|(_, entry)| !entry.is_purged)
        {
            let mut counts = Counts::default();
            let mut repeats = Counts::default();
            if let Some(row) = self.rows.executions.get(&Key::for_rollout(*id, d())) {
                counts.add(row.status, 1);
                let is_unfinished = row.status == Status::Waiting || row.status.is_open();
                repeats.add(
                    row.status,
                    (is_unfinished && row.fell_back_at.is_some()).into(),
                );
            }
            assert_eq!(progress.counts, counts);
            assert_eq!(
                self.tracker.repeats().get(id).copied().unwrap_or_default(),
                repeats
            );
        }
        self.effects.extend(changes.effects);
        self.queued.retain(|message| {
            !changes
                .obsolete_messages
                .iter()
                .any(|entry| entry.matches(message))
        });
        self.queued.extend(changes.messages.iter().cloned());
        self.published
            .extend(changes.messages.iter().filter_map(|message| {
                let (_, topic) = message.topic.split_once("/d/")?.1.split_once('/')?;
                Some((
                    topic.to_owned(),
                    serde_json::from_slice(&message.payload).unwrap(),
                ))
            }));
        result
    }

    fn advance(&mut self, time: Duration) {
        self.defined.now = self.defined.now + time;
        self.commit(|_| ());
    }

    fn fail_over(&mut self) {
        self.tracker = Tracker::new(self.rows.progress.clone());
        for execution in self.rows.executions.values() {
            self.tracker.recover(execution, self.defined.now);
        }
        self.advance(Duration::from_secs(5));
    }

    fn request(&mut self, request: Request) -> Result<Reply, Rejection> {
        self.requests += 1;
        let id = [0, 0, self.requests];
        self.commit(|batch| batch.serve(&d(), id, request).unwrap())
    }

    /// Sends a request under `jobs/` and returns the response.
    fn job(&mut self, topic: &str, body: &'static str) -> Value {
        let (_, (options, request)) =
            jobs::from_mqtt(&format!("$aws/things/d/jobs/{topic}"), &body.into()).unwrap();
        let response = match request.and_then(|request| self.request(request)) {
            Ok(reply) => options.accepted(&reply, JobTransport::Mqtt, self.defined.now),
            Err(rejection) => options.rejected(&rejection, self.defined.now),
        };
        serde_json::from_slice(&response).unwrap()
    }

    fn invoke(&mut self, id: &str, delivery: Delivery) -> Result<Reply, Rejection> {
        let command = Command {
            is_serial: true,
            ..Catalog::default().command(&name("reboot"), None)
        };
        let invocation = Invocation {
            command,
            delivery,
            start_timeout: 10 * MINUTE,
            timeout: Some(MINUTE),
            sender: String::new(),
            annotations: String::new(),
            is_from_user: false,
        };
        self.request(Request::Invoke(name(id), Box::new(invocation)))
    }

    fn respond(&mut self, id: &str, status: &str) -> Result<Status, Code> {
        let topic = ResponseTopic::parse(&format!(
            "$aws/commands/things/d/executions/{id}/response/json"
        ));
        let request = topic
            .unwrap()
            .read(&json!({"status": status}).to_string().into());
        let reply = request.and_then(|request| self.request(request));
        reply
            .map(|reply| reply.executions[0].status)
            .map_err(|error| error.code)
    }

    /// The topics since the last call.
    fn topics(&mut self) -> String {
        let topics: Vec<_> = self.published.drain(..).map(|(topic, _)| topic).collect();
        topics.join(" ")
    }

    fn first(&self) -> (Status, u64) {
        let first = self.rows.executions.values().next().unwrap();
        (first.status, first.attempt)
    }
}

fn store<K: Ord, V>(rows: &mut BTreeMap<K, V>, changes: BTreeMap<K, Option<V>>) {
    for (key, value) in changes {
        rows.remove(&key);
        rows.extend(value.map(|value| (key, value)));
    }
}

#[test]
fn a_command_is_canceled_when_its_device_leaves_the_scope_of_the_sender() {
    let mut world = Fixture::new();
    world.invoke("staff", Delivery::UntilAnswered).unwrap();
    let staff_command = world.rows.executions.values().next().unwrap();
    let invocation = Box::new(staff_command.invocation().unwrap().clone());
    let move_to = |world: &mut Fixture, region: &str| {
        world.rows.record.as_mut().unwrap().attributes.region = Some(region.to_owned());
        world
            .tracker
            .on_activity(&d(), Activity::Record, world.defined.now);
        world.advance(Duration::ZERO);
        let executions = world.rows.executions.values();
        executions
            .map(|execution| execution.status.is_open())
            .collect::<Vec<_>>()
    };

    move_to(&mut world, "north");
    let scope = Box::new(Query::parse("region:north").unwrap());
    world
        .request(Request::InvokeInScope(name("seller"), invocation, scope))
        .unwrap();
    world.fail_over();
    assert_eq!(move_to(&mut world, "north"), [true, true]);
    assert_eq!(move_to(&mut world, "south"), [false, true]);
    assert_eq!(world.first().0, Status::Canceled);
}

#[test]
fn a_device_is_notified_when_its_job_list_or_next_job_changes() {
    let mut world = Fixture::with_rollout(&json!({}));
    let now = world.defined.now.seconds();
    let execution = json!({
        "jobId": "r", "status": "QUEUED", "queuedAt": now, "lastUpdatedAt": now, "executionNumber": 1, "versionNumber": 1,
        "jobDocument": {"do": "r"},
    });
    assert_eq!(
        world.published[1].1,
        json!({"timestamp": now, "execution": execution})
    );
    assert_eq!(world.topics(), "notify notify-next");
    world.start("later", &json!({}));
    assert_eq!(world.topics(), "notify");
    world.job("later/update", r#"{"status":"IN_PROGRESS"}"#);
    assert_eq!(world.topics(), "notify-next");
    let lists = world.job("get", "");
    assert_eq!(
        [
            &lists["inProgressJobs"][0]["jobId"],
            &lists["queuedJobs"][0]["jobId"]
        ],
        ["later", "r"]
    );
    world.job("later/update", r#"{"status":"REJECTED"}"#);
    assert_eq!(world.topics(), "notify notify-next");
    for _ in 0..2 {
        assert_eq!(world.job("start-next", "")["execution"]["versionNumber"], 2);
    }
    assert_eq!(world.topics(), "");
    world.job(
        "r/update",
        r#"{"status":"SUCCEEDED","expectedVersion":"2","jobId":"r"}"#,
    );
    assert_eq!(
        [&world.published[0].1["jobs"], &world.published[1].1],
        [&json!({}), &json!({"timestamp": now})]
    );
    assert_eq!(
        world.job("$next/get", r#"{"clientToken":"t"}"#),
        json!({"timestamp": now, "clientToken": "t"})
    );
}

#[test]
fn invalid_job_requests_get_the_aws_error_codes() {
    let mut world = Fixture::with_rollout(&json!({}));
    for (topic, body, code) in [
        ("r/stop", "", "InvalidTopic"),
        ("get", "{", "InvalidJson"),
        ("r/update", "{}", "InvalidRequest"),
        (
            "start-next",
            r#"{"statusDetails":{"a":1}}"#,
            "InvalidRequest",
        ),
        (
            "start-next",
            r#"{"stepTimeoutInMinutes":0}"#,
            "InvalidRequest",
        ),
        (
            "r/update",
            r#"{"status":"QUEUED"}"#,
            "InvalidStateTransition",
        ),
        (
            "r/update",
            r#"{"status":"FAILED","expectedVersion":2}"#,
            "VersionMismatch",
        ),
        ("other/get", "", "ResourceNotFound"),
        ("r/namespace-x/get", "", "ResourceNotFound"),
        (
            "r/update",
            r#"{"status":"FAILED","statusDetails":{"reason":"a\nb"}}"#,
            "",
        ),
        ("r/get", "", "TerminalStateReached"),
    ] {
        assert_eq!(
            world.job(topic, body)["code"].as_str().unwrap_or_default(),
            code,
            "{topic} {body}"
        );
    }
    let late = world.job("r/update", r#"{"status":"SUCCEEDED"}"#);
    assert_eq!(late["code"], "InvalidStateTransition");
    assert_eq!(
        late["executionState"],
        json!({"status": "FAILED", "statusDetails": {"reason": "a\nb"}, "versionNumber": 2})
    );
}

#[test]
fn a_job_in_a_namespace_stays_out_of_the_plain_topics() {
    let mut world =
        Fixture::with_rollout(&json!({"action": {"job": {"document": "{}", "namespace": "gg"}}}));
    assert_eq!(world.topics(), "notify-namespace-gg");
    assert_eq!(world.job("get", "")["queuedJobs"], json!([]));
    assert_eq!(
        world.job("$next/namespace-gg/get", "")["execution"]["jobId"],
        "r"
    );
}

#[test]
fn timers_survive_a_failover_and_retries_are_counted_per_failure_kind() {
    let mut world =
        Fixture::with_rollout(&json!({"timeout": "10m", "retries": {"failed": 2, "timed_out": 1}}));
    let started = world.job("start-next", r#"{"stepTimeoutInMinutes":60}"#);
    assert_eq!(
        started["execution"]["approximateSecondsBeforeTimedOut"],
        600
    );
    world.job(
        "r/update",
        r#"{"status":"IN_PROGRESS","stepTimeoutInMinutes":1}"#,
    );
    world.fail_over();
    world.advance(MINUTE);
    assert_eq!(world.first(), (Status::Queued, 2));
    for _ in 0..2 {
        // The gateway sends the same request again.
        world.requests = 100;
        assert_eq!(
            world.job("r/update", r#"{"status":"FAILED"}"#).get("code"),
            None
        );
        assert_eq!(world.first(), (Status::Queued, 3));
    }
    world.job("start-next", r#"{"stepTimeoutInMinutes":1}"#);
    world.job(
        "r/update",
        r#"{"status":"IN_PROGRESS","stepTimeoutInMinutes":-1}"#,
    );
    world.advance(9 * MINUTE);
    assert_eq!(world.first(), (Status::InProgress, 3));
    world.advance(MINUTE);
    assert_eq!(world.first(), (Status::TimedOut, 3));
}

#[test]
fn a_device_joins_and_leaves_a_continuous_rollout_and_not_a_snapshot() {
    let mut world =
        Fixture::with_rollout(&json!({"targets": {"groups": ["g"], "continuous": true}}));
    world.start("snapshot", &json!({"targets": {"groups": ["g"]}}));
    for (group, expected) in [
        ("g", (Status::Queued, 1)),
        ("h", (Status::Skipped, 1)),
        ("g", (Status::Queued, 2)),
    ] {
        world.rows.record.as_mut().unwrap().attributes.groups = [name(group)].into();
        world
            .tracker
            .on_activity(&d(), Activity::Record, world.defined.now);
        world.release("r");
        assert_eq!(
            (world.first(), world.topics().as_str()),
            (expected, "notify notify-next")
        );
    }
    world.fail_over();
    assert_eq!(world.rows.executions.len(), 1);
}

#[test]
fn an_abort_spares_what_is_in_progress_unless_it_is_forced() {
    let mut world = Fixture::with_rollout(&json!({}));
    world.job("start-next", "");
    for (cancel, status) in [
        (Cancel::Queued, Status::InProgress),
        (Cancel::All, Status::Canceled),
    ] {
        world
            .defined
            .control(RolloutOperation::Abort(cancel))
            .unwrap();
        world.advance(MINUTE);
        world.defined.control(RolloutOperation::Finish).unwrap();
        assert_eq!(world.first().0, status);
    }
    world.advance(crate::rollouts::RETENTION);
    assert!(world.rows.executions.is_empty());
    assert_eq!(world.rows.progress[&1].counts.get(Status::Canceled), 1);
}

#[test]
fn deleting_a_rollout_removes_its_rows_and_notifies_the_device() {
    let mut world = Fixture::with_rollout(&json!({}));
    world.topics();
    world
        .defined
        .change(resource::Kind::Rollout, "r", Verb::Delete)
        .unwrap();
    world.advance(Duration::ZERO);
    assert_eq!(world.topics(), "notify notify-next");
    assert!(
        world.rows.executions.is_empty()
            && world.rows.progress.is_empty()
            && !world.tracker.is_watching()
    );
}

#[test]
fn a_new_owner_repeats_only_what_the_device_has_not_answered() {
    let mut world = Fixture::with_rollout(&json!({}));
    world.start("c", &json!({"action": {"command": {"name": "reboot"}}}));
    let topics = world.topics();
    assert_eq!(topics, "notify notify-next rollout-2-1/request/json");
    world.fail_over();
    assert_eq!(world.topics(), topics);

    world.job("start-next", "");
    assert_eq!(
        world.respond("rollout-2-1", "IN_PROGRESS"),
        Ok(Status::InProgress)
    );
    world.fail_over();
    world.request(Request::Listening).unwrap();
    world.advance(MINUTE);
    assert_eq!(world.topics(), "");
}

#[test]
fn a_renewal_succeeds_only_with_a_new_certificate() {
    let mut world = Fixture::new();
    world.rows.certificates.push("old".into());
    world.start(
        "r",
        &json!({"action": {"renew_certificate": {}}, "retries": 1}),
    );
    for expected in [Status::Queued, Status::Succeeded] {
        world.job("r/update", r#"{"status":"SUCCEEDED"}"#);
        assert_eq!(world.first(), (expected, 2));
        world.rows.certificates.push("new".into());
    }
}

#[test]
fn a_rollback_that_overtakes_its_change_undoes_it_afterwards() {
    let mut world = Fixture::with_rollout(&json!({"action": {"edit": {"site": "hq"}}}));
    world.defined.control(RolloutOperation::RollBack).unwrap();
    world.advance(MINUTE);

    for site in [Some("hq"), None] {
        assert_eq!(
            (world.first().0, world.effects.len()),
            (Status::Reverting, 1)
        );
        let Some((key, Effect::Edit(patch, _))) = world.effects.pop() else {
            panic!("no edit")
        };
        let attributes = &mut world.rows.record.as_mut().unwrap().attributes;
        *attributes = attributes.patched(&patch).unwrap();
        assert_eq!(attributes.site.as_deref(), site);
        world.commit(|batch| {
            batch
                .record_effect_outcome(&key, EffectOutcome::Done)
                .unwrap();
        });
    }
    assert_eq!(world.first().0, Status::Reverted);
}

#[test]
fn serial_commands_run_one_at_a_time_and_are_limited_per_device() {
    let mut world = Fixture::new();
    for n in (0..32).rev() {
        world
            .invoke(&format!("c{n}"), Delivery::UntilAnswered)
            .unwrap();
    }
    assert_eq!(
        world
            .invoke("more", Delivery::UntilAnswered)
            .unwrap_err()
            .code,
        Code::RequestThrottled
    );
    assert_eq!(world.topics(), "c31/request/json");
    world.respond("c31", "SUCCEEDED").unwrap();
    world.respond("c30", "IN_PROGRESS").unwrap();
    assert_eq!(world.topics(), "c30/request/json");
    world.advance(MINUTE);
    assert_eq!(world.topics(), "c29/request/json");
    assert_eq!(
        world.respond("c30", "SUCCEEDED"),
        Err(Code::TerminalStateReached)
    );
}

#[test]
fn an_aws_command_is_published_once_and_accepts_a_late_result() {
    let mut world = Fixture::default();
    world.invoke("c", Delivery::OnceToClient).unwrap();
    world.fail_over();
    world.advance(10 * MINUTE);
    assert_eq!(
        (world.first().0, world.topics().as_str()),
        (Status::TimedOut, "c/request/json")
    );
    assert_eq!(
        world.respond("c", "IN_PROGRESS"),
        Err(Code::InvalidStateTransition)
    );
    assert_eq!(world.respond("c", "TIMED_OUT"), Ok(Status::TimedOut));
    assert_eq!(
        world.respond("c", "SUCCEEDED"),
        Err(Code::TerminalStateReached)
    );
}

#[test]
fn bytes_of_a_result_are_read_as_each_sdk_writes_them() {
    for (format, body) in [
        (
            "json",
            &br#"{"status":"FAILED","result":{"k":{"bin":"Af8="}}}"#[..],
        ),
        (
            "json",
            br#"{"status":"FAILED","result":{"k":{"bin":[1,-1],"s":null}}}"#,
        ),
        (
            "cbor",
            b"\xa2\x66status\x66FAILED\x66result\xa1\x61k\xa1\x63bin\x42\x01\xff",
        ),
    ] {
        let topic = ResponseTopic::parse(&format!(
            "$aws/commands/clients/d/executions/e/response/{format}"
        ))
        .unwrap();
        let Ok(Request::Respond(response)) = topic.read(&body.into()) else {
            panic!("{format}")
        };
        assert_eq!(response.result.unwrap(), r#"{"k":{"bin":"Af8="}}"#);
        let accepted = topic.acknowledgement(None, Timestamp::default());
        assert!(
            accepted
                .topic
                .ends_with(&format!("/e/response/accepted/{format}"))
        );
    }
}
