//! The devices of an alert: recovery, missing data, and devices that join.

use super::*;

fn metric_fixture(count: usize, extra_fields: &str) -> Fixture {
    let mut world = Fixture::with_devices(count);
    let rule = format!(
        r#"{{"type":"metric","metric":"t","value_above":80,"value_clear":75,"max_age":"1m"{extra_fields}}}"#
    );
    world.define(Kind::AlertRule, "hot", &rule);
    world
}

impl Fixture {
    fn report(&mut self, number: usize, value: f64) -> Vec<State> {
        let at = self.now();
        self.latest
            .insert(format!("d{number:04}"), Latest { value, at });
        self.run(3);
        self.states()
    }
}

#[test]
fn a_device_that_never_connects_is_evaluated_by_its_values() {
    let mut world = metric_fixture(0, "");
    world.set(0..5, Presence::Never, Reason::NeverConnected);
    assert_eq!(world.report(3, 95.0), [State::Firing]);
    assert_eq!(
        world.titles(),
        ["[FIRING] 1 of 1 devices (100%) has t above 80"]
    );
}

#[test]
fn only_a_device_that_crossed_the_limit_keeps_the_alert_open() {
    let mut world = metric_fixture(3, "");
    world.report(1, 77.0);
    world.report(0, 95.0);
    assert_eq!(world.report(0, 77.0), [State::Firing]);
    assert_eq!(world.report(0, 20.0), [State::Resolved]);
    assert!(
        !world
            .stored
            .keys()
            .any(|key| matches!(key, Key::Members(_)))
    );
}

#[test]
fn missing_data_is_shown_and_never_resolves_even_after_a_failover() {
    let mut world = metric_fixture(2, "");
    world.report(0, 240.0);
    world.run(100);
    world.latest.clear();
    world.fail_over();
    world.run(100);
    let alert = &world.all()[0];
    assert!(alert.is_open() && alert.is_incomplete);
    assert!(alert.evidence.summary.ends_with("no data from d0000"));
    assert_eq!((world.sent.len(), alert.timeline.len()), (1, 3));
    assert_eq!(world.report(0, 20.0), [State::Resolved]);
}

#[test]
fn a_device_that_joins_an_acknowledged_alert_is_announced_after_the_hold() {
    let mut world = metric_fixture(30, r#","for":"5s""#);
    for number in 0..12 {
        world.latest.insert(
            format!("d{number:04}"),
            Latest {
                value: 95.0,
                at: START,
            },
        );
    }
    world.run(10);
    world.alerts.acknowledge(1, "anna", None, START).unwrap();
    world.run(1);
    world.fail_over();
    assert_eq!(world.report(29, 95.0), [State::Acknowledged]);
    world.run(10);
    assert_eq!((world.states(), world.sent.len()), (vec![State::Firing], 2));
    assert_eq!(world.all()[0].evidence.examples[0], "d0029");
}

#[test]
fn a_large_alert_is_announced_again_only_when_it_grows() {
    let mut world = Fixture::with_devices(4 * MEMBERS_MAX);
    world.set(0..2 * MEMBERS_MAX, Presence::Offline, CONNECTION_LOST);
    world.run(70);
    world.set(0..50, Presence::Online, Reason::Connected);
    world.run(70);
    assert_eq!(world.sent.len(), 1);
    world.set(0..3 * MEMBERS_MAX, Presence::Offline, CONNECTION_LOST);
    world.run(70);
    assert_eq!(world.sent.len(), 2);
}

#[test]
fn built_in_rules_detect_site_and_fleet_outages_without_regions() {
    let mut world = Fixture::default();
    for number in 0..6 {
        world.put(number, false, |record| {
            (record.presence, record.attributes.region) = (Presence::Offline, None);
            record.attributes.site = Some("hq".to_owned());
        });
    }
    world.run(61);
    let fired = world
        .all()
        .into_iter()
        .filter(|alert| alert.fired_at.is_some());
    let rules: Vec<_> = fired.map(|alert| alert.rule.to_string()).collect();
    assert_eq!(rules, ["site-offline", "fleet-offline"]);
}

#[test]
fn an_alert_with_more_devices_than_it_tracks_stays_open_without_data() {
    let count = MEMBERS_MAX + 20;
    let mut world = metric_fixture(count, &format!(r#","above":{}"#, MEMBERS_MAX + 10));
    let report_all = |world: &mut Fixture, value| {
        let at = world.now();
        let values = (0..count).map(|number| (format!("d{number:04}"), Latest { value, at }));
        world.latest = values.collect();
        world.run(3);
        world.states()
    };
    assert_eq!(report_all(&mut world, 95.0), [State::Firing]);
    world.latest.clear();
    assert_eq!(world.report(0, 20.0), [State::Firing]);
    assert_eq!(report_all(&mut world, 20.0), [State::Resolved]);
}

#[test]
fn an_alert_of_release_0_2_stays_open_while_its_examples_lack_data() {
    let mut world = metric_fixture(2, "");
    world.report(1, 240.0);
    world
        .stored
        .retain(|key, _| !matches!(key, Key::Members(_)));
    world.latest.clear();
    world.fail_over();
    for is_missing in [true, false] {
        world.is_second_shard_missing = is_missing;
        world.run(3);
    }
    assert_eq!(world.states(), [State::Firing]);
    assert_eq!(world.report(1, 20.0), [State::Resolved]);
}

#[test]
fn the_cloud_expects_no_metrics_from_a_device_at_a_site() {
    let mut world = Fixture::with_devices(1);
    world.put(1, false, |record| {
        (record.presence, record.evidence) = (Presence::Online, device::Evidence::Site);
    });
    let rule = r#"{"type":"absent","metric":"t","silent_for":"5s"}"#;
    world.define(Kind::AlertRule, "quiet", rule);
    world.run(10);
    assert_eq!(
        world.titles(),
        ["[FIRING] 1 of 1 devices (100%) has sent no t for 5s"]
    );
}

#[test]
fn a_new_owner_reports_only_devices_with_the_metric_but_fires_cautiously() {
    let mut world = metric_fixture(10, r#","above":"15%""#);
    assert_eq!(world.report(0, 95.0), []);
    assert_eq!(world.report(1, 95.0), [State::Firing]);
    assert_eq!(world.all()[0].evidence.population, Some(2));
}
