//! `umbel-loadtest overload` at a small size, against a real node.

use std::process::Command;

use serde_json::Value;

#[test]
fn a_fleet_returns_after_a_restart_and_the_report_has_the_causes() {
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_umbel-loadtest"))
        .args("overload restart --devices 20 --nodes 1 --delay 20ms --lag-max 1h".split(' '))
        .args(["--folder", "kept", "--json", "report.json"])
        .current_dir(&folder)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(folder.path().join("kept/credentials/fleet.key").exists());

    let report = std::fs::read(folder.path().join("report.json")).unwrap();
    let report: Value = serde_json::from_slice(&report).unwrap();
    let run = &report["runs"][0];
    assert!(
        run["counts"]["connections_lost"].as_u64() >= Some(20),
        "{run:#}"
    );
    assert_eq!(run["counts"]["followed"], 20, "{run:#}");
    assert!(run["causes"]["refused"].is_object(), "{run:#}");
    assert_eq!(run["causes"]["incomplete"], serde_json::json!({}));
}
