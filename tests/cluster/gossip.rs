//! Gossip is only a hint: forged or lost gossip does not change shard ownership.

use std::{
    net::UdpSocket,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use umbel_tests::{
    Cluster, ClusterOptions, Member, RawMqtt, Session, check_metric_labels, eventually,
};

/// Owners and terms.
fn terms(cluster: &Cluster) -> Vec<(Value, Value)> {
    let shards = eventually("the shards are listed", || cluster.shards(0));
    shards
        .iter()
        .map(|shard| (shard["owner"].clone(), shard["term"].clone()))
        .collect()
}

/// Waits until owners and terms are stable, because a new cluster first rebalances its shards.
fn settled_terms(cluster: &Cluster) -> Vec<(Value, Value)> {
    let mut seen = (terms(cluster), Instant::now());
    eventually("the owners are stable", || {
        let now = terms(cluster);
        if now != seen.0 {
            seen = (now, Instant::now());
        }
        (seen.1.elapsed() > Duration::from_secs(8)).then(|| seen.0.clone())
    })
}

/// F29, T32: unauthenticated packets change nothing and are counted.
#[test]
#[ignore = "slow"]
fn f29_forged_gossip_changes_no_owner() {
    let cluster = Cluster::start();
    let before = settled_terms(&cluster);
    let liar = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut packet = vec![1, 0, 0, 0, 1];
    packet.extend([7; 400]);
    for n in 0..2_000_usize {
        for node in cluster.running() {
            let length = 5 + n % 400;
            liar.send_to(&packet[..length], node.link()).unwrap();
        }
    }
    for node in cluster.running() {
        eventually("forged packets are counted", || {
            (node.metric("umbel_gossip_refused_total", "") >= 100.0).then_some(())
        });
        assert!(node.metric("umbel_gossip_members", "alive") >= 2.0);
    }
    assert_eq!(terms(&cluster), before);
    cluster
        .node(0)
        .update_with_retry("lamp", &json!({ "n": 1 }));
}

/// F29: only gossip is blocked. It marks all peers as down, but no shard moves, no client sees an
/// error and no device goes stale. Needs root.
#[test]
#[ignore = "slow, system: needs root"]
fn f29_losing_gossip_affects_no_shard_or_client() {
    let cluster = Cluster::with(ClusterOptions {
        allows_partitions: true,
        ..ClusterOptions::default()
    });
    let before = settled_terms(&cluster);
    let device = cluster.name_owned_by(1, "stays");
    let _session = cluster.node(0).connect(Session::new(&device));
    let online = cluster.node(2).wait_for_presence(&device, "online");
    cluster.drop_gossip();
    let mut n = 0;
    eventually("gossip marks all peers as down", || {
        n += 1;
        let (status, body) = cluster.node(2).update("lamp", &json!({ "n": n })).ok()?;
        assert_eq!(status, 200, "{body}");
        let dead = |node: &Member| node.metric("umbel_gossip_members", "down") >= 2.0;
        cluster.running().all(dead).then_some(())
    });
    assert_eq!(terms(&cluster), before);
    let view = cluster.node(2).wait_for_presence(&device, "online");
    assert_eq!(view["since"], online["since"]);
    cluster.heal();
    eventually("gossip marks all peers as alive", || {
        let alive = |node: &Member| node.metric("umbel_gossip_members", "alive") >= 2.0;
        cluster.running().all(alive).then_some(())
    });
    assert_eq!(terms(&cluster), before);
}

/// The dashboard and the alert rules use metrics that cluster nodes export.
#[test]
fn dashboard_and_alerts_match_the_metrics_of_a_cluster() {
    let cluster = Cluster::start();
    cluster
        .node(0)
        .update_with_retry("lamp", &json!({ "n": 1 }));
    let json = [("content-type", "application/json")];
    let created = cluster.node(0).http(
        "PUT",
        "/api/v1/devices/door",
        &json,
        br#"{"region":"north"}"#,
    );
    assert_eq!(created.unwrap().status, 201);
    let _door = RawMqtt::connected(cluster.node(0).listener_address("mqtt"), "door", 0);
    eventually("its region is counted", || {
        cluster
            .running()
            .find(|node| node.metric("umbel_alert_group_devices", "north") > 0.0)
    });
    let (mut compared, mut unseen) = (0, None);
    for node in cluster.running() {
        let page = node.http("GET", "/metrics", &[], b"").unwrap().text();
        let (matchers, missing) = check_metric_labels(&page);
        compared += matchers;
        unseen = Some(match unseen {
            None => missing,
            Some(before) => &before & &missing,
        });
    }
    assert!(compared > 60, "{compared} matchers compared");
    // Exported only after a fault.
    let optional_prefixes = [
        "umbel_mqtt_messages_dropped",
        "umbel_http_panics",
        "umbel_state_size",
        "umbel_link_busy",
        "umbel_link_downs",
        // Only where there is a sink or a site: compared in their tests.
        "umbel_sink_",
        "umbel_site_",
    ];
    for name in unseen.unwrap() {
        assert!(
            optional_prefixes
                .iter()
                .any(|prefix| name.starts_with(prefix)),
            "{name} is on no page"
        );
    }
}
