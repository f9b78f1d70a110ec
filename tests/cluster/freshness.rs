//! A node never authorizes from an outdated catalog, and keeps serving while only the meta group has no leader.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use umbel_tests::{Cluster, ClusterOptions, HttpResponse, Member, Receiver, Session, eventually};

/// The documented time for which a node may ignore a change.
const LEASE: Duration = Duration::from_secs(1);

fn call(node: &Member, token: &str, request: (&str, &str), body: &Value) -> HttpResponse {
    let (bearer, path) = (format!("Bearer {token}"), format!("/api/v1/{}", request.1));
    let headers = [
        ("authorization", &*bearer),
        ("content-type", "application/json"),
    ];
    let response = node.http(request.0, &path, &headers, body.to_string().as_bytes());
    response.unwrap()
}

fn key(node: &Member) -> String {
    let me = node.get("/api/v1/me").unwrap();
    let key = fs::read_to_string(me["key_file"].as_str().unwrap()).unwrap();
    key.trim().to_owned()
}

/// Repeats a request of the node's administrator until it succeeds.
fn change(node: &Member, request: (&str, &str), body: &Value) -> HttpResponse {
    // An attempt that timed out may have taken effect.
    let is_done = |response: &HttpResponse| {
        response.status < 300 || request.0 == "DELETE" && response.status == 404
    };
    eventually(request.1, || {
        Some(call(node, &key(node), request, body)).filter(is_done)
    })
}

/// Creates a token, and waits until every node accepts it.
fn token(cluster: &Cluster) -> String {
    let (node, spec) = (cluster.node(0), json!({ "spec": { "user": "admin" } }));
    let token = eventually("the response has the secret", || {
        let created = change(node, ("PUT", "tokens/script"), &spec).json();
        if created["token"].is_null() {
            change(node, ("DELETE", "tokens/script"), &json!({}));
        }
        created["token"].as_str().map(str::to_owned)
    });
    for node in cluster.running() {
        eventually("the node accepts the token", || {
            let status = call(node, &token, ("GET", "sites"), &json!({})).status;
            (status == 200).then_some(())
        });
    }
    token
}

fn pass(duration: Duration) {
    let started_at = Instant::now();
    while let Some(remaining) = duration.checked_sub(started_at.elapsed()) {
        thread::park_timeout(remaining);
    }
}

#[test]
fn a_resumed_node_rejects_what_was_revoked_during_its_pause_and_feeds_a_new_sink() {
    let cluster = Cluster::with(ClusterOptions {
        has_certificates: true,
        ..ClusterOptions::default()
    });
    let (awake, paused) = (cluster.node(0), cluster.node(2));
    let (hook, folder) = (
        Receiver::start(|_, _| Some((200, ""))),
        cluster.issue("stolen"),
    );
    let [ca, pem, private] = ["ca.pem", "stolen.pem", "stolen.key"].map(|name| folder.join(name));
    let certificate = json!({ "pem": fs::read_to_string(&pem).unwrap() });
    let id = change(awake, ("POST", "certificates"), &certificate).json()["id"].clone();
    let token = token(&cluster);
    let mut app = paused.connect(Session::new(&cluster.name_owned_by(0, "app")));

    paused.pause();
    let revoke = format!("certificates/{}/revoke", id.as_str().unwrap());
    let sink =
        json!({ "spec": { "type": "webhook", "url": hook.url("/"), "topics": ["orders/#"] } });
    change(awake, ("PUT", "sinks/orders"), &sink);
    change(awake, ("DELETE", "tokens/script"), &json!({}));
    change(awake, ("POST", &revoke), &json!({}));
    pass(LEASE);
    thread::scope(|scope| {
        let request = scope.spawn(|| call(paused, &token, ("GET", "sites"), &json!({})).status);
        let connect = scope.spawn(|| {
            let mut stolen = Session::new("stolen").with_certificate(&ca, &pem, &private);
            stolen.try_open(paused.listener_address("mqtts"))
        });
        let publish = scope.spawn(|| app.publish("orders/1", "{}"));
        // Lets the three requests reach the sockets of the paused node.
        pass(LEASE / 4);
        paused.resume();
        assert!(matches!(request.join().unwrap(), 401 | 503));
        assert_ne!(connect.join().unwrap(), Some(0));
        if publish.join().unwrap() == 0 {
            hook.wait_for("/", 1);
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_node_without_quorum_rejects_tokens_and_messages_but_can_be_diagnosed() {
    let mut cluster = Cluster::start();
    let token = token(&cluster);
    let mut app = cluster.node(0).connect(Session::new("app"));
    cluster.node_mut(1).kill();
    cluster.node_mut(2).kill();
    let status =
        |cluster: &Cluster, path| call(cluster.node(0), &token, ("GET", path), &json!({})).status;
    eventually("the node knows that it is stale", || {
        (cluster.node(0).metric("umbel_cluster_catalog_stale", "") > 0.0).then_some(())
    });
    assert_eq!(status(&cluster, "sites"), 503);
    assert_eq!(status(&cluster, "cluster/nodes"), 200);
    assert_eq!(app.publish("orders/1", "{}"), 0x83);
    cluster.node_mut(1).start();
    eventually("the node serves again", || {
        (status(&cluster, "sites") == 200).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn devices_connect_while_only_the_meta_group_has_no_leader() {
    let mut cluster = Cluster::with(ClusterOptions {
        nodes: 1,
        ..ClusterOptions::default()
    });
    for _ in 0..3 {
        let (token, n) = (cluster.token(), cluster.prepare());
        let path = cluster.node(n).config();
        let roles = "[cluster]\nroles = [\"shards\", \"gateway\"]\n";
        fs::write(
            &path,
            fs::read_to_string(&path)
                .unwrap()
                .replace("[cluster]\n", roles),
        )
        .unwrap();
        cluster.join(n, &token);
        cluster.node_mut(n).start();
    }
    cluster.wait_until_stable();
    let token = token(&cluster);
    cluster.node_mut(0).kill();
    let node = cluster.node(1);
    let write = call(
        node,
        &key(node),
        ("PUT", "sites/hq"),
        &json!({ "spec": {} }),
    );
    assert!(
        write.status >= 500,
        "the only voter is gone: {}",
        write.text()
    );
    pass(LEASE);
    for n in 1..4 {
        let mut device = eventually("a device connects", || {
            let mut device = Session::new(&format!("door-{n}"));
            (device.try_open(cluster.node(n).listener_address("mqtt")) == Some(0)).then_some(device)
        });
        assert_eq!(device.publish("doors/state", "{}"), 0);
        assert_eq!(
            call(cluster.node(n), &token, ("GET", "sites"), &json!({})).status,
            200
        );
    }
}
