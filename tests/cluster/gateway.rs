//! A gateway dies, with and without the owner of its sessions.

use std::time::Duration;

use serde_json::{Value, json};
use umbel_tests::{Cluster, ClusterOptions, Session, eventually};

use crate::cluster::support::QUIET_PERIOD;

const GRACE: &str = "[actors]\nreconnect_grace = \"6s\"\n";

fn cluster() -> Cluster {
    Cluster::with(ClusterOptions {
        extra_config: GRACE,
        ..ClusterOptions::default()
    })
}

/// A device whose will names it.
fn device(name: &str) -> Session {
    Session::new(name).with_will(&format!("wills/{name}"), name)
}

/// Wills seen until none came for a while.
fn wills(watcher: &mut Session) -> Vec<String> {
    let mut seen = Vec::new();
    while let Some(message) = watcher.message(QUIET_PERIOD) {
        seen.push(message.payload);
    }
    seen.sort();
    seen
}

/// F3, G6, G7: devices are stale immediately. After the grace period, only those that did not
/// reconnect go offline, with one will each.
#[test]
fn f3_a_killed_gateways_devices_are_stale_then_offline_with_one_will_unless_they_return() {
    let mut cluster = cluster();
    let gateway = 0;
    // Owned elsewhere, so that only the gateway dies.
    let lost = cluster.name_owned_by(1, "lost");
    let returning = cluster.name_owned_by(2, "back");
    let unaffected = cluster.name_owned_by(1, "stays");
    let mut watcher = cluster.node(1).connect(Session::new("watcher"));
    assert_eq!(watcher.subscribe("wills/#", 1), 1);
    let _lost = cluster.node(gateway).connect(device(&lost));
    let _returning = cluster.node(gateway).connect(device(&returning));
    let _unaffected = cluster.node(2).connect(device(&unaffected));
    for name in [&lost, &returning, &unaffected] {
        cluster.node(1).wait_for_presence(name, "online");
    }
    let since = online_since(&cluster, &unaffected);
    cluster.node_mut(gateway).kill();
    for name in [&lost, &returning] {
        cluster.node(1).wait_for_presence(name, "stale");
    }
    let _reconnected = cluster.node(2).connect(device(&returning));
    cluster.node(1).wait_for_presence(&returning, "online");
    let view = cluster.node(1).wait_for_presence(&lost, "offline");
    assert!(view["reason"].is_string(), "{view}");
    assert_eq!(wills(&mut watcher), std::slice::from_ref(&lost));
    cluster.node(2).wait_for_presence(&returning, "online");
    // G7: devices on other gateways stayed online throughout.
    assert_eq!(online_since(&cluster, &unaffected), since);
}

/// G6, G7: a device that reconnects before its gateway's failure is detected causes no takeover,
/// will or offline event.
#[test]
#[ignore = "slow"]
fn g6_devices_that_return_before_their_gateways_death_is_noticed_have_no_will() {
    let mut cluster = cluster();
    let mut watcher = cluster.node(1).connect(Session::new("watcher"));
    assert_eq!(watcher.subscribe("wills/#", 1), 1);
    let names: Vec<String> = (0..20).map(|n| format!("hasty-{n}")).collect();
    let _before: Vec<Session> = names
        .iter()
        .map(|name| cluster.node(0).connect(device(name)))
        .collect();
    for name in &names {
        cluster.node(1).wait_for_presence(name, "online");
    }
    cluster.node_mut(0).kill();
    let _after: Vec<Session> = names
        .iter()
        .map(|name| {
            eventually(format!("{name} is let in elsewhere"), || {
                let mut session = device(name);
                let code = session.try_open(cluster.node(2).listener_address("mqtt"))?;
                (code == 0).then_some(session)
            })
        })
        .collect();
    assert_eq!(wills(&mut watcher), Vec::<String>::new());
    for name in &names {
        cluster.node(1).wait_for_presence(name, "online");
    }
}

