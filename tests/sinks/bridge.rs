//! Three nodes and a real mosquitto, with mutual TLS and a password.

use std::{fs, net::SocketAddr, path::Path, process::Command, time::Duration};

use rustix::process::Signal;
use serde_json::json;
use umbel_testbed::{free_addresses, run_checked};
use umbel_tests::{Cluster, Node, Server, Session, TEST_TIMEOUT, TestCa};

use crate::sinks::support::{Api, client, pem, publish};

/// Starts Mosquitto. The bridge connects to `secure`, where `site/forbidden` is denied. The test
/// connects to `open`.
fn mosquitto(folder: &Path, open: SocketAddr, secure: SocketAddr) -> Server {
    TestCa::create(folder).issue("bridge");
    let mut passwords = Command::new("mosquitto_passwd");
    run_checked(
        passwords
            .args(["-c", "-b", "passwords", "umbel", "open sesame"])
            .current_dir(folder),
    )
    .unwrap();
    fs::write(
        folder.join("rights"),
        "user umbel\ntopic deny site/forbidden\ntopic readwrite #\n",
    )
    .unwrap();
    let (open, port) = (open.port(), secure.port());
    let config = format!(
        "user root\nper_listener_settings true\nmax_packet_size 10000\n\
         listener {open} 127.0.0.1\nallow_anonymous true\n\
         listener {port} 127.0.0.1\ncafile ca/ca.pem\ncertfile ca/server.pem\nkeyfile ca/server.key\nrequire_certificate true\n\
         password_file passwords\nacl_file rights\n"
    );
    fs::write(folder.join("mosquitto.conf"), config).unwrap();
    let mut command = Command::new("/usr/sbin/mosquitto");
    command.args(["-c", "mosquitto.conf"]).current_dir(folder);
    Server::start(command, secure, folder.join("log"), Signal::KILL)
}

/// The next messages, as `topic payload`.
fn next(session: &mut Session, count: usize) -> Vec<String> {
    let messages = (0..count).map(|_| session.message(TEST_TIMEOUT).expect("a message"));
    messages
        .map(|one| format!("{} {}", one.topic, one.payload))
        .collect()
}

fn listener(server: SocketAddr, filter: &str) -> Session {
    let mut session = client(server, "listener");
    assert_eq!(session.subscribe(filter, 1), 1);
    session
}

fn shadow_requests_are_applied_once_in_order(cluster: &Cluster, owner: usize, far: &mut Session) {
    let device = cluster.name_owned_by(owner, "lamp");
    for n in 1..=70 {
        let topic = format!("hub/$aws/things/{device}/shadow/update");
        publish(far, &topic, &json!({"state": {"desired": {"n": n}}}));
    }
    let status = Api(cluster.node(owner).listener_address("http"))
        .wait_for_status("hub", |status| status["received"].as_u64() >= Some(73));
    let shadow = cluster.node(owner).shadow(&device);
    assert_eq!(
        (&shadow["version"], &shadow["desired"]["n"]),
        (&json!(70), &json!(70)),
        "{status}"
    );
}

