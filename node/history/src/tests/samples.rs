use std::collections::BTreeMap;

use super::{
    DAY, Fixture, HOUR, MINUTE, Ordering, Point, Query, QueryResult, START, Target, at, points,
    range, target,
};
use crate::{LimitExceeded, Summary, key::Key};

/// Computes the expected buckets for these samples.
fn expected(sent: &[(u64, f64)], step: u64) -> Vec<Point> {
    let mut buckets = BTreeMap::<u64, Summary>::new();
    for (time, value) in sent {
        let bucket = buckets.entry(time - time % step).or_default();
        bucket.merge(Summary::from_sample(*value));
    }
    let buckets = buckets.into_iter();
    let points = buckets.map(|(at, all)| (at, all.average(), all.min, all.max, all.count));
    points.collect()
}

#[test]
fn samples_round_trip_and_rollups_outlive_them() {
    let mut bed = Fixture::new();
    let mut sent = Vec::new();
    for minute in 0..1440_u32 {
        let now = START + u64::from(minute) * MINUTE + u64::from(minute * 7 % 250);
        bed.machine.now.store(now, Ordering::Relaxed);
        let value = f64::from(minute * 37 % 400) / 8.0 - 10.0;
        match minute % 3 {
            0 => bed.send("a", now, &[("t", value), ("h", 1.0 / 3.0)]),
            _ => bed.send("a", now, &[("t", value)]),
        }
        bed.send("b", now, &[("t", 1000.0)]);
        sent.push((now, value));
        if minute % 10 == 0 {
            bed.history.settle();
        }
        if minute % 410 == 409 {
            bed.restart(|_| {});
        }
    }
    let day = (START, START + DAY);
    // Partly in memory; then all in chunks, and rolled up.
    for now in [bed.now(), START + DAY + HOUR, START + 7 * DAY] {
        bed.set_time(now);
        assert_eq!(bed.samples("a"), sent);
        assert_eq!(bed.hours("a"), expected(&sent, HOUR));
        let fine = bed.series(&[target("a")], day, 5 * MINUTE);
        assert_eq!(points(&fine), expected(&sent, 5 * MINUTE));
        let both = bed.series(&[target("a"), target("b")], day, DAY);
        assert_eq!(both.buckets[0].summary.count, 2880);
    }
    assert_eq!(bed.files("samples"), ["2026-12-05.db", "2026-12-06.db"]);

    bed.set_time(START + 9 * DAY);
    assert_eq!(bed.files("samples"), [""; 0]);
    assert_eq!(bed.samples("a"), []);
    assert_eq!(bed.hours("a"), expected(&sent, HOUR));
    let fine = bed.series(&[target("a")], day, 5 * MINUTE);
    assert_eq!(points(&fine), expected(&sent, HOUR));

    bed.set_time(START + 396 * DAY);
    assert_eq!(bed.files("hourly"), ["2026-12.db"]);
    bed.set_time(START + 424 * DAY);
    assert_eq!(bed.files("hourly"), [""; 0]);
}

#[test]
fn late_samples_correct_their_hour_also_weeks_later() {
    let bed = Fixture::new();
    let eight = START + 8 * HOUR;
    bed.set_time(eight + HOUR);
    bed.send("a", eight, &[("t", 20.0)]);
    bed.send("a", eight + HOUR, &[("t", 99.0)]);
    bed.set_time(eight + 2 * HOUR);
    bed.set_time(START + 3 * DAY);
    bed.send("a", eight + HOUR - 1000, &[("t", 26.0)]);
    bed.set_time(START + 3 * DAY + HOUR);
    bed.set_time(START + 40 * DAY);
    bed.send("a", eight + 30 * MINUTE, &[("t", 23.0)]);
    let hours = [
        (eight, 23.0, 20.0, 26.0, 3),
        (eight + HOUR, 99.0, 99.0, 99.0, 1),
    ];
    for days in [40, 41, 42] {
        bed.set_time(START + days * DAY);
        assert_eq!(bed.hours("a"), hours);
        assert_eq!(bed.samples("a"), [(eight + 30 * MINUTE, 23.0)]);
    }
    bed.set_time(START + 60 * DAY);
    assert_eq!(bed.hours("a"), hours);
}

