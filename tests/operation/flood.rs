//! Connection floods: existing clients keep working and legitimate clients can connect.

use std::{
    fs,
    io::Write,
    net::TcpStream,
    process::Command,
    time::{Duration, Instant},
};

use umbel_testbed::usage;
use umbel_tests::{Node, RawMqtt, campaign, eventually, mosquitto_pub, outcome};

const PING: [u8; 2] = [0xc0, 0];

fn responds_to_ping(wire: &mut RawMqtt) -> bool {
    wire.send(&PING);
    wire.packet().is_some_and(|packet| packet == [0xd0, 0])
}

#[test]
#[ignore = "system: needs Mosquitto"]
fn a_thousand_stalled_handshakes_do_not_block_other_clients() {
    // No slot becomes free by a timeout.
    let node = Node::with(&[("UMBEL__MQTT__CONNECT_TIMEOUT", "10m")]);
    let mut neighbour = RawMqtt::connected(node.endpoints.mqtt, "neighbour", 600);
    let dribblers: Vec<TcpStream> = (0..1_000)
        .map(|_| {
            let mut stream = TcpStream::connect(node.endpoints.mqtt).unwrap();
            // The start of a CONNECT, and then nothing.
            stream.write_all(&[0x10, 0x20, 0]).unwrap();
            stream
        })
        .collect();
    for client in ["honest-1", "honest-2", "honest-3"] {
        let mut honest = RawMqtt::connected(node.endpoints.mqtt, client, 60);
        assert!(responds_to_ping(&mut honest));
    }
    mosquitto_pub(&node, &["-t", "a", "-m", "b", "-q", "1"]);
    assert!(responds_to_ping(&mut neighbour));
    drop(dribblers);
    eventually("all stalled connections are closed", || {
        let page = node.http("GET", "/metrics", &[], b"").text();
        let opening = page.lines().find(|line| {
            line.starts_with("umbel_mqtt_connections")
                && line.contains("opening")
                && line.contains("\"tcp\"")
        })?;
        opening.ends_with(" 0").then_some(())
    });
    // The flood must not log one line per connection.
    assert!(node.log().lines().count() < 100, "{}", node.log().len());
}

#[test]
#[ignore = "system: needs prlimit"]
#[expect(
    clippy::disallowed_methods,
    reason = "measures CPU time over a fixed interval"
)]
fn file_descriptor_exhaustion_neither_spins_nor_drops_connections() {
    let node = Node::start();
    let mut neighbour = RawMqtt::connected(node.endpoints.mqtt, "neighbour", 600);
    let open_files = fs::read_dir(format!("/proc/{}/fd", node.pid()))
        .unwrap()
        .count();
    let limit = format!("--nofile={}:", open_files + 4);
    let pid = node.pid().to_string();
    let limited = outcome(Command::new("prlimit").args(["--pid", &pid, &limit]), "");
    assert_eq!(limited.code, Some(0), "{}", limited.error);
    let connections: Vec<TcpStream> = (0..50)
        .map(|_| TcpStream::connect(node.endpoints.mqtt).unwrap())
        .collect();
    assert!(
        responds_to_ping(&mut neighbour),
        "the existing connection stays open"
    );
    let cpu = || usage(node.pid()).unwrap().cpu;
    let (started_at, cpu_before) = (Instant::now(), cpu());
    // The interval for measuring CPU time.
    std::thread::sleep(Duration::from_secs(2));
    let cpu_spent = cpu().saturating_sub(cpu_before);
    assert!(
        cpu_spent < started_at.elapsed() / 2,
        "it spins: {cpu_spent:?}"
    );
    drop(connections);
    let unlimited = outcome(
        Command::new("prlimit").args(["--pid", &pid, "--nofile=4096:"]),
        "",
    );
    assert_eq!(unlimited.code, Some(0), "{}", unlimited.error);
    eventually("new connections are accepted again", || {
        let mut client = RawMqtt::open(node.endpoints.mqtt);
        client.send(&umbel_tests::connect_packet(4, "late", 60, 2));
        client.packet()
    });
    assert!(responds_to_ping(&mut neighbour));
}

#[test]
#[ignore = "system: a chaos campaign"]
fn malformed_packets_do_not_affect_other_clients() {
    campaign("rubbish", &["--packets", "10000", "--seed", "1"]);
}
