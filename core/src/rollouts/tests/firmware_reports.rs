//! Version reports before, during and after a firmware job.

use super::{
    firmware::{SUCCEEDED, continuous, firmware, with_value},
    *,
};

const CONFIRMED: &str = r#"{"status":"SUCCEEDED","statusDetails":{"version":"2"}}"#;

impl Fixture {
    /// Reconnects and reports a version in the shadow, a minute apart from other events.
    fn boot(&mut self, version: &str) {
        self.advance(MINUTE);
        let record = self.rows.record.as_mut().unwrap();
        record.session.as_mut().unwrap().connected_at = self.defined.now;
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
fn the_version_of_a_progress_report_confirms_a_success_but_does_not_contradict_it() {
    for (spec, progress) in [
        (
            with_value("trust_status", false),
            r#"{"status":"IN_PROGRESS","statusDetails":{"version":"2"}}"#,
        ),
        (
            firmware("2"),
            r#"{"status":"IN_PROGRESS","statusDetails":{"version":"1"}}"#,
        ),
    ] {
        let mut world = Fixture::running("1");
        world.start("r", &spec);
        world.job("r/update", progress);
        world.job("r/update", SUCCEEDED);
        world.store_copies();
        assert_eq!(world.shown("r"), "succeeded", "{progress}");
    }
}

#[test]
fn the_ota_library_of_freertos_reports_its_version_without_zeros() {
    let report = r#"{"status":"SUCCEEDED","statusDetails":{"reason":"accepted  v.9.","updatedBy":"  v.8.1"}}"#;
    for (version, expected) in [("0.9.0", "succeeded"), ("9.0.0", "failed")] {
        let mut world = Fixture::running("0.8.1");
        world.upload(version, "a").unwrap();
        let action = json!({"firmware": {"artifact": version, "confirm_within": "1m"}});
        world.start("r", &json!({"action": action}));
        world.job("r/update", report);
        world.store_copies();
        assert_eq!(world.shown("r"), expected);
    }
}

#[test]
fn a_fallback_fails_a_success_and_the_target_restores_it() {
    // The second rollout is a downgrade.
    for before in ["1", "3"] {
        let mut world = Fixture::running(before);
        let mut spec = firmware("2");
        spec["retries"] = json!({"failed": 1});
        world.start("r", &spec);
        world.job("r/update", SUCCEEDED);
        world.store_copies();

        world.boot(before);
        assert_eq!(world.shown("r"), "failed VERSION_NOT_KEPT");
        world.boot("2+7");
        assert_eq!(world.first(), (Status::Succeeded, 1));
    }
}

#[test]
fn the_old_version_before_a_reboot_is_no_fallback() {
    for (reboots, expected) in [(true, Status::Succeeded), (false, Status::Failed)] {
        let mut world = Fixture::running("1");
        world.start("r", &firmware("2"));
        world.job("r/update", SUCCEEDED);
        world.store_copies();

        world.report_version("1");
        assert_eq!(world.shown("r"), "in progress AWAITING_VERSION");
        if reboots {
            world.boot("2");
        }
        world.advance(5 * MINUTE);
        assert_eq!(world.first().0, expected);
    }
}

#[test]
fn a_new_owner_finds_a_fallback_that_its_predecessor_missed() {
    let mut world = Fixture::running("1");
    world.start("r", &firmware("2"));
    world.install_next("2");
    let committed = (world.rows.executions.clone(), world.rows.progress.clone());
    world.boot("1");

    (world.rows.executions, world.rows.progress) = committed;
    world.fail_over();
    assert_eq!(world.shown("r"), "failed VERSION_NOT_KEPT");
}

#[test]
fn a_fallback_counts_neither_after_a_rollback_nor_after_the_end() {
    for has_ended in [false, true] {
        let mut world = Fixture::running("1");
        world.start("r", &firmware("2"));
        world.install_next("2");
        if has_ended {
            world.defined.control(RolloutOperation::Finish).unwrap();
        } else {
            world.start("back", &firmware("1"));
        }
        world.boot("1");
        assert_eq!(world.shown("r"), "succeeded");
    }
}

#[test]
fn a_late_version_turns_a_failure_into_a_success_and_stops_its_retry() {
    for retries in [json!({}), json!({"failed": 1})] {
        for is_in_shadow in [false, true] {
            let mut world = Fixture::running("1");
            let mut spec = with_value("confirm_within", "1m");
            spec["retries"] = retries.clone();
            world.start("r", &spec);
            world.job("r/update", SUCCEEDED);
            world.advance(MINUTE);
            assert!(matches!(
                world.first(),
                (Status::Failed, 1) | (Status::Queued, 2)
            ));

            if is_in_shadow {
                world.boot("2");
            } else {
                world.job("r/update", CONFIRMED);
                world.store_copies();
            }
            assert_eq!(world.first().0, Status::Succeeded);
            assert_eq!(world.offered(), Value::Null);
        }
    }
}

#[test]
fn a_version_before_the_end_outweighs_a_timeout_but_not_a_reported_failure() {
    for (has_failed, expected) in [(false, "succeeded RESULT_NOT_REPORTED"), (true, "failed")] {
        let mut world = Fixture::running("1");
        let mut spec = firmware("2");
        spec["timeout"] = json!("1m");
        world.start("r", &spec);
        world.job("start-next", "");
        world.report_version("2");
        if has_failed {
            world.job("r/update", r#"{"status":"FAILED"}"#);
        }
        world.boot("2");
        assert_eq!(world.shown("r"), expected);
    }
}

#[test]
fn a_component_neither_reads_nor_writes_the_version_of_its_device() {
    for (running, report, expected) in [("1", CONFIRMED, "succeeded"), ("2", SUCCEEDED, "failed")] {
        let mut world = Fixture::running(running);
        world.start(
            "r",
            &json!({"action": {"firmware": {"artifact": "2", "component": "modem", "trust_status": false}}}),
        );
        let job = world.job("$next/get", "");
        assert_eq!(job["execution"]["jobDocument"]["component"], "modem");

        world.job("r/update", report);
        assert_eq!(world.shown("r"), expected);
        assert!(world.effects.is_empty());
    }
}

#[test]
fn a_version_from_before_the_success_does_not_contradict_it() {
    let mut world = Fixture::running("1");
    world.start("r", &firmware("2"));
    world.job("start-next", "");
    world.report_version("1");
    world.job("r/update", SUCCEEDED);
    world.store_copies();
    world.fail_over();
    assert_eq!(world.shown("r"), "succeeded");
}

#[test]
fn a_continuous_rollout_repeats_a_lost_update_a_bounded_number_of_times() {
    for query in ["*", "firmware:<1.9"] {
        let mut world = Fixture::running("1");
        world.prepare("r", &continuous(query));
        for status in ["waiting", "waiting", "failed"] {
            world.release("r");
            world.install_next("2");
            world.boot("3");
            assert_eq!(world.shown("r"), "succeeded");

            world.boot("0.5");
            assert_eq!(world.shown("r"), format!("{status} VERSION_NOT_KEPT"));
        }
    }
}

#[test]
fn a_repeat_counts_as_a_failure_until_the_device_has_the_version_again() {
    let failures = |world: &Fixture| {
        let observed = crate::rollouts::Observed {
            counts: world.rows.progress.values().next().unwrap().counts,
            repeats: world
                .tracker
                .repeats()
                .values()
                .next()
                .copied()
                .unwrap_or_default(),
            is_settled: true,
        };
        observed.results().failures()
    };

    for is_released in [false, true] {
        let mut world = Fixture::running("1");
        world.start("r", &continuous("*"));
        world.install_next("2");
        world.boot("1");
        assert_eq!(failures(&world), 1);

        if is_released {
            world.release("r");
            world.fail_over();
            assert_eq!(failures(&world), 1);
            world.install_next("2");
        } else {
            world.boot("2");
        }
        assert_eq!((world.first().0, failures(&world)), (Status::Succeeded, 0));
    }
}

#[test]
fn an_abort_does_not_hide_a_fallback() {
    let mut world = Fixture::running("1");
    world.start("r", &continuous("*"));
    world.install_next("2");
    world.boot("1");

    let abort = RolloutOperation::Abort(Cancel::Queued);
    world.defined.control(abort).unwrap();
    world.advance(MINUTE);

    assert_eq!(world.shown("r"), "failed VERSION_NOT_KEPT");
}

#[test]
fn a_repeat_has_the_format_of_0_4_until_the_upgrade_is_final() {
    let mut world = Fixture::running("1");
    world.is_upgrading = true;
    world.start("r", &continuous("*"));
    world.install_next("2");
    world.boot("1");
    let repeat = world.rows.executions.values().next().unwrap();
    assert_eq!(
        (repeat.status, repeat.fell_back_at),
        (Status::Waiting, None)
    );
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
        ("factory", "waiting VERSION_NOT_KEPT"),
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
    assert_eq!(world.shown("r"), "waiting VERSION_NOT_KEPT");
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

#[test]
fn a_spare_with_older_firmware_is_no_fallback() {
    let mut world = Fixture::running("1");
    world.start("r", &firmware("2"));
    world.install_next("2");

    world.replace_hardware("1");
    assert_eq!(world.shown("r"), "succeeded");
}
