//! Firmware jobs: versions, device types and files.

use super::*;
use crate::{
    resource::{ChangeError, Kind::Artifact},
    rollouts::{Availability, Observed, Step, next_step, version_reports::registration_shadow},
    shadow,
};

pub(super) const SUCCEEDED: &str = r#"{"status":"SUCCEEDED"}"#;

impl Fixture {
    /// Starts with the artifacts `1`, `2` and `3`, which have these versions.
    pub(super) fn running(version: &str) -> Self {
        let mut world = Self::new();
        for version in ["1", "2", "3"] {
            world.upload(version, version).unwrap();
        }
        world.report_version(version);
        world
    }

    pub(super) fn upload(&mut self, version: &str, digit: &str) -> Result<(), ChangeError> {
        let spec = json!({"version": version, "size": 1, "sha256": digit.repeat(64)});
        self.defined
            .change(Artifact, version, Verb::Replace(spec.to_string()))
    }

    pub(super) fn report_version(&mut self, version: &str) {
        let update = json!({"state": {"reported": {"firmware_version": version}}});
        self.update_registration(update.to_string().into());
    }

    pub(super) fn replace_hardware(&mut self, version: &str) {
        self.advance(MINUTE);
        self.rows.replaced_at = Some(self.defined.now);
        self.report_version(version);
    }

    /// Applies the copies of versions that the executor has requested.
    pub(super) fn store_copies(&mut self) {
        for (key, effect) in std::mem::take(&mut self.effects) {
            let Effect::Shadow(_, update) = effect else {
                panic!("no shadow update")
            };
            self.update_registration(update);
            self.commit(|batch| {
                batch
                    .record_effect_outcome(&key, EffectOutcome::Done)
                    .unwrap();
            });
        }
    }

    fn update_registration(&mut self, payload: bytes::Bytes) {
        let update: Value = serde_json::from_slice(&payload).unwrap();
        let version = update["state"]["reported"]["firmware_version"]
            .as_str()
            .unwrap();
        let request = shadow::Request {
            shadow: registration_shadow(),
            verb: shadow::Verb::Update,
            payload,
            origin: shadow::Origin::Http,
        };
        let outcome = shadow::handle(
            &d().as_device().unwrap(),
            &self.rows.shadow,
            &request,
            self.defined.now,
            &Rules::default().shadow_limits,
        );
        self.rows.shadow = outcome.next.unwrap();

        let fields = &mut self.rows.record.as_mut().unwrap().attributes.derived.fields;
        fields.insert("firmware".to_owned(), vec![version.to_owned()]);
        self.tracker
            .on_activity(&d(), Activity::Record, self.defined.now);
        self.advance(Duration::ZERO);
    }

    /// Creates a rollout without releasing the device.
    pub(super) fn prepare(&mut self, rollout: &str, spec: &Value) {
        self.defined.put(rollout, spec).unwrap();
        self.advance(Duration::ZERO);
    }

    pub(super) fn install_next(&mut self, version: &str) {
        let job = self.job("start-next", "");
        assert_eq!(job["execution"]["jobDocument"]["version"], version);
        self.report_version(version);
        self.job(
            &format!("{}/update", job["execution"]["jobId"].as_str().unwrap()),
            SUCCEEDED,
        );
    }

    /// Returns the status and the code that the API shows.
    pub(super) fn shown(&self, rollout: &str) -> String {
        let id = self.rollouts.named(&name(rollout)).unwrap().id();
        let mut execution = self.rows.executions[&Key::for_rollout(id, d())].clone();
        self.rollouts.explain_wait(&mut execution);
        let Some(code) = execution.shown_code() else {
            return execution.status.to_string();
        };
        assert!(execution.reason.is_some(), "{code}");
        format!("{} {code}", execution.status)
    }

    pub(super) fn offered(&mut self) -> Value {
        self.job("$next/get", "")["execution"]["jobId"].take()
    }

    /// Whether a persistent session would deliver the job.
    fn is_announced(&self, rollout: &str) -> bool {
        self.queued.iter().any(|message| {
            serde_json::from_slice::<Value>(&message.payload).unwrap()["execution"]["jobId"]
                == rollout
        })
    }
}

pub(super) fn firmware(artifact: &str) -> Value {
    json!({"action": {"firmware": {"artifact": artifact}}})
}

