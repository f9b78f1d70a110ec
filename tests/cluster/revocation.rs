//! A stolen device is thrown out of the whole cluster, and stays out.

use std::process::Command;

use umbel_tests::{Cluster, Outcome, Plan, Running, eventually, outcome, umbel};

/// What a client of mosquitto needs to come in as a device, through a node.
pub(crate) fn knock(cluster: &Cluster, program: &str, node: usize, device: &str) -> Command {
    let port = cluster.node(node).at("mqtts").port().to_string();
    let folder = cluster.issue_once(device);
    let path = |name: &str| folder.join(name).display().to_string();
    let (certificate, key) = (format!("{device}.pem"), format!("{device}.key"));
    let topic = format!("umbel/devices/{device}/test");
    let mut command = Command::new(program);
    command.args(["-V", "5", "-q", "1", "-h", "localhost", "-p", &port]);
    command.args(["-i", device, "-t", &topic, "--cafile", &path("ca.pem")]);
    command.args(["--cert", &path(&certificate), "--key", &path(&key)]);
    command
}

fn publish(cluster: &Cluster, node: usize, device: &str) -> Outcome {
    let mut command = knock(cluster, "mosquitto_pub", node, device);
    outcome(command.args(["-m", "{}"]), "")
}

fn is_let_in(cluster: &Cluster, node: usize, device: &str) -> bool {
    let done = publish(cluster, node, device);
    done.code == Some(0) && !done.error.contains(" authori")
}

fn revoke(cluster: &Cluster, node: usize, arguments: &[&str]) -> Outcome {
    let server = cluster.node(node).server();
    let command = ["ctl", "--server", &server, "certificate", "revoke"];
    umbel(&[&command[..], arguments].concat())
}

/// The connection that a device has.
pub(crate) fn epoch(cluster: &Cluster, device: &str) -> Option<u64> {
    let client = cluster.node(0).get(&format!("/api/v1/clients/{device}"))?;
    (client["connected"] == true).then(|| client["epoch"].as_u64())?
}

/// G1, G12: also for a node that was away.
#[test]
#[ignore = "system: needs Mosquitto"]
fn a_revoked_device_is_out_of_every_node_and_a_node_that_was_away_lets_it_in_no_more() {
    let mut cluster = Cluster::with(Plan {
        has_certificates: true,
        ..Plan::default()
    });
    let devices = ["cam-0", "cam-1", "cam-2", "cam-3"];
    let open = |(number, device): (usize, &&str)| {
        let mut command = knock(&cluster, "mosquitto_sub", number % 3, device);
        Running::start(&mut command)
    };
    let _connections: Vec<_> = devices.iter().enumerate().map(open).collect();
    let before = devices
        .map(|device| eventually(format!("{device} is connected"), || epoch(&cluster, device)));
    cluster.node_mut(2).kill();
    let done = eventually("a majority revokes", || {
        let done = revoke(&cluster, 0, &["--device", "cam-1"]);
        (done.code == Some(0)).then_some(done)
    });
    assert!(done.error.contains("disconnected: cam-1"), "{done:?}");
    assert!(epoch(&cluster, "cam-1").is_none());
    let again = revoke(&cluster, 0, &["--device", "cam-1"]);
    assert_eq!(
        again.code,
        Some(0),
        "whose answer was lost asks again: {again:?}"
    );
    let stays = |place: usize| epoch(&cluster, devices[place]) == Some(before[place]);
    assert!(stays(0) && stays(3), "the others are none the worse");
    for node in [0, 1] {
        assert!(!is_let_in(&cluster, node, "cam-1"), "node {node}");
    }
    cluster.node_mut(2).start();
    cluster.settled();
    assert!(
        !is_let_in(&cluster, 2, "cam-1"),
        "it heard of it when it came back"
    );
    assert!(is_let_in(&cluster, 2, "cam-9"));
    // By the file of a certificate that never came.
    let folder = cluster.issue_once("cam-8");
    let file = folder.join("cam-8.pem").display().to_string();
    let done = revoke(&cluster, 2, &[&file]);
    assert_eq!(done.code, Some(0), "{done:?}");
    for node in cluster.indices() {
        eventually(format!("node {node} refuses it"), || {
            (!is_let_in(&cluster, node, "cam-8")).then_some(())
        });
    }
    let server = cluster.node(1).server();
    let listed = umbel(&[
        "ctl",
        "--server",
        &server,
        "certificates",
        "--status",
        "revoked",
    ]);
    assert!(
        listed.out.contains("cam-1") && listed.out.contains("cam-8"),
        "{listed:?}"
    );
}
