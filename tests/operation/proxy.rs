//! TLS passthrough behind `HAProxy` with PROXY protocol v2, and MQTT over WebSocket.

use std::{
    fs,
    net::{SocketAddr, TcpStream},
    path::Path,
    process::Command,
};

use umbel_testbed::free_addresses;
use umbel_tests::{
    BackgroundProcess, ConfiguredNode, Node, Outcome, TestCa, eventually, outcome, python,
};

use super::{
    enrolment::{create_bootstrap_ca, shell_ok, start_tls_node_with},
    provisioning::TEMPLATE,
    provisioning_log::wait_for_log_entry,
};

const PROXIED_TLS_CONFIG: &str = r#"
[tls]
ca = "@/ca/ca.pem"
certificate = "@/ca/server.pem"
key = "@/ca/server.key"

[[listener]]
name = "mqtts"
kind = "tls"
bind = "127.0.0.1:0"
identity = "certificate"
proxy_protocol = true
"#;

/// An address of this machine that is not the balancer's.
const CLIENT: &str = "127.0.0.77";

#[test]
#[ignore = "system: needs HAProxy"]
fn the_client_address_is_preserved_behind_haproxy() {
    let node = ConfiguredNode::start(PROXIED_TLS_CONFIG, |folder| {
        TestCa::create(folder).issue("lamp");
    });
    let (_balancer, port) = balancer(&node);
    let port = port.to_string();
    let path = |name: &str| node.folder().join("ca").join(name);
    let client = |program: &str| {
        let mut command = Command::new(program);
        command.args(["-h", "localhost", "-p", &port, "-A", CLIENT, "-i", "lamp"]);
        command.arg("--cafile").arg(path("ca.pem"));
        command.arg("--cert").arg(path("lamp.pem"));
        command.arg("--key").arg(path("lamp.key"));
        command
    };
    eventually("haproxy answers", || {
        let mut publish = client("mosquitto_pub");
        let output = outcome(
            publish.args(["-t", "$aws/things/lamp/shadow/get", "-m", "{}", "-q", "1"]),
            "",
        );
        (output.code == Some(0)).then_some(())
    });
    let topic = "$aws/things/lamp/shadow/get/accepted";
    let _device = BackgroundProcess::start(client("mosquitto_sub").args(["-t", topic, "-W", "60"]));
    let session = eventually("the device is online", || {
        let device = node.http("GET", "/api/v1/devices/lamp", &[], b"").json();
        (device["state"] == "online").then(|| device["session"].clone())
    });
    assert_eq!(session["ip"], CLIENT, "{session}");
    // A connection without the PROXY header is rejected.
    let mut direct = Command::new("mosquitto_pub");
    let direct_port = node.listener_address("mqtts").port().to_string();
    direct.args([
        "-h",
        "localhost",
        "-p",
        &direct_port,
        "-i",
        "lamp",
        "-t",
        "x",
        "-m",
        "x",
    ]);
    direct.arg("--cafile").arg(path("ca.pem"));
    assert_ne!(outcome(&mut direct, "").code, Some(0));
}

/// Starts `HAProxy` in front of the device listener. Returns the process and its port.
fn balancer(node: &ConfiguredNode) -> (BackgroundProcess, u16) {
    let [port] = free_addresses().unwrap().map(|at| at.port());
    let file = node.folder().join("haproxy.cfg");
    let settings = format!(
        "defaults\n mode tcp\n timeout connect 5s\n timeout client 60s\n timeout server 60s\n\
         listen mqtts\n bind 127.0.0.1:{port}\n server node {} send-proxy-v2\n",
        node.listener_address("mqtts")
    );
    fs::write(&file, settings).unwrap();
    let running = BackgroundProcess::start(Command::new("haproxy").arg("-db").arg("-f").arg(&file));
    (running, port)
}

#[test]
#[ignore = "system: needs HAProxy"]
fn the_aws_device_client_flow_enrolls_and_renews_behind_haproxy() {
    let node = start_tls_node_with("proxy_protocol = true\n");
    create_bootstrap_ca(&node);
    let policy = "kind: policy\nname: device\nspec: {Version: '2012-10-17', Statement: [{Effect: Allow, Action: 'iot:*', Resource: '*'}]}";
    fs::write(
        node.folder().join("all.yaml"),
        format!("{policy}\n---{TEMPLATE}"),
    )
    .unwrap();
    shell_ok(&node, "umbel ctl apply -f all.yaml");
    let (_balancer, port) = balancer(&node);
    eventually("haproxy listens", || {
        TcpStream::connect(("127.0.0.1", port)).ok()
    });
    let (port, folder) = (port.to_string(), node.folder().to_str().unwrap());
    let output = python("device_client.py", &[folder, &port, CLIENT]);
    assert!(output.ends_with("ok\n"), "{output}");
    assert_eq!(
        wait_for_log_entry(&node, "claim", "accepted", "")["address"],
        CLIENT
    );
    eventually("the first certificate is inactive", || {
        let over = shell_ok(&node, "umbel ctl certificates --status inactive");
        over.contains("lamp-1").then_some(())
    });
}

const PLAINTEXT_LISTENER: &str = r#"
[[listener]]
name = "mqtt"
kind = "tcp"
bind = "127.0.0.1:0"
identity = "anonymous"
proxy_protocol = true
"#;