#[test]
#[ignore = "system: needs Mosquitto"]
fn messages_cross_the_bridge_once_in_both_directions_despite_crashes() {
    let (mut cluster, folder) = (Cluster::start(), tempfile::tempdir().unwrap());
    let (folder, [open, secure]) = (folder.path(), free_addresses().unwrap());
    let mut broker = mosquitto(folder, open, secure);
    let receiver = cluster.index_of(cluster.shards(0).unwrap()[0]["owner"].as_u64().unwrap());
    let witness = cluster.other_indices(receiver)[0];
    let api = Api(cluster.node(witness).listener_address("http"));
    // Each topic is bridged in both directions, which could cause a loop.
    let spec = json!({
        "type": "mqtt", "url": format!("mqtts://{secure}"), "username": "umbel", "password": "not this one",
        "ca": pem(folder, "ca.pem"), "certificate": pem(folder, "bridge.pem"), "key": pem(folder, "bridge.key"),
        "out": [{"filter": "plant/#", "strip": "plant/", "prefix": "site/"}],
        "in": [{"filter": "site/#", "strip": "site/", "prefix": "plant/"}, {"filter": "hub/$aws/things/#", "strip": "hub/"}],
    });
    api.put("sinks/hub", &spec);
    api.wait_for_failure("hub", "refuses the connection");
    api.patch("hub", &json!({"password": "open sesame"}));
    api.wait_for_status("hub", |status| {
        status["state"] == "ok" && status["spool_bytes_max"] == 3_u64 << 30
    });

    let mut here = listener(cluster.node(witness).listener_address("mqtt"), "plant/#");
    let (mut there, mut far) = (listener(open, "site/#"), client(open, "far"));
    for n in cluster.indices() {
        publish(
            &mut client(cluster.node(n).listener_address("mqtt"), &format!("d{n}")),
            "plant/up",
            &json!(n),
        );
        assert_eq!(next(&mut there, 1), [format!("site/up {n}")]);
        assert_eq!(next(&mut here, 1), [format!("plant/up {n}")]);
    }
    for n in 0..3 {
        publish(&mut far, "site/down", &json!(n));
        assert_eq!(next(&mut here, 1), [format!("plant/down {n}")]);
        assert_eq!(next(&mut there, 1), [format!("site/down {n}")]);
    }
    api.wait_for_status("hub", |status| {
        status["received"] == 3 && status["skipped"] == 3
    });
    api.wait_for_delivered("hub", 3);

    shadow_requests_are_applied_once_in_order(&cluster, witness, &mut far);

    let mut device = client(cluster.node(witness).listener_address("mqtt"), "device");
    publish(&mut device, "plant/forbidden", &json!(0));
    publish(&mut device, "plant/large", &json!("x".repeat(20_000)));
    publish(&mut device, "plant/after", &json!(0));
    assert_eq!(next(&mut there, 1), ["site/after 0"]);
    api.wait_for_delivered("hub", 4);
    assert_eq!(
        Api(cluster.node(receiver).listener_address("http"))
            .dead_letters("hub")
            .len(),
        2
    );

    broker.kill();
    for n in 0..50 {
        publish(&mut device, "plant/held", &json!(n));
    }
    api.wait_for_failure("hub", &secure.to_string());
    api.patch("hub", &json!({"paused": true}));
    api.wait_for_status("hub", |status| status["state"] == "paused");
    broker.start_again();
    let mut there = listener(open, "site/held");
    api.patch("hub", &json!({"paused": false}));
    assert_eq!(
        next(&mut there, 50),
        (0..50)
            .map(|n| format!("site/held {n}"))
            .collect::<Vec<_>>()
    );
    api.wait_for_delivered("hub", 54);

    drop(here);
    another_node_receives(&mut cluster, receiver, open);
}

/// The remote broker queues messages until another node takes over.
fn another_node_receives(cluster: &mut Cluster, receiver: usize, open: SocketAddr) {
    let witness = cluster.other_indices(receiver)[0];
    let api = Api(cluster.node(witness).listener_address("http"));
    let mut here = listener(cluster.node(witness).listener_address("mqtt"), "plant/kept");
    let gone = cluster.id(receiver);
    cluster.node_mut(receiver).kill();
    let mut far = client(open, "far");
    for n in 0..5 {
        publish(&mut far, "site/kept", &json!(n));
    }
    let mut came = Vec::new();
    while came.len() < 5 {
        let one = next(&mut here, 1).remove(0);
        came.extend((!came.contains(&one)).then_some(one));
    }
    assert_eq!(
        came,
        (0..5)
            .map(|n| format!("plant/kept {n}"))
            .collect::<Vec<_>>()
    );
    api.wait_for_status("hub", |status| status["missing_nodes"] == json!([gone]));
}

#[test]
#[ignore = "system: needs Mosquitto"]
fn both_versions_take_a_message_once_from_filters_that_overlap_partly() {
    let folder = tempfile::tempdir().unwrap();
    let [open, secure] = free_addresses().unwrap();
    let _broker = mosquitto(folder.path(), open, secure);
    for version in ["5", "3.1.1"] {
        let node = Node::start();
        let api = Api(node.endpoints.http);
        let mut here = listener(node.endpoints.mqtt, "in/#");
        let mut there = listener(open, "out");
        let spec = json!({
            "type": "mqtt", "url": format!("mqtt://{open}"), "mqtt_version": version, "client_id": version,
            "out": [{"filter": "out"}], "in": [{"filter": "in/a/+"}, {"filter": "in/+/b"}],
        });
        api.put("sinks/hub", &spec);
        // Each filter has a topic that only it matches.
        let markers = ["in/a/x", "in/x/b"];
        for topic in markers {
            umbel_tests::eventually(format_args!("a subscription for {topic}"), || {
                publish(&mut there, topic, &json!(0));
                std::iter::from_fn(|| here.message(Duration::from_millis(100)))
                    .find(|one| one.topic == topic)
            });
        }

        for topic in ["in/a/b", "in/a/b"].into_iter().chain(markers) {
            publish(&mut there, topic, &json!(1));
        }
        let mut received = Vec::<String>::new();
        while !markers
            .iter()
            .all(|topic| received.contains(&format!("{topic} 1")))
        {
            received.extend(next(&mut here, 1));
        }
        assert_eq!(
            received.iter().filter(|one| *one == "in/a/b 1").count(),
            2,
            "{version}"
        );

        publish(&mut here, "out", &json!(2));
        assert_eq!(next(&mut there, 1), ["out 2"]);
        api.wait_for_delivered("hub", 1);
    }
}