/// G5, G6, G7: the other nodes declare a paused gateway dead, while the gateway itself notices
/// nothing.
#[test]
#[ignore = "slow"]
fn f8_devices_of_a_resumed_gateway_are_online_and_receive_deltas() {
    let cluster = cluster();
    let gateway = 0;
    let mut watcher = cluster.node(1).connect(Session::new("watcher"));
    assert_eq!(watcher.subscribe("wills/#", 1), 1);
    let names = [1, 2].map(|owner| cluster.name_owned_by(owner, "stays"));
    let mut devices = names.clone().map(|name| {
        let mut session = cluster.node(gateway).connect(device(&name));
        let delta = format!("$aws/things/{name}/shadow/update/delta");
        assert_eq!(session.subscribe(&delta, 1), 1);
        session
    });
    for name in &names {
        cluster.node(1).wait_for_presence(name, "online");
    }
    cluster.node(gateway).pause();
    for name in &names {
        cluster.node(1).wait_for_presence(name, "stale");
    }
    cluster.node(gateway).resume();
    for (name, session) in names.iter().zip(&mut devices) {
        cluster.node(1).wait_for_presence(name, "online");
        cluster.node(1).update_with_retry(name, &json!({ "n": 1 }));
        let delta = session.message(Duration::from_secs(20));
        assert!(delta.is_some(), "{name} received no delta");
    }
    assert_eq!(wills(&mut watcher), Vec::<String>::new());
}

fn online_since(cluster: &Cluster, name: &str) -> Value {
    let view = cluster.node(1).wait_for_presence(name, "online");
    view["since"].clone()
}

/// F4, G6: the will is stored in replicated state, not only in the memory of either node.
#[test]
#[ignore = "slow"]
fn f4_gateway_and_owner_killed_together_still_give_one_will() {
    let mut cluster = cluster();
    let victim = 0;
    let lost = cluster.name_owned_by(victim, "lost");
    let returning = cluster.name_owned_by(victim, "back");
    let mut watcher = cluster.node(1).connect(Session::new("watcher"));
    assert_eq!(watcher.subscribe("wills/#", 1), 1);
    let _lost = cluster.node(victim).connect(device(&lost));
    let _returning = cluster.node(victim).connect(device(&returning));
    cluster.node(1).wait_for_presence(&lost, "online");
    cluster.node(1).wait_for_presence(&returning, "online");
    cluster.node_mut(victim).kill();
    let _reconnected = eventually("the device connects to another node", || {
        let mut session = device(&returning);
        let code = session.try_open(cluster.node(2).listener_address("mqtt"))?;
        (code == 0).then_some(session)
    });
    cluster.node(1).wait_for_presence(&lost, "offline");
    assert_eq!(wills(&mut watcher), std::slice::from_ref(&lost));
    cluster.node(1).wait_for_presence(&returning, "online");
    // The restarted node does not publish the will again.
    cluster.node_mut(victim).start();
    cluster.wait_until_stable();
    assert_eq!(wills(&mut watcher), Vec::<String>::new());
}

/// G6, G7: if only the shard owner fails, connections and presence are unaffected.
#[test]
#[ignore = "slow"]
fn g7_an_owner_failure_keeps_devices_online() {
    let mut cluster = cluster();
    let name = cluster.name_owned_by(0, "stays");
    let mut watcher = cluster.node(1).connect(Session::new("watcher"));
    assert_eq!(watcher.subscribe("wills/#", 1), 1);
    let mut session = cluster.node(2).connect(device(&name));
    let since = {
        let view = cluster.node(1).wait_for_presence(&name, "online");
        (view["since"].clone(), view["epoch"].clone())
    };
    cluster.node_mut(0).kill();
    let path = format!("/api/v1/devices/{name}");
    let deadline = std::time::Instant::now() + Duration::from_secs(10);
    let mut response_count = 0;
    while std::time::Instant::now() < deadline {
        if let Some(view) = cluster.node(1).get(&path) {
            assert_eq!(view["state"], "online", "{view}");
            assert_eq!(
                (view["since"].clone(), view["epoch"].clone()),
                since,
                "{view}"
            );
            response_count += 1;
        }
    }
    assert!(response_count > 10, "{response_count} answers");
    assert_eq!(session.publish("x", "y"), 0);
    assert_eq!(wills(&mut watcher), Vec::<String>::new());
}

/// G6: a DISCONNECT suppresses the will, also if the gateway is not the shard owner.
#[test]
#[ignore = "slow"]
fn g6_a_clean_disconnect_publishes_no_will() {
    let cluster = cluster();
    let name = cluster.name_owned_by(0, "polite");
    let rude = cluster.name_owned_by(0, "rude");
    let mut watcher = cluster.node(1).connect(Session::new("watcher"));
    assert_eq!(watcher.subscribe("wills/#", 1), 1);
    cluster.node(2).connect(device(&name)).disconnect();
    cluster.node(1).wait_for_presence(&name, "offline");
    cluster.node(2).connect(device(&rude)).reset();
    cluster.node(1).wait_for_presence(&rude, "offline");
    assert_eq!(wills(&mut watcher), [rude]);
}
