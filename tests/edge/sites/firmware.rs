//! Firmware files on their way between nodes, and from the cloud to a site's devices.

use std::fs;

use serde_json::{Value, json};
use umbel_tests::{Cluster, Member, Session, TEST_TIMEOUT, eventually};

use super::{SiteFixture, get, plan, shell, shell_ok, write};

fn image() -> Vec<u8> {
    (0..100_001_u32).flat_map(u32::to_le_bytes).collect()
}

fn upload(node: &Member) {
    fs::write(node.folder().join("image"), image()).unwrap();
    eventually("the upload succeeds", || {
        shell(node, "umbel ctl artifact upload v2 image --version 2")
            .code
            .filter(|code| *code == 0)
    });
}

fn damage(node: &Member) {
    for file in fs::read_dir(node.folder().join("data/artifacts")).unwrap() {
        fs::write(file.unwrap().path(), vec![0; image().len()]).unwrap();
    }
}

/// Returns a device of the site, and the job that it gets from the cloud.
fn receive_job(pair: &SiteFixture) -> (Session, Value) {
    pair.join("--live");
    let mut device = pair.site().connect(Session::new("box"));
    device.subscribe("$aws/things/box/jobs/notify-next", 1);
    super::remote_operations::await_online(pair, "box");

    upload(pair.cloud());
    let action = json!({"firmware": {"artifact": "v2", "download_origin": "https://cloud"}});
    write(
        pair.cloud(),
        "PUT",
        "rollouts/r",
        &json!({"spec": {"targets": {"devices": ["box"]}, "action": action}}),
    );
    let job: Value = serde_json::from_str(&device.message(TEST_TIMEOUT).unwrap().payload).unwrap();
    (device, job)
}

#[test]
fn a_site_can_configure_the_origin_of_its_download_urls() {
    let mut options = plan(1);
    options.extra_config =
        "[api]\nbind = \"127.0.0.1:0\"\ndownload_origin = \"https://plant:443\"\n";
    let pair = SiteFixture::new(Cluster::with(plan(1)), Cluster::with(options));
    let (_, job) = receive_job(&pair);
    let url = job["execution"]["jobDocument"]["url"].as_str().unwrap();
    assert!(url.starts_with("https://plant:443/api/v1/"), "{url}");
}

#[test]
fn a_site_serves_the_firmware_of_a_cloud_rollout_even_without_its_link() {
    let pair = SiteFixture::start();
    let (mut device, job) = receive_job(&pair);

    pair.line.cut();
    let url = job["execution"]["jobDocument"]["url"].as_str().unwrap();
    let port = format!(":{}", pair.site().listener_address("api").port());
    let (_, path) = url.split_once(&port).unwrap();
    assert!(pair.site().http("GET", path, &[], b"").unwrap().body == image());
    let mirror = job["execution"]["jobId"].as_str().unwrap();
    device.publish(
        &format!("$aws/things/box/jobs/{mirror}/update"),
        r#"{"status":"SUCCEEDED","statusDetails":{"version":"2"}}"#,
    );

    pair.line.restore();
    eventually("the site deletes the finished rollout", || {
        pair.sync();
        get(pair.site(), &format!("rollouts/{mirror}"))
            .is_null()
            .then_some(())
    });
    assert_eq!(
        get(pair.cloud(), "rollouts/r/status")["counts"]["succeeded"],
        1
    );
    assert_eq!(get(pair.cloud(), "devices/box")["firmware_version"], "2");
    assert_eq!(
        get(pair.cloud(), "rollouts/r/executions")["items"][0]["details"]["version"],
        "2"
    );
    assert!(!get(pair.site(), "artifacts/v2").is_null());
}

#[test]
fn two_of_three_nodes_accept_a_file_repair_it_and_report_its_loss() {
    let mut cluster = Cluster::with(plan(3));
    cluster.node_mut(2).kill();
    let node = cluster.node(0);
    upload(node);
    write(
        node,
        "PATCH",
        "artifacts/v2",
        &json!({"spec": {"description": "edited"}}),
    );
    write(
        node,
        "PUT",
        "alert-rules/files",
        &json!({"spec": {"type": "node", "every": "1s"}}),
    );

    let path = shell_ok(node, "umbel ctl artifact url v2");
    damage(node);
    let response = eventually("the node serves the file again", || {
        node.http("GET", path.trim(), &[], b"")
            .ok()
            .filter(|response| response.status == 200)
    });
    assert!(response.body == image());

    eventually("an alert names the lost file", || {
        let found = get(node, "alerts?rule=files")
            .to_string()
            .find("intact firmware file for `v2`");
        if get(node, "cluster/artifact-status")["files"][0]["state"] != "missing" {
            for member in cluster.running() {
                damage(member);
                member.http("GET", path.trim(), &[], b"").unwrap();
            }
        }
        found
    });
    assert!(shell_ok(node, "umbel ctl artifact list").contains("missing"));
    assert!(shell(node, "umbel ctl status").out.contains("`v2`"));
}
