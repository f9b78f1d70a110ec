//! Both backends get the same random history, and must return the same results as it ages.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use umbel_core::{device::Presence, streams::Readings, time::Timestamp, zone::Zone};
use umbel_history::{
    Devices, Environment, Event, History, KeyRange, Kind, PresenceSnapshot, Query, QueryResult,
    Target, TimeRange,
    clickhouse::{Rows, maintain::Maintenance},
};
use umbel_tests::{ClickHouseServer, TEST_TIMEOUT, sized};

use super::{ClickHouse, at, range, recover, settings, start, target, write};
use crate::history::clickhouse::maintenance::{begin_round, read_status, roll_up_slice};

const HOUR: u64 = 3_600_000;
const DAY: u64 = 24 * HOUR;
/// 2079-10-28, the day before Berlin's clocks go back. Rows from the future are stored under their
/// day of arrival, so the test needs no control over the server's clock.
const START: u64 = 40_112 * DAY;
const WHOLE: TimeRange = range(START - 2 * DAY, START + 4 * DAY);
/// On both sides of the limit of devices per request.
const DEVICES: [&str; 4] = ["d000", "d499", "d500", "d509"];
const METRICS: [&str; 3] = ["t", "values.t", "é'\\\"]"];

struct TestClock(AtomicU64);

impl Environment for TestClock {
    fn now(&self) -> Timestamp {
        at(self.0.load(Ordering::Relaxed))
    }

    fn free_bytes(&self) -> u64 {
        u64::MAX
    }
}

struct Backends {
    clock: Arc<TestClock>,
    embedded: History,
    clickhouse: Arc<ClickHouse>,
}

impl Backends {
    fn set_time(&self, now: u64) {
        self.embedded.settle();
        self.clock.0.store(now, Ordering::Relaxed);
        self.embedded.settle();
    }

    async fn record_burst(&self, rng: &mut StdRng, now: u64) {
        self.set_time(now);
        let mut rows = Rows::default();
        for received in (now..now + 50).step_by(2) {
            let device = DEVICES.choose(rng).unwrap();
            let readings = random_readings(rng);
            let delay = if rng.random_bool(0.5) {
                rng.random_range(1..40 * HOUR)
            } else {
                0
            };
            let resent = (delay > 0 && rng.random_bool(0.3)).then_some(received + 1);
            for arrival in std::iter::once(received).chain(resent) {
                self.embedded
                    .record(device, at(received - delay), at(arrival), &readings);
                rows.record(
                    device,
                    at(received - delay),
                    at(arrival),
                    arrival,
                    &readings,
                );
            }

            let event = random_event(rng, received);
            self.embedded
                .record_event(device, at(received), at(received), &event);
            rows.record_event(device, at(received), at(received), received, &event);
        }

        // The second insert is a retry after a failover.
        for _ in 0..rng.random_range(1..=2) {
            assert!(write(&self.clickhouse, &rows).await);
        }
        self.set_time(now + HOUR);
    }

    async fn maintain(&self, now: u64) {
        let replica = self
            .clickhouse
            .client
            .first_usable(TEST_TIMEOUT)
            .await
            .unwrap();
        let mut maintenance = Maintenance::new(self.clickhouse.settings.store.clone());
        // Each of the three days takes two rounds.
        for _ in 0..6 {
            self.set_time(now);
            let status = read_status(replica).await.unwrap();
            begin_round(replica, &mut maintenance, &status, at(now))
                .await
                .unwrap();
            while maintenance.next_slice().is_some() {
                roll_up_slice(replica, &mut maintenance, at(now))
                    .await
                    .unwrap();
            }
        }
    }

    /// Returns the number of compared samples and buckets.
    async fn compare(&self, seed: u64) -> usize {
        let mut compared = 0;
        let mut queries = [metric_queries(), timeline_queries()].concat();
        while let Some(mut query) = queries.pop() {
            let expected = normalize(self.embedded.query(&query).unwrap());
            let actual = normalize(self.clickhouse.query(&query).await.unwrap());
            assert_eq!(
                actual,
                expected,
                "seed {seed} at {:?}: {query:?}",
                self.clock.now()
            );
            compared += actual.samples.len() + actual.buckets.len();

            if let Query::Samples { after, .. } = &mut query
                && actual.truncated_at.is_some()
            {
                *after = actual.truncated_at;
                queries.push(query);
            }
        }
        compared
    }
}

/// The order of a report's metrics and the last digits of a sum are unspecified.
fn normalize(mut result: QueryResult) -> QueryResult {
    result
        .samples
        .sort_by_key(|sample| (sample.position, Arc::clone(&sample.metric)));
    for bucket in &mut result.buckets {
        bucket.summary.sum = bucket.summary.average();
    }
    result
}

