//! Firmware rollouts on a cluster, to real agents.

use std::{
    fs,
    io::{Read as _, copy},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    path::Path,
    process::Command,
    thread,
};

use serde_json::{Value, json};
use umbel_tests::{
    Cluster, ClusterOptions, Member, Session, TEST_TIMEOUT, eventually, outcome, search_path,
};

use super::Agent;

/// The hook ends the agent, as a reboot would.
const HOOKS: &str = "--firmware-version 'cat $UMBEL_EDGE_DIR/version' --on-firmware 'cd $UMBEL_EDGE_DIR; cat $UMBEL_FIRMWARE_FILE >> installed; echo $UMBEL_FIRMWARE_VERSION > version; kill -9 $PPID'";

/// A load balancer that prefers `first`, and stalls its connections in the middle of a download until that node is gone.
fn balance(first: SocketAddr, second: SocketAddr) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let preferred = TcpStream::connect(first).map(|server| (server, 300_000));
            let Ok((server, limit)) =
                preferred.or_else(|_| TcpStream::connect(second).map(|server| (server, u64::MAX)))
            else {
                continue;
            };
            let (mut from, mut to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
            thread::spawn(move || (copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
            thread::spawn(move || {
                (
                    copy(&mut (&server).take(limit), &mut &client),
                    copy(&mut &server, &mut std::io::sink()),
                    client.shutdown(Shutdown::Both),
                )
            });
        }
    });
    port
}

fn shell(folder: &Path, line: &str) -> Command {
    let mut command = Command::new("sh");
    command
        .args(["-c", line])
        .current_dir(folder)
        .env("PATH", search_path())
        .env("UMBEL_EDGE_BACKOFF_MAX", "300ms");
    command
}

fn run(folder: &Path, line: &str) {
    let output = outcome(&mut shell(folder, line), "");
    assert_eq!(output.code, Some(0), "{line}\n{}", output.error);
}

fn agent(folder: &Path, device: &str) -> Agent {
    let log = folder.join(format!("{device}.log"));
    let mut command = shell(
        folder,
        &format!("exec umbel-edge --dir $PWD/{device} run {HOOKS}"),
    );
    Agent {
        child: command
            .stderr(fs::File::create(&log).unwrap())
            .spawn()
            .unwrap(),
        log,
    }
}

fn roll_out(node: &Member, name: &str, artifact: &str, devices: &[&str]) {
    let action = json!({"firmware": {"artifact": artifact, "download_origin": "https://fleet"}});
    let body = json!({"spec": {"targets": {"devices": devices}, "action": action, "stages": [{"size": 1}, {"size": "100%"}]}}).to_string();
    let response = node
        .http(
            "PUT",
            &format!("/api/v1/rollouts/{name}"),
            &[("Content-Type", "application/json")],
            body.as_bytes(),
        )
        .unwrap();
    assert!(response.status < 300, "{}", response.text());
}

fn wait_for(node: &Member, path: &str, text: &str) -> Value {
    eventually(format!("{path} contains {text}"), || {
        node.get(&format!("/api/v1/{path}"))
            .filter(|found| found.to_string().contains(text))
    })
}

fn a_job_has_a_signed_url_and_needs_the_new_version(node: &Member, image: &[u8]) {
    let mut device = node.connect(Session::new("plain"));
    device.subscribe("$aws/things/plain/jobs/notify-next", 1);
    roll_out(node, "by-url", "v2", &["plain"]);
    let job: Value = serde_json::from_str(&device.message(TEST_TIMEOUT).unwrap().payload).unwrap();
    let path = job["execution"]["jobDocument"]["url"]
        .as_str()
        .unwrap()
        .strip_prefix("https://fleet")
        .unwrap();
    let get = |path: &str| {
        node.http("GET", path, &[("Range", "bytes=65000-140000")], b"")
            .unwrap()
    };
    assert_eq!(
        (get(path).status, get(path).body),
        (206, image[65_000..=140_000].to_vec())
    );
    for forged in [
        path.replace("expires=1", "expires=2"),
        path.replace("/v2/", "/v3/"),
    ] {
        assert_eq!(get(&forged).status, 403);
    }
    device.publish(
        "$aws/things/plain/jobs/by-url/update",
        r#"{"status":"SUCCEEDED","statusDetails":{"version":"1"}}"#,
    );
    wait_for(node, "rollouts/by-url/executions", "not the new version");
}

