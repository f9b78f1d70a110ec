//! Smoke test of `umbel-loadtest ingest`.

use std::process::{Command, Stdio};

use serde_json::Value;

#[test]
#[ignore = "slow, system: needs mosquitto"]
fn every_stage_is_measured_beside_the_baseline() {
    let folder = tempfile::tempdir().unwrap();
    let report = folder.path().join("report.json");
    let output = Command::new(env!("CARGO_BIN_EXE_umbel-loadtest"))
        .args([
            "ingest",
            "--devices=20",
            "--each=100",
            "--rounds=1",
            "--json",
        ])
        .arg(&report)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");

    let report: Value = serde_json::from_slice(&std::fs::read(&report).unwrap()).unwrap();
    for stage in ["mqtt", "decode", "umbel", "insert", "ratio"] {
        assert!(report[stage].as_f64() > Some(0.0), "{stage}: {report}");
    }
}
