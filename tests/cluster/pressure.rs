//! Resource pressure: slow subscribers (F26) and the open-file limit (F18).

use std::time::Duration;

use serde_json::json;
use umbel_tests::{Cluster, RawMqtt, Session, TEST_TIMEOUT, connect_packet, eventually};

const DROPPED: &str = "umbel_mqtt_messages_dropped_total";
const MIB: f64 = 1024.0 * 1024.0;
/// Messages that fit in a subscriber's queue (1 MiB by default), so that an active reader loses
/// none.
const BATCH_SIZE: usize = 64;
const PAYLOAD: usize = 8 * 1024;

/// Publishes batches through node 0, and reads each on another node before the next.
fn flood(cluster: &Cluster, reader: &mut Session, batches: usize) {
    let line = "x".repeat(PAYLOAD);
    let lines = vec![line; BATCH_SIZE].join("\n") + "\n";
    for batch in 0..batches {
        let arguments = ["-t", "flood/1", "-q", "1", "-l"];
        let output = cluster.node(0).mosquitto_lines(&arguments, &lines);
        assert_eq!(
            output.code,
            Some(0),
            "the publisher is blocked: {}",
            output.error
        );
        for n in 0..BATCH_SIZE {
            let message = reader.message(TEST_TIMEOUT);
            let length = message.map(|message| message.payload.len());
            assert_eq!(length, Some(PAYLOAD), "message {n} of portion {batch}");
        }
    }
}

fn memory(cluster: &Cluster) -> Vec<f64> {
    let resident_bytes = |n| cluster.node(n).metric("umbel_process_resident_bytes", "");
    cluster.indices().map(resident_bytes).collect()
}

/// F26, G9, G11: two subscribers on another node than the publisher stop reading. One has a
/// persistent session that a third node owns. Their backlog is bounded and drops are counted. The
/// publisher and other subscribers lose nothing.
#[test]
#[ignore = "slow, system: needs Mosquitto"]
fn f26_slow_remote_subscribers_use_bounded_memory_and_do_not_affect_others() {
    let cluster = Cluster::start();
    let mut reader = cluster.node(1).connect(Session::new("reader"));
    assert_eq!(reader.subscribe("flood/#", 1), 1);
    flood(&cluster, &mut reader, 8);
    let before = memory(&cluster);
    let durable = cluster.name_owned_by(1, "lasting");
    let mut slow = [
        cluster.node(2).connect(Session::new("slow")),
        cluster.node(2).connect(Session::new(&durable).durable(600)),
    ];
    for slow in &mut slow {
        assert_eq!(slow.subscribe("flood/#", 1), 1);
    }
    let batches = 48;
    flood(&cluster, &mut reader, batches);
    for (n, (after, before)) in memory(&cluster).iter().zip(before).enumerate() {
        let growth = after - before;
        assert!(
            growth < 24.0 * MIB,
            "node {n} took {} MiB for messages that nobody reads",
            growth / MIB
        );
    }
    eventually("dropped messages are counted", || {
        let dropped = |n| cluster.node(n).metric(DROPPED, "");
        (dropped(1) > 0.0 && dropped(2) > 0.0).then_some(())
    });
    // The subscriber resumes and receives the queued messages, then new ones.
    let [_, mut durable] = slow;
    let mut queued = 0;
    while durable.message(Duration::from_secs(2)).is_some() {
        queued += 1;
    }
    assert!(queued > 0 && queued < batches * BATCH_SIZE, "{queued}");
    flood(&cluster, &mut reader, 1);
    assert!(durable.message(TEST_TIMEOUT).is_some());
}

/// F18: clients exceed the node's open-file limit. Peers, the log and the API still get file
/// descriptors.
#[test]
#[ignore = "slow, system: needs prlimit"]
fn f18_excess_clients_leave_file_descriptors_for_peers_log_and_api() {
    const FILES: u64 = 400;
    let mut cluster = Cluster::start();
    let crowded = 2;
    cluster.node_mut(crowded).terminate();
    cluster.node_mut(crowded).limit_files(FILES);
    cluster.node_mut(crowded).start();
    cluster.wait_until_stable();

    let address = cluster.node(crowded).listener_address("mqtt");
    let mut neighbour = RawMqtt::connected(address, "neighbour", 600);
    let _crowd: Vec<RawMqtt> = (0..2 * FILES)
        .map(|n| {
            let mut client = RawMqtt::open(address);
            client.send(&connect_packet(5, &format!("crowd-{n}"), 600, 0x02));
            client
        })
        .collect();
    eventually("some are refused", || {
        let node = cluster.node(crowded);
        (node.metric("umbel_mqtt_refused_total", "connection_limit") > 0.0).then_some(())
    });

    // Restart a peer, which needs new sockets on both sides, and files for snapshots or logs.
    cluster.node_mut(0).terminate();
    let device = cluster.name_owned_by(crowded, "lamp");
    let version = cluster
        .node(crowded)
        .update_with_retry(&device, &json!({ "n": 1 }));
    cluster.node_mut(0).start();
    cluster.wait_until_stable();
    assert_eq!(cluster.node(0).shadow(&device)["version"], version);

    neighbour.send(&[0xc0, 0]);
    assert_eq!(neighbour.packet().unwrap(), [0xd0, 0]);
    let node = cluster.node(crowded);
    let exhausted = node.metric("umbel_mqtt_accept_exhausted_total", "");
    assert!(exhausted < 1.0, "it ran out of files {exhausted} times");
    assert!(!node.log().contains("Too many open files"));
}
