//! Policies attached to a certificate apply on every node, and to open connections.

use umbel_tests::{
    BackgroundProcess, Cluster, ClusterOptions, Outcome, eventually, outcome, umbel,
};

use super::revocation::{device_command, epoch};

const REPORTERS: &str = r#"
kind: policy
name: reporters
spec:
  Version: "2012-10-17"
  Statement:
    - {Effect: Allow, Action: "iot:Connect", Resource: "client/${iot:ClientId}"}
    - {Effect: Allow, Action: "iot:Publish", Resource: "topic/reports/${iot:Connection.Thing.ThingName}"}
"#;

fn ctl(cluster: &Cluster, node: usize, arguments: &[&str]) -> Outcome {
    let server = cluster.node(node).server();
    let command = ["ctl", "--server", &server];
    let output = umbel(&[&command[..], arguments].concat());
    assert_eq!(output.code, Some(0), "{arguments:?}: {output:?}");
    output
}

/// Attaches the policy to the certificate of a device, or detaches it, through a node.
fn change_attachment(cluster: &Cluster, node: usize, verb: &str, device: &str) -> Outcome {
    let file = cluster.issue_once(device).join(format!("{device}.pem"));
    let file = file.display().to_string();
    ctl(cluster, node, &["certificate", verb, &file, "reporters"])
}

fn may_publish(cluster: &Cluster, node: usize, device: &str, topic: &str) -> bool {
    let mut command = device_command(cluster, "mosquitto_pub", node, device);
    let output = outcome(command.args(["-t", topic, "-m", "{}"]), "");
    output.code == Some(0) && !output.error.contains(" authori")
}

#[test]
#[ignore = "system: needs Mosquitto"]
fn attached_policies_apply_on_every_node_and_to_open_connections() {
    let cluster = Cluster::with(ClusterOptions {
        has_certificates: true,
        ..ClusterOptions::default()
    });
    let own_topic = "umbel/devices/cam-1/test";
    let mut command = device_command(&cluster, "mosquitto_sub", 0, "cam-1");
    let subscriber = BackgroundProcess::start(command.args(["-C", "2"]));
    let before = eventually("cam-1 is connected", || epoch(&cluster, "cam-1"));

    let publish = |text| {
        let outcome = cluster
            .node(1)
            .mosquitto_pub(&["-q", "1", "-t", own_topic, "-m", text]);
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
        eventually("the client's queue is empty", || {
            let client = cluster.node(0).get("/api/v1/clients/cam-1")?;
            (client["queued"] == 0 && client["inflight"] == 0).then_some(())
        });
    };

    eventually("cam-1 has subscribed", || {
        let client = cluster.node(0).get("/api/v1/clients/cam-1")?;
        (client["subscriptions"] == 1).then_some(())
    });
    publish("before");

    let file = cluster.node(0).folder().join("reporters.yaml");
    std::fs::write(&file, REPORTERS).unwrap();
    ctl(&cluster, 1, &["apply", "-f", file.to_str().unwrap()]);
    let attached = change_attachment(&cluster, 1, "attach", "cam-1");
    assert!(attached.out.contains("reporters"), "{attached:?}");
    publish("hidden");

    change_attachment(&cluster, 2, "attach", "cam-2");
    for node in cluster.indices() {
        let is_allowed = |device, topic| may_publish(&cluster, node, device, topic);
        assert!(is_allowed("cam-2", "reports/cam-2"), "node {node}");
        assert!(!is_allowed("cam-2", "reports/cam-1"), "node {node}");
        assert!(
            !is_allowed("cam-2", "umbel/devices/cam-2/test"),
            "node {node}"
        );
        assert!(
            is_allowed("cam-3", "umbel/devices/cam-3/test"),
            "cam-3 has no attached policy"
        );
    }

    let server = cluster.node(0).server();
    let delete = ["ctl", "--server", &server, "delete", "policy", "reporters"];
    let in_use = umbel(&delete);
    assert!(in_use.error.contains("in use by certificate"), "{in_use:?}");

    for device in ["cam-1", "cam-2"] {
        let file = cluster.issue_once(device).join(format!("{device}.pem"));
        let file = file.to_str().unwrap();
        ctl(&cluster, 0, &["certificate", "attach", file, "device"]);
        change_attachment(&cluster, 0, "detach", device);
    }
    publish("after");
    assert_eq!(subscriber.finish(), "before\nafter\n");

    let after = cluster.node(0).get("/api/v1/clients/cam-1");
    let after = after.and_then(|client| client["epoch"].as_u64());
    assert!(
        after.is_none_or(|after| after == before),
        "the device did not reconnect"
    );
    assert!(may_publish(
        &cluster,
        2,
        "cam-2",
        "umbel/devices/cam-2/test"
    ));
    assert_eq!(
        umbel(&delete).code,
        Some(0),
        "the policy is no longer attached"
    );
}