/// Keeps the modification time and the CRC-32, so that only the agent's SHA-256 finds the damage.
fn corrupt_undetectably(path: &Path) {
    const CRC_POLYNOMIAL: [u8; 5] = [0x41, 0x06, 0x71, 0xdb, 0x01];
    let mut bytes = fs::read(path).unwrap();
    for (byte, mask) in bytes.iter_mut().zip(CRC_POLYNOMIAL) {
        *byte ^= mask;
    }

    let mut file = fs::File::options().write(true).open(path).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    copy(&mut bytes.as_slice(), &mut file).unwrap();
    file.set_modified(modified).unwrap();
}

fn the_first_failure_stops_the_rollout(node: &Member, devices: &[&str]) {
    roll_out(node, "bad", "v3", devices);
    wait_for(node, "rollouts/bad/status", "\"state\":\"paused\"");
    let executions = wait_for(node, "rollouts/bad/executions", "SHA-256");
    assert_eq!(
        executions
            .to_string()
            .matches("\"status\":\"failed\"")
            .count(),
        1,
        "{executions}"
    );
}

#[test]
fn a_rollout_survives_a_gateway_and_stops_at_a_corrupted_image() {
    let mut cluster = Cluster::with(ClusterOptions {
        has_certificates: true,
        ..ClusterOptions::default()
    });
    let (temporary, devices) = (tempfile::tempdir().unwrap(), ["door-1", "door-2"]);
    let (folder, image) = (
        temporary.path(),
        (0..150_001_u32)
            .flat_map(u32::to_le_bytes)
            .collect::<Vec<_>>(),
    );
    fs::write(folder.join("image"), &image).unwrap();
    let upload = |node: &Member, version: u8| {
        format!(
            "umbel ctl --server {} artifact upload v{version} image --version {version}",
            node.server()
        )
    };
    for version in [2, 3] {
        run(folder, &upload(cluster.node(2), version));
    }
    a_job_has_a_signed_url_and_needs_the_new_version(cluster.node(0), &image);

    let port = balance(
        cluster.node(2).listener_address("mqtts"),
        cluster.node(1).listener_address("mqtts"),
    );
    let mut agents = devices.map(|device| {
        let ca = cluster.issue(device).display().to_string();
        run(folder, &format!("umbel-edge --dir {device} provision --own --cert {ca}/{device}.pem --key {ca}/{device}.key --ca {ca}/ca.pem --mqtt localhost:{port} && echo 1 > {device}/version"));
        agent(folder, device)
    });
    wait_for(cluster.node(0), "devices/count?q=firmware:1", "\"count\":2");
    roll_out(cluster.node(0), "good", "v2", &devices);
    eventually("a download has begun", || {
        let mut files = devices
            .iter()
            .flat_map(|device| fs::read_dir(folder.join(device).join("firmware")))
            .flatten()
            .flatten();
        files.find(|file| file.metadata().unwrap().len() > 100_000)
    });
    cluster.node_mut(2).kill();
    for _ in devices {
        let index = eventually("a device reboots", || {
            agents
                .iter_mut()
                .position(|agent| agent.child.try_wait().unwrap().is_some())
        });
        agents[index] = agent(folder, devices[index]);
    }
    let node = cluster.node(0);
    wait_for(node, "rollouts/good/status", "\"state\":\"done\"");
    wait_for(node, "devices/count?q=firmware:2", "\"count\":2");
    run(folder, &upload(node, 4));

    for file in fs::read_dir(cluster.node(1).folder().join("data/artifacts")).unwrap() {
        corrupt_undetectably(&file.unwrap().path());
    }
    the_first_failure_stops_the_rollout(node, &devices);
    for device in devices {
        assert!(fs::read(folder.join(device).join("installed")).unwrap() == image);
    }
}
