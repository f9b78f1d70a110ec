//! `umbel dev --nodes 3`: one command starts a cluster that survives a node failure and leaves no
//! processes behind.

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    process::{Child, Command, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use umbel_tests::{eventually, program, request};

/// The command, killed when dropped; its nodes go with it.
struct Dev(Child);

impl Drop for Dev {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn start(folder: &Path) -> (Dev, Vec<Value>) {
    let ports = folder.join("ports.json");
    let stdout = fs::File::create(folder.join("told")).unwrap();
    let child = Command::new(program("umbel"))
        .args([
            "dev",
            "--nodes",
            "3",
            "--devices",
            "3",
            "--any-port",
            "--data",
        ])
        .arg(folder.join("data"))
        .arg("--ports-file")
        .arg(&ports)
        .env("UMBEL__CLUSTER__SHARDS", "6")
        .stdin(Stdio::null())
        .stdout(stdout)
        .spawn()
        .unwrap();
    let mut dev = Dev(child);

    let nodes = eventually("the nodes report their ports", || {
        let exit_status = dev.0.try_wait().unwrap();
        assert!(
            exit_status.is_none(),
            "the command exited with {exit_status:?}"
        );
        let ports: Value = serde_json::from_slice(&fs::read(&ports).ok()?).ok()?;
        ports["nodes"].as_array().cloned()
    });

    // An ephemeral port could be taken before its node starts, or while it is down.
    let ephemeral = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap();
    let lowest: u16 = ephemeral
        .split_whitespace()
        .next()
        .unwrap()
        .parse()
        .unwrap();
    let link_port = fs::read_to_string(folder.join("data/node-1/link-port")).unwrap();
    assert!(
        link_port.parse::<u16>().unwrap() < lowest.max(20_000),
        "{link_port}"
    );
    (dev, nodes)
}

fn get(node: &Value, path: &str) -> Option<Value> {
    let address: SocketAddr = node["http"].as_str()?.parse().ok()?;
    let response = request(address, "GET", path, &[], b"").ok()?;
    (response.status == 200).then(|| response.json())
}

fn pid(node: &Value) -> Pid {
    let pid = node["pid"].as_i64().unwrap();
    Pid::from_raw(i32::try_from(pid).unwrap()).unwrap()
}

fn is_alive(node: &Value) -> bool {
    let status = fs::read_to_string(format!("/proc/{}/status", node["pid"]));
    status.is_ok_and(|status| !status.contains("State:\tZ"))
}

fn is_served(node: &Value, nodes_up: u64) -> Option<()> {
    let cluster = get(node, "/api/v1/cluster")?;
    let is_ready = cluster["shards_served"] == 6 && cluster["nodes_up"] == nodes_up;
    is_ready.then_some(())
}

fn is_healthy(node: &Value) -> Option<()> {
    let cluster = get(node, "/api/v1/cluster")?;
    (cluster["shards_ok"] == 6 && cluster["nodes_up"] == 3).then_some(())
}

#[test]
#[ignore = "slow"]
fn a_dev_cluster_survives_a_kill_and_leaves_no_processes() {
    let folder = tempfile::tempdir().unwrap();
    let (mut dev, nodes) = start(folder.path());
    assert_eq!(nodes.len(), 3);
    eventually("all shards are fully replicated", || is_healthy(&nodes[0]));
    eventually("simulated devices are seen from any node", || {
        let devices = get(&nodes[1], "/api/v1/devices?state=online")?;
        (devices["items"].as_array()?.len() == 3).then_some(())
    });

    kill_process(pid(&nodes[2]), Signal::KILL).unwrap();
    eventually("the other nodes keep serving", || is_served(&nodes[0], 2));
    eventually("its devices are back on the others", || {
        let devices = get(&nodes[0], "/api/v1/devices?state=online")?;
        (devices["items"].as_array()?.len() == 3).then_some(())
    });

    let output = || fs::read_to_string(folder.path().join("told")).unwrap_or_default();
    eventually("the command reports the failover", || {
        output().contains("is served again").then_some(())
    });
    let has_warning = output().contains("unfit for benchmarks");
    assert_eq!(has_warning, cfg!(debug_assertions), "{}", output());

    let dev_pid = Pid::from_raw(i32::try_from(dev.0.id()).unwrap()).unwrap();
    kill_process(dev_pid, Signal::TERM).unwrap();
    assert!(dev.0.wait().unwrap().success());
    assert!(!nodes.iter().any(is_alive), "a node outlived the command");
}

/// Removes the second node as soon as the others have a quorum without it.
fn remove_second(nodes: &[Value]) {
    let address: SocketAddr = nodes[0]["http"].as_str().unwrap().parse().unwrap();
    let json = [("content-type", "application/json")];
    let path = format!("/api/v1/cluster/nodes/{}/remove", nodes[1]["node"]);
    eventually("a node is removed", || {
        let response = request(address, "POST", &path, &json, br#"{"force":true}"#).ok()?;
        (response.status == 204).then_some(())
    });
}

fn end(mut dev: Dev, folder: &Path) {
    let me = Pid::from_raw(i32::try_from(dev.0.id()).unwrap()).unwrap();
    kill_process(me, Signal::TERM).unwrap();
    assert!(dev.0.wait().unwrap().success());
    fs::remove_file(folder.join("ports.json")).unwrap();
}

#[test]
fn a_removed_node_rejoins_with_a_new_id() {
    let folder = tempfile::tempdir().unwrap();
    let numbers = |nodes: &[Value]| {
        let numbers = nodes.iter().filter_map(|node| node["node"].as_u64());
        numbers.collect::<Vec<_>>()
    };
    let (dev, nodes) = start(folder.path());
    remove_second(&nodes);
    eventually("the node exits", || (!is_alive(&nodes[1])).then_some(()));
    end(dev, folder.path());
    let (dev, nodes) = start(folder.path());
    assert_eq!(numbers(&nodes), [1, 3, 4]);
    eventually("every group has three replicas", || {
        let members = get(&nodes[0], "/api/v1/cluster/nodes")?;
        let mut members = members["items"].as_array()?.iter();
        let votes = |node: &Value| node["meta"] == "voter" || node["meta"] == "leader";
        members
            .all(|node| votes(node) && node["copies"] == 6)
            .then_some(())
    });
    eventually("all replicas are voters", || is_healthy(&nodes[0]));
    // A stopped node detects its removal at its next start.
    kill_process(pid(&nodes[1]), Signal::KILL).unwrap();
    remove_second(&nodes);
    end(dev, folder.path());
    let (_dev, nodes) = start(folder.path());
    assert_eq!(numbers(&nodes), [1, 4, 5]);
}

#[test]
#[ignore = "slow"]
fn nodes_end_with_the_command_even_if_it_is_killed() {
    let folder = tempfile::tempdir().unwrap();
    let (mut dev, nodes) = start(folder.path());
    dev.0.kill().unwrap();
    dev.0.wait().unwrap();
    eventually("no node is left", || {
        (!nodes.iter().any(is_alive)).then_some(())
    });
}
