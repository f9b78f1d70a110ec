//! Smoke test of `umbel-loadtest cameras --benchmark`.

use std::process::{Command, Stdio};

use serde_json::Value;

#[test]
#[ignore = "slow"]
fn cameras_bootstrap_and_upload_while_others_are_measured() {
    let folder = tempfile::tempdir().unwrap();
    let report = folder.path().join("report.json");
    let output = Command::new(env!("CARGO_BIN_EXE_umbel-loadtest"))
        .args(["cameras", "--benchmark", "--cameras", "3", "--every", "2s"])
        .args(["--size", "100kB", "--duration", "6s", "--json"])
        .arg(&report)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");

    let report: Value = serde_json::from_slice(&std::fs::read(&report).unwrap()).unwrap();
    assert!(report["recordings"].as_u64() > Some(0), "{report}");
    assert!(
        report["with"]["shadow_ms"][0].as_f64() > Some(0.0),
        "{report}"
    );
}
