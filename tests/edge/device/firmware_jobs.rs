//! The agent with firmware jobs that are forced, canceled or timed out.

use std::fs;

use serde_json::{Value, json};
use umbel_tests::eventually;

use super::{Agent, Fleet};

/// Starts a device on version 1. While the file `hold` exists, it pauses before each download.
fn start(fleet: &Fleet) -> Agent {
    fleet.provision("door");
    fleet.write("version", "1");
    let folder = fleet.node.folder().display();
    let hooks = format!(
        "--firmware-version 'cd {folder}; while [ -e hold ]; do sleep 0.05; done; cat version' \
         --on-firmware 'cd {folder}; echo $UMBEL_FIRMWARE_VERSION | tee version >> installed'"
    );
    let agent = fleet.agent("door", &hooks);
    fleet.wait_for_api("devices/door", "/firmware_version", "1");
    agent
}

fn upload(fleet: &Fleet, version: &str) {
    fleet.write("image", &version.repeat(4_096));
    fleet.run(&format!(
        "umbel ctl artifact upload v{version} image --version {version}"
    ));
}

fn run_until(fleet: &Fleet, name: &str, mut spec: Value, status: &str) {
    spec["targets"] = json!({"devices": ["door"]});
    fleet.apply(&json!({"kind": "rollout", "name": name, "spec": spec}).to_string());
    fleet.wait_for_api(
        &format!("rollouts/{name}/executions"),
        "/items/0/status",
        status,
    );
}

fn firmware(artifact: &str) -> Value {
    json!({"action": {"firmware": {"artifact": artifact}}})
}

fn start_and_cancel(fleet: &Fleet) {
    upload(fleet, "3");
    fleet.write("hold", "");
    run_until(fleet, "bad", firmware("v3"), "in_progress");
    fleet.run("umbel ctl rollout abort bad --force --yes");
    fleet.wait_for_api("rollouts/bad/executions", "/items/0/status", "canceled");
}

#[test]
fn the_agent_installs_a_forced_job_but_no_ended_one_and_keeps_its_download() {
    let fleet = Fleet::start();
    let _agent = start(&fleet);
    start_and_cancel(&fleet);
    fs::remove_file(fleet.path("hold")).unwrap();

    upload(&fleet, "1");
    let mut forced = firmware("v1");
    forced["action"]["firmware"]["force"] = json!(true);
    run_until(&fleet, "forced", forced, "succeeded");
    assert_eq!(fleet.read("installed"), "1\n");

    upload(&fleet, "2");
    fleet.write("hold", "");
    let mut limited = firmware("v2");
    limited["timeout"] = json!("1s");
    run_until(&fleet, "limited", limited, "timed_out");
    fs::remove_file(fleet.path("hold")).unwrap();

    run_until(&fleet, "again", firmware("v2"), "succeeded");
    assert_eq!(fleet.read("installed"), "1\n2\n");
    eventually("the log shows a resumed download", || {
        fleet.read("door.log").find("offset=4096")
    });
}

#[test]
#[ignore = "slow"]
fn the_agent_abandons_the_stalled_download_of_a_canceled_job() {
    let fleet = Fleet::start();
    let _agent = start(&fleet);
    start_and_cancel(&fleet);
    fs::remove_dir_all(fleet.path("data/state/artifacts")).unwrap();
    fs::remove_file(fleet.path("hold")).unwrap();

    upload(&fleet, "2");
    run_until(&fleet, "fix", firmware("v2"), "succeeded");
    assert_eq!(fleet.read("installed"), "2\n");
}
