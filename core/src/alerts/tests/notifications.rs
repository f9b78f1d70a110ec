//! Who is told what, and when.

use super::*;

/// One device, a rule that fires as soon as it is offline, and a channel with these members.
fn world(channel: &str) -> World {
    let mut world = World::of(1);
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
    world.set(0..1, Presence::Offline, BROKEN);
    world
}

/// Second and first word of each attempt.
fn told(world: &World) -> Vec<(u64, &str)> {
    let words = world.sent.iter();
    words
        .map(|(second, title)| (*second, title.split(' ').next().expect("a word")))
        .collect()
}

#[test]
fn what_fires_within_the_wait_is_one_message_with_the_most_urgent_first() {
    let mut world = world(r#""group_wait":"10s""#);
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
fn reminders_come_until_somebody_acknowledges() {
    let mut world = world(r#""repeat":"1m","group_wait":"0s""#);
    world.run(130);
    let now = world.now();
    world
        .alerts
        .acknowledge(1, ("anna", Some("on it")), now)
        .expect("it fires");
    world
        .alerts
        .acknowledge(1, ("ben", None), now)
        .expect("it fires");
    world.run(1);
    world.fail_over();
    world.run(300);
    assert_eq!(
        told(&world),
        [(0, "[FIRING]"), (60, "[REMINDER]"), (120, "[REMINDER]")]
    );
    assert_eq!(world.all()[0].acknowledged_by.as_deref(), Some("anna"));
}

#[test]
fn a_silence_keeps_its_group_quiet_until_it_ends() {
    let mut world = world(r#""group_wait":"0s""#);
    world.silence(r#""rule":"any","group":"EU-North""#, 50);
    world.run(10);
    assert_eq!(world.states(), [State::Silenced]);
    world.set(0..1, Presence::Online, Reason::Connected);
    world.run(10);
    world.set(0..1, Presence::Offline, BROKEN);
    world.run(40);
    assert_eq!(told(&world), [(50, "[FIRING]")]);
    world.silence(r#""group":"eu-south""#, 50);
    world.run(1);
    assert_eq!(world.states()[0], State::Firing);
}

#[test]
fn the_rate_cap_holds_messages_back_and_loses_no_alert() {
    let mut world = world(r#""max_per_hour":12,"group_wait":"0s""#);
    for _ in 0..20 {
        for presence in [Presence::Offline, Presence::Online] {
            world.set(0..1, presence, BROKEN);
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
fn a_failed_attempt_is_repeated_as_late_as_the_server_asks_also_by_the_next_evaluator() {
    let mut world = world(r#""group_wait":"0s""#);
    world.failure = Some(Failure::transient("refused"));
    world.run(4);
    world.failure = Some(Failure {
        retry_after: Some(Duration::from_secs(30)),
        ..Failure::transient("429")
    });
    world.set(0..1, Presence::Online, Reason::Connected);
    world.run(10);
    assert_eq!(world.alerts.failing_channels(), 1);
    world.fail_over();
    world.failure = None;
    world.run(100);
    let mut expected = Vec::from([0, 1, 3, 7, 37].map(|second| (second, "[FIRING]")));
    expected.push((38, "[RESOLVED]"));
    assert_eq!(told(&world), expected);
    assert_eq!(world.alerts.failing_channels(), 0);
}

#[test]
fn a_refusal_is_not_repeated_until_the_channel_is_mended() {
    let mut world = world(r#""group_wait":"0s""#);
    world.failure = Some(Failure::permanent("404"));
    world.run(100);
    world.failure = None;
    world.define(
        Kind::Channel,
        "ops",
        r#"{"type":"mqtt","topic":"right","group_wait":"0s"}"#,
    );
    world.run(100);
    assert_eq!(told(&world), [(0, "[FIRING]"), (100, "[FIRING]")]);
}

#[test]
fn a_channel_takes_what_is_urgent_enough_and_meant_for_it() {
    for (channel, rule, is_told) in [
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
        let mut world = world(channel);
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
        assert_eq!(!world.sent.is_empty(), is_told, "{channel} {rule}");
    }
}

#[test]
fn an_alert_that_only_goes_on_writes_nothing() {
    let mut world = world(r#""repeat":"never""#);
    world.run(5);
    let before = world.stored.clone();
    world.set(1..9, Presence::Online, Reason::Connected);
    world.run(100);
    assert_eq!(world.all()[0].evidence.population, Some(9));
    assert_eq!(world.stored, before);
}

#[test]
fn a_rate_that_is_raised_holds_at_once() {
    let mut world = world(r#""max_per_hour":1,"group_wait":"0s""#);
    world.run(1);
    world.set(0..1, Presence::Online, Reason::Connected);
    world.run(9);
    world.define(
        Kind::Channel,
        "ops",
        r#"{"type":"mqtt","topic":"ops","max_per_hour":3600}"#,
    );
    world.run(5);
    assert_eq!(told(&world), [(0, "[FIRING]"), (11, "[RESOLVED]")]);
}

#[test]
fn the_end_of_a_silence_is_a_reminder_unless_somebody_has_acknowledged() {
    let mut world = world(r#""repeat":"never","group_wait":"0s""#);
    world.run(10);
    world.silence(r#""rule":"any""#, 20);
    world.run(30);
    let now = world.now();
    world
        .alerts
        .acknowledge(1, ("anna", None), now)
        .expect("it fires");
    world.silence(r#""rule":"any""#, 20);
    world.run(30);
    assert_eq!(told(&world), [(0, "[FIRING]"), (30, "[REMINDER]")]);
}

#[test]
fn what_came_and_went_within_the_wait_is_one_message_of_a_kind_that_the_channel_wants() {
    for (wants_ends, word) in [(true, "[RESOLVED]"), (false, "[FIRING]")] {
        let mut world = world(&format!(
            r#""group_wait":"8s","send_resolved":{wants_ends}"#
        ));
        world.run(2);
        world.set(0..1, Presence::Online, Reason::Connected);
        world.run(30);
        assert_eq!(told(&world), [(8, word)]);
        assert!(!world.alerts.has_work());
    }
}
