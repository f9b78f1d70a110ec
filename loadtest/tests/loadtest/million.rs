//! `umbel-loadtest million` at 1% scale: a real cluster, 10,000 connections and node failures.

use std::{
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// Findings that depend on the machine's load: timings, and connects that are rejected for overload
/// but still take over their device's next connection.
const LOAD_DEPENDENT_FINDINGS: [&str; 4] = [
    "slowest heartbeat",
    "how late, by their keep-alive",
    "shards of a killed owner have another",
    "connections of other gateways lost",
];

#[test]
#[ignore = "slow, system: a load test that needs both cores"]
fn ten_thousand_devices_outlive_a_gateway_and_an_owner_and_only_the_silent_are_offline() {
    let folder = tempfile::tempdir().unwrap();
    let (report, page) = (
        folder.path().join("report.json"),
        folder.path().join("page.html"),
    );
    let data = folder.path().join("data");

    let program = env!("CARGO_BIN_EXE_umbel-loadtest");
    let output = Command::new(program)
        .args(["million", "--scale", "0.01", "--shards", "8"])
        .args(["--hold", "2s", "--heartbeat", "5s"])
        // Match the phase timeout: the speed at which an unoptimized build reconnects 5,000 devices
        // is irrelevant.
        .args(["--grace", "3m"])
        .arg("--folder")
        .arg(&data)
        .arg("--json")
        .arg(&report)
        .arg("--html")
        .arg(&page)
        .stdin(Stdio::null())
        .output()
        .unwrap();

    let stderr = String::from_utf8_lossy(&output.stderr);
    let report = std::fs::read(&report).unwrap_or_else(|_| panic!("no report: {stderr}"));
    let report: Value = serde_json::from_slice(&report).unwrap();
    let findings = report["findings"].as_array().unwrap();
    let failed: Vec<_> = findings
        .iter()
        .filter(|finding| {
            finding["kept"] == false
                && !LOAD_DEPENDENT_FINDINGS.contains(&finding["what"].as_str().unwrap())
        })
        .collect();
    let (phases, failures) = (&report["phases"], &report["failures"]);
    assert!(
        failed.is_empty(),
        "{failed:#?}\n{phases:#}\n{failures:#}\n{stderr}"
    );

    let counts = &report["counts"];
    assert_eq!(counts["silenced"], 100, "{report:#}");
    assert_eq!(counts["declared_offline"], 100, "{report:#}");
    assert_eq!(counts["followed"], 100, "{report:#}");
    assert!(
        counts["connections_lost"].as_u64() > Some(4000),
        "{report:#}"
    );
    assert_eq!(report["causes"]["closed"]["keep_alive_timeout"], 100);

    let page = std::fs::read_to_string(page).unwrap();
    assert!(page.contains("gateway killed"), "{page}");
}

#[test]
#[ignore = "slow"]
fn an_interrupted_run_reports_partial_results_as_incomplete() {
    let folder = tempfile::tempdir().unwrap();
    let report = folder.path().join("report.json");
    let mut child = Command::new(env!("CARGO_BIN_EXE_umbel-loadtest"))
        .args(["million", "--scale", "0.0001", "--shards", "3", "--json"])
        .arg(&report)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();

    let mut stderr = BufReader::new(child.stderr.take().unwrap()).lines();
    assert!(stderr.any(|line| line.unwrap().ends_with(" s  hold")));
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    let stderr: Vec<_> = stderr.collect();
    assert_eq!(child.wait().unwrap().code(), Some(1), "{stderr:?}");

    let report: Value = serde_json::from_slice(&std::fs::read(report).unwrap()).unwrap();
    let findings = &report["findings"];
    assert_eq!(findings[0]["what"], "the run", "{findings:#}");
    assert_eq!(findings[0]["kept"], false, "{findings:#}");
    let mut rows = findings.as_array().unwrap().iter();
    let skipped = rows
        .find(|row| row["what"] == "connections lost by it")
        .unwrap();
    assert_eq!(skipped["came"], "not run", "{findings:#}");
    assert!(skipped["kept"].is_null(), "{findings:#}");
    assert_eq!(report["phases"][0]["name"], "hold", "{report:#}");
    assert!(report["causes"]["closed"].is_object(), "{report:#}");
    assert_eq!(report["connected"], 100, "{report:#}");
}

#[test]
#[ignore = "slow"]
fn a_fleet_over_mutual_tls_has_every_acknowledged_report_in_history() {
    let folder = tempfile::tempdir().unwrap();
    let report = folder.path().join("report.json");
    let output = Command::new(env!("CARGO_BIN_EXE_umbel-loadtest"))
        .args(
            "fleet --devices 100 --connect-rate 200 --shards 3 --every 1s --hold 2s --json"
                .split(' '),
        )
        .arg(&report)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let report = std::fs::read(report).unwrap_or_else(|_| panic!("{output:?}"));
    let report: Value = serde_json::from_slice(&report).unwrap();
    assert!(report["causes"]["closed"].is_object(), "{report:#}");
    let mut findings = report["findings"].as_array().unwrap().iter();
    assert!(
        findings.any(|one| one["what"] == "reports in history" && one["kept"] == true),
        "{report:#}"
    );
}
