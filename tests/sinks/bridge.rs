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
        .map(|message| format!("{} {}", message.topic, message.payload))
        .collect()
}

fn listener(server: SocketAddr, filter: &str) -> Session {
    let mut session = client(server, "listener");
    assert_eq!(session.subscribe(filter, 1), 1);
    session
}

fn shadow_requests_are_applied_once_in_order(
    cluster: &Cluster,
    owner: usize,
    remote: &mut Session,
) {
    let device = cluster.name_owned_by(owner, "lamp");
    for n in 1..=70 {
        let topic = format!("hub/$aws/things/{device}/shadow/update");
        publish(remote, &topic, &json!({"state": {"desired": {"n": n}}}));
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
    let (folder, [plain_address, tls_address]) = (folder.path(), free_addresses().unwrap());
    let mut broker = mosquitto(folder, plain_address, tls_address);
    let receiver = cluster.index_of(cluster.shards(0).unwrap()[0]["owner"].as_u64().unwrap());
    let observer = cluster.other_indices(receiver)[0];
    let api = Api(cluster.node(observer).listener_address("http"));
    // Each topic is bridged in both directions, which could cause a loop.
    let spec = json!({
        "type": "mqtt", "url": format!("mqtts://{tls_address}"), "username": "umbel", "password": "not this one",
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

    let mut local_subscriber = listener(cluster.node(observer).listener_address("mqtt"), "plant/#");
    let (mut remote_subscriber, mut remote_publisher) = (
        listener(plain_address, "site/#"),
        client(plain_address, "far"),
    );
    for n in cluster.indices() {
        publish(
            &mut client(cluster.node(n).listener_address("mqtt"), &format!("d{n}")),
            "plant/up",
            &json!(n),
        );
        assert_eq!(next(&mut remote_subscriber, 1), [format!("site/up {n}")]);
        assert_eq!(next(&mut local_subscriber, 1), [format!("plant/up {n}")]);
    }
    for n in 0..3 {
        publish(&mut remote_publisher, "site/down", &json!(n));
        assert_eq!(next(&mut local_subscriber, 1), [format!("plant/down {n}")]);
        assert_eq!(next(&mut remote_subscriber, 1), [format!("site/down {n}")]);
    }
    api.wait_for_status("hub", |status| {
        status["received"] == 3 && status["skipped"] == 3
    });
    api.wait_for_delivered("hub", 3);

    shadow_requests_are_applied_once_in_order(&cluster, observer, &mut remote_publisher);

    let mut device = client(cluster.node(observer).listener_address("mqtt"), "device");
    publish(&mut device, "plant/forbidden", &json!(0));
    publish(&mut device, "plant/large", &json!("x".repeat(20_000)));
    publish(&mut device, "plant/after", &json!(0));
    assert_eq!(next(&mut remote_subscriber, 1), ["site/after 0"]);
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
    api.wait_for_failure("hub", &tls_address.to_string());
    api.patch("hub", &json!({"paused": true}));
    api.wait_for_status("hub", |status| status["state"] == "paused");
    broker.start_again();
    let mut remote_subscriber = listener(plain_address, "site/held");
    api.patch("hub", &json!({"paused": false}));
    assert_eq!(
        next(&mut remote_subscriber, 50),
        (0..50)
            .map(|n| format!("site/held {n}"))
            .collect::<Vec<_>>()
    );
    api.wait_for_delivered("hub", 54);

    drop(local_subscriber);
    another_node_receives(&mut cluster, receiver, plain_address);
}

/// The remote broker queues messages until another node takes over.
fn another_node_receives(cluster: &mut Cluster, receiving_node: usize, plain_address: SocketAddr) {
    let observer = cluster.other_indices(receiving_node)[0];
    let api = Api(cluster.node(observer).listener_address("http"));
    let mut local_subscriber = listener(
        cluster.node(observer).listener_address("mqtt"),
        "plant/kept",
    );
    let killed_id = cluster.id(receiving_node);
    cluster.node_mut(receiving_node).kill();
    let mut remote_publisher = client(plain_address, "far");
    for n in 0..5 {
        publish(&mut remote_publisher, "site/kept", &json!(n));
    }
    let mut received = Vec::new();
    while received.len() < 5 {
        let message = next(&mut local_subscriber, 1).remove(0);
        received.extend((!received.contains(&message)).then_some(message));
    }
    assert_eq!(
        received,
        (0..5)
            .map(|n| format!("plant/kept {n}"))
            .collect::<Vec<_>>()
    );
    api.wait_for_status("hub", |status| {
        status["missing_nodes"] == json!([killed_id])
    });
}

#[test]
#[ignore = "system: needs Mosquitto"]
fn both_versions_take_a_message_once_from_filters_that_overlap_partly() {
    let folder = tempfile::tempdir().unwrap();
    let [plain_address, tls_address] = free_addresses().unwrap();
    let _broker = mosquitto(folder.path(), plain_address, tls_address);
    for version in ["5", "3.1.1"] {
        let node = Node::start();
        let api = Api(node.endpoints.http);
        let mut local = listener(node.endpoints.mqtt, "in/#");
        let mut remote = listener(plain_address, "out");
        let spec = json!({
            "type": "mqtt", "url": format!("mqtt://{plain_address}"), "mqtt_version": version, "client_id": version,
            "out": [{"filter": "out"}], "in": [{"filter": "in/a/+"}, {"filter": "in/+/b"}],
        });
        api.put("sinks/hub", &spec);
        // Each filter has a topic that only it matches.
        let markers = ["in/a/x", "in/x/b"];
        for topic in markers {
            umbel_tests::eventually(format_args!("a subscription for {topic}"), || {
                publish(&mut remote, topic, &json!(0));
                std::iter::from_fn(|| local.message(Duration::from_millis(100)))
                    .find(|message| message.topic == topic)
            });
        }

        for topic in ["in/a/b", "in/a/b"].into_iter().chain(markers) {
            publish(&mut remote, topic, &json!(1));
        }
        let mut received = Vec::<String>::new();
        while !markers
            .iter()
            .all(|topic| received.contains(&format!("{topic} 1")))
        {
            received.extend(next(&mut local, 1));
        }
        assert_eq!(
            received.iter().filter(|one| *one == "in/a/b 1").count(),
            2,
            "{version}"
        );

        publish(&mut local, "out", &json!(2));
        assert_eq!(next(&mut remote, 1), ["out 2"]);
        api.wait_for_delivered("hub", 1);
    }
}
