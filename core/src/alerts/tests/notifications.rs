//! Tests of notification scheduling.

use super::*;

/// Creates one offline device, a rule that fires immediately, and a channel with these spec fields.
fn channel_fixture(channel: &str) -> Fixture {
    let mut world = Fixture::with_devices(1);
    world.define(
        Kind::AlertRule,
        "any",
        r#"{"type":"offline","by":"region"}"#,
    );
    world.define(
        Kind::Channel,
        "ops",
        &format!(r#"{{"type":"mqtt","topic":"ops",{channel}}}"#),
    );
    world.set(0..1, Presence::Offline, CONNECTION_LOST);
    world
}

/// Second and first word of each attempt.
fn sent_events(world: &Fixture) -> Vec<(u64, &str)> {
    let messages = world.sent.iter();
    messages
        .map(|(second, title)| (*second, title.split(' ').next().expect("a word")))
        .collect()
}

#[test]
fn alerts_within_the_group_wait_are_batched_by_severity() {
    let mut world = channel_fixture(r#""group_wait":"10s""#);
    world.run(5);
    world.define(
        Kind::AlertRule,
        "late",
        r#"{"type":"offline","severity":"critical"}"#,
    );
    world.run(100);
    let title = "[FIRING] 1 of 1 devices (100%) is offline (and 1 more)";
    assert_eq!(world.sent, [(10, title.to_owned())]);
}

#[test]
fn reminders_stop_on_acknowledgment() {
    let mut world = channel_fixture(r#""repeat":"1m","group_wait":"0s""#);
    world.run(130);
    let now = world.now();
    world
        .alerts
        .acknowledge(1, "anna", Some("on it"), now)
        .expect("the alert is firing");
    world
        .alerts
        .acknowledge(1, "ben", None, now)
        .expect("the alert is firing");
    world.run(1);
    world.fail_over();
    world.run(300);
    assert_eq!(
        sent_events(&world),
        [(0, "[FIRING]"), (60, "[REMINDER]"), (120, "[REMINDER]")]
    );
    assert_eq!(world.all()[0].acknowledged_by.as_deref(), Some("anna"));
}

#[test]
fn a_silence_keeps_its_group_quiet_until_it_ends() {
    let mut world = channel_fixture(r#""group_wait":"0s""#);
    world.silence(r#""rule":"any","group":"EU-North""#, 50);
    world.run(10);
    assert_eq!(world.states(), [State::Silenced]);
    world.set(0..1, Presence::Online, Reason::Connected);
    world.run(10);
    world.set(0..1, Presence::Offline, CONNECTION_LOST);
    world.run(40);
    assert_eq!(sent_events(&world), [(50, "[FIRING]")]);
    world.silence(r#""group":"eu-south""#, 50);
    world.run(1);
    assert_eq!(world.states()[0], State::Firing);
}

#[test]
fn the_rate_limit_delays_messages_without_losing_alerts() {
    let mut world = channel_fixture(r#""max_per_hour":12,"group_wait":"0s""#);
    for _ in 0..20 {
        for presence in [Presence::Offline, Presence::Online] {
            world.set(0..1, presence, CONNECTION_LOST);
            world.run(1);
        }
        world.fail_over();
    }
    world.run(600);
    let seconds = world
        .sent
        .iter()
        .map(|(second, _)| *second)
        .collect::<Vec<_>>();
    assert_eq!(seconds, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 300]);
    assert!(
        world.sent[10].1.ends_with("(and 14 more)"),
        "{:?}",
        world.sent
    );
}

#[test]
fn retries_honor_retry_after_across_a_failover() {
    let mut world = channel_fixture(r#""group_wait":"0s""#);
    world.failure = Some(DeliveryError::transient("refused"));
    world.run(4);
    world.failure = Some(DeliveryError {
        retry_after: Some(Duration::from_secs(30)),
        ..DeliveryError::transient("429")
    });
    world.set(0..1, Presence::Online, Reason::Connected);
    world.run(10);
    assert_eq!(world.alerts.failing_channels(), 1);
    world.fail_over();
    world.failure = None;
    world.run(100);
    let mut expected = Vec::from([0, 1, 3, 7, 37].map(|second| (second, "[FIRING]")));
    expected.push((38, "[RESOLVED]"));
    assert_eq!(sent_events(&world), expected);
    assert_eq!(world.alerts.failing_channels(), 0);
}

#[test]
fn a_permanent_failure_is_retried_only_after_the_channel_changes() {
    let mut world = channel_fixture(r#""group_wait":"0s""#);
    world.failure = Some(DeliveryError::permanent("404"));
    world.run(100);
    world.failure = None;
    world.define(
        Kind::Channel,
        "ops",
        r#"{"type":"mqtt","topic":"right","group_wait":"0s"}"#,
    );
    world.run(100);
    assert_eq!(sent_events(&world), [(0, "[FIRING]"), (100, "[FIRING]")]);
}

#[test]
fn a_channel_filters_by_severity_and_rule() {
    for (channel, rule, is_notified) in [
        (
            r#""min_severity":"critical""#,
            r#""severity":"warning""#,
            false,
        ),
        (
            r#""min_severity":"critical""#,
            r#""severity":"critical""#,
            true,
        ),
        (r#""only_named":true"#, r#""channels":[]"#, false),
        (r#""only_named":true"#, r#""channels":["ops"]"#, true),
        (r#""only_named":false"#, r#""channels":["other"]"#, false),
        (r#""disabled":true"#, r#""channels":["ops"]"#, false),
    ] {
        let mut world = channel_fixture(channel);
        world.define(
            Kind::Channel,
            "other",
            r#"{"type":"mqtt","topic":"x","disabled":true}"#,
        );
        world.define(
            Kind::AlertRule,
            "any",
            &format!(r#"{{"type":"offline",{rule}}}"#),
        );
        world.run(5);
        assert_eq!(!world.sent.is_empty(), is_notified, "{channel} {rule}");
    }
}

#[test]
fn an_ongoing_alert_causes_no_writes() {
    let mut world = channel_fixture(r#""repeat":"never""#);
    world.run(5);
    let before = world.stored.clone();
    world.set(1..9, Presence::Online, Reason::Connected);
    world.run(100);
    assert_eq!(world.all()[0].evidence.population, Some(9));
    assert_eq!(world.stored, before);
}

#[test]
fn a_raised_rate_limit_applies_immediately() {
    let mut world = channel_fixture(r#""max_per_hour":1,"group_wait":"0s""#);
    world.run(1);
    world.set(0..1, Presence::Online, Reason::Connected);
    world.run(9);
    world.define(
        Kind::Channel,
        "ops",
        r#"{"type":"mqtt","topic":"ops","max_per_hour":3600}"#,
    );
    world.run(5);
    assert_eq!(sent_events(&world), [(0, "[FIRING]"), (11, "[RESOLVED]")]);
}

#[test]
fn an_expired_silence_sends_a_reminder_unless_acknowledged() {
    let mut world = channel_fixture(r#""repeat":"never","group_wait":"0s""#);
    world.run(10);
    world.silence(r#""rule":"any""#, 20);
    world.run(30);
    let now = world.now();
    world
        .alerts
        .acknowledge(1, "anna", None, now)
        .expect("the alert is firing");
    world.silence(r#""rule":"any""#, 20);
    world.run(30);
    assert_eq!(sent_events(&world), [(0, "[FIRING]"), (30, "[REMINDER]")]);
}

#[test]
fn an_alert_resolved_within_the_group_wait_sends_one_message() {
    for (send_resolved, prefix) in [(true, "[RESOLVED]"), (false, "[FIRING]")] {
        let mut world = channel_fixture(&format!(
            r#""group_wait":"8s","send_resolved":{send_resolved}"#
        ));
        world.run(2);
        world.set(0..1, Presence::Online, Reason::Connected);
        world.run(30);
        assert_eq!(sent_events(&world), [(8, prefix)]);
        assert!(!world.alerts.has_work());
    }
}
