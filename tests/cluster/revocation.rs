//! Revocation disconnects a device from the whole cluster permanently.

use std::process::Command;

use umbel_tests::{
    BackgroundProcess, Cluster, ClusterOptions, Outcome, eventually, outcome, umbel,
};

/// Builds a mosquitto client command that connects to a node as `device`.
pub(crate) fn device_command(
    cluster: &Cluster,
    program: &str,
    node: usize,
    device: &str,
) -> Command {
    let port = cluster
        .node(node)
        .listener_address("mqtts")
        .port()
        .to_string();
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
    let mut command = device_command(cluster, "mosquitto_pub", node, device);
    outcome(command.args(["-m", "{}"]), "")
}

fn is_accepted(cluster: &Cluster, node: usize, device: &str) -> bool {
    let output = publish(cluster, node, device);
    output.code == Some(0) && !output.error.contains(" authori")
}

fn revoke(cluster: &Cluster, node: usize, arguments: &[&str]) -> Outcome {
    let server = cluster.node(node).server();
    let command = ["ctl", "--server", &server, "certificate", "revoke"];
    umbel(&[&command[..], arguments].concat())
}

/// Returns the epoch of a connected device.
pub(crate) fn epoch(cluster: &Cluster, device: &str) -> Option<u64> {
    let client = cluster.node(0).get(&format!("/api/v1/clients/{device}"))?;
    (client["connected"] == true).then(|| client["epoch"].as_u64())?
}

/// G1, G12: revocation also applies on a node that was down.
#[test]
#[ignore = "system: needs Mosquitto"]
fn a_revoked_device_is_rejected_by_every_node_including_one_that_was_down() {
    let mut cluster = Cluster::with(ClusterOptions {
        has_certificates: true,
        ..ClusterOptions::default()
    });
    let devices = ["cam-0", "cam-1", "cam-2", "cam-3"];
    let open = |(number, device): (usize, &&str)| {
        let mut command = device_command(&cluster, "mosquitto_sub", number % 3, device);
        BackgroundProcess::start(&mut command)
    };
    let _connections: Vec<_> = devices.iter().enumerate().map(open).collect();
    let epochs_before = devices
        .map(|device| eventually(format!("{device} is connected"), || epoch(&cluster, device)));
    cluster.node_mut(2).kill();
    let output = eventually("a quorum commits the revocation", || {
        let output = revoke(&cluster, 0, &["--device", "cam-1"]);
        (output.code == Some(0)).then_some(output)
    });
    assert!(output.error.contains("disconnected: cam-1"), "{output:?}");
    assert!(epoch(&cluster, "cam-1").is_none());
    let repeated = revoke(&cluster, 0, &["--device", "cam-1"]);
    assert_eq!(
        repeated.code,
        Some(0),
        "revocation is idempotent: {repeated:?}"
    );
    let stays_connected =
        |index: usize| epoch(&cluster, devices[index]) == Some(epochs_before[index]);
    assert!(
        stays_connected(0) && stays_connected(3),
        "other devices stay connected"
    );
    for node in [0, 1] {
        assert!(!is_accepted(&cluster, node, "cam-1"), "node {node}");
    }
    cluster.node_mut(2).start();
    cluster.wait_until_stable();
    assert!(
        !is_accepted(&cluster, 2, "cam-1"),
        "the restarted node knows of the revocation"
    );
    assert!(is_accepted(&cluster, 2, "cam-9"));
    // Revoke by file a certificate that has never connected.
    let folder = cluster.issue_once("cam-8");
    let file = folder.join("cam-8.pem").display().to_string();
    let output = revoke(&cluster, 2, &[&file]);
    assert_eq!(output.code, Some(0), "{output:?}");
    for node in cluster.indices() {
        eventually(format!("node {node} refuses it"), || {
            (!is_accepted(&cluster, node, "cam-8")).then_some(())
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
