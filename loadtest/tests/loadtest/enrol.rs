//! Smoke test of `umbel-loadtest enrol`.

use std::process::{Command, Stdio};

use serde_json::Value;

#[test]
fn every_device_gets_its_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let report = folder.path().join("report.json");
    let output = Command::new(env!("CARGO_BIN_EXE_umbel-loadtest"))
        .args(["enrol", "--devices", "20", "--at-once", "4", "--json"])
        .arg(&report)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");

    let report: Value = serde_json::from_slice(&std::fs::read(&report).unwrap()).unwrap();
    assert_eq!(report["devices"], 20, "{report}");
    assert!(report["a_second"].as_f64() > Some(0.0), "{report}");
}
