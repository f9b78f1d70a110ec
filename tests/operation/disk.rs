//! On a full disk, writes fail with a specific error, reads continue, and the node recovers once
//! space is freed. Needs root.

use std::fs;

use serde_json::{Value, json};
use umbel_testbed::{Disk, FileSystem};
use umbel_tests::{ConfiguredNode, RawMqtt, eventually, framed, request, umbel};

const NODE_CONFIG: &str = "[node]\ndata_dir = \"@/disk/data\"\n[storage]\nreserve = \"24MiB\"\ncache = \"8MiB\"\n[cluster]\n\
                    shards = 4\n[[listener]]\nname = \"mqtt\"\nkind = \"tcp\"\nbind = \"127.0.0.1:0\"\n\
                    identity = \"client-id\"\n";

/// Small, and more than the node and its reserve need.
const DISK_BYTES: u64 = 112 << 20;

/// Starts a node with its data on a separate file system.
fn start() -> (ConfiguredNode, Disk) {
    let mut disk = None;
    let node = ConfiguredNode::start(NODE_CONFIG, |folder| {
        disk = Some(Disk::create(folder, FileSystem::Ext4, DISK_BYTES).unwrap());
    });
    (node, disk.unwrap())
}

fn patch(node: &ConfiguredNode, value: u32) -> (u16, Value) {
    let merge = [("content-type", "application/merge-patch+json")];
    let body = json!({"reported": {"n": value}}).to_string();
    let response = node.http(
        "PATCH",
        "/api/v1/devices/lamp/shadows/$classic",
        &merge,
        body.as_bytes(),
    );
    (response.status, response.json())
}

fn publish(topic: &str, payload: &str) -> Vec<u8> {
    let mut body = u16::try_from(topic.len()).unwrap().to_be_bytes().to_vec();
    body.extend(topic.as_bytes());
    body.extend(payload.as_bytes());
    framed(0x30, &body)
}

/// Updates the shadow over MQTT. Returns `accepted` or `rejected` and the response payload,
/// skipping responses to other updates.
fn update_over_mqtt(client: &mut RawMqtt, value: u32) -> (String, Value) {
    let update = json!({"state": {"reported": {"n": value}}, "clientToken": value.to_string()});
    client.send(&publish(
        "$aws/things/lamp/shadow/update",
        &update.to_string(),
    ));
    loop {
        let packet = client.packet().expect("a response");
        let text = String::from_utf8_lossy(&packet).into_owned();
        let response = text
            .find('{')
            .and_then(|at| serde_json::from_str(&text[at..]).ok());
        let Some(response @ Value::Object(_)) = response else {
            continue;
        };
        if response["clientToken"] == update["clientToken"] {
            let is_refused = text.contains("/rejected");
            let verdict = if is_refused { "rejected" } else { "accepted" };
            return (verdict.to_owned(), response);
        }
    }
}

#[test]
#[ignore = "system: needs root"]
fn a_full_disk_rejects_writes_and_recovers_without_a_restart() {
    let (node, disk) = start();
    let mut lamp = RawMqtt::connected(node.listener_address("mqtt"), "lamp", 600);
    let mut subscribe = vec![0, 1];
    for suffix in ["accepted", "rejected"] {
        let filter = format!("$aws/things/lamp/shadow/update/{suffix}");
        subscribe.extend(u16::try_from(filter.len()).unwrap().to_be_bytes());
        subscribe.extend(filter.as_bytes());
        subscribe.push(0);
    }
    lamp.send(&framed(0x82, &subscribe));
    assert_eq!(lamp.packet().unwrap()[0], 0x90);
    assert_eq!(update_over_mqtt(&mut lamp, 1).0, "accepted");

    disk.fill().unwrap();
    // A write in flight at this point may block until space is freed.
    eventually("the node sees that the disk is full", || {
        let ready = node.http("GET", "/readyz?verbose", &[], b"");
        (ready.status == 503).then_some(())
    });
    let (status, refused) = patch(&node, 2);
    assert_eq!(status, 503, "{refused}");
    assert!(refused.to_string().contains("storage"), "{refused}");
    let (verdict, body) = update_over_mqtt(&mut lamp, 3);
    assert_eq!(verdict, "rejected", "{body}");
    assert!(
        body["code"].as_u64().is_some_and(|code| code >= 500),
        "{body}"
    );
    // Reads continue, clients stay connected, and `/readyz` reports the cause.
    let shadow = node.http("GET", "/api/v1/devices/lamp/shadows/$classic", &[], b"");
    let before = shadow.json()["reported"]["n"].clone();
    assert_eq!(shadow.status, 200);
    let ready = node.http("GET", "/readyz?verbose", &[], b"");
    assert_eq!(ready.status, 503, "{}", ready.text());
    assert!(ready.text().contains("refused"), "{}", ready.text());
    assert_eq!(node.http("GET", "/livez", &[], b"").status, 200);

    disk.make_room().unwrap();
    eventually("writes are accepted again", || {
        (patch(&node, 4).0 == 200).then_some(())
    });
    assert_eq!(update_over_mqtt(&mut lamp, 5).0, "accepted");
    assert_eq!(node.http("GET", "/readyz", &[], b"").status, 200);
    assert!(
        before == 1 || before == 2,
        "a rejected write was applied: {before}"
    );
    let warning_count = node.log().matches("disk is full").count();
    assert!(
        (1..=3).contains(&warning_count),
        "{warning_count} log lines report the full disk"
    );
}

