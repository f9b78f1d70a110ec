//! Rebalancing of client connections.

use std::{
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use umbel_tests::{Cluster, ClusterOptions, Outcome, Session};

const USE_ANOTHER_SERVER: u8 = 0x9c;
const CLIENTS: usize = 12;

fn connect(cluster: &Cluster, node: usize, client: usize) -> Session {
    let session = Session::new(&format!("client-{client}")).durable(60);
    cluster.node(node).connect(session)
}

/// Runs the command while every disconnected client reconnects to node `to`.
fn rebalance(cluster: &Cluster, sessions: &mut [Session], to: usize, rate: &str) -> Outcome {
    let server = cluster.node(1).server();
    let command = [
        "ctl",
        "--server",
        &server,
        "-o",
        "json",
        "cluster",
        "rebalance",
        "--rate",
        rate,
    ];
    thread::scope(|scope| {
        let running = scope.spawn(|| cluster.node(1).umbel(&command));
        while !running.is_finished() {
            for (client, session) in sessions.iter_mut().enumerate() {
                assert_eq!(session.message(Duration::from_millis(5)), None);
                if let Some(reason) = session.disconnect_reason {
                    assert_eq!(reason, USE_ANOTHER_SERVER);
                    *session = connect(cluster, to, client);
                    assert!(session.was_present);
                }
            }
        }
        running.join().unwrap()
    })
}

#[test]
#[ignore = "slow"]
fn an_empty_node_gets_its_share_of_connections_at_the_requested_rate() {
    let cluster = Cluster::with(ClusterOptions {
        nodes: 2,
        shards: 2,
        ..ClusterOptions::default()
    });
    let mut sessions: Vec<Session> = (0..CLIENTS)
        .map(|client| connect(&cluster, 0, client))
        .collect();

    let pinned = rebalance(&cluster, &mut sessions, 0, "1000");
    assert_ne!(pinned.code, Some(0), "{}", pinned.out);
    assert!(
        pinned.error.contains("after 18 disconnects"),
        "{}",
        pinned.error
    );

    let started_at = Instant::now();
    let moved = rebalance(&cluster, &mut sessions, 1, "4");
    assert_eq!(moved.code, Some(0), "{}", moved.error);
    assert!(started_at.elapsed() >= Duration::from_millis(1_500));
    let expected = json!({
        "items": [{ "node": 1, "connections": 6 }, { "node": 2, "connections": 6 }],
        "surplus": 0,
        "missing_nodes": [],
        "disconnected": 6,
    });
    assert_eq!(serde_json::from_str::<Value>(&moved.out).unwrap(), expected);
}
