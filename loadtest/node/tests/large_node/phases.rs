//! Checks the counts of each phase, and no times.

use std::{fs, path::Path, process::Command};

use serde_json::Value;

/// Returns the JSON report of a successful run with 100 devices.
fn run(options: &str) -> Value {
    let folder = tempfile::tempdir().unwrap();
    let node = Path::new(env!("CARGO_BIN_EXE_umbel-loadtest-node"));
    let output = Command::new(node.with_file_name("umbel-loadtest"))
        .args(
            "large-node --devices 100 --shards 3 --delay 10ms --heartbeat 1s --hold 0s".split(' '),
        )
        .args("--reports 1 --lag-max 10m --json report.json --html report.html".split(' '))
        .args(options.split(' '))
        .current_dir(&folder)
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success(),
        "{text}{}",
        String::from_utf8_lossy(&output.stderr)
    );

    let read = |name| fs::read_to_string(folder.path().join(name)).unwrap();
    for report in [&*text, &read("report.html"), &read("report.json")] {
        assert!(report.contains("exclude kernel sockets"), "{report}");
    }
    serde_json::from_str(&read("report.json")).unwrap()
}

fn count(report: &Value, phase: &str, count: &str) -> u64 {
    let mut phases = report["phases"].as_array().unwrap().iter();
    let phase = phases.find(|found| found["name"] == phase).unwrap();
    phase["counts"][count].as_u64().unwrap_or_default()
}

#[test]
fn in_memory_devices_pass_every_phase_on_one_node() {
    let report = run("--keep-alive 5");
    for (phase, name, expected) in [
        ("connect", "connected", 100),
        ("reports", "acknowledged", 100),
        ("silence", "declared_offline", 1),
        ("broadcast", "received", 50),
        ("desired", "followed", 1),
        ("policy", "connections_lost", 1),
        ("drop", "connects", 100),
        ("restart", "connects", 100),
    ] {
        assert_eq!(count(&report, phase, name), expected, "{phase}: {report:#}");
    }
    assert_eq!(report["causes"]["closed"]["keep_alive_timeout"], 1);
}

#[test]
#[ignore = "slow"]
fn in_memory_devices_of_a_killed_node_move_to_the_others() {
    let report = run("--nodes 3 --filters 3 --no-device-topics --phases kill,restart");
    assert!(count(&report, "kill", "connects") > 0, "{report:#}");
    assert_eq!(count(&report, "kill", "connected"), 100);
}

#[test]
#[ignore = "slow"]
fn in_memory_devices_use_mutual_tls() {
    let report = run("--tls --phases reports,broadcast,policy,drop");
    assert_eq!(count(&report, "broadcast", "received"), 50);
    assert_eq!(count(&report, "drop", "connects"), 100);
}