/// A waiting node must report the cause. Otherwise it looks dead and gets restarted.
fn assert_reports_full_disk(node: &ConfiguredNode) {
    let log = node.log();
    let listening = log
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .rfind(|line| line["listener"] == "http")
        .unwrap();
    let address = listening["address"].as_str().unwrap();
    let get = |path: &str| request(address.parse().unwrap(), "GET", path, &[], b"").unwrap();
    assert_eq!(get("/livez").status, 200);
    let ready = get("/readyz");
    assert_eq!(ready.status, 503);
    assert_eq!(ready.json()["checks"][0]["name"], "storage");
    assert!(get("/metrics").text().contains("\numbel_disk_full 1\n"));
    let refused = get("/api/v1/devices");
    assert_eq!(refused.status, 503);
    assert!(
        refused.text().contains("storage-full"),
        "{}",
        refused.text()
    );
    let status = umbel(&["ctl", "--server", &format!("http://{address}"), "status"]);
    assert!(status.out.contains("does not start yet"), "{status:?}");
}

#[test]
#[ignore = "system: needs root"]
fn a_node_starting_on_a_full_disk_waits_can_be_stopped_and_keeps_its_state() {
    let (mut node, disk) = start();
    assert_eq!(patch(&node, 7).0, 200);
    node.send_sigterm();
    assert_eq!(node.wait_for_exit(), Some(0));

    disk.fill().unwrap();
    for attempt in 1..=3 {
        node.launch_again();
        eventually("the node logs why it waits", || {
            let notices = node.log().matches("does not start yet").count();
            (notices == attempt).then_some(())
        });
        assert_reports_full_disk(&node);
        node.send_sigterm();
        assert_eq!(node.wait_for_exit(), Some(0));
    }
    let damaged = disk.path().join("data/state/damaged-1");
    assert!(!damaged.exists(), "intact state was moved aside as damaged");

    disk.make_room().unwrap();
    node.start_again();
    let shadow = node.http("GET", "/api/v1/devices/lamp/shadows/$classic", &[], b"");
    assert_eq!(shadow.json()["reported"]["n"], 7, "{}", shadow.text());
}

/// An interactive command must report the full disk. The root of a new file system contains a
/// system directory, which the restore must tolerate.
#[test]
#[ignore = "system: needs root"]
fn a_restore_succeeds_on_a_new_disk_and_reports_a_full_one() {
    let (mut node, disk) = start();
    assert_eq!(patch(&node, 7).0, 200);
    let backup = node.folder().join("umbel.backup").display().to_string();
    let server = node.server();
    let saved = umbel(&["backup", "--server", &server, "--out", &backup]);
    assert_eq!(saved.code, Some(0), "{}", saved.error);

    disk.fill().unwrap();
    let second = format!("{backup}.second");
    let refused = umbel(&["backup", "--server", &server, "--out", &second]);
    assert_eq!(refused.code, Some(1), "{}", refused.out);
    for expected in [
        "no backup was made",
        "the disk is full",
        "umbel ctl node list",
    ] {
        assert!(refused.error.contains(expected), "{}", refused.error);
    }

    disk.make_room().unwrap();
    node.send_sigterm();
    assert_eq!(node.wait_for_exit(), Some(0));
    let data = disk.path().join("data");
    fs::remove_dir_all(&data).unwrap();
    fs::create_dir(&data).unwrap();
    let file = node.folder().join("umbel.toml");
    let config = file.display().to_string();
    let restore = |input: &str| umbel(&["restore", "--in", input, "--config", &config]);

    disk.fill().unwrap();
    let full = restore(&backup);
    assert_eq!(full.code, Some(1), "{}", full.out);
    assert!(full.error.contains("the disk is full"), "{}", full.error);
    disk.make_room().unwrap();

    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace("disk/data", "disk")).unwrap();
    fs::remove_dir(data).expect("the failed restore left no files");
    let damaged = format!("{backup}.damaged");
    let mut bytes = fs::read(&backup).unwrap();
    let offset = bytes.len() - 20;
    bytes[offset] ^= 1;
    fs::write(&damaged, bytes).unwrap();

    assert_eq!(restore(&damaged).code, Some(1));
    let leftovers = fs::read_dir(disk.path()).unwrap();
    let leftovers: Vec<_> = leftovers.map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(leftovers, ["lost+found"]);

    let restored = restore(&backup);
    assert_eq!(restored.code, Some(0), "{}", restored.error);
    node.start_again();
    let shadow = node.http("GET", "/api/v1/devices/lamp/shadows/$classic", &[], b"");
    assert_eq!(shadow.json()["reported"]["n"], 7, "{}", shadow.text());
}