pub(super) fn superseding(artifact: &str) -> Value {
    json!({"action": {"firmware": {"artifact": artifact, "supersede": true}}})
}

fn with_option(option: &str) -> Value {
    with_value(option, true)
}

pub(super) fn with_value(option: &str, value: impl Into<Value>) -> Value {
    json!({"action": {"firmware": {"artifact": "2", option: value.into()}}})
}

fn plain_job(url: &str) -> Value {
    json!({"action": {"job": {"document": {"url": url}}}})
}

pub(super) fn continuous(query: &str) -> Value {
    let mut spec = firmware("2");
    spec["targets"] = json!({"query": query, "continuous": true});
    spec
}

#[test]
fn the_versions_at_the_start_and_at_the_release_decide_about_a_skip() {
    for (at_start, at_release, expected) in [
        ("1", "1.0", "queued"),
        ("3", "3", "queued"),
        ("2+7", "2+7", "skipped ALREADY_INSTALLED"),
        ("v2.0.0", "v2.0.0", "skipped ALREADY_INSTALLED"),
        ("1", "2", "skipped ALREADY_INSTALLED"),
        ("1", "3", "skipped VERSION_CHANGED"),
        ("1", "1.0.1", "queued"),
        ("3", "0.5", "queued"),
        ("3", "4", "skipped VERSION_CHANGED"),
        ("0b7d2aa", "0b7d2aa", "queued"),
        ("0b7d2aa", "f3a9c1e", "skipped VERSION_CHANGED"),
        ("", "1", "queued"),
        ("", "3", "skipped VERSION_CHANGED"),
    ] {
        let mut world = Fixture::running(at_start);
        world.prepare("r", &firmware("2"));
        world.report_version(at_release);
        world.fail_over();
        world.release("r");
        assert_eq!(world.shown("r"), expected, "{at_start} {at_release}");
        assert_eq!(world.is_announced("r"), expected == "queued");

        world.start("forced", &with_option("force"));
        assert_eq!(world.shown("forced"), "queued");
    }
}

#[test]
fn downgrade_false_never_sends_an_older_image() {
    for is_forced in [false, true] {
        for (version, expected) in [("1", "queued"), ("3", "skipped VERSION_CHANGED")] {
            let mut world = Fixture::running("0.5");
            world.start("earlier", &firmware(version));
            world.install_next(version);

            let mut spec = with_value("downgrade", false);
            spec["action"]["firmware"]["force"] = json!(is_forced);
            world.start("r", &spec);
            assert_eq!(world.shown("r"), expected);
        }
    }
}

#[test]
fn only_targets_with_a_newer_version_count_as_downgrades() {
    let mut world = Fixture::running("1");
    world.prepare("r", &firmware("2"));
    let action = &world.rollouts.named(&name("r")).unwrap().definition.action;
    let versions = [
        ("1", 1),
        ("2+7", 2),
        ("2.0.1", 4),
        ("10", 8),
        ("f3a9c1e", 16),
    ];
    let versions = versions.map(|(version, count)| (version.to_owned(), count));
    assert_eq!(
        action
            .main_firmware()
            .unwrap()
            .count_downgrades(&versions.into()),
        12
    );
}

#[test]
fn an_older_rollout_does_not_undo_a_newer_one() {
    for is_finished in [false, true] {
        let mut world = Fixture::running("1");
        world.prepare("r", &firmware("2"));
        world.start("hotfix", &firmware("3"));
        if is_finished {
            world.install_next("3");
        }
        world.release("r");
        assert_eq!(world.shown("r"), "skipped SUPERSEDED");
    }
}

#[test]
fn a_newer_rollout_continues_after_an_older_one() {
    let mut world = Fixture::running("1");
    world.start("r", &firmware("2"));
    world.prepare("next", &firmware("3"));
    world.install_next("2");
    world.release("next");
    assert_eq!(world.offered(), "next");
}

#[test]
fn a_superseding_rollout_replaces_queued_jobs() {
    for (artifact, expected) in [("3", json!("last")), ("1", Value::Null)] {
        let mut world = Fixture::running("1");
        world.start("r", &firmware("2"));
        world.start("last", &superseding(artifact));
        assert_eq!(world.shown("r"), "skipped SUPERSEDED");
        assert!(!world.is_announced("r"));
        assert_eq!(world.offered(), expected);
    }
}

