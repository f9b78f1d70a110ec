//! Half-open connections (F23) and flapping devices (F25).

use serde_json::Value;
use umbel_tests::{Cluster, ClusterOptions, Session, eventually};

use crate::cluster::support::QUIET_PERIOD;

/// F23, G6, G7: no FIN, no reset, nothing gets through any more in either direction.
#[test]
#[ignore = "slow, system: needs root"]
fn f23_half_open_devices_are_offline_by_their_keep_alive_with_one_will_each() {
    let cluster = Cluster::with(ClusterOptions {
        allows_partitions: true,
        extra_config: "[actors]\nreconnect_grace = \"1s\"\n",
        ..ClusterOptions::default()
    });
    let gateway = 0;
    let files = || cluster.node(gateway).metric("umbel_process_open_files", "");
    let before = files();
    let mut watcher = cluster.node(1).connect(Session::new("watcher"));
    assert_eq!(watcher.subscribe("wills/#", 1), 1);
    // The devices are spread over all shard owners, which learn of the timeout from the gateway.
    let names: Vec<String> = (0..9).map(|n| format!("vanished-{n}")).collect();
    let _gone: Vec<Session> = names
        .iter()
        .map(|name| {
            let device = Session::new(name).keep_alive(3);
            let device = device.with_will(&format!("wills/{name}"), name);
            cluster.node(gateway).connect(device)
        })
        .collect();
    let stays = cluster.node(2).connect(Session::new("stays"));
    for name in &names {
        cluster.node(1).wait_for_presence(name, "online");
    }
    let since = cluster.node(1).wait_for_presence("stays", "online")["since"].clone();
    cluster.drop_client_traffic(gateway);
    for name in &names {
        let view = cluster.node(1).wait_for_presence(name, "offline");
        let reason = view["reason"].to_string().to_lowercase();
        assert!(reason.contains("keep"), "{view}");
    }
    let mut wills = Vec::new();
    while let Some(will) = watcher.message(QUIET_PERIOD) {
        wills.push(will.payload);
    }
    wills.sort();
    assert_eq!(wills, names, "one will each");
    // The peers never acknowledge the close, but the sockets must still be released.
    eventually("their sockets are closed", || {
        (files() <= before + 3.0).then_some(())
    });
    assert_eq!(
        cluster.node(1).wait_for_presence("stays", "online")["since"],
        since
    );
    drop(stays);
}

/// Gets a device from a node that it is not connected to.
fn view(cluster: &Cluster, name: &str) -> Value {
    eventually(format!("{name} is known"), || {
        cluster.node(2).get(&format!("/api/v1/devices/{name}"))
    })
}

fn lines(cluster: &Cluster) -> usize {
    let line_count = |n| cluster.node(n).log().lines().count();
    cluster.indices().map(line_count).sum()
}

/// F25: flapping devices are marked, cause at most one event per connect and disconnect, are not
/// logged, and do not affect others.
#[test]
#[ignore = "slow"]
fn f25_flapping_devices_are_marked_and_do_not_affect_others() {
    const BREAKS: usize = 8;
    let cluster = Cluster::start();
    let quiet: Vec<String> = (0..30).map(|n| format!("quiet-{n}")).collect();
    let mut sessions: Vec<Session> = quiet
        .iter()
        .enumerate()
        .map(|(n, name)| cluster.node(n % 3).connect(Session::new(name)))
        .collect();
    let before: Vec<Value> = quiet.iter().map(|name| view(&cluster, name)).collect();
    let mut watcher = cluster.node(2).connect(Session::new("watcher"));
    assert_eq!(watcher.subscribe("$aws/events/presence/#", 1), 1);
    let lines_before = lines(&cluster);
    let flapping = ["flaps-0", "flaps-1", "flaps-2"];
    for n in 0..BREAKS {
        for name in flapping {
            let node = cluster.node(n % 2);
            let session = eventually(format!("{name} is let in"), || {
                let mut session = Session::new(name);
                let code = session.try_open(node.listener_address("mqtt"))?;
                (code == 0).then_some(session)
            });
            session.reset();
        }
    }
    for name in flapping {
        eventually(format!("{name} is called flapping"), || {
            (view(&cluster, name)["flapping"] == true).then_some(())
        });
        cluster.node(2).wait_for_presence(name, "offline");
    }
    let mut events = 0;
    while let Some(event) = watcher.message(QUIET_PERIOD) {
        events += usize::from(event.topic.contains("flaps"));
    }
    let max_events = 2 * BREAKS * flapping.len();
    assert!(
        (1..=max_events).contains(&events),
        "{events} events, {max_events} at most"
    );
    let new_lines = lines(&cluster) - lines_before;
    assert!(new_lines < BREAKS, "{new_lines} lines of log");
    for ((name, session), before) in quiet.iter().zip(&mut sessions).zip(before) {
        session.ping();
        let after = view(&cluster, name);
        assert_eq!(after["flapping"], false);
        for field in ["state", "since", "epoch"] {
            assert_eq!(after[field], before[field], "{name}: {field}");
        }
    }
}
