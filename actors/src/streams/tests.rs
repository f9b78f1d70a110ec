//! Report forwarding with owner changes, lost responses and leaderless shards.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use umbel_core::{
    device::Admission,
    extensions::Extensions,
    ids::{Name, ShardId},
    json::members,
    message::{Message, Qos},
    query::Query,
    streams::{
        Author, Event, Failure, HistoryPort, Latest, NotStored, OnStored, Readings, Report,
        SavedValues, SequencedReport, StateValue, Status, Stream, TELEMETRY,
    },
    time::Timestamp,
};

use super::rpc::{
    Batch, ForwardReports, ForwardedReport, GetLatestValues, GetStreamStatuses, HandOverLatest,
    StoreOutcome, StoreReports, StreamRequest, StreamResponse,
};
use crate::{
    Filter, Receipt, Urgency,
    heartbeats::cluster_tests::hex,
    ports::Clock as _,
    rpc::RequestId,
    tests::{
        device, eventually, fast_config,
        router::net::{TestCluster, shard},
    },
};

/// The history of all nodes: reports, waiting owners and sequences.
#[derive(Default)]
struct History(Mutex<Vec<Report>>, Mutex<Vec<OnStored>>, Mutex<Vec<u64>>);

impl HistoryPort for History {
    fn append(&self, reports: Vec<SequencedReport>, on_stored: Option<OnStored>) {
        self.2
            .lock()
            .extend(reports.iter().map(|sequenced| sequenced.sequence));
        self.1.lock().extend(on_stored);
        self.0
            .lock()
            .extend(reports.into_iter().map(|sequenced| sequenced.report));
    }
}

impl History {
    fn attach(net: &TestCluster, nodes: u64) -> Arc<Self> {
        let history = Arc::new(Self::default());
        for node in 1..=nodes {
            net.router(node)
                .local()
                .attach_history(Arc::clone(&history) as _);
        }
        history
    }

    /// Waits for `count` reports and returns their values of `n`.
    async fn values(&self, count: usize) -> Vec<f64> {
        eventually("history has them", || self.0.lock().len() >= count).await;
        let reports = self.0.lock();
        reports
            .iter()
            .filter_map(|report| report.readings.get("n"))
            .collect()
    }
}

fn publish(net: &TestCluster, node: u64, id: &str, payload: String) {
    let topic = format!("umbel/devices/{id}/telemetry");
    let message = Message::from_cluster(topic, payload.into(), Qos::AtMostOnce, net.clock.wall());
    assert!(
        net.router(node)
            .tap(&message, Author::Trusted, Urgency::Now)
            .is_matched
    );
}