/// Starts `HAProxy` with the shipped configuration in front of `nodes`. Returns the process, the
/// TLS port and the plaintext address.
fn start_shipped_haproxy(nodes: &[&ConfiguredNode]) -> (BackgroundProcess, u16, SocketAddr) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/deploy/haproxy/haproxy.cfg");
    let [mqtts, mqtt] = free_addresses().unwrap().map(|address| address.port());

    let mut haproxy = Command::new("haproxy");
    haproxy.arg("-db").arg("-f").arg(file);
    haproxy.env("UMBEL_MQTTS_BIND", format!("127.0.0.1:{mqtts}"));
    haproxy.env("UMBEL_MQTT_BIND", format!("127.0.0.1:{mqtt}"));

    for n in 0..3 {
        haproxy.env(format!("UMBEL_NODE_{}", n + 1), "127.0.0.1");
        // A missing node must not affect the others.
        for listener in ["mqtts", "mqtt", "http"] {
            let port = nodes
                .get(n)
                .map_or(1, |node| node.listener_address(listener).port());
            let name = format!("UMBEL_{}_{}", listener.to_uppercase(), n + 1);
            haproxy.env(name, port.to_string());
        }
    }

    let plain = SocketAddr::from(([127, 0, 0, 1], mqtt));
    (BackgroundProcess::start(&mut haproxy), mqtts, plain)
}

/// Publishes as `lamp`, with its certificate, from an address of its own.
fn publish(folder: &Path, port: u16) -> Outcome {
    let path = |name: &str| folder.join("ca").join(name);
    let mut command = Command::new("mosquitto_pub");
    let port = port.to_string();
    command.args(["-h", "localhost", "-p", &port, "-A", CLIENT, "-i", "lamp"]);
    command.args(["-t", "$aws/things/lamp/shadow/get", "-m", "{}", "-q", "1"]);
    command.arg("--cafile").arg(path("ca.pem"));
    command.arg("--cert").arg(path("lamp.pem"));
    command.arg("--key").arg(path("lamp.key"));
    outcome(&mut command, "")
}

#[test]
#[ignore = "system: needs HAProxy"]
fn the_shipped_haproxy_configuration_balances_over_the_nodes_that_are_ready() {
    let listener_config = format!("{PROXIED_TLS_CONFIG}{PLAINTEXT_LISTENER}");
    let first = ConfiguredNode::start(&listener_config, |folder| {
        TestCa::create(folder).issue("lamp");
    });
    let ca = first.folder().join("ca");
    let mut second = ConfiguredNode::start(&listener_config, |folder| {
        fs::create_dir(folder.join("ca")).unwrap();
        for entry in fs::read_dir(&ca).unwrap() {
            let from = entry.unwrap().path();
            fs::copy(&from, folder.join("ca").join(from.file_name().unwrap())).unwrap();
        }
    });
    let (_balancer, port, plain) = start_shipped_haproxy(&[&first, &second]);
    let opened_count = |node: &ConfiguredNode| {
        let page = node.http("GET", "/metrics", &[], b"").text();
        let lines = page
            .lines()
            .filter(|line| line.starts_with("umbel_mqtt_opened_total"));
        let counts = lines.filter_map(|line| line.rsplit_once(' ')?.1.parse::<u64>().ok());
        counts.sum::<u64>()
    };
    eventually("devices get to both nodes", || {
        let output = publish(first.folder(), port);
        (output.code == Some(0) && opened_count(&first) > 0 && opened_count(&second) > 0)
            .then_some(())
    });

    // A plaintext client always reaches the same node.
    let is_on_first = |client: &str| {
        let path = format!("/api/v1/devices/{client}");
        first.http("GET", &path, &[], b"").status == 200
    };
    let is_on_second = |client: &str| {
        let path = format!("/api/v1/devices/{client}");
        second.http("GET", &path, &[], b"").status == 200
    };
    for client in ["a", "b", "c", "d"] {
        for _ in 0..3 {
            let mut command = Command::new("mosquitto_pub");
            let port = plain.port().to_string();
            command.args(["-h", "127.0.0.1", "-p", &port, "-i", client]);
            command.args(["-t", "x", "-m", "x", "-q", "1"]);
            let output = outcome(&mut command, "");
            assert_eq!(output.code, Some(0), "{}", output.error);
        }
        assert!(
            is_on_first(client) != is_on_second(client),
            "{client} was at both nodes"
        );
    }

    // A stopping node first becomes unready, so it gets no new connections.
    second.send_sigterm();
    second.wait_for_exit();
    let mut streak = 0;
    eventually("all clients reach the remaining node", || {
        let output = publish(first.folder(), port);
        streak = if output.code == Some(0) {
            streak + 1
        } else {
            0
        };
        (streak == 10).then_some(())
    });
}

#[test]
#[ignore = "system: needs Python packages"]
fn paho_connects_over_websocket() {
    let node = Node::start();
    let port = node.endpoints.ws.port().to_string();
    for version in ["3", "5"] {
        let output = python(
            "paho_websocket.py",
            &["--host", "127.0.0.1", "--port", &port, "--version", version],
        );
        assert!(output.ends_with("ok\n"), "{output}");
    }
}