#[test]
fn a_wrong_clock_keeps_its_samples_and_makes_no_month_files() {
    let bed = Fixture::new();
    bed.send("a", 5000, &[("t", 1.0)]);
    bed.send("a", START + 9000 * DAY, &[("t", 2.0)]);
    bed.set_time(START + HOUR);
    bed.set_time(START + 2 * DAY);
    assert_eq!(bed.samples("a"), [(5000, 1.0), (START + 9000 * DAY, 2.0)]);
    assert_eq!(bed.files("hourly"), [""; 0]);
}

#[test]
fn a_resent_message_with_a_timestamp_is_deduplicated() {
    let bed = Fixture::new();
    for _ in 0..3 {
        bed.send("timed", START - 1000, &[("t", 1.0)]);
        bed.send("untimed", START, &[("t", 1.0)]);
    }
    bed.send("timed", START - 1000, &[("t", 2.0)]);
    for now in [START, START + HOUR] {
        bed.set_time(now);
        assert_eq!(
            bed.samples("timed"),
            [(START - 1000, 1.0), (START - 1000, 2.0)]
        );
        assert_eq!(bed.samples("untimed").len(), 3);
    }
}

#[test]
fn samples_of_an_earlier_device_with_the_same_name_can_be_excluded() {
    let fixture = Fixture::new();
    fixture.send("a", START, &[("t", 1.0)]);
    fixture.set_time(START + 5 * HOUR);
    let new_device = [Target {
        device: "a".to_owned(),
        since: at(fixture.now()),
    }];
    // Late samples belong to the new device, regardless of their timestamps.
    fixture.send("a", START - HOUR, &[("t", 2.0)]);
    for now in [fixture.now(), START + 6 * HOUR, START + 20 * DAY] {
        fixture.set_time(now);
        let series = fixture.series(&new_device, (START - DAY, START + DAY), HOUR);
        assert_eq!(points(&series), [(START - HOUR, 2.0, 2.0, 2.0, 1)]);
        assert_eq!(fixture.hours("a").len(), 2);
    }
}

#[test]
fn two_devices_with_the_same_key_keep_their_own_samples() {
    let mut seen = BTreeMap::new();
    let mut names = (0_u32..).map(|number| format!("d{number}"));
    let collision =
        names.find_map(|name| Some((seen.insert(Key::for_device(&name), name.clone())?, name)));
    let (first, second) = collision.unwrap();
    let fixture = Fixture::new();
    fixture.send(&first, START, &[("t", 1.0)]);
    fixture.send(&second, START, &[("t", 2.0)]);
    for now in [START + HOUR, START + 20 * DAY] {
        fixture.set_time(now);
        assert_eq!(fixture.hours(&first), [(START, 1.0, 1.0, 1.0, 1)]);
        assert_eq!(fixture.hours(&second), [(START, 2.0, 2.0, 2.0, 1)]);
    }
}

#[test]
fn readers_see_each_sample_once_during_flushes() {
    let bed = Fixture::with(|config| config.memory_bytes_max = 30 * 2000);
    let query = Query::Series {
        devices: vec![target("a")],
        metrics: Vec::new(),
        range: range(START, START + DAY),
        step: DAY,
        by_device: false,
    };
    std::thread::scope(|threads| {
        let writer = threads.spawn(|| {
            for number in 0..6000_u32 {
                bed.send("a", START + u64::from(number), &[("t", f64::from(number))]);
                if number % 100 == 0 {
                    bed.history.settle();
                }
            }
        });
        while !writer.is_finished() {
            // The first n numbers, each once.
            for bucket in bed.history.query(&query).unwrap().buckets {
                let Summary { max, sum, .. } = bucket.summary;
                assert_eq!(sum.to_bits(), (max * (max + 1.0) / 2.0).to_bits());
            }
        }
    });
    assert_eq!(bed.samples("a").len(), 6000);
    assert!(bed.files("samples").contains(&"2026-12-05.db".to_owned()));
}