#[test]
fn a_downgrade_waits_for_the_result_of_the_running_update() {
    for is_installed in [false, true] {
        let mut world = Fixture::running("1");
        world.start("r", &firmware("2"));
        world.job("start-next", "");
        world.start("back", &firmware("1"));
        assert_eq!(world.shown("back"), "queued AWAITING_OTHER_UPDATE");

        if is_installed {
            world.install_next("2");
        } else {
            world.job("r/update", r#"{"status":"FAILED"}"#);
            assert_eq!(world.shown("back"), "skipped ALREADY_INSTALLED");
        }
        assert_eq!(world.is_announced("back"), is_installed);
    }
}

#[test]
fn a_queued_job_is_withdrawn_when_the_version_changes_but_its_failure_counts() {
    let mut world = Fixture::running("1");
    world.start("r", &firmware("2"));
    world.report_version("3");
    assert_eq!(world.shown("r"), "skipped VERSION_CHANGED");
    assert!(!world.is_announced("r"));

    world.job("r/update", r#"{"status":"FAILED"}"#);
    assert_eq!(world.shown("r"), "failed");
}

#[test]
fn a_continuous_rollout_does_not_downgrade_a_device_that_joins_later() {
    let mut world = Fixture::running("0.5");
    world.prepare("r", &continuous("firmware:>0.9"));
    for _ in 0..2 {
        world.report_version("3");
        assert_eq!(world.shown("r"), "skipped VERSION_CHANGED");
    }
    world.report_version("1");
    assert_eq!(world.shown("r"), "waiting");
}

#[test]
fn the_version_can_precede_the_status_of_a_job_that_was_never_started() {
    for fetches_again in [false, true] {
        let mut world = Fixture::running("1");
        world.start("r", &continuous("firmware:<1.9"));
        world.report_version("2.0.0");
        assert_eq!(world.shown("r"), "succeeded RESULT_NOT_REPORTED");
        if fetches_again {
            assert_eq!(world.offered(), Value::Null);
        }
        assert_eq!(world.job("r/update", SUCCEEDED)["code"], Value::Null);
        assert_eq!(world.shown("r"), "succeeded");
    }
}

#[test]
fn a_success_waits_a_bounded_time_for_a_version_that_the_rollout_demands() {
    for (spec, version, expected) in [
        (with_value("trust_status", false), "2+7", "succeeded"),
        (with_value("trust_status", false), "1", "failed"),
        (with_value("confirm_within", "5m"), "1", "failed"),
    ] {
        let mut world = Fixture::running("1");
        world.start("r", &spec);
        world.job("r/update", SUCCEEDED);
        world.fail_over();
        world.advance(4 * MINUTE);
        world.job("r/update", SUCCEEDED);
        assert_eq!(world.shown("r"), "in progress AWAITING_VERSION");
        assert_eq!(world.offered(), Value::Null);

        world.report_version(version);
        world.advance(MINUTE);
        assert_eq!(world.shown("r"), expected);
    }
}

#[test]
fn a_confirmed_version_reaches_the_registry_despite_a_failover() {
    let accepted = r#"{"status":"SUCCEEDED","statusDetails":{"reason":"accepted v2.0.0"}}"#;
    for (spec, report, version) in [
        (firmware("2"), accepted, "2.0.0"),
        (firmware("2"), SUCCEEDED, "2"),
        (with_option("trust_status"), SUCCEEDED, "2"),
    ] {
        let mut world = Fixture::running("1");
        world.start("r", &spec);
        world.job("r/update", report);
        world.effects.clear();
        world.fail_over();

        let Some((key, Effect::Shadow(shadow, update))) = world.effects.pop() else {
            panic!("no shadow update")
        };
        assert_eq!(shadow.name(), Some("registration"));
        let copy = json!({"artifact": "2", "version": version});
        assert_eq!(
            serde_json::from_slice::<Value>(&update).unwrap(),
            json!({"state": {"reported": {"firmware_version": version, "firmware_copy": copy}}})
        );
        world.commit(|batch| {
            batch
                .record_effect_outcome(&key, EffectOutcome::Done)
                .unwrap();
        });
        assert_eq!(world.shown("r"), "succeeded");
    }
}

#[test]
fn device_types_apply_to_every_job_with_the_artifact() {
    for (device_type, expected) in [
        (Some("Door"), "queued"),
        (Some("camera"), "skipped WRONG_DEVICE_TYPE"),
        (None, "skipped WRONG_DEVICE_TYPE"),
    ] {
        let mut world = Fixture::running("1");
        world.rows.record.as_mut().unwrap().attributes.device_type = device_type.map(str::to_owned);
        world.start("queued", &firmware("2"));
        let types = Verb::Merge(r#"{"device_types":["door","gate"]}"#.to_owned());
        world.defined.change(Artifact, "2", types).unwrap();
        world.advance(Duration::ZERO);
        assert_eq!(world.shown("queued"), expected);

        world.start("forced", &with_option("force"));
        world.start("plain", &plain_job("${umbel:artifact:2}"));
        assert_eq!([world.shown("forced"), world.shown("plain")], [expected; 2]);
        let query = world
            .rollouts
            .named(&name("plain"))
            .unwrap()
            .files
            .type_query()
            .unwrap();
        assert_eq!(world.rows.matches(&query, &d()), Ok(expected == "queued"));
    }
}

#[test]
fn a_rollout_accepts_only_its_pinned_file_after_a_forced_deletion() {
    for spec in [firmware("2"), plain_job("${umbel:artifact:2}")] {
        let mut world = Fixture::running("1");
        world.start("r", &spec);
        let deleted = world.defined.change(Artifact, "2", Verb::Delete);
        assert!(matches!(deleted, Err(ChangeError::InUse { .. })));

        world.defined.catalog.put(Artifact, &name("2"), None);
        assert_eq!(world.offered(), Value::Null);
        assert!(!world.is_announced("r"));
        assert!(world.upload("2", "f").is_err());

        world.upload("2", "2").unwrap();
        world.advance(Duration::ZERO);
        assert!(world.is_announced("r"));
    }
}

#[test]
fn a_started_job_of_an_aborted_rollout_does_not_get_another_file() {
    let mut world = Fixture::running("1");
    world.start("r", &firmware("2"));
    world.job("start-next", "");
    for operation in [
        RolloutOperation::Abort(Cancel::Queued),
        RolloutOperation::Finish,
    ] {
        world.defined.control(operation).unwrap();
    }
    world.defined.change(Artifact, "2", Verb::Delete).unwrap();
    world.upload("2", "f").unwrap();
    assert_eq!(world.offered(), Value::Null);
    assert!(
        !world
            .rollouts
            .named(&name("r"))
            .unwrap()
            .needs_mirror(world.defined.now)
    );
    assert_eq!(world.shown("r"), "in progress FILE_UNAVAILABLE");

    world.start("fix", &firmware("3"));
    assert_eq!(world.offered(), "fix");
}

#[test]
fn a_draft_can_precede_its_artifact_and_pins_it_at_the_start() {
    let mut world = Fixture::running("1");
    let mut spec = plain_job("${umbel:artifact:9}");
    spec["draft"] = json!(true);
    world.prepare("r", &spec);
    world.upload("9", "9").unwrap();
    world.defined.control(RolloutOperation::Start).unwrap();

    world.defined.catalog.put(Artifact, &name("9"), None);
    assert!(world.upload("9", "f").is_err());
    world.upload("9", "9").unwrap();
}

#[test]
fn a_running_job_waits_for_the_first_upload_of_its_artifact() {
    let mut world = Fixture::running("1");
    world.start("r", &plain_job("${umbel:artifact:9}"));
    world.defined.control(RolloutOperation::Advance).unwrap();
    assert_eq!(world.offered(), Value::Null);

    world.upload("9", "9").unwrap();
    world.release("r");
    assert_eq!(world.offered(), "r");
}

#[test]
fn a_started_job_stays_visible_without_its_file() {
    for lacks_url_key in [false, true] {
        let mut world = Fixture::running("1");
        let mut spec = firmware("2");
        spec["action"]["firmware"]["download_origin"] = json!("https://cloud");
        world.start("r", &spec);
        world.job("start-next", "");
        world.rollouts = world.rollouts.with_availability(&Availability {
            missing_digests: [[0x22; 32]].into(),
            lacks_url_key,
        });

        let document = world.job("$next/get", "")["execution"]["jobDocument"].take();
        assert_eq!(document["version"], "2");
        assert_eq!(document["url"].is_null(), lacks_url_key);
    }
}

#[test]
fn a_rollout_waits_for_its_file_and_for_the_key_of_its_urls() {
    let no_file = Availability {
        missing_digests: [[0x22; 32]].into(),
        lacks_url_key: false,
    };
    let no_key = Availability {
        lacks_url_key: true,
        ..Availability::default()
    };
    for (availability, cause) in [(no_file, "its file"), (no_key, "the key")] {
        let mut world = Fixture::running("1");
        world.prepare("r", &plain_job("${umbel:artifact:2}"));
        world.rollouts = world.rollouts.with_availability(&availability);
        world.release("r");
        assert_eq!(world.shown("r"), "waiting");

        let rollout = world.rollouts.named(&name("r")).unwrap();
        let observed = Observed {
            counts: world.rows.progress[&rollout.id()].counts,
            is_settled: true,
            ..Observed::default()
        };
        let step = next_step(rollout, &observed, world.defined.now);
        assert!(matches!(step, Step::Wait(reason) if reason.contains(cause)));

        world.rollouts = world.rollouts.with_availability(&Availability::default());
        world.release("r");
        assert_eq!(world.offered(), "r");
    }
}

#[test]
fn a_job_with_a_placeholder_that_cannot_be_filled_is_rejected() {
    let mut world = Fixture::running("1");
    for url in [
        "${umbel:artifact:2",
        "${umbel:artifact:2?expires_in=8d}",
        "${aws:iot:s3-presigned-url:file}",
    ] {
        assert!(world.defined.put("r", &plain_job(url)).is_err(), "{url}");
    }
    world
        .defined
        .put("r", &plain_job("${HOME} ${umbel:file:2} ${aws:iot:thing}"))
        .unwrap();
}

#[test]
fn only_a_forced_job_has_force_in_its_document() {
    for (spec, expected) in [
        (with_option("force"), Some(&Value::Bool(true))),
        (firmware("2"), None),
    ] {
        let mut world = Fixture::running("1");
        world.start("r", &spec);
        let job = world.job("start-next", "");
        assert_eq!(job["execution"]["jobDocument"].get("force"), expected);
    }
}

#[test]
fn a_version_in_replaced_details_confirms_nothing() {
    let mut world = Fixture::running("1");
    world.start("r", &with_value("trust_status", false));
    world.job(
        "r/update",
        r#"{"status":"IN_PROGRESS","statusDetails":{"version":"2"}}"#,
    );
    world.job(
        "r/update",
        r#"{"status":"SUCCEEDED","statusDetails":{"step":"done"}}"#,
    );
    assert_eq!(world.shown("r"), "in progress AWAITING_VERSION");
}

#[test]
fn a_stream_name_fits_the_buffer_of_freertos_and_finds_its_artifact() {
    let mut world = Fixture::running("1");
    for (size, length) in [(1, 44), (2, 45), (3, 128)] {
        let artifact = "a".repeat(length);
        let spec = json!({"version": "2", "size": size, "sha256": "2".repeat(64)});
        world
            .defined
            .change(Artifact, &artifact, Verb::Replace(spec.to_string()))
            .unwrap();
        let rollout = format!("r{size}");
        world.start(&rollout, &firmware(&artifact));

        let job = world.job(&format!("{rollout}/get"), "");
        let stream = job["execution"]["jobDocument"]["afr_ota"]["streamname"]
            .as_str()
            .unwrap();
        assert_eq!((stream.len(), stream == artifact), (44, length == 44));
        for stream in [stream, &artifact] {
            assert_eq!(
                world.defined.catalog.stream_artifact(stream).unwrap().size,
                size
            );
        }
    }
}

#[test]
fn freertos_downloads_over_http_only_on_request() {
    for (is_requested, protocol) in [(false, "MQTT"), (true, "HTTP")] {
        let mut world = Fixture::running("1");
        let mut spec = with_value("freertos_http", is_requested);
        assert_eq!(world.defined.put("early", &spec).is_err(), is_requested);

        spec["action"]["firmware"]["download_origin"] = json!("https://cloud");
        world.start("r", &spec);
        let document = world.job("r/get", "")["execution"]["jobDocument"].take();
        let ota = &document["afr_ota"];
        assert_eq!(ota["protocols"], json!([protocol]));
        assert_eq!(
            ota["files"][0]["update_data_url"] == document["url"],
            is_requested
        );
    }
}
