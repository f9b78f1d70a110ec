//! Shutdown. On SIGTERM, a node notifies its clients and exits cleanly and on time. Closed output
//! pipes do not stop it.

use std::{
    fs,
    process::{Command, Stdio},
};

use serde_json::Value;
use umbel_tests::{ConfiguredNode, RawMqtt, connect_packet, eventually, program, request};

#[test]
fn sigterm_notifies_clients_and_exits_cleanly() {
    let mut node = ConfiguredNode::start(
        "[node]\ndata_dir = \"@/data\"\ndrain = \"4s\"\n[[listener]]\nname = \"mqtt\"\nkind = \"tcp\"\n\
         bind = \"127.0.0.1:0\"\nidentity = \"client-id\"\n",
        |_| (),
    );
    let mut v5_client = RawMqtt::open(node.listener_address("mqtt"));
    v5_client.send(&connect_packet(5, "five", 60, 0x02));
    assert_eq!(v5_client.packet().unwrap().get(3), Some(&0));
    let mut v3_client = RawMqtt::connected(node.listener_address("mqtt"), "three", 60);
    node.send_sigterm();
    let disconnect = v5_client.packet().expect("DISCONNECT");
    assert_eq!(
        (disconnect[0], disconnect[2]),
        (0xe0, 0x8b),
        "{disconnect:x?}"
    );
    assert!(v5_client.is_closed_by_peer() && v3_client.is_closed_by_peer());
    assert_eq!(node.wait_for_exit(), Some(0));
    let log = node.log();
    assert!(
        log.contains("draining") && log.contains("\"ended\""),
        "{log}"
    );
}

#[test]
fn a_node_survives_closed_stdout_and_stderr() {
    let folder = tempfile::tempdir().unwrap();
    let (config, ports) = (
        folder.path().join("umbel.toml"),
        folder.path().join("ports"),
    );
    let text = "[http]\nbind = \"127.0.0.1:0\"\n[[listener]]\nname = \"mqtt\"\nkind = \"tcp\"\nbind = \"127.0.0.1:0\"\n\
                identity = \"client-id\"\n";
    fs::write(&config, text).unwrap();
    let mut command = Command::new(program("umbel"));
    command.args(["node", "--config"]).arg(&config);
    command.arg("--ports-file").arg(&ports);
    command.env("UMBEL__NODE__DATA_DIR", folder.path().join("data"));
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut node = command.spawn().unwrap();
    // As when a disk is full, or the reader at the other end of the pipe dies.
    drop((node.stdout.take(), node.stderr.take()));
    let at: Value = eventually("the node still starts", || {
        assert_eq!(node.try_wait().unwrap(), None, "the node exited");
        serde_json::from_slice(&fs::read(&ports).ok()?).ok()
    });
    let http = at["http"].as_str().unwrap().parse().unwrap();
    let alive = request(http, "GET", "/livez", &[], b"").unwrap();
    node.kill().unwrap();
    node.wait().unwrap();
    assert_eq!(alive.status, 200);
}