#[test]
fn pages_of_two_nodes_merge_without_a_gap_or_a_repeat() {
    let nodes = [Fixture::new(), Fixture::new()];
    let mut sent = Vec::new();
    for (device, name) in [(0, "a"), (1, "b")] {
        for number in 0..50_u32 {
            let time = START - 1000 + u64::from(number);
            let node = &nodes[usize::from(number % 7 > 1)];
            node.send(name, time, &[("t", 1.0), ("h", 2.0)]);
            sent.extend([(device, time); 2]);
        }
    }
    let (mut read, mut after) = (Vec::new(), None);
    while read.is_empty() || after.is_some() {
        let query = Query::Samples {
            devices: vec![target("a"), target("b")],
            metrics: Vec::new(),
            range: range(0, START),
            after,
            limit: 9,
        };
        let mut merged = QueryResult::default();
        for node in &nodes {
            merged.merge(node.query(&query), &query);
        }
        assert!(merged.samples.len() <= 10);
        let positions = merged.samples.iter().map(|sample| sample.position);
        read.extend(positions.map(|position| (position.device, position.at.millis())));
        after = merged.truncated_at;
    }
    assert_eq!(read, sent);
}

#[test]
fn high_metric_cardinality_does_not_affect_other_devices() {
    let fixture = Fixture::new();
    for number in 0..21_000 {
        fixture.send("rogue", START, &[(&format!("m{number}"), 1.0)]);
    }
    fixture.set_time(START + HOUR);
    fixture.send("a", fixture.now(), &[("t", 1.0)]);
    fixture.set_time(START + 2 * HOUR);

    let query = |devices: &[&str], by_device| {
        fixture.query(&Query::Series {
            devices: devices.iter().copied().map(target).collect(),
            metrics: Vec::new(),
            range: range(START, START + DAY),
            step: DAY,
            by_device,
        })
    };
    let merged = query(&["rogue", "a"], false);
    assert_eq!(
        (merged.buckets.len(), merged.truncated_at.is_some()),
        (1001, true)
    );
    assert_eq!(
        query(&["rogue", "a"], true).exceeded_limit,
        Some(LimitExceeded::Size)
    );
    let rogue_only = query(&["rogue"], true);
    assert_eq!(
        (rogue_only.buckets.len(), rogue_only.truncated_at.is_some()),
        (20_000, true)
    );

    fixture.set_time(START + 20 * DAY);
    assert_eq!(fixture.hours("a"), [(START + HOUR, 1.0, 1.0, 1.0, 1)]);
}

#[test]
fn a_name_of_0_2_selects_unwrapped_samples_unless_a_report_has_that_name() {
    let fixture = Fixture::new();
    fixture.set_time(START + 3 * HOUR);
    fixture.send("d", START, &[("values.t", 1.0)]);
    fixture.send("d", START + HOUR, &[("t", 2.0)]);
    fixture.send("d", START + 2 * HOUR, &[("t", 100.0), ("values.t", 4.0)]);

    // The samples are in memory at first, and only in hourly rows at the end.
    for days in [1, 30, 31] {
        let result = fixture.query(&Query::Series {
            devices: vec![target("d")],
            metrics: vec!["t".to_owned(), "values.t".to_owned()],
            range: range(START, START + DAY),
            step: DAY,
            by_device: false,
        });
        let sums: Vec<_> = result
            .buckets
            .iter()
            .map(|bucket| (&*bucket.metric, bucket.summary.sum))
            .collect();
        assert_eq!(sums, [("t", 102.0), ("values.t", 7.0)]);
        fixture.set_time(START + days * DAY);
    }
}