fn report(net: &TestCluster, node: u64, id: &str, n: u32) {
    publish(net, node, id, format!(r#"{{"n":{n}}}"#));
}

/// Publishes a report of the device `d` with QoS 1.
fn report_acknowledged(net: &TestCluster, node: u64) -> Receipt {
    report_with_urgency(net, node, Urgency::Now)
}

fn report_with_urgency(net: &TestCluster, node: u64, urgency: Urgency) -> Receipt {
    let (topic, payload) = ("umbel/devices/d/telemetry".to_owned(), r#"{"n":1}"#.into());
    let message = Message::from_cluster(topic, payload, Qos::AtLeastOnce, net.clock.wall());
    let tapped = net.router(node).tap(&message, Author::Trusted, urgency);
    tapped.writes.history_receipt.expect("the publisher waits")
}

fn status(net: &TestCluster, node: u64) -> Status {
    let mut all = net.router(node).local().common.streams.statuses();
    all.remove(TELEMETRY).expect("it is built in")
}

#[tokio::test]
async fn reports_wait_for_an_owner_and_arrive_once_and_in_order() {
    let net = TestCluster::new(3).await;
    let history = History::attach(&net, 3);
    net.lose_next("reports", || {});
    for n in 0..100 {
        report(&net, 1, "d", n);
    }
    history.values(100).await;
    // This report is sent only after the previous batch is acknowledged. A new owner could not
    // recognize a retry of that batch.
    report(&net, 1, "d", 100);
    history.values(101).await;
    net.set_owner(shard("d"), None);
    for n in 101..200 {
        report(&net, 1, "d", n);
    }
    net.set_owner(shard("d"), Some(2));
    assert_eq!(
        history.values(200).await,
        (0..200).map(f64::from).collect::<Vec<_>>()
    );
    assert!(net.rpc_count("reports") < 50, "they travel together");
    for node in 1..=3 {
        let latest = net.router(node).latest(&device("d")).await.expect("read");
        assert_eq!(latest.get("n").map(|latest| latest.value), Some(199.0));
    }
}

#[tokio::test]
async fn a_publisher_gets_the_result_of_the_history_write_also_after_a_lost_response() {
    let net = TestCluster::new(2).await;
    let history = History::attach(&net, 2);
    let mut sent = 0;
    for gateway in [1, 2] {
        for result in [Ok(()), Err(NotStored)] {
            net.lose_next("reports", || {});
            let receipt = report_acknowledged(&net, gateway);
            sent += 1;
            history.values(sent).await;
            assert_eq!(receipt.result(), None);
            let on_stored = history.1.lock().pop().expect("the owner waits");
            on_stored(result);
            assert_eq!(receipt.wait().await, result);
        }
    }
    assert_eq!(history.0.lock().len(), sent, "a retry writes nothing");
}

#[tokio::test(start_paused = true)]
async fn rare_reports_share_a_request_and_urgent_ones_do_not_wait_for_it() {
    for (urgency, expected_requests) in [(Urgency::NextRound, 10..=12), (Urgency::Now, 100..=100)] {
        let net = TestCluster::new(2).await;
        let mut receipts = Vec::new();
        for _ in 0..100 {
            receipts.push(report_with_urgency(&net, 1, urgency));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        for receipt in receipts {
            assert_eq!(receipt.wait().await, Ok(()));
        }

        let requests = net.rpc_count("reports");
        assert!(expected_requests.contains(&requests), "{requests}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_publisher_is_rejected_when_its_shard_stays_without_an_owner() {
    let net = TestCluster::new(2).await;
    let history = History::attach(&net, 2);
    net.set_owner(shard("d"), None);
    assert_eq!(report_acknowledged(&net, 1).wait().await, Err(NotStored));
    net.set_owner(shard("d"), Some(2));
    assert_eq!(history.values(1).await, [1.0]);
}

#[tokio::test]
async fn a_shard_without_an_owner_fills_its_queue_and_not_that_of_the_others() {
    let net = TestCluster::new(2).await;
    let history = History::attach(&net, 2);
    let mut names = (0..).map(|n| format!("d{n}"));
    let other = names
        .find(|name| shard(name) != shard("d"))
        .expect("a name");
    net.set_owner(shard("d"), None);
    // A report reserves queue capacity according to its payload size.
    let batch = vec![format!(r#"{{"n":1{}}}"#, " ".repeat(1024)); 500].join(",");
    while status(&net, 1).dropped == 0 {
        publish(&net, 1, "d", format!("[{batch}]"));
    }
    let failure = status(&net, 1).last_failure.expect("a sample");
    assert!(failure.reason.contains("the queue for"), "{failure:?}");
    assert_eq!(report_acknowledged(&net, 1).result(), Some(Err(NotStored)));
    report(&net, 1, &other, 7);
    assert_eq!(history.values(1).await, [7.0]);
}

#[tokio::test]
async fn devices_are_found_by_their_latest_values_until_they_are_deleted() {
    let net = TestCluster::new(2).await;
    let history = History::attach(&net, 2);
    let router = net.router(1);
    for (id, n) in [("low", Some(5)), ("high", Some(80)), ("silent", None)] {
        router
            .create_device(&device(id), "{}".into())
            .await
            .expect("created");
        if let Some(n) = n {
            report(&net, 1, id, n);
        }
    }
    history.values(2).await;
    for (query, expected) in [
        ("metrics.n:<20", &["low"][..]),
        ("NOT metrics.n:<20", &["high", "silent"]),
    ] {
        let filter = Filter {
            query: Some(Query::parse(query).expect("a query")),
            ..Filter::default()
        };
        let page = router
            .devices(filter.clone(), None, 10)
            .await
            .expect("a page");
        let found: Vec<_> = page.devices.iter().map(|view| view.id.as_str()).collect();
        assert_eq!(found, expected);
        let totals = router.tally(filter, None).await.expect("a count");
        assert_eq!(totals.tally.count, expected.len() as u64);
    }
    router
        .delete_device(&device("low"), None)
        .await
        .expect("deleted");
    wait_for_latest(&net, 2, "low", None).await;
    wait_for_latest(&net, 2, "high", Some(80.0)).await;
}

/// Waits until a node has loaded the shard of `id`, and its latest `n` is `expected`.
async fn wait_for_latest(net: &TestCluster, node: u64, id: &str, expected: Option<f64>) {
    let router = net.router(node);
    let shard = router.local().shard_of_key(id);
    eventually("the owner has the value", || {
        let is_loaded = shard.term().is_ok() && shard.latest_values.read().is_loaded;
        let latest = shard
            .latest_values
            .read()
            .get(&device(id))
            .and_then(|values| values.get("n"));
        is_loaded && latest.map(|latest| latest.value) == expected
    })
    .await;
}

#[tokio::test]
async fn latest_values_follow_their_shard_and_saved_ones_survive_a_kill() {
    let net = TestCluster::new(3).await;
    let router = net.router(1);
    for id in ["kept", "reused"] {
        let created = router.create_device(&device(id), "{}".into()).await;
        created.expect("created");
    }
    net.set_all_owners(Some(2));
    let all = ["kept", "reused", "unregistered"];
    for id in all {
        report(&net, 1, id, 5);
        wait_for_latest(&net, 2, id, Some(5.0)).await;
    }
    net.set_all_owners(Some(3));
    for id in all {
        wait_for_latest(&net, 3, id, Some(5.0)).await;
    }
    net.router(3)
        .save_latest_values(Duration::from_secs(10))
        .await;
    let reused = device("reused");
    router.delete_device(&reused, None).await.expect("deleted");
    net.clock.advance(Duration::from_millis(1));
    let created = router.create_device(&reused, "{}".into()).await;
    created.expect("created");

    net.kill(3);
    net.set_all_owners(Some(1));
    for (id, expected) in all.into_iter().zip([Some(5.0), None, Some(5.0)]) {
        wait_for_latest(&net, 1, id, expected).await;
    }
}

#[tokio::test]
async fn erased_values_return_neither_from_a_delayed_report_nor_from_a_checkpoint() {
    let net = TestCluster::new(3).await;
    let history = History::attach(&net, 3);
    net.set_all_owners(Some(2));
    report(&net, 1, "d", 5);
    wait_for_latest(&net, 2, "d", Some(5.0)).await;
    net.router(2)
        .save_latest_values(Duration::from_secs(10))
        .await;

    let router = net.router(1);
    let cutoff = net.clock.shared() + Duration::from_millis(1);
    let erasure = router.record_erasure(&device("d"), cutoff).await.unwrap();
    router.clear_erased_device(erasure).await.unwrap();
    report(&net, 1, "d", 6);
    net.clock.advance(Duration::from_millis(1));
    publish(&net, 1, "d", r#"{"later":1}"#.to_owned());
    assert_eq!(history.values(2).await, [5.0]);
    wait_for_latest(&net, 2, "d", None).await;

    net.kill(2);
    net.set_all_owners(Some(3));
    wait_for_latest(&net, 3, "d", None).await;
}

#[tokio::test]
async fn a_handover_is_erased_by_its_arrival_time_and_a_repeated_clear_keeps_newer_values() {
    let net = TestCluster::new(1).await;
    let router = net.router(1);
    let before = net.clock.shared();
    let cutoff = before + Duration::from_secs(1);
    let erasure = router.record_erasure(&device("d"), cutoff).await.unwrap();
    router.clear_erased_device(erasure.clone()).await.unwrap();
    // A restarted owner has only the marker.
    drop(std::mem::take(&mut *router.local().erasures().write()));

    for (saved_at, at, value) in [(before, cutoff, 5.0), (cutoff, before, 6.0)] {
        let saved = SavedValues {
            metrics: vec![("n".to_owned(), Latest { value, at })],
            saved_at,
            unregistered_at: Some(saved_at),
            ..SavedValues::default()
        };
        let owner = router.local().shard(&crate::tests::client("d"));
        super::checkpoint::accept(owner, vec![(device("d"), saved)]).unwrap();
    }
    router.clear_erased_device(erasure).await.unwrap();
    wait_for_latest(&net, 1, "d", Some(6.0)).await;
}

#[tokio::test]
async fn dropped_reports_are_counted_cluster_wide() {
    let mut config = fast_config();
    config.rules.admission = Admission::Listed;
    let net = TestCluster::with(2, config).await;

    report(&net, 1, "stranger", 1);
    eventually("its owner drops it", || status(&net, 2).dropped == 1).await;
    publish(&net, 2, "stranger", "rubbish".to_owned());
    let statuses = net.router(1).stream_statuses().await;
    let sum = statuses.streams.get(TELEMETRY).expect("it is built in");
    assert_eq!(
        (sum.messages, sum.reports, sum.failures, sum.dropped),
        (2, 1, 1, 1)
    );
    assert_eq!(statuses.missing_nodes, []);
}

#[test]
fn report_rpc_encoding_is_stable() {
    let at = Timestamp::from_millis;
    let mut readings = Readings::default();
    readings.push("a", 1.0).expect("a reading");
    let report = Report {
        device: device("d"),
        stream: "s".into(),
        at: at(4),
        received_at: at(5),
        readings,
        event: Some(Box::new(Event {
            kind: "k".to_owned(),
            data: "{}".to_owned(),
        })),
        states: None,
        extensions: Extensions::NONE,
    };

    let batch = Batch {
        id: RequestId::default(),
        shard: ShardId(3),
        reports: vec![ForwardedReport {
            report,
            is_for_history: true,
            first_sequence: None,
        }],
    };
    let status = Status {
        messages: 1,
        reports: 2,
        failures: 3,
        dropped: 4,
        last_message_at: Some(at(5)),
        last_failure: Some(Failure::new(at(6), "r".to_owned())),
    };

    let requests = [
        StreamRequest::Forward(ForwardReports {
            batches: vec![batch],
        }),
        StreamRequest::Latest(GetLatestValues {
            device: device("d"),
        }),
        StreamRequest::Statuses(GetStreamStatuses),
    ];
    let responses = [
        StreamResponse::RejectedShards(vec![ShardId(3)]),
        StreamResponse::Latest(
            [(
                "a".to_owned(),
                Latest {
                    value: 1.0,
                    at: at(4),
                },
            )]
            .into(),
        ),
        StreamResponse::Statuses([("s".to_owned(), status)].into()),
    ];

    assert_eq!(
        requests.map(|ask| hex(&ask)),
        [
            "0001000000030101640173040502610a01000000000000f03f01016b027b7d01",
            "010164",
            "02"
        ]
    );
    assert_eq!(
        responses.map(|responses| hex(&responses)),
        [
            "000103",
            "01010161000000000000f03f04",
            "0201017301020304010501060172000000"
        ]
    );
}

#[test]
fn store_and_hand_over_encoding_is_stable() {
    let at = Timestamp::from_millis;
    let store = StreamRequest::Store(StoreReports { batches: vec![] });
    assert_eq!(hex(&store), "0300");
    let stored = StreamResponse::Stored(StoreOutcome {
        retry: vec![ShardId(3)],
        failed: vec![ShardId(4)],
    });
    assert_eq!(hex(&stored), "0301030104");
    let (value, saved_at) = (1.0, at(5));
    let saved = SavedValues {
        metrics: vec![("a".to_owned(), Latest { value, at: at(4) })],
        saved_at,
        unregistered_at: Some(at(6)),
        ..SavedValues::default()
    };
    let hand_over = StreamRequest::HandOver(HandOverLatest {
        shard: ShardId(3),
        devices: vec![(device("d"), saved)],
    });
    assert_eq!(hex(&hand_over), "0403010164010161000000000000f03f04050106");
}

#[tokio::test(start_paused = true)]
async fn a_retry_waits_for_a_queued_report_and_repeats_a_failed_one() {
    let net = TestCluster::new(2).await;
    let history = History::attach(&net, 2);
    let topic = "umbel/devices/d/telemetry".to_owned();
    let message = Message::from_cluster(
        topic,
        r#"{"n":1}"#.into(),
        Qos::AtLeastOnce,
        net.clock.wall(),
    );
    net.set_owner(shard("d"), None);
    let receipt = report_acknowledged(&net, 1);
    assert_eq!(receipt.wait().await, Err(NotStored));
    net.set_owner(shard("d"), Some(2));

    for (writes, result) in [(1, Err(NotStored)), (2, Ok(()))] {
        net.router(1)
            .retry_history(&message, Author::Trusted, &receipt);
        history.values(writes).await;
        let on_stored = history.1.lock().pop().expect("the owner waits");
        on_stored(result);
        assert_eq!(receipt.wait().await, result);
        assert_eq!(history.0.lock().len(), writes);
    }
}

#[tokio::test]
async fn rejected_reports_keep_their_sequences_on_each_later_owner() {
    let net = TestCluster::new(3).await;
    let history = History::attach(&net, 3);
    let topic = "umbel/devices/d/telemetry".to_owned();
    let payload = r#"[{"n":1},{"n":1}]"#.into();
    let message = Message::from_cluster(topic, payload, Qos::AtLeastOnce, net.clock.wall());
    let gateway = net.router(1);
    net.set_owner(shard("d"), Some(2));
    let tapped = gateway.tap(&message, Author::Trusted, Urgency::Now);
    let receipt = tapped.writes.history_receipt.expect("the publisher waits");

    for (written, next_owner) in [(2, 3), (4, 1)] {
        history.values(written).await;
        history.1.lock().clear();
        assert_eq!(receipt.wait().await, Err(NotStored));
        net.set_owner(shard("d"), Some(next_owner));
        gateway.retry_history(&message, Author::Trusted, &receipt);
    }

    history.values(6).await;
    let sequences = history.2.lock().clone();
    assert_eq!(sequences, [sequences[0], sequences[0] + 1].repeat(3));
}

#[tokio::test]
async fn a_change_of_a_state_that_history_dropped_is_written_again() {
    let net = TestCluster::new(2).await;
    let history = History::attach(&net, 2);
    net.set_owner(shard("d"), Some(2));
    let spec = members(r#"{"states":["fault"]}"#).expect("JSON");
    let stream =
        Stream::from_spec(&Name::parse(TELEMETRY).expect("a name"), &spec).expect("a stream");
    for node in [1, 2] {
        net.router(node).local().set_streams(vec![stream.clone()]);
    }

    for (result, change_count) in [(Err(NotStored), 1), (Ok(()), 2), (Ok(()), 2)] {
        let topic = "umbel/devices/d/telemetry".to_owned();
        let message = Message::from_cluster(
            topic,
            r#"{"fault":"E12"}"#.into(),
            Qos::AtLeastOnce,
            net.clock.wall(),
        );
        let tapped = net.router(1).tap(&message, Author::Trusted, Urgency::Now);
        eventually("the owner waits", || !history.1.lock().is_empty()).await;
        let on_stored = history.1.lock().pop().expect("the owner waits");
        on_stored(result);
        assert_eq!(tapped.writes.wait().await, result);

        let reports = history.0.lock();
        assert_eq!(
            reports.iter().flat_map(Report::state_values).count(),
            change_count
        );
    }
    let states = net
        .router(1)
        .latest_states(&device("d"))
        .await
        .expect("an owner");
    assert_eq!(states[0].value, StateValue::Text("E12".into()));
}
