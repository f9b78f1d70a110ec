//! Version reports before, during and after a firmware job.

use super::{
    firmware::{SUCCEEDED, continuous, firmware},
    *,
};
use crate::{rollouts::version_reports::registration_shadow, shadow, topic};

const CONFIRMED: &str = r#"{"status":"SUCCEEDED","statusDetails":{"version":"2"}}"#;

impl Fixture {
    /// Reports a version in the shadow, a minute apart from other events.
    fn boot(&mut self, version: &str) {
        self.advance(MINUTE);
        let update = json!({"state": {"reported": {"firmware_version": version}}});
        let request = shadow::Request {
            shadow: registration_shadow(),
            verb: topic::Verb::Update,
            payload: update.to_string().into(),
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
        self.report_version(version);
        self.advance(MINUTE);
    }
}

#[test]
fn a_deferred_rollout_downgrades_only_versions_from_before_its_creation() {
    for (field, value) in [
        ("draft", json!(true)),
        ("schedule", json!({"start": "2027-02-01T00:00:00Z"})),
    ] {
        for (source, expected) in [
            ("factory", "queued"),
            ("rollout", "queued"),
            ("hotfix", "skipped VERSION_CHANGED"),
        ] {
            let mut world = Fixture::running("1");
            if source == "factory" {
                world.boot("3");
            } else if source == "rollout" {
                world.start("bad", &firmware("3"));
                world.install_next("3");
                world.advance(MINUTE);
            }

            let mut spec = firmware("2");
            spec[field] = value.clone();
            world.prepare("r", &spec);
            if source != "factory" {
                world.boot("3");
            }

            world.defined.control(RolloutOperation::Start).unwrap();
            world.release("r");
            assert_eq!(world.shown("r"), expected, "{field} {source}");
        }
    }
}

#[test]
fn a_success_without_details_ignores_the_version_of_a_progress_report() {
    let mut world = Fixture::running("1");
    world.start("r", &firmware("2"));
    world.job(
        "r/update",
        r#"{"status":"IN_PROGRESS","statusDetails":{"version":"2"}}"#,
    );
    world.job("r/update", SUCCEEDED);
    world.advance(5 * MINUTE);
    assert_eq!(world.shown("r"), "failed");
    assert!(world.effects.is_empty());
}

#[test]
fn a_component_neither_reads_nor_writes_the_version_of_its_device() {
    for (running, report, expected) in [("1", CONFIRMED, "succeeded"), ("2", SUCCEEDED, "failed")] {
        let mut world = Fixture::running(running);
        world.start(
            "r",
            &json!({"action": {"firmware": {"artifact": "2", "component": "modem"}}}),
        );
        let job = world.job("$next/get", "");
        assert_eq!(job["execution"]["jobDocument"]["component"], "modem");

        world.job("r/update", report);
        assert_eq!(world.shown("r"), expected);
        assert!(world.effects.is_empty());
    }
}

#[test]
fn a_version_that_the_device_reports_during_the_job_is_not_overwritten() {
    let mut world = Fixture::running("1");
    world.start("r", &continuous("*"));
    world.job("start-next", "");
    world.boot("1");
    world.job("r/update", CONFIRMED);
    world.boot("1");
    assert_eq!(world.shown("r"), "succeeded");
    assert!(world.effects.is_empty());
}

#[test]
fn a_continuous_rollout_repeats_a_lost_update_a_bounded_number_of_times() {
    for query in ["*", "firmware:<1.9"] {
        let mut world = Fixture::running("1");
        world.prepare("r", &continuous(query));
        for expected in ["waiting", "waiting", "failed VERSION_NOT_KEPT"] {
            world.release("r");
            world.install_next("2");
            world.boot("3");
            assert_eq!(world.shown("r"), "succeeded");

            world.boot("0.5");
            assert_eq!(world.shown("r"), expected);
        }
    }
}

#[test]
fn an_update_whose_version_only_the_job_reports_is_repeated_once() {
    let mut world = Fixture::running("1");
    world.prepare("r", &continuous("*"));
    for expected in ["waiting", "succeeded"] {
        world.release("r");
        world.job("r/update", CONFIRMED);
        world.report_version("2");
        world.boot("1");
        assert_eq!(world.shown("r"), expected);
    }
}

#[test]
fn a_continuous_rollout_does_not_undo_a_rollback() {
    for is_forced in [false, true] {
        let mut world = Fixture::running("1");
        let mut spec = continuous("*");
        spec["action"]["firmware"]["force"] = json!(is_forced);
        world.start("r", &spec);
        world.install_next("2");
        world.start("back", &firmware("1"));
        world.install_next("1");
        world.boot("1");
        assert_eq!(world.shown("r"), "succeeded");
    }
}

#[test]
fn a_reverted_update_is_not_repeated_after_a_reset_or_the_deletion_of_the_rollback() {
    let mut world = Fixture::running("1");
    world.start("r", &continuous("*"));
    world.install_next("2");
    world.start("back", &firmware("1"));
    world.boot("2");
    world.install_next("1");
    world.boot("0.5");
    assert_eq!(world.shown("r"), "succeeded");

    world
        .defined
        .catalog
        .put(resource::Kind::Rollout, &name("back"), None);
    world.boot("1");
    assert_eq!(world.shown("r"), "succeeded");
}

#[test]
fn a_version_without_an_order_causes_a_repeat_only_if_the_device_ran_it_before() {
    for (version, expected) in [
        ("1a2b3c4", "succeeded"),
        ("unknown", "succeeded"),
        ("factory", "waiting"),
    ] {
        let mut world = Fixture::running("factory");
        world.start("r", &continuous("*"));
        world.install_next("2");
        world.boot(version);
        assert_eq!(world.shown("r"), expected, "{version}");
    }
}

#[test]
fn a_reconnect_during_the_job_does_not_prevent_a_later_repeat() {
    let mut world = Fixture::running("1");
    world.start("r", &continuous("*"));
    world.job("start-next", "");
    world.boot("1");
    world.job("r/update", CONFIRMED);
    world.boot("2");
    world.boot("1");
    assert_eq!(world.shown("r"), "waiting");
}

#[test]
fn a_version_with_a_leading_zero_neither_skips_nor_confirms_a_job() {
    let mut world = Fixture::running("02");
    world.start("r", &firmware("2"));
    assert_eq!(world.shown("r"), "queued");

    world.job(
        "r/update",
        r#"{"status":"SUCCEEDED","statusDetails":{"version":"02"}}"#,
    );
    assert_eq!(world.first().0, Status::Failed);
}
