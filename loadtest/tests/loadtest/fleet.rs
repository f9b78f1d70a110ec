//! Smoke tests of `umbel-loadtest cluster`. The commands verify their own counts.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::{path::Path, process::Command};

use serde_json::Value;

fn measured(verb: &[&str]) -> Value {
    let program = Path::new(env!("CARGO_BIN_EXE_umbel-loadtest"));
    let report = tempfile::NamedTempFile::new().unwrap();
    let mut command = Command::new(program);
    command
        .arg("cluster")
        .args(verb)
        .args(["--devices=40", "--shards=3"]);
    command.arg("--umbel").arg(program.with_file_name("umbel"));
    let output = command.arg("--json").arg(report.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    serde_json::from_reader(report).unwrap()
}

#[test]
#[ignore = "slow"]
fn every_registered_device_is_found_also_after_a_restart() {
    let report = measured(&["index", "--requests=5", "--rest-seconds=0"]);
    assert_eq!(report["result"]["latencies"]["change visible"]["count"], 5);
    for name in ["search in IDs", "sort by since", "selection of IDs"] {
        assert_eq!(report["result"]["latencies"][name]["count"], 1, "{name}");
    }
    assert!(report["result"]["start_seconds"].as_f64() > Some(0.0));
}

#[test]
#[ignore = "slow"]
fn every_connected_device_reports_both_versions() {
    let report = measured(&["configure", "--rest-seconds=0"]);
    assert!(report["result"]["versions"][1]["a_second"].as_f64() > Some(0.0));
}

#[test]
#[ignore = "slow"]
fn the_devices_of_a_killed_node_return_without_going_offline() {
    let report = measured(&[
        "reconnect",
        "--leavers=0",
        "--grace=0",
        "--listen-seconds=0",
    ]);
    let result = &report["result"];
    assert_eq!([&result["lost"], &result["back"]], [40, 40], "{result}");
    assert_eq!(result["heard"][0]["false_offline"], 0);
}