fn random_readings(rng: &mut StdRng) -> Readings {
    let mut readings = Readings::default();
    for name in METRICS {
        if rng.random_bool(0.6) {
            readings
                .push(name, f64::from(rng.random_range(-400_i32..400)) / 4.0)
                .unwrap();
        }
    }
    readings
}

fn random_event(rng: &mut StdRng, now: u64) -> Event {
    if rng.random_bool(0.3) {
        return Event::Note {
            kind: *Kind::ALL.choose(rng).unwrap(),
            summary: format!("note {now}"),
            details: "{}".to_owned(),
        };
    }
    let states = [
        Presence::Never,
        Presence::Online,
        Presence::Stale,
        Presence::Offline,
    ];
    let [before, after] = [now - 1, now].map(|since| {
        let state = *states.choose(rng).unwrap();
        rng.random_bool(0.9).then(|| PresenceSnapshot {
            state,
            reason: "CONNECTED".to_owned(),
            since: at(since),
        })
    });
    Event::Presence { before, after }
}

fn fleet() -> Vec<Target> {
    (0..510).map(|n| target(&format!("d{n:03}"), 0)).collect()
}

/// Not in name order, and with a device that was created again.
fn scoped() -> Vec<Target> {
    vec![target("d500", START + DAY), target("d000", 0)]
}

fn metric_queries() -> Vec<Query> {
    let mut steps = vec![(WHOLE, HOUR), (WHOLE, HOUR / 3), (WHOLE, 6 * DAY)];
    for zone in ["Europe/Berlin", "Asia/Kolkata"] {
        let zone = Zone::parse(zone).unwrap();
        for day in [START, START + DAY] {
            let [from, to] = [day, day + DAY].map(|local| zone.instant(at(local)).millis());
            steps.push((range(from, to), to - from));
        }
    }

    let mut queries = Vec::new();
    for (devices, metrics) in [
        (fleet(), Vec::new()),
        (scoped(), METRICS.map(str::to_owned).to_vec()),
    ] {
        for (index, &(range, step)) in steps.iter().enumerate() {
            queries.push(Query::Series {
                devices: devices.clone(),
                metrics: metrics.clone(),
                range,
                step,
                by_device: index.is_multiple_of(2),
            });
        }
        queries.push(Query::Samples {
            devices,
            metrics,
            range: WHOLE,
            after: None,
            limit: 150,
        });
    }
    queries
}

fn timeline_queries() -> Vec<Query> {
    let middle = at(START + DAY + 9 * HOUR + 20);
    let timeline = |kinds, until| Query::Timeline {
        device: target("d000", 0),
        kinds,
        range: WHOLE,
        until,
        limit: 20,
    };
    let mut queries = vec![
        timeline(Vec::new(), None),
        timeline(vec![Kind::Presence, Kind::Event], Some((middle, middle))),
    ];

    let [low, high] = KeyRange::ALL.split_in_half().unwrap().map(Devices::Share);
    for devices in [low, high, Devices::Named(scoped())] {
        queries.push(Query::FirstChanges {
            devices: devices.clone(),
            after: middle,
        });
        queries.push(Query::Outages {
            devices,
            range: range(START, START + 2 * DAY),
            step: HOUR,
        });
    }
    queries
}

#[tokio::test]
#[ignore = "system: needs chdb"]
async fn both_backends_return_the_same_results() {
    for seed in 0..sized(1_u64, 4) {
        let server = ClickHouseServer::start();
        let folder = tempfile::tempdir().unwrap();
        let settings = settings(folder.path(), vec![server.url.clone()]);
        let clock = Arc::new(TestClock(START.into()));
        let backends = Backends {
            embedded: History::start(settings.store.clone(), Arc::clone(&clock) as _).unwrap(),
            clickhouse: start(&settings),
            clock,
        };

        let mut rng = StdRng::seed_from_u64(seed);
        for burst in 0..12 {
            backends
                .record_burst(&mut rng, START + (3 + 6 * burst) * HOUR)
                .await;
        }
        recover(&backends.clickhouse).await;

        // Two days are rolled up. Then all three are, and the first has expired.
        backends.maintain(START + 3 * DAY - HOUR).await;
        let complete = backends.compare(seed).await;
        backends.maintain(START + 8 * DAY + 2 * HOUR).await;
        let aged = backends.compare(seed).await;
        assert!((500..complete).contains(&aged), "{complete}, then {aged}");

        backends.maintain(START + 200 * DAY).await;
        let rows = server.sql("SELECT count() FROM merge('^(reports|hourly|timeline)$')");
        assert_eq!(rows.trim(), "0");
    }
}
